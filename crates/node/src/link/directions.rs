//! Counts a peer as connected only while its links work in both directions.

use super::Receive;
use quorate_system::locked;
use quorate_types::ReplicaId;
use std::sync::{Arc, Mutex};

#[derive(Clone, Copy)]
pub(super) enum Direction {
    Outgoing,
    Incoming,
}

/// How many links are open in each direction. A new one may overlap with the one before.
#[derive(Clone, Debug, Default)]
pub(super) struct Directions(Arc<Mutex<[isize; 2]>>);

/// Counts a link until it is dropped.
pub(super) struct OpenLink<R: Receive> {
    all: Directions,
    direction: Direction,
    peer: ReplicaId,
    receive: Arc<R>,
}

impl Directions {
    pub(super) fn are_up(&self) -> bool {
        !locked(&self.0).contains(&0)
    }

    pub(super) fn open<R: Receive>(
        &self,
        direction: Direction,
        peer: ReplicaId,
        receive: &Arc<R>,
    ) -> OpenLink<R> {
        let link = OpenLink { all: self.clone(), direction, peer, receive: Arc::clone(receive) };
        link.count(1);
        link
    }
}

impl<R: Receive> OpenLink<R> {
    /// The lock keeps the reports of both directions in order.
    fn count(&self, change: isize) {
        let mut counts = locked(&self.all.0);
        let was_down = counts.contains(&0);
        counts[self.direction as usize] += change;
        if counts.contains(&0) != was_down {
            self.receive.link(self.peer, was_down);
        }
    }
}

impl<R: Receive> Drop for OpenLink<R> {
    fn drop(&mut self) {
        self.count(-1);
    }
}
