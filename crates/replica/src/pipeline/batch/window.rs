//! Holds a gateway's requests back, so that its forwards do not delay its own votes.

use super::{Waiting, budget::Budget, id::WaitingId};
use quorate_types::{Asked, Time};
use std::{collections::BTreeMap, time::Duration};

/// Where a request is, relative to the window.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Hold {
    /// The window does not apply, as for a peer's request.
    Exempt,
    /// No other replica has seen it.
    Unsent,
    Released,
    /// An earlier proposer got it, and the current one has not.
    Recalled,
}

impl Hold {
    pub(super) fn is_held(self) -> bool {
        matches!(self, Self::Unsent | Self::Recalled)
    }
}

#[derive(Debug, Default)]
pub(super) struct Window {
    budget: Budget,
    /// The held requests, by their arrival.
    held: BTreeMap<u64, WaitingId>,
}

type AllWaiting = BTreeMap<WaitingId, Waiting>;

impl Window {
    pub(super) fn new(timeout: Duration) -> Self {
        Self { budget: Budget::new(timeout, timeout / 2), held: BTreeMap::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn hold(&mut self, id: WaitingId, waiting: &mut Waiting) {
        waiting.hold = if waiting.hold == Hold::Exempt { Hold::Unsent } else { Hold::Recalled };
        self.held.insert(waiting.arrival, id);
    }

    /// Begins a new window for a new proposer.
    pub(super) fn restart(&mut self, failures: u32, all: &mut AllWaiting) {
        self.budget.restart(failures);
        for (id, waiting) in all {
            if waiting.hold == Hold::Released && !waiting.ordered {
                self.hold(*id, waiting);
            }
        }
    }

    /// Frees the room of a request that was ordered or removed.
    pub(super) fn settle(&mut self, waiting: &mut Waiting) {
        self.budget.settle(&mut waiting.forwarded);
        if waiting.hold.is_held() {
            self.held.remove(&waiting.arrival);
            waiting.hold = Hold::Released;
        }
    }

    /// Undoes the release of a request that is about to be removed.
    pub(super) fn cancel(&mut self, waiting: &mut Waiting) {
        self.budget.cancel(&mut waiting.forwarded);
        waiting.hold = Hold::Recalled;
    }

    pub(super) fn learn(&mut self, committed_at: Time) {
        self.budget.learn(committed_at);
    }

    /// The oldest held request, if other requests keep it from being released.
    pub(super) fn blocked<'a>(&self, all: &'a AllWaiting) -> Option<&'a Waiting> {
        let oldest = all.get(self.held.values().next()?)?;
        (!self.budget.is_open() || !self.budget.fits(oldest.admitted.weight())).then_some(oldest)
    }

    /// Takes the held requests that fit, and starts their timers. Each comes with whether it has
    /// waited.
    pub(super) fn release(
        &mut self,
        now: Time,
        slots: u64,
        all: &mut AllWaiting,
    ) -> Vec<(Asked, bool)> {
        let mut released = Vec::new();
        if !self.budget.is_open() {
            return released;
        }
        while let Some(first) = self.held.first_entry()
            && let Some(waiting) = all.get_mut(first.get())
            && self.budget.fits(waiting.admitted.weight())
        {
            first.remove();
            self.budget.charge(now, waiting.admitted.weight(), &mut waiting.forwarded);
            (waiting.hold, waiting.since, waiting.slots) = (Hold::Released, now, slots);
            released.push((waiting.asked(), waiting.arrived_at < now));
        }
        released
    }
}
