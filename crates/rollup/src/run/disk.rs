//! A sequencer's disk: a thread that writes in order, syncs writes together, and saves checkpoints.

use super::{Event, checkpoint, log_warning};
use crate::{
    port::Input,
    sequencer::{Checkpoint, Settings, WalRecord},
    units::Position,
};
use bytes::Bytes;
use quorate_ledger::{Disk as _, DiskError, FileDisk, Owner, Wal, WalError};
use quorate_types::{ReplicaId, Slot, Wire as _};
use std::{
    collections::BTreeSet,
    path::Path,
    sync::{Arc, Mutex, PoisonError, mpsc as threads},
    thread,
    time::Duration,
};
use tokio::sync::mpsc;

/// A disk operation failed, or the stored data is damaged.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{message}")]
pub struct DiskFailure {
    /// A stable code that `quorate explain` knows.
    pub code: &'static str,
    /// A description in one sentence.
    pub message: String,
}

impl From<WalError> for DiskFailure {
    fn from(error: WalError) -> Self {
        Self { code: error.code(), message: error.to_string() }
    }
}

impl From<DiskError> for DiskFailure {
    fn from(error: DiskError) -> Self {
        Self { code: error.code(), message: error.to_string() }
    }
}

/// A directory whose syncs can be deferred until after the answer.
#[derive(Clone)]
struct Folder {
    files: FileDisk,
    /// The files that still need a sync. `None` if syncs are not deferred.
    deferred: Option<Arc<Mutex<BTreeSet<String>>>>,
}

impl Folder {
    fn sync_deferred(&self) -> Result<(), DiskError> {
        let Some(deferred) = &self.deferred else { return Ok(()) };
        let files = std::mem::take(&mut *deferred.lock().unwrap_or_else(PoisonError::into_inner));
        // A file that was removed meanwhile needs no sync.
        let existing = self.files.list()?;
        let existing = |file: &&String| existing.iter().any(|(name, _)| name == *file);
        files.iter().filter(existing).try_for_each(|file| self.files.sync(file))
    }
}

impl quorate_ledger::Disk for Folder {
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.files.append(file, bytes)
    }

    fn sync(&self, file: &str) -> Result<(), DiskError> {
        let Some(deferred) = &self.deferred else { return self.files.sync(file) };
        deferred.lock().unwrap_or_else(PoisonError::into_inner).insert(file.to_owned());
        Ok(())
    }

    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError> {
        self.files.read(file, offset, out)
    }

    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError> {
        self.files.truncate(file, length)
    }

    fn punch_hole(&self, file: &str, from: u64, to: u64) -> Result<(), DiskError> {
        self.files.punch_hole(file, from, to)
    }

    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        self.files.list()
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.files.rename(from, to)
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        self.files.remove(file)
    }
}

/// The idle time after which writes that are not urgent are synced.
const IDLE_MAX: Duration = Duration::from_millis(200);

/// A task for the writer thread.
pub(super) enum Job {
    /// Performs an [`Effect::Persist`](crate::port::Effect::Persist).
    Write { number: u64, position: Position, urgent: bool, bytes: Bytes },
    /// Saves a checkpoint, and drops the writes that it covers.
    Save(Box<Checkpoint>),
}

