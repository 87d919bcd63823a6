//! The normal case, section 4.2 of the paper.

use super::{rig::*, *};
use crate::Verdict;
use std::time::Duration;

#[test]
fn a_batch_costs_2n_n_minus_1_messages_and_two_barriers_per_replica() {
    for n in [4, 7] {
        let mut network = Network::new(MacCluster::new(n), 1, Conditions::RELIABLE);
        network.submit([1]);
        assert!(
            network.run_until(Duration::from_secs(1), |it| it.is_served() && it.is_caught_up())
        );
        let votes = ["PrePrepare", "Prepare", "Commit"].map(|word| network.sent_by_kind[word]);
        let n = u64::from(n);
        assert_eq!(votes, [n - 1, (n - 1) * (n - 1), n * (n - 1)]);
        assert_eq!(votes.iter().sum::<u64>(), 2 * n * (n - 1));
        for node in &network.nodes {
            assert!(node.barriers.values().all(|barriers| *barriers <= 2), "{:?}", node.barriers);
        }
    }
}

#[test]
fn a_backup_writes_before_each_of_its_two_votes() {
    let mut rig = Rig::new(4, 1);
    let body = rig.propose(0, 1, 5);
    let asked = rig.receive(0, body);
    assert_eq!(summary(&asked), "judge(1)");
    let effects = rig.answer(&asked, true);
    assert_eq!(summary(&effects), "write:Proposal Prepare(1)");
    let effects = rig.receive(2, rig.prepare(2, 0, 1, 5));
    assert_eq!(summary(&effects), "write:Prepared Commit(1)");
    assert_eq!(summary(&rig.receive(2, rig.commit(2, 0, 1, 5))), "");
    assert_eq!(summary(&rig.receive(3, rig.commit(3, 0, 1, 5))), "note:Decided commit(1)");
}

#[test]
fn a_primary_judges_and_writes_its_own_proposal_before_it_sends_it() {
    let mut rig = Rig::new(4, 0);
    let asked = rig.handle(Input::Propose(TestCommand(5)));
    assert_eq!(summary(&asked), "judge(1) room(7)");
    assert_eq!(summary(&rig.answer(&asked, true)), "write:Proposal PrePrepare(1)");
    assert_eq!(summary(&rig.receive(1, rig.prepare(1, 0, 1, 5))), "");
    let effects = rig.receive(2, rig.prepare(2, 0, 1, 5));
    assert_eq!(summary(&effects), "write:Prepared Commit(1)");
}

#[test]
fn six_replicas_need_four_votes_not_three() {
    let mut rig = Rig::new(6, 1);
    rig.accept(0, 1, 5);
    assert_eq!(
        summary(&rig.receive(2, rig.prepare(2, 0, 1, 5))),
        "",
        "three of six votes are not a quorum"
    );
    assert_eq!(summary(&rig.receive(3, rig.prepare(3, 0, 1, 5))), "write:Prepared Commit(1)");
    rig.receive(2, rig.commit(2, 0, 1, 5));
    assert_eq!(
        summary(&rig.receive(3, rig.commit(3, 0, 1, 5))),
        "",
        "three of six votes are not a quorum"
    );
    assert_eq!(summary(&rig.receive(4, rig.commit(4, 0, 1, 5))), "note:Decided commit(1)");
}

#[test]
fn votes_for_another_digest_or_view_or_by_the_primary_do_not_count() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    let effects = rig.receive(2, rig.prepare(2, 0, 1, 6));
    assert_eq!(summary(&effects), "PrePrepare(1)", "the voter is shown the primary's proposal");
    assert_eq!(summary(&rig.receive(0, rig.prepare(0, 0, 1, 5))), "", "its PrePrepare is its vote");
    assert_eq!(summary(&rig.receive(3, rig.prepare(3, 1, 1, 5))), "");
    assert_eq!(summary(&rig.receive(3, rig.prepare(3, 0, 2, 5))), "");
    assert_eq!(summary(&rig.receive(3, rig.prepare(3, 0, 1, 5))), "write:Prepared Commit(1)");
}

