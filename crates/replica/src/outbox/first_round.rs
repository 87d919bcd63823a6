//! Follows the turns that precede this replica's first one (rule `turns-never-extend`).

use super::call::{TURN, turns};
use quorate_types::{ReplicaId, Time};
use std::collections::VecDeque;

/// The replicas that are ahead of this one in a call's first round.
#[derive(Debug)]
pub(super) struct TurnsAhead {
    replicas: VecDeque<ReplicaId>,
    /// When the turn of the first of them begins, or this replica's if none is left.
    begin: Time,
}

impl TurnsAhead {
    pub(super) fn new(replicas: impl IntoIterator<Item = ReplicaId>, begin: Time) -> Self {
        Self { replicas: replicas.into_iter().collect(), begin }
    }

    /// Passes the turns that have ended, and returns when this replica's begins at the latest.
    ///
    /// An observation ends only its own replica's turn, or a Byzantine one could cut a correct
    /// one's short. A lost link ends none, because the receiver may still execute that attempt.
    pub(super) fn advance(&mut self, now: Time, has_observed: impl Fn(ReplicaId) -> bool) -> Time {
        while let Some(sender) = self.replicas.front() {
            let end = self.begin.plus(TURN);
            if now < end && !has_observed(*sender) {
                break;
            }
            self.begin = now.clamp(self.begin, end);
            self.replicas.pop_front();
        }
        self.begin.plus(turns(self.replicas.len()))
    }
}
