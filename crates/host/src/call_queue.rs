//! Calls that wait for the instance, and where answers go.

use super::worker::{Answered, Ended};
use quorate_types::{Call, Index, Response, Slot, UnixMillis};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc::Receiver,
    time::{Instant, sleep_until},
};

/// How long a call waits for an instance that is being restored.
const PATIENCE: Duration = Duration::from_secs(10);

/// What the driver asks for.
#[derive(Debug)]
pub(super) enum Work {
    /// Execute these.
    Call { slot: Slot, calls: Arc<Vec<Call>> },
    /// It is known whether the instance kept up with what was agreed on.
    Agreed { slot: Slot, kept_up: bool },
    /// Look into the log, which has grown.
    Grown,
    /// The replica lost its disk.
    Lose,
}

/// See the module.
pub(super) struct CallQueue {
    work: Receiver<Work>,
    waiting: Option<Waiting>,
    /// The last that was told; what was told before, the log says too.
    agreed: Option<(Slot, bool)>,
    is_disk_lost: bool,
    answered: Answered,
}

struct Waiting {
    slot: Slot,
    calls: Arc<Vec<Call>>,
    until: Instant,
}

impl CallQueue {
    pub(super) fn new(work: Receiver<Work>, answered: Answered) -> Self {
        Self { work, waiting: None, agreed: None, is_disk_lost: false, answered }
    }

    /// Waits for what comes next.
    pub(super) async fn next(&mut self) -> Result<(), Ended> {
        let work = self.work.recv().await.ok_or(Ended)?;
        self.take_in(work);
        Ok(())
    }

    /// Waits for what comes next, or for the end of the patience with the call that waits, if there
    /// is to be one.
    pub(super) async fn hold(&mut self, has_end: bool) -> Result<(), Ended> {
        let until = self.waiting.as_ref().map(|waiting| waiting.until);
        let Some(until) = until.filter(|_| has_end) else {
            return self.next().await;
        };
        tokio::select! {
            next = self.next() => return next,
            () = sleep_until(until) => self.give_up(),
        }
        Ok(())
    }

    fn take_in(&mut self, work: Work) {
        match work {
            Work::Call { slot, calls } => {
                // The slot before was agreed on without this instance.
                self.give_up();
                self.waiting = Some(Waiting { slot, calls, until: Instant::now() + PATIENCE });
            }
            Work::Agreed { slot, kept_up } => self.agreed = Some((slot, kept_up)),
            Work::Grown => {}
            Work::Lose => self.is_disk_lost = true,
        }
    }

    /// The slot that was agreed on last, and whether the instance kept up, if that is news.
    pub(super) fn agreed(&mut self) -> Option<(Slot, bool)> {
        self.agreed.take()
    }

    /// Whether the replica lost its disk, if that is news.
    pub(super) fn is_disk_lost(&mut self) -> bool {
        std::mem::take(&mut self.is_disk_lost)
    }

    /// The place of the first call that waits.
    pub(super) fn first(&self) -> Option<Index> {
        self.waiting.as_ref()?.calls.first().map(|call| call.index)
    }

    /// Whether no call waits, and none is on its way.
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_none() && self.work.is_empty()
    }

    /// The agreed time of the calls that wait.
    pub(super) fn time(&self) -> Option<UnixMillis> {
        self.waiting.as_ref()?.calls.first().map(|call| call.time)
    }

    /// Takes the calls that wait.
    pub(super) fn take(&mut self) -> Option<(Slot, Arc<Vec<Call>>)> {
        self.waiting.take().map(|waiting| (waiting.slot, waiting.calls))
    }

    /// Leaves the calls that wait without answers.
    pub(super) fn give_up(&mut self) {
        if let Some((slot, calls)) = self.take() {
            self.answer(slot, vec![None; calls.len()]);
        }
    }

    pub(super) fn answer(&self, slot: Slot, answers: Vec<Option<Response>>) {
        (self.answered)(slot, answers);
    }
}
