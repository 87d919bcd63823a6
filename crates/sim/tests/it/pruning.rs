//! Tests of log pruning while replicas crash, lose their disks or are Byzantine.

use quorate_sim::{Outcome, Plan, faults::scenario::Scenario, run};

/// Asserts that the plans pass, and that replicas were sent entries without exchanges.
fn assert_fetches_pruned_log(plans: impl Iterator<Item = (u64, Plan)>, min: u64) {
    let mut sum = Outcome::default();
    for (seed, plan) in plans {
        let outcome = run(plan);
        assert_eq!(outcome.failures, [], "seed {seed}");
        sum.merge(outcome);
    }
    let reached = ["logs-pruned", "entries-alone"].map(|name| sum.checked.get(name).copied());
    assert!(reached.iter().all(|count| *count >= Some(min)), "{reached:?}");
}

#[test]
fn a_replica_that_lost_its_disk_fetches_a_pruned_log() {
    let scenario = Scenario::named("pruned").unwrap();
    assert_fetches_pruned_log((0..30).map(|seed| (seed, scenario.plan(seed, None))), 30);
}

#[test]
fn fetching_a_pruned_log_under_any_faults_gives_the_same_state() {
    let plan = |seed| {
        let mut plan = Plan::draw(seed, 4);
        (plan.tuning.snapshot_bytes, plan.tuning.snapshot_lag) = (2_000, 3);
        plan.tuning.replay_window = plan.tuning.replay_window.min(20);
        plan.tuning.kept = Some(30);
        (seed, plan)
    };
    assert_fetches_pruned_log((0..50).map(plan), 1);
}

#[test]
fn a_swarm_draws_pruned_logs() {
    let pruned = (0..100).filter(|seed| Plan::draw(*seed, 4).tuning.kept.is_some());
    assert!((15..50).contains(&pruned.count()));
}
