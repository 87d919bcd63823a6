//! Runs many seeds of layer 2, and sums up what they reached.

use super::{Plan, run};
use crate::{
    checks::violation::Failure,
    reports::outcome::{Outcome, mix},
    search::swarm::{Reached, run_in_parallel},
};
use std::{collections::BTreeMap, num::NonZero, ops::ControlFlow};

/// The situations that seeds must reach. A swarm that misses one has not tested it.
pub const SITUATIONS: [&str; 20] = [
    "alone_receipts",
    "bans",
    "binding_promises",
    "drops",
    "falsified_fields",
    "final_receipts",
    "forced_requests",
    "forged_by_replica",
    "installs",
    "large_requests",
    "overdue_requests",
    "pair_receipts",
    "pairs",
    "program_installs",
    "pruned_logs",
    "skipped_batches",
    "switches",
    "takeovers",
    "void_receipts",
    "yields",
];

/// The result of a swarm.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// The number of finished seeds.
    pub seeds: u64,
    /// The first failure of each seed that failed.
    pub failed: BTreeMap<u64, Failure>,
    /// The sum of all outcomes, without their failures.
    pub sum: Outcome,
    /// How often each of [`SITUATIONS`] was reached.
    pub reached: BTreeMap<&'static str, Reached>,
    /// The sum of all seeds' hashes. It depends on the seeds and the code, but not on the threads.
    pub hash: u64,
}

impl Summary {
    /// Adds the outcome of a seed.
    pub fn add(&mut self, seed: u64, mut outcome: Outcome) {
        self.seeds += 1;
        for name in SITUATIONS {
            let (events, reached) = (count(&outcome, name), self.reached.entry(name).or_default());
            reached.seeds += u64::from(events > 0);
            reached.events += events;
        }
        self.hash = self.hash.wrapping_add(mix(mix(0, seed), outcome.hash));
        self.failed.extend(outcome.failures.drain(..).next().map(|failure| (seed, failure)));
        self.sum.merge(outcome);
    }

    /// Returns the situations that no seed reached.
    pub fn missed(&self) -> impl Iterator<Item = &'static str> + '_ {
        self.reached.iter().filter(|(_, reached)| reached.seeds == 0).map(|(name, _)| *name)
    }
}

fn count(outcome: &Outcome, situation: &str) -> u64 {
    let injected = |is_counted: fn(&str) -> bool| {
        outcome.injected.iter().filter(|(name, _)| is_counted(name)).map(|(_, count)| count).sum()
    };
    match situation {
        "falsified_fields" => injected(|name| name.starts_with("false-")),
        "forged_by_replica" => injected(|name| name.starts_with("forged-")),
        _ => outcome.checked.get(situation).copied().unwrap_or(0),
    }
}

/// Runs `seeds` seeds from `first`. `on_progress` gets the summary so far after each seed, and
/// several times per second. It may stop the swarm.
pub fn swarm(
    first: u64,
    seeds: u64,
    threads: NonZero<usize>,
    mut on_progress: impl FnMut(&Summary) -> ControlFlow<()>,
) -> Summary {
    let mut summary = Summary::default();
    let run_seed = |index| {
        let seed = first.wrapping_add(index);
        (seed, run(Plan::draw(seed)))
    };
    run_in_parallel(seeds, threads, run_seed, |ended| {
        ended.into_iter().for_each(|(seed, outcome)| summary.add(seed, outcome));
        on_progress(&summary)
    });
    summary
}
