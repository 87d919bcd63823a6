//! A sequencer's data folder: the write-ahead log, and the snapshots in `snapshots`.
//!
//! One thread writes the log in order, and syncs waiting writes together. Another saves snapshots,
//! so that no answer waits for one. The log is synced before a snapshot is saved, and keeps all
//! records from the older of the two snapshots on, so that a start can fall back to that one.
//!
//! | module | job |
//! |---|---|
//! | `recovery` | reads the folder at the start, and converts that of an earlier release |
//! | `saver` | saves snapshots |
//! | `folder` | defers the log's syncs if `synced` is false |

mod folder;
mod recovery;
mod saver;

use crate::{
    error::{RunError, fatal::Fatal},
    link::duplex::Charge,
};
use bytes::Bytes;
use folder::Folder;
use quorate_ledger::{Owner, Wal};
use quorate_rollup::{sequencer::Checkpoint, units::Position};
use quorate_types::Slot;
use recovery::{Opened, Recovered};
use saver::Saver;
use std::{
    path::Path,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, SyncSender, channel, sync_channel},
    thread::JoinHandle,
    time::Duration,
};

/// The idle time after which writes that are not urgent are synced.
const IDLE_MAX: Duration = Duration::from_millis(200);

/// The most bytes that wait in memory for a sync, even if no write is urgent.
const UNSYNCED_BYTES_MAX: usize = 8 << 20;

/// The most rounds whose writes share a sync.
const GROUP_ROUNDS_MAX: usize = 1024;

/// A task for the disk.
pub(super) enum Job {
    /// Appends a record, which is needed until the snapshots have passed `position`.
    Write { number: u64, position: Position, urgent: bool, bytes: Bytes },
    /// Saves a checkpoint in the background.
    Save(Box<Checkpoint>),
    /// Saves a checkpoint that later records build on, before any of them is written.
    Install(Box<Checkpoint>),
}

enum Message {
    /// The jobs of a round, and the charges that are returned once the jobs are taken up.
    Jobs(Vec<Job>, Vec<Charge>),
    /// No snapshot needs the records below this position.
    Rotate(Slot),
    Close,
}

/// Passes jobs to the thread that writes the log.
pub(super) struct DiskWriter {
    messages: Sender<Message>,
    thread: JoinHandle<()>,
}

impl DiskWriter {
    /// Queues jobs. Never waits.
    pub(super) fn write(&self, jobs: Vec<Job>, charges: Vec<Charge>) {
        if !jobs.is_empty() {
            // The thread ends early only if it has halted the process.
            let _ = self.messages.send(Message::Jobs(jobs, charges));
        }
    }

    /// Waits until all writes are durable.
    pub(super) fn close(self) {
        let _ = self.messages.send(Message::Close);
        let _ = self.thread.join();
    }
}

/// Recovers a data folder, and starts the threads that write to it. `persisted` gets the number of
/// the newest write that is on disk. A failure of the disk halts the process.
pub(super) fn open(
    path: &Path,
    owner: Owner,
    synced: bool,
    persisted: impl Fn(u64) + Send + 'static,
    fatal: &Fatal,
) -> Result<(DiskWriter, Recovered), RunError> {
    let folder = Folder::open(path, synced)?;
    let Opened { wal, snapshots, recovered } = recovery::open(&folder, owner)?;
    let (messages, waiting) = channel();
    let rotations = messages.clone();
    let rotate = move |below| _ = rotations.send(Message::Rotate(below));
    let saver = Saver::start(snapshots, &recovered.checkpoint, rotate, fatal)?;
    let syncer = (!synced).then(|| start_syncer(folder.clone(), fatal)).transpose()?;
    let persisted = Box::new(persisted);
    let writer = Writer { folder, wal, saver, syncer, persisted, last_write: 0, unsynced_bytes: 0 };
    let halt = fatal.clone();
    let thread = fatal.spawn("disk", move || {
        writer.run(&waiting).unwrap_or_else(|error| halt.halt(error.code, error.message));
    })?;
    Ok((DiskWriter { messages, thread }, recovered))
}

/// Starts the thread that performs deferred syncs, and returns the channel that wakes it.
fn start_syncer(folder: Folder, fatal: &Fatal) -> Result<SyncSender<()>, RunError> {
    let ((sender, wakeups), halt) = (sync_channel(1), fatal.clone());
    fatal.spawn("sync", move || {
        if let Err(error) = wakeups.iter().try_for_each(|()| folder.sync_deferred()) {
            halt.halt(error.code(), error.to_string());
        }
    })?;
    Ok(sender)
}

struct Writer {
    folder: Folder,
    wal: Wal<Folder>,
    saver: Saver,
    /// Wakes the thread that performs deferred syncs.
    syncer: Option<SyncSender<()>>,
    persisted: Box<dyn Fn(u64) + Send>,
    last_write: u64,
    unsynced_bytes: usize,
}

impl Writer {
    fn run(mut self, messages: &Receiver<Message>) -> Result<(), RunError> {
        loop {
            let first = match messages.recv_timeout(IDLE_MAX) {
                Ok(message) => Some(message),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return self.make_durable(),
            };
            let mut must_sync = first.is_none();
            for message in first.into_iter().chain(messages.try_iter().take(GROUP_ROUNDS_MAX)) {
                match message {
                    Message::Jobs(jobs, _charges) => {
                        for job in jobs {
                            must_sync |= self.perform(job)?;
                        }
                    }
                    Message::Rotate(below) => {
                        // Only the newest segment may have a torn end.
                        self.make_durable()?;
                        self.wal.rotate(below)?;
                    }
                    Message::Close => return self.make_durable(),
                }
            }
            if must_sync {
                self.sync()?;
            }
        }
    }

    /// Returns whether the job needs a sync at the end of this group.
    fn perform(&mut self, job: Job) -> Result<bool, RunError> {
        match job {
            Job::Write { number, position, urgent, bytes } => {
                self.wal.append(Some(Slot(position.0)), &bytes)?;
                self.last_write = number;
                self.unsynced_bytes += bytes.len();
                if self.unsynced_bytes >= UNSYNCED_BYTES_MAX {
                    self.sync()?;
                }
                return Ok(urgent);
            }
            // A checkpoint's cursor is past records that only the write-ahead log has.
            Job::Save(checkpoint) => {
                self.make_durable()?;
                self.saver.save_later(checkpoint);
            }
            Job::Install(checkpoint) => {
                self.make_durable()?;
                self.saver.save_now(checkpoint)?;
            }
        }
        Ok(false)
    }

    /// Writes the waiting records and reports them. If syncs are deferred, it only starts one.
    fn sync(&mut self) -> Result<(), RunError> {
        if self.wal.has_unsynced() {
            self.wal.sync()?;
            self.unsynced_bytes = 0;
            (self.persisted)(self.last_write);
            if let Some(syncer) = &self.syncer {
                // If the channel is full, the pending wake-up covers these writes too.
                let _ = syncer.try_send(());
            }
        }
        Ok(())
    }

    fn make_durable(&mut self) -> Result<(), RunError> {
        self.sync()?;
        Ok(self.folder.sync_deferred()?)
    }
}

#[cfg(test)]
mod tests;
