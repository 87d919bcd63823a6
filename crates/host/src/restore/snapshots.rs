//! Takes snapshots of the instance's state, and loads them back into it.
//!
//! Only the instance vouches for a snapshot. So a snapshot never goes to another replica, and a
//! loaded one is trusted only after the rest of the log has been replayed with the agreed answers.

use super::snapshot_store::{Snapshot, SnapshotStore};
use crate::{
    call::{
        connection::{Fetched, fetch, send},
        instance::NoAnswer,
    },
    status::state_loss::StateLoss,
};
use http::{Method, StatusCode};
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
pub struct InstanceSnapshotPlan {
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
pub struct InstanceSnapshots<D> {
    plan: InstanceSnapshotPlan,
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

impl<D: Disk> InstanceSnapshots<D> {
    /// Opens the snapshots of one of `n` replicas. `disk` must be a folder for them alone.
    pub fn new(plan: InstanceSnapshotPlan, disk: D, owner: Owner, n: usize) -> Self {
        let replica = u64::from(owner.replica.0);
        let offset = replica.saturating_mul(plan.entries) / u64::try_from(n).unwrap_or(1).max(1);
        let store = SnapshotStore::new(disk, owner);
        let mut snapshots = Self { plan, store, offset, newest: None, tried: None, attempts: 0 };
        snapshots.newest = snapshots.read().map(|snapshot| snapshot.next);
        snapshots
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.newest.is_some()
    }

    /// Returns whether to save an instance that has executed everything before `next`.
    pub(crate) fn is_due(&self, next: Index) -> bool {
        let period = |at: Index| at.0.saturating_add(self.offset) / self.plan.entries.max(1);
        self.newest.max(self.tried).is_none_or(|before| period(next) > period(before))
    }

    /// Fetches the state of an instance that has executed everything before `next`.
    pub(crate) async fn fetch(&mut self, next: Index) -> Option<Snapshot> {
        let bytes_max = self.plan.bytes_max;
        let fetched = within(SAVE_TIMEOUT, fetch(&self.plan.save, bytes_max)).await;
        // An instance that is not up yet is asked again soon.
        let is_up = !matches!(fetched, Err(NoAnswer::Unreachable(_)));
        self.tried = if is_up { Some(next) } else { self.tried };
        let reason = match fetched {
            Ok(Fetched { status: StatusCode::OK, content_type, body: Some(state) }) => {
                return Some(Snapshot { next, content_type, state });
            }
            Ok(Fetched { status: StatusCode::OK, .. }) => {
                format!("the state exceeds {bytes_max} bytes")
            }
            Ok(Fetched { status, .. }) => format!("it answered {status}"),
            Err(error) => error.to_string(),
        };
        warn!(reason, code = "copy-snapshot-failed", "the instance's state was not saved");
        None
    }

    /// Stores a fetched snapshot, replacing the previous one.
    pub(crate) fn keep(&mut self, snapshot: &Snapshot) {
        if let Err(error) = self.store.save(snapshot) {
            // The previous snapshot is still there, or is found to be damaged when it is needed.
            let code = "copy-snapshot-failed";
            warn!(reason = %error, code, "the instance's state was not saved");
            return;
        }
        self.newest = Some(snapshot.next);
        self.attempts = 0;
        let bytes = snapshot.state.len();
        debug!(next = snapshot.next.0, bytes, "the instance's state was saved");
    }

    /// Loads the snapshot into the instance. Returns the next position to execute, or `None` if
    /// there is no usable snapshot.
    ///
    /// # Errors
    /// [`StateLoss`] if loading should be retried.
    pub(crate) async fn load(&mut self, log_end: Index) -> Result<Option<Index>, StateLoss> {
        if self.attempts >= ATTEMPTS_MAX {
            self.discard("it did not bring the instance in step");
        }
        let Some(Snapshot { next, content_type, state }) = self.read() else { return Ok(None) };
        if next > log_end {
            // Entries lost in a crash will return, from other replicas or from the vote log.
            let reason = format!("it ends before the snapshot at entry {}", next.0);
            return Err(StateLoss::Log(reason));
        }
        let sent = within(LOAD_TIMEOUT, send(Method::PUT, &self.plan.load, &content_type, state));
        let result = sent.await.map(|(_, response)| response.status());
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
    pub(crate) fn reset_attempts(&mut self) {
        self.attempts = 0;
    }

    /// Removes an unusable snapshot.
    pub(crate) fn discard(&mut self, reason: &str) {
        warn!(reason, code = "copy-snapshot-unusable", "the instance's snapshot is discarded");
        self.newest = None;
        self.tried = None;
        self.attempts = 0;
        if let Err(error) = self.store.remove() {
            let code = error.code();
            warn!(reason = %error, code, "the instance's snapshot could not be removed");
        }
    }

    fn read(&mut self) -> Option<Snapshot> {
        self.store.load().inspect_err(|error| self.discard(&error.to_string())).ok()?
    }
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, NoAnswer>>,
) -> Result<T, NoAnswer> {
    timeout(limit, call).await.unwrap_or(Err(NoAnswer::TimedOut(limit)))
}