#[test]
fn votes_may_come_before_the_proposal_and_a_decision_before_both() {
    let mut rig = Rig::new(4, 1);
    for by in [2, 3] {
        rig.receive(by, rig.prepare(by, 0, 1, 5));
    }
    let effects = rig.accept(0, 1, 5);
    assert_eq!(summary(&effects), "write:Proposal Prepare(1) write:Prepared Commit(1)");

    let mut rig = Rig::new(4, 1);
    for by in [0, 2] {
        assert_eq!(summary(&rig.receive(by, rig.commit(by, 0, 1, 5))), "");
    }
    assert_eq!(
        summary(&rig.receive(3, rig.commit(3, 0, 1, 5))),
        "Fetch(1)",
        "it lacks the command"
    );
    let body = rig.propose(0, 1, 5);
    let effects = rig.receive(0, body);
    assert_eq!(
        summary(&effects),
        "write:Payload write:Decided commit(1)",
        "the replica does not vote on a decided slot"
    );
}

#[test]
fn commits_come_in_slot_order_however_they_are_decided() {
    let mut rig = Rig::new(4, 1);
    assert_eq!(commits(&rig.receive(2, Body::Decided(rig.decided(0, 3, 7)))), []);
    assert_eq!(commits(&rig.receive(2, Body::Decided(rig.decided(0, 2, 6)))), []);
    let effects = rig.receive(2, Body::Decided(rig.decided(0, 1, 5)));
    assert_eq!(commits(&effects), [(1, Some(5)), (2, Some(6)), (3, Some(7))]);
    assert_eq!(
        commits(&rig.receive(2, Body::Decided(rig.decided(0, 2, 6)))),
        [],
        "a slot is committed only once"
    );
}

#[test]
fn the_proof_of_a_committed_slot_convinces_any_other_engine() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    rig.receive(2, rig.prepare(2, 0, 1, 5));
    rig.receive(2, rig.commit(2, 0, 1, 5));
    assert_eq!(commits(&rig.receive(3, rig.commit(3, 0, 1, 5))), [(1, Some(5))]);
    let effects = rig.receive(0, Body::Status(Status { pull: true, ..rig.status() }));
    let body = sent(&effects).into_iter().find(|body| matches!(body, Body::Decided(_))).unwrap();
    // Use a replica that did not vote. A voter would recognise its own vote.
    let mut other = Rig::new(4, 0);
    other.handle(Input::Change { to: View(9) });
    assert_eq!(
        commits(&other.receive(1, body)),
        [(1, Some(5))],
        "the proof counts in any view and from any sender"
    );
}

#[test]
fn a_decision_without_a_quorum_convicts_its_sender() {
    let mut rig = Rig::new(4, 1);
    let mut decided = rig.decided(0, 1, 5);
    decided.commits.pop();
    let effects = rig.receive(2, Body::Decided(decided.clone()));
    assert_eq!(summary(&effects), "accuse(r2, malformed)");
    decided.commits.push(decided.commits[0]);
    assert_eq!(summary(&rig.receive(3, Body::Decided(decided))), "accuse(r3, malformed)");
    assert_eq!(rig.engine.committed(), Slot(0));
}

#[test]
fn a_command_with_another_digest_is_refused_by_its_claims() {
    let rig = Rig::new(4, 1);
    let Body::PrePrepare(mut proposal) = rig.propose(0, 1, 5) else { panic!() };
    proposal.command = Some(Arc::new(TestCommand(6)));
    let message = rig.cluster.message(Body::PrePrepare(proposal));
    assert!(rig.cluster.verified(ReplicaId(0), message).is_none());
    let mut decided = rig.decided(0, 1, 5);
    decided.command = None;
    let message = rig.cluster.message(Body::Decided(decided));
    assert!(rig.cluster.verified(ReplicaId(0), message).is_none());
}

#[test]
fn a_full_window_takes_no_more_until_its_first_slots_are_stable() {
    let mut rig = Rig::new(4, 0);
    for word in 1..=8 {
        let asked = rig.handle(Input::Propose(TestCommand(word)));
        assert!(summary(&asked).ends_with(&format!("room({})", 8 - word)), "{}", summary(&asked));
        rig.answer(&asked, true);
    }
    assert_eq!(summary(&rig.handle(Input::Propose(TestCommand(9)))), "returned(9)");
    assert_eq!(
        summary(&rig.handle(Input::Installed(stable(3)))),
        "write:Stable forget(1) write:Stable room(3)"
    );
    assert!(summary(&rig.handle(Input::Propose(TestCommand(9)))).starts_with("judge(9)"));
}

#[test]
fn a_verdict_that_comes_after_its_slot_is_stable_gives_no_vote() {
    let mut rig = Rig::new(4, 1);
    let body = rig.propose(0, 1, 5);
    let asked = rig.receive(0, body);
    rig.handle(Input::Installed(stable(1)));
    assert_eq!(summary(&rig.answer(&asked, true)), "");
}

