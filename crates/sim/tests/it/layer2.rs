//! Runs seeds with two sequencers in front of the replicas.

use quorate_sim::layer2::{
    Plan,
    plan::{Byzantine, Fault, FaultKind},
    run, run_traced,
    swarm::swarm,
};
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

/// The leader ends the pair, answers without its peer, posts nothing and stops. No other request
/// follows, so the layer clock never reaches the receipts' deadlines.
#[test]
fn clients_retry_when_their_receipts_are_lost_on_an_idle_chain() {
    let byzantine = Some(Byzantine { id: 0, falsifies: 0, betrays_at: Some(1_500) });
    let cut = Fault { kind: FaultKind::PeerCut, at_leader: true, duration_ms: 500 };
    let mut lapsed = 0;
    for seed in 0..16 {
        let plan = Plan::draw(seed);
        let healed_ms = plan.base.healed.0 / 1_000_000;
        let (bursts, faults) = (vec![(healed_ms - 300, 6)], vec![(healed_ms - 500, cut)]);
        let outcome = run(Plan { bursts, faults, byzantine, ..plan });
        assert_eq!(outcome.failures, [], "seed {seed}");
        lapsed += outcome.checked.get("lapsed_receipts").unwrap_or(&0);
    }
    assert!(lapsed > 0, "no seed lost a receipt");
}
