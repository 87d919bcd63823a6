//! The proposer's queue. Its sources take turns, so that no long queue delays another's oldest
//! request, which is the one that backups time.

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
    /// No line is empty.
    lines: BTreeMap<Sender, VecDeque<WaitingId>>,
    served: Sender,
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

    pub(super) fn push_back(&mut self, sender: Sender, id: WaitingId) {
        self.lines.entry(sender).or_default().push_back(id);
        self.len += 1;
    }

    pub(super) fn push_front(&mut self, sender: Sender, id: WaitingId) {
        self.lines.entry(sender).or_default().push_front(id);
        self.len += 1;
    }

    /// The request whose turn it is.
    pub(super) fn front(&self) -> Option<(Sender, WaitingId)> {
        let later = self.lines.range((Excluded(self.served), Unbounded)).next();
        let (sender, line) = later.or_else(|| self.lines.first_key_value())?;
        Some((*sender, *line.front()?))
    }

    /// Removes a sender's first request. That uses its turn only if the request `is_served`.
    pub(super) fn pop(&mut self, sender: Sender, is_served: bool) {
        let Some(line) = self.lines.get_mut(&sender) else { return };
        line.pop_front();
        self.len -= 1;
        if line.is_empty() {
            self.lines.remove(&sender);
        }
        if is_served {
            self.served = sender;
        }
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&WaitingId) -> bool) {
        self.lines.values_mut().for_each(|line| line.retain(&mut keeps));
        self.lines.retain(|_, line| !line.is_empty());
        self.len = self.lines.values().map(VecDeque::len).sum();
    }
}
