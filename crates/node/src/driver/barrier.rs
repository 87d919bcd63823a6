//! Holds back every effect that follows a record until the record is durable.
//!
//! The driver passes the replica's effects as steps, in order. If no earlier step is waiting, the
//! steps before the first record run at once, on the driver's thread. The rest goes to the
//! barrier's thread. That thread takes all waiting steps as a group, appends their records, syncs
//! once, and runs the other steps in order. Meanwhile the driver continues, and the next group
//! accumulates. So a single request costs one fsync and no delay, and under load many requests
//! share one fsync.

use crate::{status::BarrierMetrics, storage::full_disk::retry_while_full};
use quorate_ledger::{Disk, Wal, WalError};
use quorate_system::locked;
use quorate_types::Slot;
use std::{
    mem,
    sync::{Arc, Condvar, Mutex, PoisonError, atomic::Ordering::Relaxed},
    thread,
    time::Instant,
};
use tracing::{error, warn};

/// The driver blocks while this many steps wait for a sync, because the disk is the bottleneck.
const WAITING_MAX: usize = 16_384;

/// An effect of the replica, as the barrier sees it.
#[derive(Debug)]
pub(crate) enum Step<A> {
    /// Makes a record durable before any later step.
    Persist { slot: Option<Slot>, bytes: Vec<u8> },
    /// Appends a record that becomes durable with the next `Persist`.
    Note { slot: Option<Slot>, bytes: Vec<u8> },
    /// Syncs the log of entries, and then drops the records of the slots below this one.
    Forget { below: Slot },
    /// Marks that the write-ahead log now holds every vote that binds the replica.
    Rejoined,
    /// Sync the log of entries before any later step.
    SyncLog,
    /// Passes an action to the outlet.
    Release(A),
}

/// Carries out the actions that the barrier releases.
pub(crate) trait Outlet<A>: Send + Sync + 'static {
    /// Carries out an action. One thread at a time calls this, in order.
    fn release(&self, action: A);

    /// Makes all entries that were released so far durable. On failure, halts and returns `false`.
    fn sync_log(&self) -> bool;

    /// Ends the process because of a fault that cannot be masked.
    fn halt(&self, code: &'static str, reason: String);
}

/// The driver's handle to the barrier.
pub(crate) struct Barrier<A, O> {
    shared: Arc<Shared<A>>,
    outlet: Arc<O>,
    thread: Option<thread::JoinHandle<()>>,
}

struct Shared<A> {
    waiting: Mutex<Queue<A>>,
    /// Signals the barrier's thread that steps are waiting.
    wake: Condvar,
    /// Signals the driver that the queue has room again.
    has_room: Condvar,
    metrics: Arc<BarrierMetrics>,
}

struct Queue<A> {
    steps: Vec<Step<A>>,
    /// Whether the barrier's thread works on an earlier group.
    busy: bool,
    closed: bool,
}

impl<A: Send + 'static, O: Outlet<A>> Barrier<A, O> {
    /// Starts the barrier's thread on a log.
    pub(crate) fn start<D: Disk>(
        wal: Wal<D>,
        outlet: Arc<O>,
        metrics: Arc<BarrierMetrics>,
    ) -> std::io::Result<Self> {
        let waiting = Mutex::new(Queue { steps: Vec::new(), busy: false, closed: false });
        let shared =
            Arc::new(Shared { waiting, wake: Condvar::new(), has_room: Condvar::new(), metrics });
        let worker = Worker { wal, shared: Arc::clone(&shared), outlet: Arc::clone(&outlet) };
        worker.note_lowest_slot(Slot(0));
        let thread = thread::Builder::new().name("wal".into()).spawn(move || worker.run())?;
        Ok(Self { shared, outlet, thread: Some(thread) })
    }

    /// Runs the steps in order, after those of earlier calls. Leaves `steps` empty.
    pub(crate) fn pass(&self, steps: &mut Vec<Step<A>>) {
        // Only this thread adds steps, so an idle barrier stays idle.
        if self.shared.is_idle() {
            release_unheld(steps, steps.len(), &*self.outlet);
        }
        if steps.is_empty() {
            return;
        }
        let mut waiting = locked(&self.shared.waiting);
        while waiting.steps.len() >= WAITING_MAX && !waiting.closed {
            waiting = self.shared.has_room.wait(waiting).unwrap_or_else(PoisonError::into_inner);
        }
        // A busy worker checks the queue before it sleeps, and earlier steps have woken it.
        let asleep = !waiting.busy && waiting.steps.is_empty();
        waiting.steps.append(steps);
        drop(waiting);
        if asleep {
            self.shared.wake.notify_one();
        }
    }
}

