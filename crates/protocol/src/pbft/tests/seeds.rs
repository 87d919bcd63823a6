//! Agreement and progress over many seeds.

use super::*;

#[test]
fn it_passes_the_conformance_suite() {
    for seed in 0..4 {
        conformance::is_deterministic(&MacCluster::new(4), seed);
        conformance::survives_garbage(&MacCluster::new(4), seed);
        conformance::ignores_stale_verdicts(&MacCluster::new(4), seed);
    }
}

#[test]
fn a_restart_after_any_effect_contradicts_nothing() {
    for seed in 0..3 {
        conformance::replays_after_every_prefix_of_effects(&MacCluster::new(4), seed);
    }
}

#[test]
fn storms_end_in_agreement() {
    for seed in 0..120 {
        conformance::survives_storms(&MacCluster::new(4 + u16::try_from(seed % 4).unwrap()), seed);
    }
}

#[test]
#[ignore = "slow"]
fn storms_end_in_agreement_slow() {
    for seed in 1000..2000 {
        conformance::survives_storms(&MacCluster::new(4 + u16::try_from(seed % 4).unwrap()), seed);
    }
}
