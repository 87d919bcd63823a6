//! Calls that wait for the instance, and where answers go.

use super::worker::{AnswerCallback, DriverGone};
use quorate_types::{Call, Index, Response, Slot, UnixMillis};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc::Receiver,
    time::{Instant, sleep_until},
};

/// How long a call waits for an instance that is being restored.
const CALL_WAIT_MAX: Duration = Duration::from_secs(10);

/// What the driver asks for.
#[derive(Debug)]
pub(super) enum Work {
    /// Execute these.
    Call { slot: Slot, calls: Arc<Vec<Call>> },
    /// It is known whether the instance kept up with what was agreed on.
    Agreed { slot: Slot, kept_up: bool },
    /// Look into the log, which has grown.
    LogGrew,
    /// The replica lost its disk.
    DiskLost,
}

/// See the module.
pub(super) struct CallQueue {
    work: Receiver<Work>,
    pending: Option<PendingCalls>,
    /// The last that was told; what was told before, the log says too.
    agreed: Option<(Slot, bool)>,
    is_disk_lost: bool,
    on_answers: AnswerCallback,
}

struct PendingCalls {
    slot: Slot,
    calls: Arc<Vec<Call>>,
    deadline: Instant,
}

impl CallQueue {
    pub(super) fn new(work: Receiver<Work>, on_answers: AnswerCallback) -> Self {
        Self { work, pending: None, agreed: None, is_disk_lost: false, on_answers }
    }

    /// Waits for what comes next.
    pub(super) async fn next(&mut self) -> Result<(), DriverGone> {
        let work = self.work.recv().await.ok_or(DriverGone)?;
        self.handle(work);
        Ok(())
    }

    /// Waits for what comes next, or for the end of the patience with the call that waits, if there
    /// is to be one.
    pub(super) async fn next_or_give_up(&mut self, has_deadline: bool) -> Result<(), DriverGone> {
        let deadline = self.pending.as_ref().map(|pending| pending.deadline);
        let Some(deadline) = deadline.filter(|_| has_deadline) else {
            return self.next().await;
        };
        tokio::select! {
            next = self.next() => return next,
            () = sleep_until(deadline) => self.give_up(),
        }
        Ok(())
    }

    fn handle(&mut self, work: Work) {
        match work {
            Work::Call { slot, calls } => {
                // The slot before was agreed on without this instance.
                self.give_up();
                self.pending =
                    Some(PendingCalls { slot, calls, deadline: Instant::now() + CALL_WAIT_MAX });
            }
            Work::Agreed { slot, kept_up } => self.agreed = Some((slot, kept_up)),
            Work::LogGrew => {}
            Work::DiskLost => self.is_disk_lost = true,
        }
    }

    /// The slot that was agreed on last, and whether the instance kept up, if that is news.
    pub(super) fn take_agreed(&mut self) -> Option<(Slot, bool)> {
        self.agreed.take()
    }

    /// Whether the replica lost its disk, if that is news.
    pub(super) fn take_disk_lost(&mut self) -> bool {
        std::mem::take(&mut self.is_disk_lost)
    }

    /// The place of the first call that waits.
    pub(super) fn first_index(&self) -> Option<Index> {
        self.pending.as_ref()?.calls.first().map(|call| call.index)
    }

    /// Whether no call waits, and none is on its way.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_none() && self.work.is_empty()
    }

    /// The agreed time of the calls that wait.
    pub(super) fn time(&self) -> Option<UnixMillis> {
        self.pending.as_ref()?.calls.first().map(|call| call.time)
    }

    /// Takes the calls that wait.
    pub(super) fn take(&mut self) -> Option<(Slot, Arc<Vec<Call>>)> {
        self.pending.take().map(|pending| (pending.slot, pending.calls))
    }

    /// Leaves the calls that wait without answers.
    pub(super) fn give_up(&mut self) {
        if let Some((slot, calls)) = self.take() {
            self.answer(slot, vec![None; calls.len()]);
        }
    }

    pub(super) fn answer(&self, slot: Slot, answers: Vec<Option<Response>>) {
        (self.on_answers)(slot, answers);
    }
}
