//! Restores an instance that its operator runs, and notices when another process has replaced it.

use super::{history::CallHistory, reset::ResetMethod, snapshots::InstanceSnapshots};
use crate::{call::instance::ServiceInstance, layer2::Unbatcher, status::state_loss::StateLoss};
use quorate_ledger::Disk;
use quorate_replica::instance::{CallLog as _, FIRST_INDEX, InstanceTracker, ReplayOrigin};
use quorate_sandbox::{Listener, Notice, NoticeBoard};
use quorate_types::Index;

/// An instance that this replica does not run itself.
pub(super) struct ExternalInstance<D> {
    reset: Option<ResetMethod>,
    snapshots: Option<InstanceSnapshots<D>>,
    /// The sockets on which the instance listened at the last connect, if they are visible.
    listeners: Option<Vec<Listener>>,
    /// Warns once if other machines can reach it.
    notices: NoticeBoard,
}

impl<D: Disk> ExternalInstance<D> {
    pub(super) fn new(reset: Option<ResetMethod>, snapshots: Option<InstanceSnapshots<D>>) -> Self {
        Self { reset, snapshots, listeners: None, notices: NoticeBoard::default() }
    }

    pub(super) fn can_restore(&self) -> bool {
        self.reset.is_some() || self.snapshots.as_ref().is_some_and(InstanceSnapshots::has_snapshot)
    }

    /// Starts on an empty log. Any snapshot belongs to another log, and is discarded.
    pub(super) fn begin_at_genesis(&mut self) {
        if let Some(snapshots) = self.snapshots.as_mut().filter(|it| it.has_snapshot()) {
            snapshots.discard("the replica's log is empty");
        }
    }

    /// Loads its snapshot, or else resets it. Returns which, and the next entry to replay.
    pub(super) async fn restore(
        &mut self,
        history: &CallHistory<D>,
        layer2: Option<&mut Unbatcher>,
        instance: &ServiceInstance,
    ) -> Result<(ReplayOrigin, Index), StateLoss> {
        // Remember the sockets: a process that replaces this one lacks the state loaded below.
        let listeners = instance.listeners();
        if let Some(snapshots) = &mut self.snapshots
            && let Some(next) = snapshots.load(history.end()).await?
        {
            self.listeners = listeners;
            return Ok((ReplayOrigin::Snapshot, next));
        }
        let Some(reset) = &self.reset else {
            return Err(StateLoss::Reset("no reset is configured".to_owned()));
        };
        layer2.into_iter().for_each(Unbatcher::reset);
        reset.run().await?;
        self.listeners = None;
        Ok((ReplayOrigin::Reset, FIRST_INDEX))
    }

    /// Records that a replay has matched, or that a snapshot may be tried again.
    pub(super) fn reset_attempts(&mut self) {
        self.snapshots.iter_mut().for_each(InstanceSnapshots::reset_attempts);
    }

    /// Handles a replay from a snapshot that differs. Returns the loss if the snapshot is to blame.
    pub(super) fn blame_snapshot(&mut self, entry: Index) -> Option<StateLoss> {
        if self.reset.is_none() {
            // There is no other way to restore, and operators may yet accept the difference.
            self.reset_attempts();
            return None;
        }
        let loss = StateLoss::SnapshotDiffers(entry);
        self.snapshots.as_mut()?.discard(&loss.to_string());
        Some(loss)
    }

    pub(super) fn is_snapshot_due(&self, next: Index) -> bool {
        self.snapshots.as_ref().is_some_and(|snapshots| snapshots.is_due(next))
    }

    /// Takes a snapshot, and keeps it unless the instance is replaced before it is complete.
    /// Returns whether it was kept.
    pub(super) async fn save(
        &mut self,
        instance: &mut ServiceInstance,
        tracker: &InstanceTracker,
    ) -> Result<bool, StateLoss> {
        // The listening sockets are only checked while there is no connection.
        instance.disconnect();
        self.check_same(instance, tracker)?;
        let Some(snapshots) = &mut self.snapshots else { return Ok(false) };
        let fetched = snapshots.fetch(tracker.next()).await;
        self.check_same(instance, tracker)?;
        let Some((snapshots, snapshot)) = self.snapshots.as_mut().zip(fetched) else {
            return Ok(false);
        };
        snapshots.keep(&snapshot);
        Ok(true)
    }

    /// Fails if another process has replaced the one that executed the earlier requests.
    pub(super) fn check_same(
        &mut self,
        instance: &ServiceInstance,
        tracker: &InstanceTracker,
    ) -> Result<(), StateLoss> {
        let Some(listeners) = instance.listeners() else { return Ok(()) };
        if listeners.iter().any(Listener::is_reachable) {
            self.notices.post(Notice::Reachable(None));
        }
        let known = self.listeners.replace(listeners.clone());
        let is_replaced = tracker.has_executed() && known.is_some_and(|known| known != listeners);
        if is_replaced { Err(StateLoss::Replaced) } else { Ok(()) }
    }
}
