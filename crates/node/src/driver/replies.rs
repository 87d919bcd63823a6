//! Returns each reply to the request that waits for it.

use quorate_replica::{Reply, Ticket};
use quorate_system::locked;
use quorate_types::Refusal;
use std::{
    collections::BTreeMap,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use tokio::sync::{SetOnce, oneshot};

/// A reply, with the time at which the barrier released it.
#[derive(Debug)]
pub(crate) struct TimedReply {
    pub(crate) reply: Reply,
    pub(crate) at: Instant,
}

/// The waiting requests, by ticket. The gateway bounds their number.
#[derive(Debug, Default)]
pub(crate) struct Replies {
    waiting: Mutex<BTreeMap<Ticket, oneshot::Sender<TimedReply>>>,
    next: AtomicU64,
    /// What every request gets once the epoch has ended.
    end: SetOnce<Refusal>,
}

impl Replies {
    /// Issues a ticket, and returns the receiver for its reply.
    pub(crate) fn register(&self) -> (Ticket, oneshot::Receiver<TimedReply>) {
        let ticket = Ticket(self.next.fetch_add(1, Relaxed));
        let (sender, receiver) = oneshot::channel();
        locked(&self.waiting).insert(ticket, sender);
        if let Some(refusal) = self.end.get() {
            self.answer(ticket, Reply::Refused(refusal.clone()));
        }
        (ticket, receiver)
    }

    /// Refuses all requests from now on, because the epoch has ended.
    pub(crate) fn end(&self, refusal: &Refusal) {
        let _ = self.end.set(refusal.clone());
        self.refuse_all(refusal);
    }

    /// What all requests get, if the epoch has ended.
    pub(crate) fn final_refusal(&self) -> Option<&Refusal> {
        self.end.get()
    }

    /// Sends a reply to the holder of the ticket, if it still waits.
    pub(crate) fn answer(&self, ticket: Ticket, reply: Reply) {
        if let Some(sender) = locked(&self.waiting).remove(&ticket) {
            let _ = sender.send(TimedReply { reply, at: Instant::now() });
        }
    }

    /// Cancels a ticket. Returns whether it was still waiting.
    pub(crate) fn cancel(&self, ticket: Ticket) -> bool {
        locked(&self.waiting).remove(&ticket).is_some()
    }

    /// Refuses all waiting requests, and returns their tickets.
    pub(crate) fn refuse_all(&self, refusal: &Refusal) -> Vec<Ticket> {
        let waiting = std::mem::take(&mut *locked(&self.waiting));
        let refused = waiting.into_iter().map(|(ticket, sender)| {
            let reply = Reply::Refused(refusal.clone());
            let _ = sender.send(TimedReply { reply, at: Instant::now() });
            ticket
        });
        refused.collect()
    }
}
