//! Replicas that lag: retransmission, catching up, state transfer.

use super::{rig::*, *};
use crate::Stable;
use std::time::Duration;

const LATER: Duration = Duration::from_millis(150);

fn status(rig: &Rig, committed: u64, stages: &[Stage]) -> Status {
    Status { committed: Slot(committed), stages: stages.to_vec(), ..rig.status() }
}

#[test]
fn votes_are_sent_again_to_a_peer_that_lacks_them_but_not_while_in_transit() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    rig.receive(2, rig.prepare(2, 0, 1, 5));
    let says = |rig: &Rig, stage| Body::Status(status(rig, 0, &[stage]));
    assert_eq!(
        summary(&rig.receive(3, says(&rig, Stage::Proposed))),
        "",
        "a vote that was just sent is not repeated"
    );
    rig.pass(LATER);
    for (stage, expected) in [
        (Stage::Proposed, "Prepare(1) Commit(1)"),
        (Stage::Prepared, "Commit(1)"),
        (Stage::Decided, ""),
    ] {
        assert_eq!(summary(&rig.receive(3, says(&rig, stage))), "");
        rig.pass(LATER * 2);
        assert_eq!(summary(&rig.receive(3, says(&rig, stage))), expected);
    }
}

#[test]
fn a_primary_repeats_its_proposals_and_backups_take_turns() {
    let mut rig = Rig::new(4, 0);
    let asked = rig.handle(Input::Propose(TestCommand(5)));
    rig.answer(&asked, true);
    rig.pass(LATER);
    assert_eq!(summary(&rig.receive(3, Body::Status(status(&rig, 0, &[])))), "PrePrepare(1)");

    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    rig.pass(LATER);
    let rounds = (0..4).map(|round| {
        let status = Status { round, ..status(&rig, 0, &[]) };
        summary(&rig.receive(3, Body::Status(status)))
    });
    let rounds: Vec<String> = rounds.collect();
    assert_eq!(rounds, ["", "", "", "PrePrepare(1)"]);
}

#[test]
fn a_pull_is_answered_by_decisions_and_a_position() {
    let mut rig = Rig::new(4, 1);
    for slot in 1..=3 {
        rig.receive(2, Body::Decided(rig.decided(0, slot, slot)));
    }
    let pull = Status { pull: true, ..status(&rig, 1, &[]) };
    assert_eq!(summary(&rig.receive(3, Body::Status(pull))), "Decided(2) Decided(3) Status");
}

/// A lagging replica may hold a decision that the others missed during a view change. Nobody pulls
/// from it, so it must send the decision unasked.
#[test]
fn a_lagging_replica_sends_decisions_of_an_earlier_view() {
    let mut rig = Rig::new(4, 1);
    rig.receive(2, Body::Decided(rig.decided(0, 2, 7)));
    rig.pass(LATER);
    let output = |rig: &mut Rig, stage| {
        let status = status(rig, 1, &[stage]);
        summary(&rig.receive(3, Body::Status(status)))
    };
    assert_eq!(
        output(&mut rig, Stage::Prepared),
        "Decided(2) Status",
        "a status follows the decision"
    );
    assert_eq!(output(&mut rig, Stage::Decided), "");
}

#[test]
fn a_lagging_replica_pulls_as_long_as_it_makes_progress() {
    let mut rig = Rig::new(4, 1);
    rig.pass(LATER);
    let ahead = Body::Status(status(&rig, 2, &[]));
    let effects = rig.receive(2, ahead.clone());
    assert!(matches!(&sent(&effects)[..], [Body::Status(Status { pull: true, .. })]));
    assert_eq!(summary(&rig.receive(3, ahead.clone())), "", "only one pull runs at a time");
    assert_eq!(
        summary(&rig.receive(2, ahead.clone())),
        "",
        "a pull without progress is not repeated"
    );
    rig.receive(2, Body::Decided(rig.decided(0, 1, 1)));
    assert_eq!(
        summary(&rig.receive(2, ahead.clone())),
        "Status",
        "a pull that brought progress is repeated"
    );
    rig.receive(2, Body::Decided(rig.decided(0, 2, 2)));
    assert_eq!(summary(&rig.receive(2, ahead)), "", "the replica has caught up");
}

#[test]
fn a_peer_with_a_false_position_cannot_keep_a_replica_from_pulling_elsewhere() {
    let mut rig = Rig::new(4, 1);
    rig.pass(LATER);
    rig.receive(3, Body::Status(status(&rig, 900, &[])));
    rig.receive(2, Body::Status(status(&rig, 2, &[])));
    let mut asked = BTreeSet::new();
    for _ in 0..4 {
        rig.pass(Duration::from_millis(200));
        for effect in rig.handle(Input::Timer(Timer::Status)) {
            if let Effect::Send { to: To::One(peer), .. } = effect {
                asked.insert(peer);
            }
        }
    }
    assert_eq!(asked, [ReplicaId(2), ReplicaId(3)].into());
}

