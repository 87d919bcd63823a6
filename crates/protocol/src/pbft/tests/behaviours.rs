//! Byzantine replicas can only slow the cluster down, and some behaviours convict them.

use super::{rig::*, *};
use crate::Accusation;
use std::time::Duration;

/// Runs a cluster under load in which these replicas are Byzantine from the start.
fn with(n: u16, seed: u64, behaviours: &[(u16, Behaviour)]) -> Network<MacCluster> {
    conformance::tolerates_byzantine(MacCluster::new(n), seed, behaviours)
}

/// The replicas that a correct replica has accused with valid evidence.
fn convicted(network: &Network<MacCluster>) -> BTreeSet<ReplicaId> {
    let cluster = &network.subject;
    let correct = network.nodes.iter().zip(cluster.committee.replicas());
    let correct = correct.filter(|(_, replica)| !network.byzantine.contains(replica));
    let charges = correct.flat_map(|(node, _)| &node.accusations);
    charges
        .filter(|charge| is_valid_evidence(charge, &cluster.domain, |claims| cluster.holds(claims)))
        .map(|charge| charge.replica)
        .collect()
}

#[test]
fn an_equivocating_primary_is_deposed_and_convicted() {
    for seed in 0..10 {
        for n in [4, 5, 6, 7] {
            let network = with(n, seed, &[(0, Behaviour::Equivocate)]);
            assert_eq!(convicted(&network), [ReplicaId(0)].into(), "n = {n}, seed {seed}");
            assert!(network.nodes[1].entered.unwrap() > View(0));
        }
    }
}

#[test]
fn double_votes_of_a_backup_change_nothing() {
    for seed in 0..10 {
        let network = with(7, seed, &[(3, Behaviour::Equivocate), (5, Behaviour::Equivocate)]);
        let guilty = [ReplicaId(3), ReplicaId(5)].into();
        assert!(convicted(&network).is_subset(&guilty));
    }
}

#[test]
fn mute_late_corrupt_and_selective_replicas_stop_nobody_and_frame_nobody() {
    let behaviours = [
        Behaviour::Mute,
        Behaviour::Delay(Duration::from_millis(700)),
        Behaviour::Delay(Duration::from_millis(2500)),
        Behaviour::Corrupt(2),
        Behaviour::Withhold([ReplicaId(1)].into()),
        Behaviour::Withhold([ReplicaId(2), ReplicaId(3)].into()),
    ];
    for seed in 0..4 {
        for behaviour in &behaviours {
            for replica in [0, 1] {
                let network = with(4, seed, &[(replica, behaviour.clone())]);
                assert!(convicted(&network).is_empty(), "{behaviour:?} proves nothing");
            }
            with(7, seed, &[(0, behaviour.clone()), (1, Behaviour::Mute)]);
        }
    }
}

fn double_vote(rig: &Rig, by: u16, phase: Phase) -> Accusation {
    let vote = |word| rig.cluster.vote(by, phase, 0, 1, digest(word));
    evidence::charge(0, phase, vote(5), vote(6))
}

#[test]
fn two_votes_for_one_slot_are_evidence_that_anyone_can_check() {
    for (phase, charge) in [(Phase::Prepare, "double-vote"), (Phase::Commit, "double-vote")] {
        let mut rig = Rig::new(4, 1);
        let body = |vote| match phase {
            Phase::Prepare => Body::Prepare(vote),
            _ => Body::Commit(vote),
        };
        let vote = |rig: &Rig, word| body(rig.cluster.vote(2, phase, 0, 1, digest(word)));
        rig.receive(2, vote(&rig, 5));
        let effects = rig.receive(2, vote(&rig, 6));
        let [accusation] = &accusations(&effects)[..] else { panic!("{}", summary(&effects)) };
        assert_eq!((accusation.replica, accusation.charge), (ReplicaId(2), charge));
        let check = |claims: &[Claim]| rig.cluster.holds(claims);
        assert!(is_valid_evidence(accusation, &rig.cluster.domain, check));
        assert_eq!(summary(&rig.receive(2, vote(&rig, 7))), "", "a replica is accused only once");
    }
}

#[test]
fn two_proposals_for_one_slot_are_shown_to_everyone() {
    let mut rig = Rig::new(4, 1);
    rig.accept(0, 1, 5);
    let body = rig.propose(0, 1, 6);
    let effects = rig.receive(0, body);
    assert_eq!(summary(&effects), "accuse(r0, equivocation) PrePrepare(1) PrePrepare(1) Status");
    let check = |claims: &[Claim]| rig.cluster.holds(claims);
    assert!(is_valid_evidence(&accusations(&effects)[0], &rig.cluster.domain, check));
    let body = rig.propose(0, 1, 5);
    assert_eq!(
        summary(&rig.receive(2, body)),
        "",
        "a relayed copy of the first proposal has no effect"
    );
}

#[test]
fn invalid_evidence_convicts_nobody() {
    let rig = Rig::new(4, 1);
    let check = |claims: &[Claim]| rig.cluster.holds(claims);
    let holds = |accusation: &Accusation| is_valid_evidence(accusation, &rig.cluster.domain, check);
    let good = double_vote(&rig, 2, Phase::Commit);
    assert!(holds(&good));

    let vote = |by, phase, view, slot, word| rig.cluster.vote(by, phase, view, slot, digest(word));
    let first = vote(2, Phase::Commit, 0, 1, 5);
    let seconds = [
        ("the same vote", first),
        ("another slot", vote(2, Phase::Commit, 0, 2, 6)),
        ("another view", vote(2, Phase::Commit, 1, 1, 6)),
        ("another replica", vote(3, Phase::Commit, 0, 1, 6)),
        ("another phase", vote(2, Phase::Prepare, 0, 1, 6)),
        (
            "an invented signature",
            Vote { signature: Signature([9; 64]), ..vote(2, Phase::Commit, 0, 1, 6) },
        ),
    ];
    for (reason, second) in seconds {
        assert!(!holds(&evidence::charge(0, Phase::Commit, first, second)), "{reason}");
    }
    assert!(
        !holds(&Accusation { replica: ReplicaId(3), ..good.clone() }),
        "the evidence is against another replica"
    );
    assert!(
        !holds(&Accusation { charge: "equivocation", ..good.clone() }),
        "the evidence is for another charge"
    );
    assert!(!holds(&Accusation { evidence: Vec::new(), ..good.clone() }), "there is no evidence");
    assert!(
        !holds(&Accusation { evidence: vec![good.evidence[0].clone()], ..good.clone() }),
        "one of the two votes is missing"
    );
    let other_instance = evidence::charge(1, Phase::Commit, first, vote(2, Phase::Commit, 0, 1, 6));
    assert!(!holds(&other_instance), "signed for another instance");
    for at in 0..good.evidence[0].len() {
        let mut corrupted = good.clone();
        corrupted.evidence[0][at] ^= 1;
        assert!(!holds(&corrupted), "byte {at} is changed");
        corrupted = good.clone();
        corrupted.evidence[1].truncate(at);
        assert!(!holds(&corrupted), "the second vote is cut at byte {at}");
    }
    let other_chain = Domain::new("dev.localhost/quorate/fedcba9876543210/bft");
    assert!(
        !is_valid_evidence(&good, &other_chain, check),
        "the votes were signed for another chain"
    );
}

#[test]
fn an_oversized_status_convicts_and_is_ignored() {
    let mut rig = Rig::new(4, 1);
    let status = Status { stages: vec![Stage::Nothing; 40], ..rig.status() };
    assert_eq!(summary(&rig.receive(2, Body::Status(status))), "accuse(r2, malformed)");
}
