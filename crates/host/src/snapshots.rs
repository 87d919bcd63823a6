//! Takes snapshots of the instance's state, and loads them back into it.
//!
//! Only the instance vouches for a snapshot. So a snapshot never goes to another replica, and a
//! loaded one is trusted only after the instance has replayed the rest of the log with the agreed
//! answers.

use super::{
    connection::{fetch, put},
    instance::NoAnswer,
    snapshot_store::{Snapshot, SnapshotStore},
    state_loss::StateLoss,
};
use http::StatusCode;
use quorate_client::Url;
use quorate_ledger::{Disk, Owner};
use quorate_types::Index;
use std::time::Duration;
use tokio::time::timeout;
use tracing::{debug, info, warn};

/// How long saving may take. No call is executed meanwhile.
const SAVE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long loading may take.
const LOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How many attempts a snapshot has to bring the instance in step.
const ATTEMPTS_MAX: u32 = 3;

/// Where and how often to save an instance's state, and where to load it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SavePlan {
    /// The URL at which a `GET` returns 200 with the state.
    pub save: Url,
    /// The URL at which a `PUT` of a state returns 2xx.
    pub load: Url,
    /// The number of entries between snapshots.
    pub entries: u64,
    /// The maximum size of a state.
    pub bytes_max: usize,
}

/// The schedule and the storage of an instance's snapshots.
#[derive(Debug)]
pub struct Saves<D> {
    plan: SavePlan,
    store: SnapshotStore<D>,
    /// Shifts the schedule, so that no two replicas pause their instances at the same time.
    offset: u64,
    /// The position before which the stored snapshot was taken.
    newest: Option<Index>,
    /// The position of the last attempt to take a snapshot.
    tried: Option<Index>,
    /// How often the snapshot was loaded without bringing the instance in step.
    attempts: u32,
}

impl<D: Disk> Saves<D> {
    /// Opens the snapshots of one of `n` replicas. `disk` must be a folder for them alone.
    pub fn new(plan: SavePlan, disk: D, owner: Owner, n: usize) -> Self {
        let replica = u64::from(owner.replica.0);
        let offset = replica.saturating_mul(plan.entries) / u64::try_from(n).unwrap_or(1).max(1);
        let store = SnapshotStore::new(disk, owner);
        let mut snapshots = Self { plan, store, offset, newest: None, tried: None, attempts: 0 };
        snapshots.newest = snapshots.read().map(|snapshot| snapshot.next);
        snapshots
    }

    pub(super) fn has_snapshot(&self) -> bool {
        self.newest.is_some()
    }

    /// Returns whether to save an instance that has executed everything before `next`.
    pub(super) fn is_due(&self, next: Index) -> bool {
        let period = |at: Index| at.0.saturating_add(self.offset) / self.plan.entries.max(1);
        self.newest.max(self.tried).is_none_or(|before| period(next) > period(before))
    }

    /// Fetches the state of an instance that has executed everything before `next`.
    pub(super) async fn fetch(&mut self, next: Index) -> Option<Snapshot> {
        let bytes_max = self.plan.bytes_max;
        let fetched = timeout(SAVE_TIMEOUT, fetch(&self.plan.save, bytes_max))
            .await
            .unwrap_or(Err(NoAnswer::TimedOut(SAVE_TIMEOUT)));
        // An instance that is not up yet is asked again soon.
        let is_up = !matches!(fetched, Err(NoAnswer::Unreachable(_)));
        self.tried = if is_up { Some(next) } else { self.tried };
        let reason = match fetched {
            Ok(fetched) if fetched.status != StatusCode::OK => {
                format!("it answered {}", fetched.status)
            }
            Ok(fetched) => match fetched.body {
                Some(state) => {
                    let content_type = fetched.content_type;
                    return Some(Snapshot { next, content_type, state });
                }
                None => format!("the state has more than {bytes_max} bytes"),
            },
            Err(error) => error.to_string(),
        };
        warn!(reason, code = "copy-snapshot-failed", "the instance's state was not saved");
        None
    }

    /// Stores a fetched snapshot, replacing the previous one.
    pub(super) fn keep(&mut self, snapshot: &Snapshot) {
        if let Err(error) = self.store.save(snapshot) {
            // The previous snapshot is still there, or is found to be damaged when it is needed.
            warn!(reason = %error, code = "copy-snapshot-failed", "the instance's state was not \
                                                                   saved");
            return;
        }
        (self.newest, self.attempts) = (Some(snapshot.next), 0);
        let bytes = snapshot.state.len();
        debug!(next = snapshot.next.0, bytes, "the instance's state was saved");
    }

    /// Loads the snapshot into the instance. Returns the next position to execute, or `None` if
    /// there is no usable snapshot.
    ///
    /// # Errors
    /// [`StateLoss`] if loading should be retried.
    pub(super) async fn load_into_instance(
        &mut self,
        log_end: Index,
    ) -> Result<Option<Index>, StateLoss> {
        if self.attempts >= ATTEMPTS_MAX {
            self.discard("it did not bring the instance in step");
        }
        let Some(Snapshot { next, content_type, state }) = self.read() else { return Ok(None) };
        if next > log_end {
            // Entries lost in a crash will return, from other replicas or from the vote log.
            let reason = format!("it ends before the snapshot at entry {}", next.0);
            return Err(StateLoss::Log(reason));
        }
        let result = timeout(LOAD_TIMEOUT, put(&self.plan.load, &content_type, state))
            .await
            .unwrap_or(Err(NoAnswer::TimedOut(LOAD_TIMEOUT)));
        let failed = |reason: String| Err(StateLoss::Load(reason));
        match result {
            Ok(status) if status.is_success() => {
                self.attempts += 1;
                info!(next = next.0, "the instance's saved state was loaded");
                Ok(Some(next))
            }
            Ok(StatusCode::SERVICE_UNAVAILABLE) => failed("it is not available yet".to_owned()),
            Ok(status) => {
                self.discard(&format!("the instance refused it with {status}"));
                Ok(None)
            }
            Err(error) => {
                self.attempts += u32::from(error.may_have_arrived());
                failed(error.to_string())
            }
        }
    }

    /// Stops counting the attempts so far against the snapshot.
    pub(super) fn reset_attempts(&mut self) {
        self.attempts = 0;
    }

    /// Removes an unusable snapshot.
    pub(super) fn discard(&mut self, reason: &str) {
        warn!(reason, code = "copy-snapshot-unusable", "the instance's snapshot is discarded");
        (self.newest, self.tried, self.attempts) = (None, None, 0);
        if let Err(error) = self.store.remove() {
            warn!(reason = %error, code = error.code(), "the instance's snapshot could not be \
                                                         removed");
        }
    }

    fn read(&mut self) -> Option<Snapshot> {
        match self.store.load() {
            Ok(snapshot) => snapshot,
            Err(error) => {
                self.discard(&error.to_string());
                None
            }
        }
    }
}
