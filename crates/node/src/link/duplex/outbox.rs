//! The bounded queue of messages for one connection. An overflow closes the connection.

use quorate_rollup::base::wire::MESSAGE_BYTES_MAX;
use quorate_types::Wire;
use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};
use tokio::sync::{
    mpsc::{self, error::TrySendError},
    oneshot,
};

/// The most messages that wait: more than a full tail, even if each record is a piece of its own.
pub(super) const MESSAGES_MAX: usize = 1 << 18;

/// Sends messages on one connection.
pub(crate) struct Outbox<M> {
    messages: mpsc::Sender<(M, usize)>,
    waiting_bytes: Arc<AtomicUsize>,
    bytes_max: usize,
    /// Closes the connection. After that nothing is queued, so the peer never sees a gap.
    overflow: Option<oneshot::Sender<&'static str>>,
}

/// The messages that wait, each with the length of its encoding.
pub(super) struct Queue<M> {
    messages: mpsc::Receiver<(M, usize)>,
    waiting_bytes: Arc<AtomicUsize>,
}

impl<M: Wire> Outbox<M> {
    /// Returns both ends of a queue, and a receiver for the reason of an overflow.
    pub(super) fn new(bytes_max: usize) -> (Self, Queue<M>, oneshot::Receiver<&'static str>) {
        let ((messages, receiver), (overflow, reason)) =
            (mpsc::channel(MESSAGES_MAX), oneshot::channel());
        let waiting_bytes = Arc::<AtomicUsize>::default();
        let queue = Queue { messages: receiver, waiting_bytes: Arc::clone(&waiting_bytes) };
        (Self { messages, waiting_bytes, bytes_max, overflow: Some(overflow) }, queue, reason)
    }

    /// Queues a message, or closes the connection if it does not fit. Never waits.
    pub(crate) fn send(&mut self, message: M) {
        const FULL: &str = "the peer does not read its messages fast enough";
        if self.overflow.is_none() {
            return;
        }
        let length = borsh::object_length(&message).unwrap_or(usize::MAX);
        let reason = if length > MESSAGE_BYTES_MAX {
            "a message for the peer is too long"
        } else if self.waiting_bytes.fetch_add(length, Relaxed) + length > self.bytes_max {
            FULL
        } else {
            match self.messages.try_send((message, length)) {
                Ok(()) => return,
                Err(TrySendError::Full(_)) => FULL,
                Err(TrySendError::Closed(_)) => "the link is down",
            }
        };
        if let Some(overflow) = self.overflow.take() {
            let _ = overflow.send(reason);
        }
    }
}

impl<M> Queue<M> {
    /// Waits for a message. Safe to cancel.
    pub(super) async fn next(&mut self) -> Option<(M, usize)> {
        let next = self.messages.recv().await;
        self.taken(next)
    }

    pub(super) fn try_next(&mut self) -> Option<(M, usize)> {
        let next = self.messages.try_recv().ok();
        self.taken(next)
    }

    fn taken(&self, next: Option<(M, usize)>) -> Option<(M, usize)> {
        next.inspect(|(_, length)| _ = self.waiting_bytes.fetch_sub(*length, Relaxed))
    }
}
