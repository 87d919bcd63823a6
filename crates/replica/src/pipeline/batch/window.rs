//! Holds a gateway's requests back, so that its forwards do not delay its own votes.

use super::{
    Waiting,
    budget::{Budget, Pace},
    drain::Drain,
    id::WaitingId,
};
use quorate_types::{Asked, Request, Time};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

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
    held_bytes: usize,
    wait_max: Duration,
    ordered_bytes: u64,
    /// `None` while no request is held.
    drain: Option<Drain>,
}

type AllWaiting = BTreeMap<WaitingId, Waiting>;

impl Window {
    pub(super) fn new(pace: Pace, wait_max: Duration) -> Self {
        Self { budget: Budget::new(pace), wait_max, ..Self::default() }
    }

    pub(super) fn set_pace(&mut self, pace: Pace) {
        self.budget.set_pace(pace);
    }

    pub(super) fn len(&self) -> usize {
        self.held.len()
    }

    pub(super) fn ordered_bytes(&self) -> u64 {
        self.ordered_bytes
    }

    pub(super) fn is_opening(&self) -> bool {
        self.drain.as_ref().is_some_and(Drain::is_growing)
    }

    pub(super) fn hold(&mut self, id: WaitingId, waiting: &mut Waiting) {
        waiting.hold = if waiting.hold == Hold::Exempt { Hold::Unsent } else { Hold::Recalled };
        self.held.insert(waiting.arrival, id);
        self.held_bytes += waiting.admitted.weight();
    }

    /// Begins a new window for a new proposer.
    pub(super) fn restart(&mut self, failures: u32, all: &mut AllWaiting) {
        self.budget.restart(failures);
        self.drain = None;
        for (id, waiting) in all {
            if waiting.hold == Hold::Released && !waiting.ordered {
                self.hold(*id, waiting);
            }
        }
    }

    /// Frees the room of a request that was ordered or removed.
    pub(super) fn settle(&mut self, waiting: &mut Waiting) {
        if waiting.forwarded.is_some() {
            self.ordered_bytes += waiting.admitted.weight() as u64;
        }
        self.budget.settle(&mut waiting.forwarded);
        if waiting.hold.is_held() {
            if self.held.remove(&waiting.arrival).is_some() {
                self.held_bytes -= waiting.admitted.weight();
            }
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
        if let Some(drain) = &mut self.drain {
            drain.learn(committed_at, self.ordered_bytes);
        }
    }

    /// Whether a request that has waited this long behind these bytes is known to be released late.
    fn is_late(&self, waited: Duration, bytes_ahead: usize) -> bool {
        let needed = self.drain.as_ref().and_then(|drain| drain.time_for(bytes_ahead));
        bytes_ahead > 0 && needed.is_some_and(|time| waited.saturating_add(time) > self.wait_max)
    }

    /// Whether a new request would wait longer than its client does.
    pub(super) fn is_overloaded(&self, now: Time, all: &AllWaiting) -> bool {
        let Some(oldest) = self.held.values().next().and_then(|id| all.get(id)) else {
            return false;
        };
        let is_blocked = !self.budget.is_open() || !self.budget.fits(oldest.admitted.weight());
        let is_long = self.is_late(Duration::ZERO, self.held_bytes);
        is_blocked && (is_long || now.since(oldest.arrived_at) >= self.wait_max)
    }

    /// The requests that cannot be released in time, and that no peer has seen.
    pub(super) fn find_late(&self, now: Time, all: &AllWaiting) -> Vec<Arc<Request>> {
        let mut late = Vec::new();
        let mut bytes_ahead = 0;
        for waiting in self.held.values().filter_map(|id| all.get(id)) {
            let waited = now.since(waiting.arrived_at);
            if waiting.hold == Hold::Unsent && self.is_late(waited, bytes_ahead) {
                late.push(waiting.admitted.request().clone());
            } else {
                bytes_ahead += waiting.admitted.weight();
            }
        }
        late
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
        self.budget.drop_unused(now);
        let is_open = self.budget.is_open();
        while is_open
            && let Some(first) = self.held.first_entry()
            && let Some(waiting) = all.get_mut(first.get())
            && self.budget.fits(waiting.admitted.weight())
        {
            first.remove();
            self.held_bytes -= waiting.admitted.weight();
            self.budget.charge(now, waiting.admitted.weight(), &mut waiting.forwarded);
            waiting.hold = Hold::Released;
            waiting.since = now;
            waiting.slots = slots;
            released.push((waiting.asked(), waiting.arrived_at < now));
        }
        if self.held.is_empty() {
            self.drain = None;
        } else {
            self.drain.get_or_insert_with(|| Drain::new(now, self.ordered_bytes));
        }
        released
    }
}
