//! The result of a run, with counts of what happened in it.

use crate::checks::{
    bounds::{self, Peaks},
    violation::Failure,
};
use std::collections::BTreeMap;

/// Event counts, by name.
pub type Counts = BTreeMap<&'static str, u64>;

/// The result of a run.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Outcome {
    /// The violations of safety or liveness. Empty if the run passed.
    pub failures: Vec<Failure>,
    /// Events handled.
    pub events: u64,
    /// Entries in the longest log.
    pub entries: u64,
    /// The highest view that any replica entered.
    pub views: u64,
    /// State transfers that advanced a replica.
    pub transfers: u64,
    /// Pages of the log that were transferred.
    pub pages: u64,
    /// Pieces of snapshots that were transferred.
    pub pieces: u64,
    /// Replicas that rejoined after a lost disk.
    pub rejoins: u64,
    /// Snapshots saved.
    pub snapshots: u64,
    /// Faults that actually occurred, by name: Byzantine behaviours, crashes, cuts, wrong clocks,
    /// and misbehaviour of clients.
    pub injected: Counts,
    /// Accusations by correct replicas, by charge.
    pub accusations: Counts,
    /// Checks performed, by name: verified and refused answers, evidence, probes.
    pub checked: Counts,
    /// The peak usage of the replicas' queues and tables, by name.
    pub usage: Peaks,
    /// A hash of the time and sequence number of every event, and of the final states.
    pub hash: u64,
}

impl Outcome {
    /// Adds another run's counts and failures.
    pub fn merge(&mut self, other: Self) {
        self.failures.extend(other.failures);
        self.events += other.events;
        self.entries += other.entries;
        self.views += other.views;
        self.transfers += other.transfers;
        self.pages += other.pages;
        self.pieces += other.pieces;
        self.rejoins += other.rejoins;
        self.snapshots += other.snapshots;
        self.hash = mix(self.hash, other.hash);
        bounds::merge(&mut self.usage, other.usage);
        for (sum, counts) in [
            (&mut self.injected, other.injected),
            (&mut self.accusations, other.accusations),
            (&mut self.checked, other.checked),
        ] {
            counts.into_iter().for_each(|(name, count)| *sum.entry(name).or_default() += count);
        }
    }

    /// Returns the counts of situations that are rare and error-prone. A swarm that never reaches
    /// one of them has not tested it.
    #[must_use]
    pub fn reached(&self) -> [(&'static str, u64); 6] {
        [
            ("view_changes", self.views),
            ("state_transfers", self.transfers),
            ("log_pages", self.pages),
            ("state_pieces", self.pieces),
            ("snapshots", self.snapshots),
            ("rejoins", self.rejoins),
        ]
    }

    pub(crate) fn count_injected(&mut self, name: &'static str) {
        *self.injected.entry(name).or_default() += 1;
    }

    pub(crate) fn count_checked(&mut self, name: &'static str) {
        *self.checked.entry(name).or_default() += 1;
    }
}

/// Mixes a value into a hash.
pub(crate) fn mix(hash: u64, value: u64) -> u64 {
    (hash ^ value).wrapping_mul(0x0000_0100_0000_01b3).rotate_left(23)
}
