//! What the pruner shares with the status, the metrics and the task that orders probes.

use super::Errand;
use quorate_system::locked;
use quorate_types::Index;
use std::{
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};
use tracing::{info, warn};

/// A snapshot that takes longer has probably failed.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// The reason why less is pruned than `[log]` configures.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Obstacle {
    /// A stable code that `quorate explain` knows.
    pub(crate) code: &'static str,
    /// One sentence.
    pub(crate) reason: String,
}

/// The pruner's findings.
#[derive(Debug, Default)]
pub(crate) struct PruningStatus {
    obstacle: Mutex<Option<Obstacle>>,
    /// The first index after the last split whose other half is known to run.
    released: Mutex<Index>,
    /// What keeps more than the limits allow, although nothing is wrong.
    bound: Mutex<Option<&'static str>>,
    errand: Mutex<Errand>,
    /// Whether the errand has outlasted its probes.
    probes_failed: AtomicBool,
    /// Notified after the first step that follows a snapshot.
    snapshot_seen: Notify,
}

impl PruningStatus {
    pub(crate) fn release(&self, split: Index) {
        *locked(&self.released) = split;
    }

    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        let reason = "probes have not displaced an overdue request from the write-ahead log or a \
                      snapshot";
        let stuck = || Obstacle { code: "erase-stuck", reason: reason.to_owned() };
        locked(&self.obstacle).clone().or_else(|| self.probes_failed.load(Relaxed).then(stuck))
    }

    pub(crate) fn set_probes_failed(&self, have_failed: bool) {
        self.probes_failed.store(have_failed, Relaxed);
    }

    /// Returns the obstacle, or else what holds the log back.
    pub(crate) fn reason(&self) -> Option<Obstacle> {
        let kept = |reason: &str| Obstacle { code: "log-kept", reason: reason.to_owned() };
        self.obstacle().or_else(|| locked(&self.bound).map(kept))
    }

    pub(super) fn released(&self) -> Index {
        *locked(&self.released)
    }

    pub(super) fn set_bound(&self, bound: Option<&'static str>) {
        *locked(&self.bound) = bound;
    }

    pub(crate) fn errand(&self) -> Errand {
        *locked(&self.errand)
    }

    pub(super) fn set_errand(&self, errand: Errand, has_new_snapshot: bool) {
        *locked(&self.errand) = errand;
        if has_new_snapshot {
            self.snapshot_seen.notify_one();
        }
    }

    /// Waits until the errand accounts for a new snapshot, but not forever.
    pub(crate) async fn wait_for_snapshot(&self) {
        let _ = timeout(SNAPSHOT_TIMEOUT, self.snapshot_seen.notified()).await;
    }

    /// Sets or clears the obstacle, and logs a change.
    pub(super) fn set(&self, obstacle: Option<Obstacle>) {
        let mut current = locked(&self.obstacle);
        if *current == obstacle {
            return;
        }
        match &obstacle {
            Some(Obstacle { code, reason }) => warn!(code, "the log is not pruned: {reason}"),
            None => info!("the log is pruned again"),
        }
        *current = obstacle;
    }
}