/// Opens a directory, and starts the thread that writes to it. Returns the channel to that thread,
/// and the recovered data.
pub(super) fn open(
    path: &Path,
    settings: &Settings,
    inbox: mpsc::Sender<Event>,
) -> Result<(threads::Sender<Job>, Checkpoint, Vec<WalRecord>), DiskFailure> {
    let deferred = (!settings.synced).then(Arc::default);
    let folder = Folder { files: FileDisk::open(path)?, deferred };
    let checkpoint = checkpoint::load(&folder.files)?;
    let replica = ReplicaId(u16::from(settings.me));
    let owner = Owner { chain: settings.policy.origin().chain, replica };
    let recovered = Wal::open(folder.clone(), owner)?;
    let records = recovered.records.iter().map(|record| {
        WalRecord::from_wire(&record.bytes, usize::MAX).map_err(|error| DiskFailure {
            code: "corrupt-log",
            message: format!("a record of {} is malformed: {error}", path.display()),
        })
    });
    let records = records.collect::<Result<_, _>>()?;
    let (sender, jobs) = threads::channel();
    let syncer = (!settings.synced).then(|| spawn_syncer(folder.clone(), inbox.clone()));
    let (wal, syncer) = (recovered.wal, syncer.transpose()?);
    spawn("disk", || Writer { folder, wal, inbox, syncer, last_write: 0 }.run(jobs))?;
    Ok((sender, checkpoint, records))
}

fn spawn(name: &str, task: impl FnOnce() + Send + 'static) -> Result<(), DiskFailure> {
    let spawned = thread::Builder::new().name(name.to_owned()).spawn(task);
    spawned.map(drop).map_err(|error| DiskFailure { code: "runtime", message: error.to_string() })
}

/// Starts the thread that performs deferred syncs, and returns the channel that wakes it.
fn spawn_syncer(
    folder: Folder,
    inbox: mpsc::Sender<Event>,
) -> Result<threads::SyncSender<()>, DiskFailure> {
    let (sender, requests) = threads::sync_channel::<()>(1);
    spawn("sync", move || {
        while requests.recv().is_ok() {
            if let Err(error) = folder.sync_deferred() {
                let _ = inbox.blocking_send(Event::Failed(error.into()));
                return;
            }
        }
    })?;
    Ok(sender)
}

struct Writer {
    folder: Folder,
    wal: Wal<Folder>,
    inbox: mpsc::Sender<Event>,
    /// Wakes the thread that performs deferred syncs.
    syncer: Option<threads::SyncSender<()>>,
    last_write: u64,
}

impl Writer {
    fn run(mut self, jobs: threads::Receiver<Job>) {
        loop {
            let waiting = match jobs.recv_timeout(IDLE_MAX) {
                Ok(job) => std::iter::once(job).chain(jobs.try_iter().take(1024)).collect(),
                Err(threads::RecvTimeoutError::Timeout) => Vec::new(),
                Err(threads::RecvTimeoutError::Disconnected) => return,
            };
            if let Err(failure) = self.run_jobs(waiting) {
                log_warning("a disk operation failed", &failure);
                let _ = self.inbox.blocking_send(Event::Failed(failure));
                return;
            }
        }
    }

    fn run_jobs(&mut self, jobs: Vec<Job>) -> Result<(), DiskFailure> {
        // If no job arrived for a while, sync the writes that are waiting.
        let mut must_sync = jobs.is_empty();
        let mut checkpoints = Vec::new();
        for job in jobs {
            match job {
                Job::Write { number, position, urgent, bytes } => {
                    self.wal.append(Some(Slot(position.0)), &bytes)?;
                    self.last_write = number;
                    must_sync |= urgent;
                }
                Job::Save(checkpoint) => checkpoints.push(checkpoint),
            }
        }
        if must_sync {
            self.sync()?;
        }
        if let Some(checkpoint) = checkpoints.pop() {
            let below = Slot(checkpoint.point.next.0);
            // The checkpoint's cursor is past records that only the write-ahead log has.
            self.sync()?;
            self.folder.sync_deferred()?;
            checkpoint::save(&self.folder.files, *checkpoint)?;
            self.wal.rotate(below)?;
        }
        Ok(())
    }

    fn sync(&mut self) -> Result<(), DiskFailure> {
        if self.wal.has_unsynced() {
            self.wal.sync()?;
            let _ = self.inbox.blocking_send(Event::Input(Input::Persisted(self.last_write)));
            if let Some(syncer) = &self.syncer {
                // If the channel is full, the pending wake-up covers these writes too.
                let _ = syncer.try_send(());
            }
        }
        Ok(())
    }
}