#[test]
fn only_the_primary_has_room_and_others_return_what_they_are_given() {
    let mut rig = Rig::new(4, 1);
    assert_eq!(summary(&rig.handle(Input::Propose(TestCommand(9)))), "returned(9)");
}

#[test]
fn a_proposal_above_the_window_waits_until_the_window_is_there() {
    let mut rig = Rig::new(4, 1);
    let body = rig.propose(0, 9, 5);
    assert_eq!(summary(&rig.receive(0, body)), "", "the proposal is kept but not judged yet");
    rig.handle(Input::Stable(stable(1)));
    let effects = rig.receive(2, Body::Decided(rig.decided(0, 1, 4)));
    assert!(summary(&effects).contains("judge(9)"), "{}", summary(&effects));
    let body = rig.propose(0, 500, 5);
    assert!(!rig.wants(0, body.clone()));
    assert_eq!(summary(&rig.receive(0, body)), "", "a proposal far above the window is dropped");
}

#[test]
fn a_fill_makes_no_ops_through_its_slot_as_the_window_moves() {
    let mut rig = Rig::new(4, 0);
    let asked = rig.handle(Input::Fill { through: Slot(10) });
    let all: Vec<String> = (1..=8).map(|slot| format!("judge({slot})")).collect();
    assert_eq!(summary(&asked), format!("{} room(0)", all.join(" ")));
    let effects = rig.answer(&asked, true);
    assert!(
        sent(&effects)
            .iter()
            .all(|body| matches!(body, Body::PrePrepare(it) if it.command.is_none()))
    );
    assert_eq!(
        summary(&rig.handle(Input::Installed(stable(4)))),
        "write:Stable forget(1) write:Stable judge(9) judge(10) room(2)"
    );
    assert_eq!(summary(&Rig::new(4, 1).handle(Input::Fill { through: Slot(10) })), "");
}

#[test]
fn a_transferred_log_is_synced_even_if_the_window_had_moved_before() {
    let mut rig = Rig::new(4, 1);
    rig.receive(2, Body::Stable(stable(40).certificate.unwrap()));
    let effects = rig.handle(Input::Installed(stable(40)));
    assert_eq!(summary(&effects), "write:Stable forget(33) write:Stable");
}

#[test]
fn a_refused_proposal_is_a_suspicion_and_no_vote() {
    let mut rig = Rig::new(4, 1);
    let body = rig.propose(0, 1, 5);
    let asked = rig.receive(0, body);
    let effects = rig.answer(&asked, false);
    assert_eq!(summary(&effects), "Status");
    assert!(matches!(&sent(&effects)[..], [Body::Status(Status { suspects: true, .. })]));
    assert_eq!(summary(&rig.answer(&asked, true)), "", "a second verdict is stale");
}

#[test]
fn an_untimely_proposal_gets_no_vote_and_is_a_suspicion_only_when_it_stays_open() {
    let mut rig = Rig::new(4, 1);
    let body = rig.propose(0, 1, 5);
    let asked = rig.receive(0, body);
    assert_eq!(summary(&rig.give(&asked, Verdict::Untimely)), "");
    rig.pass(Duration::from_millis(1100));
    assert_eq!(
        summary(&rig.handle(Input::Timer(Timer::Progress))),
        "Status",
        "the others refused it"
    );
    let mut rig = Rig::new(4, 1);
    let body = rig.propose(0, 1, 5);
    let asked = rig.receive(0, body);
    rig.give(&asked, Verdict::Untimely);
    rig.receive(2, Body::Decided(rig.decided(0, 1, 5)));
    rig.pass(Duration::from_millis(1100));
    assert_eq!(
        summary(&rig.handle(Input::Timer(Timer::Progress))),
        "",
        "the proposal was late only at this replica"
    );
}

#[test]
fn a_primary_that_refuses_its_own_command_returns_it_and_leaves_no_hole() {
    let mut rig = Rig::new(4, 0);
    let asked = rig.handle(Input::Propose(TestCommand(5)));
    let effects = rig.answer(&asked, false);
    assert_eq!(summary(&effects), "returned(5) judge(1)");
    assert_eq!(summary(&rig.answer(&effects, true)), "write:Proposal PrePrepare(1)");
    let asked = rig.handle(Input::Propose(TestCommand(6)));
    assert_eq!(summary(&asked), "judge(2) room(6)");
}

