//! What one real replica reports and acknowledges, while the two others are played by hand.

use super::{stories::Three, *};
use crate::{Effect, Input, Outbox, Protocol as _, Stable, Verdict, ordering::Timer};
use quorate_types::Time;
use std::collections::VecDeque;

/// r2, which has entered view 3.
struct Third {
    three: Three,
    engine: Hybster<Word>,
    records: Vec<Record<Word>>,
    sent: Vec<Body<Word>>,
}

const ME: ReplicaId = ReplicaId(2);
/// A command that no correct replica votes for.
const BAD: u64 = 13;

impl Third {
    fn new() -> Self {
        let three = Three::new();
        let records = vec![Record::Established(Arc::clone(&three.base))];
        let mut third = Self { engine: three.world.hybster(ME), three, records, sent: Vec::new() };
        third.restart();
        third
    }

    fn restart(&mut self) {
        self.engine = self.three.world.hybster(ME);
        self.tell(Input::Start { records: self.records.clone(), stable: Stable::genesis() });
    }

    fn tell(&mut self, input: Input<Hybster<Word>>) {
        let (mut inputs, mut out) = (VecDeque::from([input]), Outbox::new());
        while let Some(input) = inputs.pop_front() {
            self.engine.handle(Time(0).into(), input, &mut out);
            for effect in out.drain() {
                match effect {
                    Effect::Persist { record, .. } => self.records.push(record),
                    Effect::Send { message, .. } => self.sent.push(message.body),
                    Effect::Attest(request) => {
                        let answer = self.three.world.attest(ME, &request);
                        inputs.push_back(Input::Attested { request, answer });
                    }
                    Effect::Judge { instance, slot, view, digest, proposal, .. }
                    | Effect::Vet { instance, slot, view, digest, proposal } => {
                        let is_bad = proposal.as_deref() == Some(&Word(BAD));
                        let verdict = if is_bad { Verdict::Refused } else { Verdict::Accepted };
                        inputs.push_back(Input::Verdict { instance, slot, view, digest, verdict });
                    }
                    _ => {}
                }
            }
        }
    }

    fn hear(&mut self, body: Body<Word>) {
        let delivery = self.three.world.verify(ReplicaId(0), Message { instance: 0, body });
        let Delivery { signer, via, message } = delivery.unwrap();
        self.tell(Input::Message { signer, via, message });
    }

    /// r0 proposes in slots 1 and 2, and the first proposal is lost.
    fn hear_the_second_proposal(&mut self) {
        self.three.votes(0, 1, 1);
        let vote = self.three.votes(0, 2, 2).vote(header(2, 2));
        self.hear(Body::PrePrepare(PrePrepare { vote, command: Some(Arc::new(Word(2))) }));
    }

    /// The view of the last report, and whether that was complete.
    fn reported(&self) -> Option<(u64, bool)> {
        self.sent.iter().rev().find_map(|body| match body {
            Body::HybsterViewChange(view_change) => {
                Some((view_change.view.0, view_change.is_complete()))
            }
            _ => None,
        })
    }

    fn report_after_a_restart(&mut self, to: u64) -> Option<(u64, bool)> {
        self.restart();
        self.tell(Input::Change { to: View(to) });
        self.reported()
    }
}

fn header(slot: u64, word: u64) -> Header {
    Header { view: View(3), slot: Slot(slot), digest: digest_of(Some(&Word(word))) }
}

#[test]
fn a_decision_that_stands_for_a_vote_outlives_a_restart() {
    let mut third = Third::new();
    for voter in [0, 1] {
        third.hear(Body::Commit(third.three.votes(voter, 1, 1).vote(header(1, 1))));
    }
    third.hear_the_second_proposal();
    assert!(third.sent.iter().any(|body| matches!(body, Body::Commit(_))));
    assert_eq!(third.report_after_a_restart(4), Some((4, true)));
}

#[test]
fn a_certificate_that_stands_for_votes_outlives_a_restart() {
    let mut third = Third::new();
    third.tell(Input::Installed(Stable::certified(Arc::new(certificate(Slot(1))))));
    third.hear_the_second_proposal();
    assert!(third.sent.iter().any(|body| matches!(body, Body::Commit(_))));
    assert_eq!(third.report_after_a_restart(4), Some((4, true)));
}

