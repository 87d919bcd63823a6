//! Times requests without blaming the proposer for a queue (rule `time-the-oldest`).
//!
//! | request | its timer |
//! |---|---|
//! | the oldest of a sender | runs from when its predecessor was ordered; until each sender could have had its turn, only the time without any commit counts |
//! | an own one that a later one has overtaken | runs from when it was sent, because it was lost or left out |
//! | any other | none, but an own one has a deadline |
//!
//! After half the timeout, an own request goes to all replicas, so that all of them expect it. A
//! peer's goes to the proposer. After the whole timeout or the deadline, the proposer is suspected.

use crate::{
    config::Limits,
    pipeline::batch::{Backlog, Batcher, Sender, Waiting, transfer_time},
};
use quorate_types::{
    Asked, Time,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, time::Duration};

/// After this many timeouts a client's request goes to all again. If a partition has swallowed
/// the earlier copies, nobody else waits for it, so no view would change. That holds after its
/// client has left too, because the request blocks every retry with its key.
const REPEAT_TIMEOUTS: u32 = 8;

/// A proposer sends its own request to all only after this many timeouts.
const OWN_PROPOSER_TIMEOUTS: u32 = 4;

/// An own request may wait this many base timeouts under one proposer, wherever it is queued.
const DEADLINE_TIMEOUTS: u32 = 8;

/// The timeout doubles if a request outlives a second proposer within this many timeouts.
const SHORT_VIEW_TIMEOUTS: u32 = 6;
const DOUBLINGS_MAX: u32 = 4;

/// It halves after this many timeouts in which no request was slow.
const QUIET_TIMEOUTS: u32 = 4;

/// Why the service instances may keep the proposer from ordering requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Excuse {
    pub(crate) backlog: Option<Backlog>,
    /// Whether the backlog is so long that no request can be ordered.
    pub(crate) is_total: bool,
}

/// The result of a check.
#[derive(Debug, Default)]
pub(crate) struct LateRequests {
    pub(crate) to_all: Vec<Asked>,
    pub(crate) to_proposer: Vec<Asked>,
    /// Whether the proposer must be suspected.
    pub(crate) is_ignored: bool,
    /// The timeout that was applied.
    pub(crate) timeout: Duration,
}

#[derive(Debug)]
pub(crate) struct RequestTimers {
    base: Duration,
    doublings: u32,
    /// When a request last took a good part of the timeout, or the timeout last changed.
    slow_at: Time,
    /// A correct proposer serves every sender within this many slots.
    turn_slots: u64,
    proposer_since: Time,
    /// Since when no slot was committed.
    silent_since: Time,
    /// When the instances last had a backlog. Deadlines run from then.
    excused_at: Time,
}

impl RequestTimers {
    pub(crate) fn new(limits: &Limits, n: usize) -> Self {
        let start = Time::default();
        Self {
            base: limits.request_timeout,
            doublings: 0,
            slow_at: start,
            turn_slots: (2 * n + limits.pipeline) as u64,
            proposer_since: start,
            silent_since: start,
            excused_at: start,
        }
    }

    fn timeout(&self) -> Duration {
        self.base * (1 << self.doublings)
    }

    /// How long the current proposer has owed something.
    pub(crate) fn waited(&self, now: Time, since: Time) -> Duration {
        now.since(since.max(self.proposer_since))
    }

    fn set_doublings(&mut self, now: Time, doublings: u32, batcher: &mut Batcher) {
        (self.doublings, self.slow_at) = (doublings.min(DOUBLINGS_MAX), now);
        batcher.set_extra_age(self.timeout().saturating_sub(self.base));
    }

    pub(crate) fn on_new_proposer(&mut self, now: Time, batcher: &mut Batcher) {
        let was_short = now.since(self.proposer_since) < self.timeout() * SHORT_VIEW_TIMEOUTS;
        if was_short && batcher.waiting().any(|waiting| waiting.views > 0 && !waiting.ordered) {
            self.set_doublings(now, self.doublings + 1, batcher);
        }
        self.proposer_since = now;
        batcher.on_new_proposer(self.doublings);
    }

    pub(crate) fn on_committed(&mut self, now: Time, batcher: &mut Batcher) {
        if self.doublings > 0 && now.since(self.slow_at) > self.timeout() * QUIET_TIMEOUTS {
            self.set_doublings(now, self.doublings - 1, batcher);
        }
        self.silent_since = now;
        batcher.on_committed(now);
    }

