//! The view-change messages and acknowledgements of one real replica. The tests play the other two.

use super::{stories::Fixture, *};
use crate::{Effect, Input, Outbox, Protocol as _, Stable, Verdict, ordering::Timer};
use quorate_types::Time;
use std::{collections::VecDeque, time::Duration};

/// r2, which has entered view 3.
struct Harness {
    fixture: Fixture,
    engine: Hybster<TestCommand>,
    records: Vec<Record<TestCommand>>,
    sent: Vec<Body<TestCommand>>,
    now: Time,
}

const ME: ReplicaId = ReplicaId(2);
/// A command that no correct replica votes for.
const BAD: u64 = 13;

impl Harness {
    fn new() -> Self {
        Self::with(Fixture::new())
    }

    fn with(fixture: Fixture) -> Self {
        let records = vec![Record::Established(Arc::clone(&fixture.base))];
        let mut harness = Self {
            engine: fixture.cluster.hybster(ME),
            fixture,
            records,
            sent: Vec::new(),
            now: Time(0),
        };
        harness.restart();
        harness
    }

    fn restart(&mut self) {
        self.engine = self.fixture.cluster.hybster(ME);
        self.handle(Input::Start { records: self.records.clone(), stable: Stable::genesis() });
    }

    fn handle(&mut self, input: Input<Hybster<TestCommand>>) {
        let mut inputs = VecDeque::from([input]);
        let mut out = Outbox::new();
        while let Some(input) = inputs.pop_front() {
            self.engine.handle(self.now.into(), input, &mut out);
            for effect in out.drain() {
                match effect {
                    Effect::Persist { record, .. } => self.records.push(record),
                    Effect::Send { message, .. } => self.sent.push(message.body),
                    Effect::Attest(request) => {
                        let answer = self.fixture.cluster.attest(ME, &request);
                        inputs.push_back(Input::Attested { request, answer });
                    }
                    Effect::Judge { instance, slot, view, digest, proposal, .. }
                    | Effect::Vet { instance, slot, view, digest, proposal } => {
                        let is_bad = proposal.as_deref() == Some(&TestCommand(BAD));
                        let verdict = if is_bad { Verdict::Refused } else { Verdict::Accepted };
                        inputs.push_back(Input::Verdict { instance, slot, view, digest, verdict });
                    }
                    _ => {}
                }
            }
        }
    }

    fn receive(&mut self, body: Body<TestCommand>) {
        let delivery = self.fixture.cluster.verify(ReplicaId(0), Message { instance: 0, body });
        let Delivery { signer, via, message } = delivery.unwrap();
        self.handle(Input::Message { signer, via, message });
    }

    /// r0 proposes in slots 1 and 2, and the first proposal is lost.
    fn receive_second_proposal(&mut self) {
        self.fixture.votes(0, 1, 1);
        let vote = self.fixture.votes(0, 2, 2).vote(header(2, 2));
        self.receive(Body::PrePrepare(PrePrepare {
            vote,
            command: Some(Arc::new(TestCommand(2))),
        }));
    }

    /// Receives another replica's view-change message, which is incomplete without a move.
    fn receive_view_change(&mut self, replica: u16, view: u64, is_complete: bool) {
        let moves = Vec::from_iter(is_complete.then(|| self.fixture.moved(replica, view, 0)));
        let message = self.fixture.view_change(replica, view, moves, Vec::new());
        self.receive(Body::HybsterViewChange(message));
    }

    /// The view of the last view-change message, and whether that message was complete.
    fn last_view_change(&self) -> Option<(u64, bool)> {
        self.sent.iter().rev().find_map(|body| match body {
            Body::HybsterViewChange(view_change) => {
                Some((view_change.view.0, view_change.is_complete()))
            }
            _ => None,
        })
    }

    fn view_change_after_restart(&mut self, to: u64) -> Option<(u64, bool)> {
        self.restart();
        self.handle(Input::Change { to: View(to) });
        self.last_view_change()
    }
}

fn header(slot: u64, command: u64) -> Header {
    Header { view: View(3), slot: Slot(slot), digest: digest_of(Some(&TestCommand(command))) }
}

