//! Runs seeds with two sequencers in front of the replicas.

use quorate_sim::layer2::{Plan, run, run_traced, swarm::swarm};
use std::{num::NonZero, ops::ControlFlow};

/// If a change of the plans makes these seeds miss a situation, choose others. The example `layer2`
/// prints what each seed reaches.
#[test]
fn seeds_of_layer_2_pass_and_reach_every_situation() {
    let threads = std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
    let summary = swarm(72, 18, threads, |_| ControlFlow::Continue(()));
    assert!(summary.failed.is_empty(), "{:#?}", summary.failed);
    assert_eq!(summary.missed().collect::<Vec<_>>(), [""; 0], "{:#?}", summary.reached);
}

#[test]
fn a_seed_of_layer_2_gives_the_same_run_with_and_without_a_trace() {
    let (traced, lines) = run_traced(Plan::draw(43));
    assert_eq!(run(Plan::draw(43)), traced);
    assert!(lines.iter().any(|line| line.contains("s0 -> s1: Piece")), "{lines:#?}");
}
