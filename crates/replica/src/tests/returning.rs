//! How a returning instance finds partners, and how long an outcome waits for them.

use super::*;
use crate::{
    instance::Return,
    message::{Message, is_ready},
    outcomes::Outcomes,
    port::{Effect, Effects},
    quota::Quota,
};
use quorate_crypto::VoteSigner;
use quorate_protocol::{Protocol, To, pbft::Pbft};
use quorate_types::{Call, Outcome, Report, Response, Slot, Time, View, Wire as _};
use std::{collections::BTreeSet, time::Duration};

/// The outcomes of r0, which awaits one call in `slot`.
struct Member {
    outcomes: Outcomes,
    slot: Slot,
    now: Time,
    unreachable: BTreeSet<ReplicaId>,
    out: Effects<Pbft<Batch>>,
}

impl Member {
    fn new() -> Self {
        let signer = VoteSigner::Mac { keyring: keyring(), replica: ReplicaId(0) };
        let config = Arc::new(Config { has_instances: true, ..config() });
        let mut member = Self {
            outcomes: Outcomes::new(config, signer),
            slot: Slot(1),
            now: Time(0),
            unreachable: BTreeSet::new(),
            out: Effects::default(),
        };
        member.execute();
        member
    }

    fn execute(&mut self) {
        let request = Arc::new(put(1, "a", "b"));
        let call = Call { index: Index(1), time: GENESIS, seed: digest(1), request };
        self.outcomes.answers(self.slot, || Some(vec![call]), true, &mut self.out);
    }

    /// Returns the members to whom the announcement goes.
    fn come_back(&mut self, wasted_restore: Option<Duration>) -> Vec<u16> {
        self.out.clear();
        let back = Return { slot: self.slot, wasted_restore };
        self.outcomes.on_return(self.now, back, true, &mut self.out);
        let Some(Effect::Send { to: To::Group(to), .. }) = self.out.pop() else { panic!() };
        to.iter().map(|member| member.0).collect()
    }

    fn receive(&mut self, from: u16, message: Message<<Pbft<Batch> as Protocol>::Message>) {
        assert!(self.outcomes.wants(ReplicaId(from), &message, Slot(0)));
        let mut quota = Quota::default();
        self.outcomes.on_message(ReplicaId(from), message, Slot(0), &mut quota, &mut self.out);
    }

    fn hear_ready(&mut self, from: u16) {
        self.receive(from, Message::Ready { slot: self.slot });
    }

    fn hear_report(&mut self, from: u16, has_answer: bool) {
        let answers = vec![has_answer.then(|| digest(1))];
        let signature = Signature([0; 64]);
        let report = Report { reporter: ReplicaId(from), slot: self.slot, answers, signature };
        self.receive(from, Message::Report(report));
    }

    fn answer(&mut self) {
        self.outcomes.on_answers(self.slot, vec![Some(Response::new(204))], true, &mut self.out);
    }

    fn may_execute(&mut self) -> Option<bool> {
        self.out.clear();
        self.outcomes.resume_instance(self.now, &self.unreachable, &mut self.out);
        let Effect::Resume { may_execute, .. } = self.out.pop()? else { panic!() };
        Some(may_execute)
    }

    fn proposal(&mut self) -> Option<Outcome> {
        let Self { outcomes, now, unreachable, out, .. } = self;
        outcomes.take_due(*now, Some(View(0)), |_, _| false, unreachable, out)
    }

    fn known_outcome(&self) -> Outcome {
        Outcome { slot: self.slot, reports: self.outcomes.reports(self.slot).cloned().collect() }
    }

    /// Orders the known reports, and goes on to the next slot with a call.
    fn settle(&mut self) {
        let batch = Batch { time: GENESIS, items: vec![Item::Outcome(self.known_outcome())] };
        self.outcomes.on_decided(self.slot.next(), &batch, Slot(0));
        self.execute();
        self.slot = Slot(self.slot.0 + 2);
        self.execute();
    }

    fn wait(&mut self, seconds: u64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
    }
}

#[test]
fn an_announcement_or_a_reported_answer_makes_a_partner() {
    for has_announced in [false, true] {
        let mut member = Member::new();
        assert_eq!(member.come_back(None), [1, 2, 3]);
        // It has announced another slot, and the next one has given up since its announcement.
        member.receive(1, Message::Ready { slot: Slot(2) });
        member.hear_ready(2);
        member.hear_report(2, false);
        assert_eq!(member.may_execute(), None);
        if has_announced {
            member.hear_ready(3)
        } else {
            member.hear_report(3, true)
        }
        assert_eq!(member.may_execute(), Some(true));
        assert_eq!(member.may_execute(), None, "one decision per slot");
    }
}

#[test]
fn an_instance_gives_up_when_no_partner_can_come_or_its_time_is_over() {
    let endings: [fn(&mut Member); 4] = [
        |member| member.hear_report(3, false),
        |member| _ = member.unreachable.insert(ReplicaId(3)),
        |member| member.wait(60),
        |member| member.outcomes.forget(member.slot),
    ];
    for end in endings {
        let mut member = Member::new();
        member.come_back(None);
        member.hear_report(1, false);
        member.hear_report(2, false);
        assert_eq!(member.may_execute(), None);
        end(&mut member);
        assert_eq!(member.may_execute(), Some(false));
    }
}

#[test]
fn a_false_partner_is_ignored_for_twice_the_restore() {
    let mut member = Member::new();
    member.come_back(None);
    member.hear_ready(3);
    assert_eq!(member.may_execute(), Some(true));
    member.answer();
    member.hear_report(1, false);
    member.hear_report(2, false);
    member.settle();

    assert_eq!(member.come_back(Some(Duration::from_secs(5))), [1, 2]);
    member.hear_ready(3);
    assert_eq!(member.may_execute(), None);
    member.wait(9);
    assert_eq!(member.come_back(None), [1, 2]);
    member.wait(1);
    assert_eq!(member.come_back(None), [1, 2, 3]);
}

#[test]
fn an_outcome_waits_a_while_for_a_partner_and_backups_insist_on_that() {
    let mut member = Member::new();
    member.come_back(None);
    member.hear_ready(1);
    member.answer();
    member.hear_report(2, false);
    member.hear_report(3, false);
    assert!(member.outcomes.is_inconclusive(&member.known_outcome()));
    assert_eq!(member.proposal(), None);
    assert!(!member.outcomes.has_waited_for_reports(member.slot));
    member.wait(3);
    assert_eq!(member.proposal(), None);
    assert!(member.outcomes.has_waited_for_reports(member.slot));
    member.wait(3);
    member.proposal();
    member.wait(1);
    assert!(member.proposal().is_some());
}

#[test]
fn one_member_alone_delays_no_error() {
    let mut member = Member::new();
    member.hear_ready(1);
    member.outcomes.on_answers(member.slot, vec![None], true, &mut member.out);
    member.hear_report(2, false);
    member.hear_report(3, false);
    assert!(!member.outcomes.is_inconclusive(&member.known_outcome()));
    member.proposal();
    member.wait(1);
    assert!(member.proposal().is_some());
}

#[test]
fn only_an_announcement_is_kept_from_the_previous_release() {
    assert!(is_ready(&Message::<()>::Ready { slot: Slot(7) }.to_wire()));
    assert!(!is_ready(&Message::Engine(7_u64).to_wire()));
}
