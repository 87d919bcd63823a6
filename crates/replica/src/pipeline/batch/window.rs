//! Holds a gateway's requests back, so that its forwards do not delay its own votes.

use super::{
    Waiting,
    budget::{Budget, Pace},
    id::WaitingId,
};
use quorate_types::{Asked, Time};
use std::{collections::BTreeMap, time::Duration};

/// When a queue may be longer than this again, the overload has ended.
const LENGTH_MAX: usize = 1 << 14;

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
    /// The held requests, by their arrival, each with the position at which it joined.
    held: BTreeMap<u64, (WaitingId, usize)>,
    wait_max: Duration,
    /// Once a request has waited for `wait_max`: how many are released in half of that time.
    length_max: Option<usize>,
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

    pub(super) fn hold(&mut self, id: WaitingId, waiting: &mut Waiting) {
        waiting.hold = if waiting.hold == Hold::Exempt { Hold::Unsent } else { Hold::Recalled };
        self.held.insert(waiting.arrival, (id, self.held.len() + 1));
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

    /// Whether a new request would wait longer than its client does.
    pub(super) fn is_overloaded(&self, now: Time, all: &AllWaiting) -> bool {
        let Some(oldest) = self.held.values().next().and_then(|(id, _)| all.get(id)) else {
            return false;
        };
        let is_blocked = !self.budget.is_open() || !self.budget.fits(oldest.admitted.weight());
        let is_long = self.length_max.is_some_and(|length| self.held.len() >= length);
        is_blocked && (is_long || now.since(oldest.arrived_at) >= self.wait_max)
    }

    /// Learns how long the queue may be. By age alone, all refused clients would return together,
    /// and the last of them would be served after they have left.
    fn note_wait(&mut self, position: usize, waited: Duration) {
        if waited >= self.wait_max || self.length_max.is_some() {
            let length =
                position as u128 * (self.wait_max / 2).as_micros() / waited.as_micros().max(1);
            let doubled = self.length_max.unwrap_or(position).saturating_mul(2);
            let length = usize::try_from(length).unwrap_or(usize::MAX).clamp(1, doubled);
            self.length_max = (length <= LENGTH_MAX).then_some(length);
        }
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
        if !self.budget.is_open() {
            return released;
        }
        while let Some(first) = self.held.first_entry()
            && let Some(waiting) = all.get_mut(&first.get().0)
            && self.budget.fits(waiting.admitted.weight())
        {
            let (_, position) = first.remove();
            if waiting.views == 0 {
                self.note_wait(position, now.since(waiting.arrived_at));
            }
            self.budget.charge(now, waiting.admitted.weight(), &mut waiting.forwarded);
            (waiting.hold, waiting.since, waiting.slots) = (Hold::Released, now, slots);
            released.push((waiting.asked(), waiting.arrived_at < now));
        }
        released
    }
}
