//! Saves a sequencer's checkpoints as snapshots, on a thread of its own.
//!
//! The thread keeps a clone of the newest checkpoint's state until the next one arrives. So it is
//! this thread that frees a replaced state, which takes long, and not the one that answers.

use crate::error::{RunError, fatal::Fatal};
use quorate_ledger::{FileDisk, SnapshotError, Snapshots};
use quorate_rollup::{sequencer::Checkpoint, units::Position};
use quorate_system::locked;
use quorate_types::Slot;
use std::{
    mem::replace,
    sync::{
        Arc, Mutex,
        mpsc::{SyncSender, sync_channel},
    },
    thread::sleep,
    time::{Duration, Instant},
};
use tracing::{info, warn};

/// The longest pause after a chunk of a snapshot for which nobody waits.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Passes checkpoints to the thread. One waits at most, because a newer one supersedes it.
pub(super) struct Saver {
    waiting: Arc<Mutex<Option<Task>>>,
    wake: SyncSender<()>,
}

struct Task {
    checkpoint: Box<Checkpoint>,
    /// Gets the result, if the caller waits for it.
    done: Option<SyncSender<Result<(), SnapshotError>>>,
}

impl Saver {
    /// Starts the thread. `recovered` is the newest intact snapshot. After each save, `rotate` gets
    /// the position of the older one.
    pub(super) fn start(
        mut snapshots: Snapshots<FileDisk>,
        recovered: &Checkpoint,
        rotate: impl Fn(Slot) + Send + 'static,
        fatal: &Fatal,
    ) -> Result<Self, RunError> {
        let (wake, wakeups) = sync_channel(1);
        let saver = Self { waiting: Arc::default(), wake };
        let (waiting, halt) = (Arc::clone(&saver.waiting), fatal.clone());
        let (mut older, mut newest) = (Position(0), recovered.point.next);
        let mut state = recovered.state.clone();
        fatal.spawn("snapshots", move || {
            for Task { checkpoint, done } in wakeups.iter().filter_map(|()| locked(&waiting).take())
            {
                drop(replace(&mut state, checkpoint.state.clone()));
                let position = checkpoint.point.next;
                let saved = match done {
                    Some(_) => save(&mut snapshots, &checkpoint),
                    None => save_slowly(&mut snapshots, &checkpoint),
                };
                if saved.is_ok() {
                    info!(%position, "snapshot saved");
                    if position > newest {
                        (older, newest) = (newest, position);
                    }
                    rotate(Slot(older.0));
                }
                match (saved, done) {
                    (saved, Some(done)) => _ = done.send(saved),
                    (Ok(()), None) => {}
                    (Err(error), None) if error.is_fatal() => {
                        return halt.halt(error.code(), error.to_string());
                    }
                    // The previous snapshots are still valid, and the log is kept above them.
                    (Err(error), None) => {
                        warn!(%position, %error, code = error.code(), "no snapshot was saved");
                    }
                }
            }
        })?;
        Ok(saver)
    }

    pub(super) fn save_later(&self, checkpoint: Box<Checkpoint>) {
        self.queue(Task { checkpoint, done: None });
    }

    /// Returns when the checkpoint is durable.
    pub(super) fn save_now(&self, checkpoint: Box<Checkpoint>) -> Result<(), RunError> {
        let (done, result) = sync_channel(1);
        self.queue(Task { checkpoint, done: Some(done) });
        let ended = |_| RunError::new("layer2-stopped", "the thread for snapshots has ended");
        Ok(result.recv().map_err(ended)??)
    }

    fn queue(&self, task: Task) {
        let superseded = locked(&self.waiting).replace(task);
        drop(superseded);
        // If the channel is full, the pending wake-up finds this task.
        let _ = self.wake.try_send(());
    }
}

pub(super) fn save(
    snapshots: &mut Snapshots<FileDisk>,
    checkpoint: &Checkpoint,
) -> Result<(), SnapshotError> {
    snapshots.save(Slot(checkpoint.point.next.0), &checkpoint.manifest(), checkpoint.chunks())
}

/// Pauses after each chunk for twice as long as it took. Answers need the same disk and cores.
fn save_slowly(
    snapshots: &mut Snapshots<FileDisk>,
    checkpoint: &Checkpoint,
) -> Result<(), SnapshotError> {
    let (manifest, mut resumed_at) = (checkpoint.manifest(), Instant::now());
    let chunks = checkpoint.chunks().inspect(|_| {
        sleep(PAUSE_MAX.min(2 * resumed_at.elapsed()));
        resumed_at = Instant::now();
    });
    snapshots.save(Slot(checkpoint.point.next.0), &manifest, chunks)
}