#[test]
fn a_decision_that_replaces_a_vote_survives_a_restart() {
    let mut harness = Harness::new();
    for voter in [0, 1] {
        harness.receive(Body::Commit(harness.fixture.votes(voter, 1, 1).vote(header(1, 1))));
    }
    harness.receive_second_proposal();
    assert!(harness.sent.iter().any(|body| matches!(body, Body::Commit(_))));
    assert_eq!(harness.view_change_after_restart(4), Some((4, true)));
}

#[test]
fn a_certificate_that_replaces_votes_survives_a_restart() {
    let mut harness = Harness::new();
    harness.handle(Input::Installed(Stable::certified(Arc::new(certificate(Slot(1))))));
    harness.receive_second_proposal();
    assert!(harness.sent.iter().any(|body| matches!(body, Body::Commit(_))));
    assert_eq!(harness.view_change_after_restart(4), Some((4, true)));
}

#[test]
fn a_proposal_after_a_gap_is_not_rewritten_as_a_vote() {
    let mut harness = Harness::new();
    harness.receive_second_proposal();
    harness.handle(Input::Renew { below: Slot(1) });
    assert_eq!(harness.view_change_after_restart(4), Some((4, true)));
}

#[test]
fn a_replica_that_can_complete_its_view_change_leaves_for_the_next_view() {
    let mut harness = Harness::new();
    harness.fixture.votes(2, 1, 1);
    harness.handle(Input::Change { to: View(4) });
    harness.handle(Input::Timer(Timer::Status));
    assert_eq!(harness.last_view_change(), Some((4, false)));
    harness.receive(Body::Stable(Arc::new(certificate(Slot(1)))));
    harness.handle(Input::Timer(Timer::Status));
    assert_eq!(harness.last_view_change(), Some((5, true)));
}

#[test]
fn counter_moves_are_kept_when_a_base_is_learnt_late() {
    let mut harness = Harness::new();
    harness.handle(Input::Change { to: View(4) });
    harness.records.rotate_left(1);
    assert_eq!(harness.view_change_after_restart(7), Some((7, true)));
}

#[test]
fn a_replica_that_crashed_between_views_without_a_view_change_sends_one() {
    let mut harness = Harness::new();
    let acked = Record::Acked(View(6), Digest([1; 32]), Vec::new());
    harness.records.extend([Record::Leaving(View(4)), acked]);
    harness.restart();
    assert_eq!(harness.last_view_change(), Some((7, true)));
}

#[test]
fn a_replica_that_left_a_view_still_proves_that_it_was_established() {
    for view in [View(3), View(9)] {
        let mut harness = Harness::new();
        harness.handle(Input::Change { to: View(4) });
        let mut status = harness.engine.status(false);
        status.view = view;
        harness.receive(Body::Status(status.clone()));
        harness.now = Time(0).plus(Duration::from_secs(2));
        harness.receive(Body::Status(status));
        assert!(harness.sent.contains(&Body::Established(Arc::clone(&harness.fixture.base))));
    }
}

#[test]
fn a_view_change_with_too_many_moves_still_lists_its_votes() {
    let mut harness = Harness::new();
    let vote = harness.fixture.votes(0, 1, 1).vote(header(1, 1));
    harness.receive(Body::PrePrepare(PrePrepare { vote, command: Some(Arc::new(TestCommand(1))) }));
    harness
        .records
        .extend((4..).take(history::MOVES_PER_MESSAGE_MAX + 1).map(|to| Record::Leaving(View(to))));
    harness.restart();
    let Some(Record::HybsterViewChange(view_change)) = harness.records.last() else {
        panic!("no view-change message")
    };
    assert_eq!(view_change.entries.len(), 1);
}

#[test]
fn records_of_the_earlier_form_lead_to_a_complete_view_change() {
    let mut harness = Harness::new();
    let moves = vec![harness.fixture.moved(2, 4, 0)];
    let pending_keys = vec![(View(4), ME)];
    let head =
        (View(4), Slot(0), 0_u8, 0_u32, PublicKey([0; 32]), Some(harness.fixture.base.clone()));
    let view_change = (10_u8, head, moves, pending_keys.clone(), ME, UNSIGNED).to_wire();
    let acked = (8_u8, View(4), Digest([1; 32]), pending_keys).to_wire();
    harness
        .records
        .extend([view_change, acked].map(|it| Record::from_wire(&it, it.len()).unwrap()));
    assert_eq!(harness.view_change_after_restart(7), Some((7, true)));
}

