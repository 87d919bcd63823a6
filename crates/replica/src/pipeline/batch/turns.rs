//! The proposer's queue. Its sources take turns, so that no long queue delays another's oldest
//! request, which is the one that backups time.
//!
//! A turn is one request, or as many bytes as the largest request of the round. So senders share a
//! full link equally, whatever the size of their requests.

use super::id::WaitingId;
use quorate_types::ReplicaId;
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Bound::{Excluded, Unbounded},
};

/// A forwarding peer, or `None` for this replica's gateway.
pub(crate) type Sender = Option<ReplicaId>;

#[derive(Debug, Default)]
pub(super) struct TurnQueue {
    /// The requests with their weights. No line is empty.
    lines: BTreeMap<Sender, VecDeque<(WaitingId, usize)>>,
    served: Sender,
    /// The bytes that this sender may still take in its turn.
    turn_bytes: usize,
    /// The largest request of this round, and of the one before.
    largest: [usize; 2],
    len: usize,
}

impl TurnQueue {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(super) fn push_back(&mut self, sender: Sender, id: WaitingId, weight: usize) {
        self.lines.entry(sender).or_default().push_back((id, weight));
        self.len += 1;
    }

    pub(super) fn push_front(&mut self, sender: Sender, id: WaitingId, weight: usize) {
        self.lines.entry(sender).or_default().push_front((id, weight));
        self.len += 1;
    }

    /// The request whose turn it is.
    pub(super) fn front(&self) -> Option<(Sender, WaitingId)> {
        if let Some(&(id, weight)) = self.lines.get(&self.served).and_then(VecDeque::front)
            && weight <= self.turn_bytes
        {
            return Some((self.served, id));
        }
        let later = self.lines.range((Excluded(self.served), Unbounded)).next();
        let (sender, line) = later.or_else(|| self.lines.first_key_value())?;
        line.front().map(|(id, _weight)| (*sender, *id))
    }

    /// Removes a sender's first request. That uses its turn only if the request `is_served`.
    pub(super) fn pop(&mut self, sender: Sender, is_served: bool) {
        let Some(line) = self.lines.get_mut(&sender) else { return };
        let Some((_, weight)) = line.pop_front() else { return };
        self.len -= 1;
        if line.is_empty() {
            self.lines.remove(&sender);
        }
        if is_served {
            self.serve(sender, weight);
        }
    }

    fn serve(&mut self, sender: Sender, weight: usize) {
        if sender != self.served || weight > self.turn_bytes {
            let [current, before] = self.largest;
            let [current, before] =
                if sender <= self.served { [0, current] } else { [current, before] };
            self.largest = [current.max(weight), before];
            self.served = sender;
            self.turn_bytes = current.max(weight).max(before);
        }
        self.turn_bytes -= weight;
    }

    /// A turn ends with its batch, because backups allow a round only a number of slots.
    pub(super) fn end_turn(&mut self) {
        self.turn_bytes = 0;
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&WaitingId) -> bool) {
        self.lines.values_mut().for_each(|line| line.retain(|(id, _weight)| keeps(id)));
        self.lines.retain(|_, line| !line.is_empty());
        self.len = self.lines.values().map(VecDeque::len).sum();
    }
}