impl<A, O> Drop for Barrier<A, O> {
    /// Waits until all passed steps have run.
    fn drop(&mut self) {
        locked(&self.shared.waiting).closed = true;
        self.shared.wake.notify_one();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

impl<A> Shared<A> {
    fn is_idle(&self) -> bool {
        let waiting = locked(&self.waiting);
        waiting.steps.is_empty() && !waiting.busy
    }

    /// Waits for steps. Returns `false` once the queue is closed and empty.
    fn next(&self, steps: &mut Vec<Step<A>>) -> bool {
        let mut waiting = locked(&self.waiting);
        waiting.busy = false;
        while waiting.steps.is_empty() {
            if waiting.closed {
                return false;
            }
            waiting = self.wake.wait(waiting).unwrap_or_else(PoisonError::into_inner);
        }
        waiting.busy = true;
        mem::swap(&mut waiting.steps, steps);
        drop(waiting);
        self.has_room.notify_one();
        true
    }
}

struct Worker<A, O, D: Disk> {
    wal: Wal<D>,
    shared: Arc<Shared<A>>,
    outlet: Arc<O>,
}

/// The file whose failure stops the barrier.
enum Failure {
    /// The write-ahead log.
    Wal(WalError),
    /// The log of entries. The outlet has reported the error already.
    Log,
}

impl From<WalError> for Failure {
    fn from(error: WalError) -> Self {
        Self::Wal(error)
    }
}

impl<A, O: Outlet<A>, D: Disk> Worker<A, O, D> {
    fn run(mut self) {
        let mut steps = Vec::new();
        while self.shared.next(&mut steps) {
            if let Err(failure) = self.process_group(&mut steps) {
                if let Failure::Wal(error) = failure {
                    error!(%error, code = error.code(), "the write-ahead log failed");
                    self.outlet.halt(error.code(), error.to_string());
                }
                // No later step may run.
                locked(&self.shared.waiting).closed = true;
                self.shared.has_room.notify_one();
                return;
            }
        }
        // This sync writes the notes that no `Persist` followed.
        if let Err(error) = self.wal.sync() {
            warn!(%error, code = error.code(), "the last records were not written");
        }
    }

    /// Runs a group of steps. `Forget` and `Rejoined` change the log's segments, so they split the
    /// group: the records before and after them are treated differently.
    fn process_group(&mut self, steps: &mut Vec<Step<A>>) -> Result<(), Failure> {
        while !steps.is_empty() {
            let is_split = |step: &Step<A>| {
                matches!(step, Step::Forget { .. } | Step::Rejoined | Step::SyncLog)
            };
            let end = steps.iter().position(is_split).unwrap_or(steps.len());
            // Steps before this group's first record need not wait for its sync.
            let end = end - release_unheld(steps, end, &*self.outlet);
            let (mut count, mut held) = (0, false);
            for step in &steps[..end] {
                if let Step::Persist { slot, bytes } | Step::Note { slot, bytes } = step {
                    self.wal.append(*slot, bytes)?;
                    count += 1;
                    held |= matches!(step, Step::Persist { .. });
                }
            }
            if held {
                self.sync(count)?;
            }
            for step in steps.drain(..end) {
                if let Step::Release(action) = step {
                    self.outlet.release(action);
                }
            }
            if !steps.is_empty() {
                match steps.remove(0) {
                    Step::Forget { below } => self.forget(below)?,
                    Step::SyncLog => self.sync_log()?,
                    Step::Rejoined => {
                        // The rejoined state must be durable before the replica votes again.
                        self.sync_log()?;
                        retry_while_full(&self.shared.metrics.disk, || self.wal.mark_rejoined())?;
                    }
                    Step::Persist { .. } | Step::Note { .. } | Step::Release(_) => {}
                }
            }
        }
        Ok(())
    }

    fn sync(&mut self, records: u64) -> Result<(), WalError> {
        let started = Instant::now();
        let metrics = &self.shared.metrics;
        retry_while_full(&metrics.disk, || self.wal.sync())?;
        let elapsed_us = u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        metrics.syncs.fetch_add(1, Relaxed);
        metrics.records.fetch_add(records, Relaxed);
        metrics.sync_us.fetch_add(elapsed_us, Relaxed);
        Ok(())
    }

    /// Syncs the log of entries first, because only the write-ahead log can restore lost entries.
    fn forget(&mut self, below: Slot) -> Result<(), Failure> {
        self.sync_log()?;
        retry_while_full(&self.shared.metrics.disk, || self.wal.rotate(below))?;
        self.note_lowest_slot(below);
        Ok(())
    }

    /// Later records have at least the slot `below`.
    fn note_lowest_slot(&self, below: Slot) {
        self.shared.metrics.lowest_slot.store(self.wal.lowest_slot().unwrap_or(below).0, Relaxed);
    }

    fn sync_log(&self) -> Result<(), Failure> {
        if self.outlet.sync_log() { Ok(()) } else { Err(Failure::Log) }
    }
}

/// Releases and counts the actions among the first `end` steps that no record holds back.
fn release_unheld<A>(steps: &mut Vec<Step<A>>, end: usize, outlet: &impl Outlet<A>) -> usize {
    let holds = |step: &Step<A>| !matches!(step, Step::Release(_) | Step::Note { .. });
    let first = steps[..end].iter().position(holds).unwrap_or(end);
    let before = steps.len();
    for step in steps.extract_if(..first, |step| matches!(step, Step::Release(_))) {
        if let Step::Release(action) = step {
            outlet.release(action);
        }
    }
    before - steps.len()
}

#[cfg(test)]
mod tests;