/// r0 shows a proposal only in its view-change message. r2 leads view 5, and r0 leads view 6.
#[test]
fn no_view_takes_over_a_proposal_that_nobody_would_vote_for() {
    for (view, command) in [(5, 1), (5, BAD), (6, 1), (6, BAD)] {
        let mut harness = Harness::new();
        let fixture = &harness.fixture;
        let header = header(1, command);
        let entry =
            Prepared { header, proposal: fixture.votes(0, 1, command), prepares: Vec::new() };
        let forged = fixture.view_change(0, view, vec![fixture.moved(0, view, 0)], vec![entry]);
        let other = fixture.view_change(1, view, vec![fixture.moved(1, view, 0)], Vec::new());
        let new_view = Arc::new(fixture.new_view(view, &[&forged, &other]));
        harness.handle(Input::Change { to: View(view) });
        harness.receive(if view == 5 {
            Body::HybsterViewChange(forged)
        } else {
            Body::HybsterNewView(new_view)
        });
        let Header { slot, digest, .. } = header;
        harness.receive(Body::Payload(Payload {
            slot,
            digest,
            command: Arc::new(TestCommand(command)),
        }));
        let has_acknowledged = harness.sent.iter().any(|body| matches!(body, Body::Ack(_)));
        assert_eq!(has_acknowledged, command != BAD, "view {view}");
    }
}

/// r2 leads views 5 and 8. It fetches what r0's messages name, far above its own window.
#[test]
fn a_lagging_primary_that_fetches_many_payloads_keeps_only_the_highest_slots() {
    let mut harness = Harness::new();
    for (view, stable) in [(5, 100), (8, 200)] {
        harness.handle(Input::Change { to: View(view) });
        let fixture = &harness.fixture;
        let signer = ReplicaId(0);
        let proposal = Ballot { signer, signature: UNSIGNED };
        let entry = |slot| Prepared { header: header(slot, 1), proposal, prepares: Vec::new() };
        let entries = (stable + 1..=stable + 32).map(entry).collect();
        let mut message = HybsterViewChange {
            stable: Slot(stable),
            certificate: Some(Arc::new(certificate(Slot(stable)))),
            ..HybsterViewChange::clone(&fixture.view_change(0, view, Vec::new(), entries))
        };
        let statement = message.statement(&fixture.cluster.domain, 0);
        message.signature = fixture.cluster.key(signer).sign(&statement);
        harness.receive(Body::HybsterViewChange(Arc::new(message)));
    }
    let kept = harness.engine.state().slots.keys().map(|slot| slot.0);
    assert!(kept.eq((109..=132).chain(201..=232)), "seven of the eight windows are kept");
    assert!(!harness.engine.queue_usage().iter().any(|usage| usage.is_over()));
    harness.engine.check_invariants();
}

#[test]
fn a_distant_primary_waits_for_all_no_longer_than_its_closest_backup_does() {
    let mut harness = Harness::with(Fixture::of(5));
    harness.handle(Input::RoundTrip(Duration::from_secs(9)));
    harness.handle(Input::Change { to: View(7) });
    // r3 has a new counter, and r4 is down.
    for (replica, is_complete) in [(3, false), (0, true), (1, true)] {
        harness.receive_view_change(replica, 7, is_complete);
    }
    let mut has_started_after = |ms| {
        harness.now = Time(0).plus(Duration::from_millis(ms));
        harness.handle(Input::Timer(Timer::Status));
        harness.sent.iter().any(|body| matches!(body, Body::HybsterNewView(_)))
    };
    assert!(!has_started_after(400));
    assert!(has_started_after(600));
}

#[test]
fn a_timeout_leads_towards_a_replica_that_is_ahead_if_a_view_needs_all() {
    for (announced, is_complete, expected) in [(7, false, 7), (900, false, 8), (7, true, 5)] {
        let mut harness = Harness::new();
        harness.handle(Input::Change { to: View(4) });
        harness.receive_view_change(1, 4, is_complete);
        harness.receive_view_change(0, announced, true);
        harness.now = Time(0).plus(Duration::from_secs(60));
        harness.handle(Input::Timer(Timer::Progress));
        assert_eq!(harness.last_view_change(), Some((expected, true)), "r0 is in view {announced}");
    }
}