#[test]
fn a_proposal_behind_a_gap_is_not_written_anew_as_a_vote() {
    let mut third = Third::new();
    third.hear_the_second_proposal();
    third.tell(Input::Renew { below: Slot(1) });
    assert_eq!(third.report_after_a_restart(4), Some((4, true)));
}

#[test]
fn who_learns_what_its_report_lacked_reports_for_the_next_view() {
    let mut third = Third::new();
    third.three.votes(2, 1, 1);
    third.tell(Input::Change { to: View(4) });
    third.tell(Input::Timer(Timer::Status));
    assert_eq!(third.reported(), Some((4, false)));
    third.hear(Body::Stable(Arc::new(certificate(Slot(1)))));
    third.tell(Input::Timer(Timer::Status));
    assert_eq!(third.reported(), Some((5, true)));
}

#[test]
fn moves_of_the_counter_outlive_a_base_that_is_learnt_late() {
    let mut third = Third::new();
    third.tell(Input::Change { to: View(4) });
    third.records.rotate_left(1);
    assert_eq!(third.report_after_a_restart(7), Some((7, true)));
}

#[test]
fn who_was_killed_between_two_views_without_a_report_makes_one() {
    let mut third = Third::new();
    let acked = Record::Acked(View(6), Digest([1; 32]), Vec::new());
    third.records.extend([Record::Leaving(View(4)), acked]);
    third.restart();
    assert_eq!(third.reported(), Some((7, true)));
}

#[test]
fn who_has_left_a_view_still_shows_that_it_was_established() {
    for view in [View(3), View(9)] {
        let mut third = Third::new();
        third.tell(Input::Change { to: View(4) });
        let mut status = third.engine.status(false);
        status.view = view;
        third.hear(Body::Status(status));
        assert!(third.sent.contains(&Body::Established(Arc::clone(&third.three.base))));
    }
}

#[test]
fn after_more_views_than_a_report_can_prove_it_still_tells_its_votes() {
    let mut third = Third::new();
    let vote = third.three.votes(0, 1, 1).vote(header(1, 1));
    third.hear(Body::PrePrepare(PrePrepare { vote, command: Some(Arc::new(Word(1))) }));
    third
        .records
        .extend((4..).take(history::MOVES_PER_MESSAGE_MAX + 1).map(|to| Record::Leaving(View(to))));
    third.restart();
    let Some(Record::HybsterViewChange(view_change)) = third.records.last() else {
        panic!("no report")
    };
    assert_eq!(view_change.entries.len(), 1);
}

#[test]
fn records_of_the_earlier_form_lead_to_a_complete_report() {
    let mut third = Third::new();
    let (moves, pending_keys) = (vec![third.three.moved(2, 4, 0)], vec![(View(4), ME)]);
    let head = (View(4), Slot(0), 0_u8, 0_u32, PublicKey([0; 32]), Some(third.three.base.clone()));
    let view_change = (10_u8, head, moves, pending_keys.clone(), ME, UNSIGNED).to_wire();
    let acked = (8_u8, View(4), Digest([1; 32]), pending_keys).to_wire();
    third.records.extend([view_change, acked].map(|it| Record::from_wire(&it, it.len()).unwrap()));
    assert_eq!(third.report_after_a_restart(7), Some((7, true)));
}

/// r0 shows a proposal in its report alone. r2 leads view 5, and r0 itself view 6.
#[test]
fn no_view_takes_over_a_proposal_that_nobody_would_vote_for() {
    for (view, word) in [(5, 1), (5, BAD), (6, 1), (6, BAD)] {
        let mut third = Third::new();
        let (three, header) = (&third.three, header(1, word));
        let entry = Prepared { header, proposal: three.votes(0, 1, word), prepares: Vec::new() };
        let planted = three.view_change(0, view, vec![three.moved(0, view, 0)], vec![entry]);
        let other = three.view_change(1, view, vec![three.moved(1, view, 0)], Vec::new());
        let new_view = Arc::new(three.new_view(view, &[&planted, &other]));
        third.tell(Input::Change { to: View(view) });
        third.hear(if view == 5 {
            Body::HybsterViewChange(planted)
        } else {
            Body::HybsterNewView(new_view)
        });
        let Header { slot, digest, .. } = header;
        third.hear(Body::Payload(Payload { slot, digest, command: Arc::new(Word(word)) }));
        let has_acknowledged = third.sent.iter().any(|body| matches!(body, Body::Ack(_)));
        assert_eq!(has_acknowledged, word != BAD, "view {view}");
    }
}
