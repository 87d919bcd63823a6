//! The phases through a collector.

use super::{rig::*, *};
use crate::conformance::{self, Behaviour};

const COMMITS: &str = "write:Prepared Commit(1)";

fn rig(me: u16) -> Rig {
    Rig::on(MacCluster::new(4).linear(), me)
}

#[test]
fn the_collector_sends_each_certificate_once() {
    let mut rig = rig(0);
    let asked = rig.handle(Input::Propose(TestCommand(5)));
    rig.answer(&asked, true);
    let prepares = [1, 2, 3].map(|by| summary(&rig.receive(by, rig.prepare(by, 0, 1, 5))));
    assert_eq!(prepares, ["", &format!("Prepares(1) {COMMITS}"), ""]);
    let commits = [1, 2, 3].map(|by| summary(&rig.receive(by, rig.commit(by, 0, 1, 5))));
    assert_eq!(commits.map(|it| it.contains("Collected(1)")), [false, true, false]);
}

#[test]
fn an_early_certificate_counts_only_for_the_accepted_proposal() {
    for (proposed, commits) in [(5, true), (6, false)] {
        let mut rig = rig(3);
        assert_eq!(summary(&rig.receive(0, Body::Prepares(rig.prepared(0, 1, 5)))), "");
        assert_eq!(summary(&rig.accept(0, 1, proposed)).ends_with(COMMITS), commits);
    }
}

#[test]
fn neither_a_bad_certificate_nor_a_conflicting_vote_hides_a_valid_certificate() {
    let mut rig = rig(3);
    rig.accept(0, 1, 5);
    rig.receive(1, rig.prepare(1, 0, 1, 6));
    let valid = rig.prepared(0, 1, 5);
    let with_first = |times| Prepared { prepares: vec![valid.prepares[0]; times], ..valid.clone() };
    for bad in [with_first(1), with_first(2), rig.prepared(1, 1, 5)] {
        assert_eq!(summary(&rig.receive(0, Body::Prepares(bad))), "");
    }
    assert_eq!(summary(&rig.receive(0, Body::Prepares(valid))), COMMITS);
}

#[test]
fn a_forgotten_vote_in_a_collectors_decision_proves_a_rollback() {
    let mut rig = rig(1);
    let Decided { header, commits, .. } = rig.decided_by((0..3).map(ReplicaId), 0, 1, 5);
    let votes = commits.iter().map(|it| (it.signer, it.signature)).collect();
    let effects = rig.receive(0, Body::Collected(Collected { header, votes }));
    assert_eq!(summary(&effects), "accuse(r1, forgot-own-vote)");
}

#[test]
fn it_passes_the_conformance_suite() {
    let cluster = |n| MacCluster::new(n).linear();
    conformance::is_deterministic(&cluster(4), 0);
    conformance::survives_garbage(&cluster(4), 0);
    conformance::ignores_stale_verdicts(&cluster(4), 0);
    conformance::replays_after_every_prefix_of_effects(&cluster(4), 0);
    for (seed, n) in (0..24).zip((4..8).cycle()) {
        conformance::survives_storms(&cluster(n), seed);
    }
    let withholds = Behaviour::Withhold([ReplicaId(1), ReplicaId(3)].into());
    for behaviour in [Behaviour::Equivocate, Behaviour::Mute, withholds] {
        conformance::tolerates_byzantine(cluster(4), 0, &[(0, behaviour.clone())]);
        conformance::tolerates_byzantine(cluster(7), 0, &[(0, behaviour), (1, Behaviour::Mute)]);
    }
}
