//! Holds the clients that wait for a final receipt, by the position of their request.

use quorate_rollup::{record::RequestId, sequencer::RequestStatus};
use std::collections::BTreeMap;
use tokio::sync::oneshot::Sender;

/// A request, and the position of its soft answer.
#[derive(Clone, Copy)]
pub(super) struct Awaited {
    pub(super) id: RequestId,
    pub(super) position: u64,
}

/// The waiting clients. The gateway bounds their number.
#[derive(Default)]
pub(super) struct Waiters(BTreeMap<u64, Vec<(Awaited, Sender<RequestStatus>)>>);

impl Waiters {
    /// Replies at once if the request is final, and otherwise keeps the client.
    pub(super) fn add(
        &mut self,
        awaited: Awaited,
        status: RequestStatus,
        reply: Sender<RequestStatus>,
    ) {
        let position = match status {
            RequestStatus::Final(_) | RequestStatus::Unconfirmed => {
                return drop(reply.send(status));
            }
            RequestStatus::Pending(position) => position,
            // The request was rolled back, and may get any position when it is ordered again.
            RequestStatus::Unknown => 0,
        };
        self.0.entry(position).or_default().push((awaited, reply));
    }

    /// Looks again at the requests before position `next`, and drops clients that have left.
    pub(super) fn check_before(&mut self, next: u64, status: impl Fn(&Awaited) -> RequestStatus) {
        let later = self.0.split_off(&next);
        for (awaited, reply) in std::mem::replace(&mut self.0, later).into_values().flatten() {
            if !reply.is_closed() {
                self.add(awaited, status(&awaited), reply);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tokio::sync::oneshot::channel;

    #[test]
    fn only_the_clients_before_the_final_position_are_looked_at() {
        let id = RequestId::parse(&"0".repeat(32)).unwrap();
        let mut waiters = Waiters::default();
        let mut wait = |status| {
            let (reply, receiver) = channel();
            waiters.add(Awaited { id, position: 0 }, status, reply);
            receiver
        };
        let mut pending: Vec<_> = (0..100).map(RequestStatus::Pending).map(&mut wait).collect();
        let mut rolled_back = wait(RequestStatus::Unknown);
        let looks = Cell::new(0);
        let look = |_: &Awaited| {
            looks.set(looks.get() + 1);
            RequestStatus::Unconfirmed
        };
        waiters.check_before(3, look);
        assert_eq!(looks.get(), 4);
        assert!(rolled_back.try_recv().is_ok());
        assert!(pending[2].try_recv().is_ok() && pending[3].try_recv().is_err());
        drop(pending);
        waiters.check_before(u64::MAX, look);
        assert!(looks.get() == 4 && waiters.0.is_empty(), "clients that have left are dropped");
    }
}