#[test]
fn only_a_certificate_says_that_a_state_transfer_is_needed() {
    let mut rig = Rig::new(4, 1);
    rig.pass(LATER);
    let effects =
        rig.receive(2, Body::Status(Status { stable: Slot(800), ..status(&rig, 900, &[]) }));
    assert!(!summary(&effects).contains("behind"));
    let proof = |slot| Body::Stable(Arc::new(certificate(Slot(slot))));
    assert_eq!(summary(&rig.receive(2, proof(8))), "", "peers still keep the missing slots");
    let effects = rig.receive(2, proof(9));
    assert!(summary(&effects).starts_with("behind(9)"), "{}", summary(&effects));
    let effects = rig.handle(Input::Installed(stable(9)));
    assert_eq!(rig.engine.committed(), Slot(9));
    assert_eq!(commits(&effects), []);
    let effects = rig.receive(2, Body::Decided(rig.decided(0, 10, 7)));
    assert_eq!(commits(&effects), [(10, Some(7))]);
}

#[test]
fn a_replica_that_stalls_below_a_stable_slot_asks_for_a_state_transfer() {
    let mut rig = Rig::new(4, 1);
    rig.handle(Input::Stable(stable(3)));
    let mut behind = 0;
    for _ in 0..12 {
        rig.pass(Duration::from_millis(200));
        let effects = rig.handle(Input::Timer(Timer::Status));
        behind += usize::from(summary(&effects).contains("behind(3)"));
    }
    assert_eq!(behind, 1);
}

#[test]
fn a_peer_below_the_stable_slot_gets_its_proof() {
    let mut rig = Rig::new(4, 1);
    for slot in 1..=3 {
        rig.receive(2, Body::Decided(rig.decided(0, slot, slot)));
    }
    rig.handle(Input::Stable(stable(3)));
    let effects = rig.receive(2, Body::Status(status(&rig, 1, &[])));
    assert_eq!(summary(&effects), "Status");
    rig.pass(LATER);
    let effects = rig.receive(2, Body::Status(status(&rig, 1, &[])));
    assert_eq!(summary(&effects), "Status Stable(3)");
    let level = Status { stable: Slot(3), ..status(&rig, 3, &[]) };
    assert_eq!(summary(&rig.receive(3, Body::Status(level))), "");
}

#[test]
fn a_replica_cut_off_for_long_comes_back_by_a_state_transfer() {
    for seed in 0..10 {
        let mut network = Network::new(MacCluster::new(4), seed, Conditions::RELIABLE);
        network.node_mut(3).cut_off = true;
        for round in 0..30 {
            network.submit([round]);
            network.run_for(Duration::from_millis(30));
        }
        assert!(network.is_served());
        network.node_mut(3).cut_off = false;
        assert!(network.run_until(Duration::from_secs(5), |it| it.is_caught_up()), "seed {seed}");
        assert_eq!(network.node(0).entered, Some(View(0)), "catching up causes no view change");
    }
}

#[test]
fn a_replica_cut_off_for_a_moment_costs_no_view_and_votes_again() {
    let mut network = Network::new(MacCluster::new(4), 3, Conditions::RELIABLE);
    network.node_mut(3).cut_off = true;
    network.submit(0..3);
    network.feed(ReplicaId(3), Input::Suspect);
    network.run_for(Duration::from_secs(3));
    network.node_mut(3).cut_off = false;
    assert!(network.run_until(Duration::from_secs(2), |it| it.is_caught_up()));
    network.crash(ReplicaId(2));
    network.submit(3..6);
    let done = network.run_until(Duration::from_secs(1), |it| it.is_served() && it.is_caught_up());
    assert!(done, "without r3's vote there is no quorum");
    assert_eq!(network.node(0).entered, Some(View(0)));
}

#[test]
fn a_power_failure_of_all_replicas_loses_nothing() {
    for seed in 0..20 {
        let mut network = Network::new(MacCluster::new(4), seed, Conditions::RELIABLE);
        network.submit(0..6);
        network.step(usize::try_from(seed).unwrap() * 15);
        let all: Vec<ReplicaId> = network.subject.committee.replicas().collect();
        let before = network.log.len();
        all.iter().for_each(|replica| network.crash(*replica));
        all.iter().for_each(|replica| network.start(*replica));
        let done =
            network.run_until(Duration::from_secs(20), |it| it.is_served() && it.is_caught_up());
        assert!(done && network.log.len() >= before, "seed {seed}");
    }
}

