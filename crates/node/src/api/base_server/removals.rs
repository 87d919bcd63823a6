//! Decides how long a removed sequencer may still post its tail, and read the log.

use quorate_ledger::{FileDisk, LogReader};
use quorate_proof::{Entry, PolicyChain, receipt::LayerSeats};
use quorate_system::clock::since_epoch;
use quorate_types::Index;
use std::{collections::BTreeMap, time::Duration};

/// The time counts only once the log has grown by this much, so that a stall voids no promise.
const GRACE_ENTRIES: u64 = 32;
const GRACE: Duration = Duration::from_secs(60);

pub(super) struct Removals {
    log: LogReader<FileDisk>,
    /// For each removed sequencer, the entry from which its time counts, and that entry's time.
    starts: BTreeMap<u8, (Index, Option<Duration>)>,
}

impl Removals {
    pub(super) fn new(chain: &PolicyChain, log: LogReader<FileDisk>) -> Self {
        let mut starts = BTreeMap::new();
        for (first, policy) in chain.later() {
            for id in LayerSeats::parse(policy.text()).unwrap_or_default().removed {
                starts.entry(id).or_insert((Index(first.0 + GRACE_ENTRIES), None));
            }
        }
        Self { log, starts }
    }

    /// Whether a sequencer's messages are ignored.
    pub(super) fn is_dismissed(&mut self, sequencer: u8) -> bool {
        let Some((entry, time)) =
            self.starts.get_mut(&sequencer).filter(|it| it.0.0 < self.log.size())
        else {
            return false;
        };
        let read = || Some(Entry::parse(&self.log.item(*entry).ok()??.entry).ok()?.time);
        // A pruned entry is old enough.
        let time = time.get_or_insert_with(|| Duration::from_millis(read().map_or(0, |it| it.0)));
        *time + GRACE < since_epoch()
    }
}