#[test]
fn an_unneeded_message_is_not_verified() {
    let mut rig = Rig::new(4, 1);
    let old = rig.propose(0, 1, 5);
    rig.accept(0, 1, 5);
    assert!(!rig.wants(0, old), "the proposal is known");
    assert!(rig.wants(2, rig.prepare(2, 0, 1, 5)));
    rig.receive(2, rig.prepare(2, 0, 1, 5));
    assert!(!rig.wants(2, rig.prepare(2, 0, 1, 5)), "the vote is repeated");
    assert!(!rig.wants(3, rig.prepare(3, 0, 1, 5)), "the slot is already prepared");
    assert!(rig.wants(2, rig.prepare(2, 0, 1, 6)), "a conflicting vote is evidence");
    rig.receive(2, rig.commit(2, 0, 1, 5));
    rig.receive(3, rig.commit(3, 0, 1, 5));
    assert!(!rig.wants(0, rig.commit(0, 0, 1, 5)), "the slot is decided");
    assert!(!rig.wants(0, Body::Decided(rig.decided(0, 1, 5))), "the slot is decided");
    assert!(!rig.wants(2, rig.prepare(2, 0, 900, 5)), "the slot is far above the window");
    assert!(!rig.wants(0, rig.prepare(0, 0, 2, 5)), "a primary does not prepare");
    assert!(!rig.wants(1, rig.prepare(1, 0, 2, 5)), "the vote is this replica's own");
    assert!(!rig.wants(2, Body::Stable(Arc::new(certificate(Slot(0))))));
    let payload = Payload { slot: Slot(2), command: Arc::new(TestCommand(1)), digest: digest(1) };
    assert!(!rig.wants(2, Body::Payload(payload)), "the payload was never requested");
    rig.handle(Input::Change { to: View(2) });
    assert!(!rig.wants(2, rig.prepare(2, 1, 3, 5)), "the vote is for a past view");
    assert!(rig.wants(3, rig.prepare(3, 2, 3, 5)), "a vote for a future view is buffered");
    assert!(!rig.wants(3, Body::ViewChange(rig.view_change(3, 1, Vec::new()))));
    rig.receive(3, Body::ViewChange(rig.view_change(3, 2, Vec::new())));
    assert!(
        !rig.wants(3, Body::ViewChange(rig.view_change(3, 2, Vec::new()))),
        "the view change is not newer"
    );
}

#[test]
fn a_message_of_another_instance_means_nothing() {
    let mut rig = Rig::new(4, 1);
    let other = Rig::on(MacCluster { instance: 1, ..MacCluster::new(4) }, 0);
    let message = other.cluster.message(other.propose(0, 1, 5));
    assert!(!rig.engine.wants(ReplicaId(0), &message));
    let delivery = other.cluster.verified(ReplicaId(0), message.clone()).unwrap();
    let Delivery { signer, via, message: verified } = delivery;
    assert_eq!(summary(&rig.handle(Input::Message { signer, via, message: verified })), "");
    // Its signature covers the instance, so it is invalid in this one.
    let passed_off = Message { instance: 0, ..message };
    assert!(rig.cluster.verified(ReplicaId(0), passed_off).is_none());
}

#[test]
fn before_it_starts_an_engine_does_nothing() {
    let cluster = MacCluster::new(4);
    let mut engine = cluster.pbft(ReplicaId(0));
    let mut out = Outbox::new();
    engine.handle(Time(0).into(), Input::Suspect, &mut out);
    engine.handle(Time(0).into(), Input::Fill { through: Slot(4) }, &mut out);
    assert!(out.effects().is_empty());
    engine.handle(Time(0).into(), Input::Propose(TestCommand(1)), &mut out);
    assert!(matches!(out.effects(), [Effect::Returned(TestCommand(1))]));
}

#[test]
#[should_panic(expected = "slot 1 is prepared by too few")]
fn the_invariant_check_notices_a_certificate_without_a_quorum() {
    let mut rig = Rig::new(4, 1);
    let mut prepared = rig.prepared(0, 1, 5);
    prepared.prepares.pop();
    rig.records.push(Record::Prepared(prepared));
    rig.restart();
}

#[test]
fn a_restart_keeps_the_payload_of_a_proposal_however_many_others_follow_it() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    rig.records.extend((10..30).map(|word| {
        let command = Arc::new(TestCommand(word));
        Record::Payload(Payload { slot: Slot(1), command, digest: digest(word) })
    }));
    let effects = summary(&rig.restart());
    assert!(effects.contains("judge(1)"), "{effects}");
}
