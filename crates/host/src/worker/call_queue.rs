//! Holds the calls that wait for the instance, and passes their answers to the driver.

use super::DriverGone;
use crate::restore::{AnswerCallback, ReturnCallback};
use quorate_replica::instance::{Hint, Return};
use quorate_types::{Call, Response, Slot};
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::mpsc::Receiver,
    time::{Instant, sleep_until},
};

/// How long a call waits for an instance that is being restored.
const CALL_WAIT_MAX: Duration = Duration::from_secs(10);

/// A message from the driver to the host's thread.
#[derive(Debug)]
pub(crate) enum Work {
    /// The instance must execute these calls.
    Call { slot: Slot, calls: Arc<Vec<Call>> },
    /// The instance may execute these calls before they come.
    CallAhead(Hint),
    /// A returning instance has partners for a slot, or will get none.
    Resume { slot: Slot, may_execute: bool },
    /// The replicas agreed on a slot. `kept_up` says whether the instance gave the agreed answers.
    Agreed { slot: Slot, kept_up: bool },
    /// The log has grown.
    LogGrew,
    /// The replica lost its disk.
    DiskLost,
}

/// The receiving end of the driver's messages. It holds the calls of at most one slot.
pub(crate) struct CallQueue {
    work: Receiver<Work>,
    pending: Option<PendingCalls>,
    /// The calls that follow the latest ones.
    hint: Option<Hint>,
    /// The latest agreement. Earlier ones can be read from the log.
    agreed: Option<(Slot, bool)>,
    is_disk_lost: bool,
    /// Whether calls have waited until their deadline.
    pub(crate) has_expired: bool,
    on_answers: AnswerCallback,
    on_return: ReturnCallback,
}

struct PendingCalls {
    slot: Slot,
    calls: Arc<Vec<Call>>,
    deadline: Instant,
    partners: PartnerSearch,
}

#[derive(Clone, Copy, Eq, PartialEq)]
enum PartnerSearch {
    NotBegun,
    Running,
    Successful,
}

impl CallQueue {
    pub(crate) fn new(
        work: Receiver<Work>,
        on_answers: AnswerCallback,
        on_return: ReturnCallback,
    ) -> Self {
        Self {
            work,
            pending: None,
            hint: None,
            agreed: None,
            is_disk_lost: false,
            has_expired: false,
            on_answers,
            on_return,
        }
    }

    /// Waits for the driver's next message.
    pub(crate) async fn next(&mut self) -> Result<(), DriverGone> {
        let work = self.work.recv().await.ok_or(DriverGone)?;
        self.handle(work);
        Ok(())
    }

    /// Waits for the driver's next message. With `has_deadline`, gives up on the pending calls if
    /// their deadline comes first.
    pub(crate) async fn next_or_give_up(&mut self, has_deadline: bool) -> Result<(), DriverGone> {
        let deadline = self.pending.as_ref().map(|pending| pending.deadline);
        if !has_deadline {
            return self.next().await;
        }
        let Some(deadline) = deadline else {
            return self.next().await;
        };
        tokio::select! {
            next = self.next() => return next,
            () = sleep_until(deadline) => self.give_up(),
        }
        self.has_expired = true;
        Ok(())
    }

    /// Takes the driver's next message, if one has come.
    pub(crate) fn poll(&mut self) {
        if let Ok(work) = self.work.try_recv() {
            self.handle(work);
        }
    }

    fn handle(&mut self, work: Work) {
        match work {
            Work::Call { slot, calls } => {
                // The replicas agreed on the previous slot without this instance.
                self.give_up();
                self.hint = None;
                let deadline = Instant::now() + CALL_WAIT_MAX;
                let partners = PartnerSearch::NotBegun;
                self.pending = Some(PendingCalls { slot, calls, deadline, partners });
            }
            Work::Resume { slot, may_execute } => {
                match self.pending.as_mut().filter(|pending| pending.slot == slot) {
                    Some(pending) if may_execute => pending.partners = PartnerSearch::Successful,
                    Some(_) => self.give_up(),
                    None => {}
                }
            }
            Work::CallAhead(hint) => self.hint = Some(hint),
            Work::Agreed { slot, kept_up } => self.agreed = Some((slot, kept_up)),
            Work::LogGrew => {}
            Work::DiskLost => self.is_disk_lost = true,
        }
    }

    /// Takes the latest agreed slot, and whether the instance kept up in it.
    pub(crate) fn take_agreed(&mut self) -> Option<(Slot, bool)> {
        self.agreed.take()
    }

    /// Returns whether the replica has lost its disk since the last check.
    pub(crate) fn take_disk_lost(&mut self) -> bool {
        std::mem::take(&mut self.is_disk_lost)
    }

    pub(crate) fn take_hint(&mut self) -> Option<Hint> {
        self.hint.take()
    }

    pub(crate) fn pending(&self) -> Option<(Slot, &[Call])> {
        self.pending.as_ref().map(|pending| (pending.slot, &pending.calls[..]))
    }

    /// Returns whether calls are pending, for which the replica has not found partners.
    pub(crate) fn lacks_partners(&self) -> bool {
        self.pending.as_ref().is_some_and(|it| it.partners != PartnerSearch::Successful)
    }

    /// Asks the replica for partners, once for each slot.
    pub(crate) fn look_for_partners(&mut self, announce: impl FnOnce(Slot) -> Return) {
        if let Some(pending) = &mut self.pending
            && pending.partners == PartnerSearch::NotBegun
        {
            pending.partners = PartnerSearch::Running;
            (self.on_return)(announce(pending.slot));
        }
    }

    /// Returns the first pending call.
    pub(crate) fn first(&self) -> Option<&Call> {
        self.pending.as_ref()?.calls.first()
    }

    /// Returns whether no call is pending and no message is queued.
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_none() && self.work.is_empty()
    }

    pub(crate) fn take(&mut self) -> Option<(Slot, Arc<Vec<Call>>)> {
        self.pending.take().map(|pending| (pending.slot, pending.calls))
    }

    /// Reports that the pending calls have no answers.
    pub(crate) fn give_up(&mut self) {
        if let Some((slot, calls)) = self.take() {
            self.answer(slot, vec![None; calls.len()]);
        }
    }

    pub(crate) fn answer(&self, slot: Slot, answers: Vec<Option<Response>>) {
        (self.on_answers)(slot, answers);
    }
}