    /// Lets all timers run from this time at the latest.
    pub(crate) fn backdate(&mut self, earlier: Time, batcher: &mut Batcher) {
        batcher.waiting_mut().for_each(|waiting| waiting.since = waiting.since.min(earlier));
        self.proposer_since = self.proposer_since.min(earlier);
        self.silent_since = self.silent_since.min(earlier);
    }

    /// Finds the requests that are late.
    pub(crate) fn check(
        &mut self,
        now: Time,
        batcher: &mut Batcher,
        excuse: Excuse,
        is_proposer: bool,
    ) -> LateRequests {
        let (progress, oldest) = (batcher.progress(), oldest_of_each_sender(batcher));
        let is_overtaken =
            |waiting: &Waiting| waiting.peer.is_none() && waiting.arrival < progress.newest_own;
        let is_timed = |waiting: &Waiting| {
            let is_oldest = |(sender, arrival)| oldest.get(&sender) == Some(&arrival);
            waiting.is_owed() && (is_overtaken(waiting) || waiting.senders().any(is_oldest))
        };
        let extra = extra_timeout(batcher.waiting().filter(|waiting| is_timed(waiting)));
        let timeout = self.timeout() + extra;
        // A proposer could keep the back-off alive by staying slow.
        let deadline = ((self.base + extra) * DEADLINE_TIMEOUTS).max(timeout * 2);
        let first_repeat = if is_proposer { timeout * OWN_PROPOSER_TIMEOUTS } else { timeout / 2 };
        if excuse.backlog.is_some() {
            self.excused_at = now;
        }
        let mut late = LateRequests { timeout, ..LateRequests::default() };
        for waiting in batcher.waiting_mut().filter(|waiting| !waiting.ordered) {
            let is_own = waiting.peer.is_none();
            late.is_ignored |= is_own
                && self.waited(now, waiting.arrived_at.max(self.excused_at)) >= deadline
                && !seeded(Bug::SlowPrimaryKept);
            if !is_timed(waiting) {
                waiting.is_behind = true;
                continue;
            }
            if std::mem::take(&mut waiting.is_behind) && !is_overtaken(waiting) {
                (waiting.since, waiting.slots) =
                    (waiting.since.max(self.silent_since), progress.slots);
            }
            let is_half_over = self.waited(now, waiting.since) >= timeout / 2;
            if excuse.is_total || waiting.is_excused(excuse.backlog, is_half_over) {
                waiting.since = now;
            }
            let mut waited = self.waited(now, waiting.since);
            if !is_overtaken(waiting) && progress.slots - waiting.slots <= self.turn_slots
                || seeded(Bug::CensorKept)
            {
                waited = waited.min(now.since(self.silent_since));
            }
            if waited >= timeout / 4 {
                self.slow_at = now;
            }
            let due = first_repeat + timeout * REPEAT_TIMEOUTS.saturating_mul(waiting.escalations);
            if waited >= due && (is_own || waiting.escalations == 0) {
                let requests = if is_own { &mut late.to_all } else { &mut late.to_proposer };
                requests.push(waiting.asked());
                waiting.escalations += 1;
            }
            late.is_ignored |= waited >= timeout;
        }
        late
    }
}

fn oldest_of_each_sender(batcher: &Batcher) -> BTreeMap<Sender, u64> {
    let (owed, mut oldest) =
        (batcher.waiting().filter(|waiting| waiting.is_owed()), BTreeMap::new());
    for (sender, arrival) in owed.flat_map(Waiting::senders) {
        let known = oldest.entry(sender).or_insert(arrival);
        *known = arrival.min(*known);
    }
    oldest
}

/// The time that links need for large requests. Only timed ones count, so that a peer's queue
/// gives the proposer no time.
pub(crate) fn extra_timeout<'a>(timed: impl Iterator<Item = &'a Waiting>) -> Duration {
    let (mut bytes, mut longest) = (0_usize, Duration::ZERO);
    for waiting in timed {
        bytes = bytes.saturating_add(waiting.admitted.weight());
        longest = longest.max(transfer_time(waiting.admitted.weight(), waiting.views));
    }
    longest.max(transfer_time(bytes, 0))
}
