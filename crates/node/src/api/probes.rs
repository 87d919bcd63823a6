//! Orders probes until a quiet replica can erase its overdue requests.
//!
//! Without new slots the agreed time stands still, no snapshot is taken, and the write-ahead log
//! keeps the last batches. Probes only cause those slots. They never decide what is erased.

use super::backend::Node;
use crate::{
    inbox::Notice,
    storage::pruning::{Errand, probe_path},
};
use quorate_replica::reads::probe;
use quorate_system::clock::wall_clock;
use quorate_types::{Request, Slot, UnixMillis};
use std::{sync::atomic::Ordering::Relaxed, time::Duration};
use tokio::time::sleep;

/// Within this time, one probe advances the agreed time, and the others have one budget.
const PERIOD: Duration = Duration::from_secs(12 * 60 * 60);

/// That budget, in windows. Two suffice, except that an idle lane keeps its records for ten.
const WINDOWS_MAX: u64 = 16;

/// The most snapshots in that time. Two suffice, unless one gets no certificate or is not saved.
const SNAPSHOTS_MAX: u64 = 8;

const PAUSE: Duration = Duration::from_secs(2);

/// The reason for a probe.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Purpose {
    Time,
    Snapshot,
    Votes,
}

/// The probes that one period has left.
struct Budget {
    since: UnixMillis,
    time: u64,
    snapshots: u64,
    votes: u64,
}

impl Budget {
    fn new(since: UnixMillis, window: u64) -> Self {
        Self { since, time: 1, snapshots: SNAPSHOTS_MAX, votes: window.saturating_mul(WINDOWS_MAX) }
    }

    /// Chooses the next probe, given the lowest slot in the write-ahead log.
    fn choose(&self, errand: &Errand, lowest_vote: Slot) -> Option<Purpose> {
        if errand.lacks_time && self.time > 0 {
            Some(Purpose::Time)
        } else if errand.lacks_snapshot && self.snapshots > 0 {
            Some(Purpose::Snapshot)
        } else if errand.has_votes(lowest_vote) && self.votes > 0 {
            Some(Purpose::Votes)
        } else {
            None
        }
    }

    fn has_failed(&self, errand: &Errand, lowest_vote: Slot) -> bool {
        errand.lacks_snapshot && self.snapshots == 0
            || errand.has_votes(lowest_vote) && self.votes == 0
    }

    fn spend(&mut self, purpose: Purpose) {
        match purpose {
            Purpose::Time => self.time -= 1,
            Purpose::Snapshot => self.snapshots -= 1,
            Purpose::Votes => self.votes -= 1,
        }
    }
}

/// Runs until the epoch ends. Returns at once without `log.erase_after_days`.
pub(crate) async fn order_probes(node: Node) {
    if node.config.file().log.erase_after_days.is_none() {
        return;
    }
    let (window, path) = (node.config.file().ordering.window, probe_path(&node.config));
    let mut budget = Budget::new(wall_clock(), window);
    loop {
        if wall_clock().distance(budget.since) >= PERIOD {
            budget = Budget::new(wall_clock(), window);
        }
        let lowest_vote = Slot(node.status.barrier.lowest_slot.load(Relaxed));
        let errand = node.pruning.errand();
        node.pruning.set_probes_failed(budget.has_failed(&errand, lowest_vote));
        let Some(purpose) = budget.choose(&errand, lowest_vote) else {
            sleep(PAUSE).await;
            continue;
        };
        if purpose == Purpose::Snapshot {
            node.inbox.notify(Notice::WantSnapshot);
        }
        let ordered = node.submit_own(|salt| Request { path: path.clone(), ..probe(salt) }).await;
        let is_ordered = matches!(ordered, Ok(Some(_)));
        if is_ordered {
            budget.spend(purpose);
        }
        if purpose == Purpose::Snapshot && is_ordered {
            node.pruning.wait_for_snapshot().await;
        } else if !is_ordered {
            sleep(PAUSE).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn probes(errand: Errand, lowest_vote: u64) -> Vec<Purpose> {
        let mut budget = Budget::new(UnixMillis(0), 2);
        let next = || {
            let purpose = budget.choose(&errand, Slot(lowest_vote))?;
            budget.spend(purpose);
            Some(purpose)
        };
        let probes: Vec<_> = std::iter::from_fn(next).collect();
        assert_eq!(budget.has_failed(&errand, Slot(lowest_vote)), probes.len() > 1);
        probes
    }

    #[test]
    fn a_fast_clock_costs_one_probe_and_no_errand_costs_more_than_its_budget() {
        assert_eq!(probes(Errand::default(), 0), []);
        assert_eq!(probes(Errand { lacks_time: true, ..Errand::default() }, 0), [Purpose::Time]);
        let snapshot = Errand { lacks_snapshot: true, ..Errand::default() };
        assert_eq!(probes(snapshot, 0), [Purpose::Snapshot; 8]);
        let votes = Errand { last_slot: Some(Slot(7)), ..Errand::default() };
        assert_eq!([7, 8].map(|lowest| probes(votes, lowest).len()), [32, 0]);
    }
}