fn is_within_bounds(rig: &Rig) -> bool {
    rig.engine.queue_usage().iter().all(|held| !held.is_over())
}

#[test]
fn votes_that_nobody_needs_any_more_do_not_fill_a_replica_that_lags() {
    let mut rig = Rig::new(4, 1);
    let stable = |slot| Input::Stable(Stable::certified(Arc::new(certificate(Slot(slot)))));
    // A Byzantine replica names every slot between this replica's state and that of the others.
    rig.handle(stable(1_000));
    for slot in 1..1_100 {
        let body = rig.commit(2, 0, slot, 5);
        if rig.wants(2, body.clone()) {
            rig.receive(2, body);
        }
    }
    assert!(is_within_bounds(&rig), "{:?}", rig.engine.queue_usage());
    assert!(rig.wants(3, rig.commit(3, 0, 1_001, 5)) && !rig.wants(3, rig.commit(3, 0, 984, 5)));
    // The others continue while the state is being transferred.
    for slot in (1_000..2_000).step_by(4) {
        rig.handle(stable(slot));
        for slot in slot..=slot + 8 {
            rig.receive(3, rig.commit(3, 0, slot, 5));
        }
        assert!(is_within_bounds(&rig), "at {slot}: {:?}", rig.engine.queue_usage());
    }
}

#[test]
fn nobody_commits_more_than_three_windows_beyond_what_it_knows_to_be_certified() {
    let mut rig = Rig::new(4, 1);
    for slot in 1..=100 {
        rig.receive(2, Body::Decided(rig.decided(0, slot, slot)));
    }
    assert_eq!(rig.engine.committed(), Slot(24));
    assert!(is_within_bounds(&rig), "{:?}", rig.engine.queue_usage());
    rig.handle(Input::Stable(Stable::certified(Arc::new(certificate(Slot(20))))));
    for slot in 25..=100 {
        rig.receive(2, Body::Decided(rig.decided(0, slot, slot)));
    }
    assert_eq!(rig.engine.committed(), Slot(44));
}

#[test]
fn votes_are_repeated_ever_more_rarely_and_only_to_a_peer_that_is_stuck() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    let mut is_repeated = |stage| {
        rig.pass(Duration::from_millis(100));
        let status = Status { stages: vec![stage], ..rig.status() };
        summary(&rig.receive(2, Body::Status(status))).contains("Prepare(1)")
    };
    assert!(!is_repeated(Stage::Nothing) && !is_repeated(Stage::Proposed), "the peer moves");
    let mut repeats = Vec::new();
    for period in 1..=17 {
        if is_repeated(Stage::Proposed) {
            repeats.push(period);
        }
    }
    assert_eq!(repeats, [1, 3, 7, 12, 17]);
    let after_reset = [Stage::Decided, Stage::Proposed, Stage::Proposed].map(is_repeated);
    assert_eq!(after_reset, [false, false, true]);
}

#[test]
fn a_large_cluster_repeats_a_proposal_only_to_a_stuck_peer_and_through_few_backups() {
    let mut repeats = 0;
    for backup in 1..=40 {
        let mut rig = Rig::new(42, backup);
        rig.accept(0, 1, 5);
        let is_repeated = |rig: &mut Rig| {
            summary(&rig.receive(41, Body::Status(status(rig, 0, &[])))).contains("PrePrepare")
        };
        rig.pass(LATER);
        assert!(!is_repeated(&mut rig) && !is_repeated(&mut rig), "both statuses may be old");
        rig.pass(LATER);
        repeats += u32::from(is_repeated(&mut rig));
    }
    assert_eq!(repeats, 4);
}

#[test]
fn a_primary_repeats_its_undecided_proposals_once_per_timeout_when_a_link_returns() {
    let mut primary = Rig::new(4, 0);
    let mut backup = Rig::new(4, 1);
    let asked = primary.handle(Input::Propose(TestCommand(5)));
    primary.answer(&asked, true);
    backup.accept(0, 1, 5);
    let reconnect = |rig: &mut Rig| summary(&rig.handle(Input::Reconnected(ReplicaId(2))));
    assert_eq!(reconnect(&mut backup), "");
    assert_eq!(reconnect(&mut primary), "PrePrepare(1)");
    assert_eq!(reconnect(&mut primary), "");
    primary.pass(Duration::from_secs(1));
    assert_eq!(reconnect(&mut primary), "PrePrepare(1)");
}
