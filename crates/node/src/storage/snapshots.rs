//! Saves snapshots on a separate thread, which also syncs and prunes the log in between.
//!
//! Only a snapshot needs the log to be durable. Syncing megabytes of it at once would delay the
//! write-ahead log's syncs, and with them every request. So the thread syncs the log continuously,
//! in small portions.

use crate::{
    error::{RunError, fatal::Fatal},
    storage::{log_writer::LogWriter, pruning::Pruner},
};
use quorate_ledger::{FileDisk, Snapshots};
use quorate_replica::Snapshot;
use std::{
    io,
    sync::{
        Arc,
        mpsc::{Receiver, RecvTimeoutError, SyncSender, TrySendError, sync_channel},
    },
    thread,
    time::Duration,
};
use tracing::{info, warn};

/// How many snapshots may wait to be saved. Few are needed, because the next one supersedes them.
const WAITING_MAX: usize = 1;

/// How long appended entries may stay unsynced while no snapshot is being saved.
const WRITE_BACK_INTERVAL: Duration = Duration::from_millis(500);

/// Passes snapshots to the thread.
#[derive(Clone)]
pub(crate) struct SnapshotSaver(SyncSender<Arc<Snapshot>>);

impl SnapshotSaver {
    /// Starts the thread.
    pub(crate) fn start(
        snapshots: Snapshots<FileDisk>,
        log: Arc<LogWriter>,
        pruner: Pruner,
        fatal: Fatal,
    ) -> io::Result<Self> {
        let (sender, receiver) = sync_channel(WAITING_MAX);
        let worker = Worker { snapshots, log, pruner };
        thread::Builder::new().name("snapshots".into()).spawn(move || {
            worker.run(&receiver).unwrap_or_else(|error| fatal.halt(error.code, error.message));
        })?;
        Ok(Self(sender))
    }

    /// Queues a snapshot, unless another one still waits.
    pub(crate) fn save(&self, snapshot: Arc<Snapshot>) {
        if let Err(TrySendError::Full(snapshot)) = self.0.try_send(snapshot) {
            info!(slot = %snapshot.slot(), "skipped a snapshot: another one still waits");
        }
    }
}

struct Worker {
    snapshots: Snapshots<FileDisk>,
    log: Arc<LogWriter>,
    pruner: Pruner,
}

impl Worker {
    /// Returns when the driver is gone, or with an error that must end the process.
    fn run(mut self, receiver: &Receiver<Arc<Snapshot>>) -> Result<(), RunError> {
        loop {
            match receiver.recv_timeout(WRITE_BACK_INTERVAL) {
                Ok(snapshot) => self.save(&snapshot)?,
                Err(RecvTimeoutError::Timeout) => match self.log.write_back() {
                    Err(error) if error.is_fatal() => return Err(error.into()),
                    // The next snapshot needs this sync too, and reports the error.
                    Ok(()) | Err(_) => {}
                },
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
            self.pruner.step()?;
        }
    }

    fn save(&mut self, snapshot: &Snapshot) -> Result<(), RunError> {
        let slot = snapshot.slot();
        // A snapshot implies that the log below it is complete, so the log is synced first.
        match self.log.sync() {
            Ok(()) => {}
            Err(error) if error.is_fatal() => return Err(error.into()),
            // The previous snapshot is still valid, and the write-ahead log is kept above it.
            Err(error) => {
                warn!(%slot, %error, code = error.code(), "no snapshot was saved");
                return Ok(());
            }
        }
        match self.snapshots.save(slot, &snapshot.manifest(), snapshot.chunks()) {
            Ok(()) => {
                info!(%slot, "snapshot saved");
                self.pruner.saved(snapshot.frontier.size());
            }
            Err(error) if error.is_fatal() => return Err(error.into()),
            Err(error) => warn!(%slot, %error, code = error.code(), "no snapshot was saved"),
        }
        Ok(())
    }
}
