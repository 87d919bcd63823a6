//! Times requests without blaming the proposer for a queue (rule `time-the-oldest`).
//!
//! | request | its timer |
//! |---|---|
//! | the oldest of a sender | runs from when its predecessor was ordered; until each sender could have had its turn, only the time without any commit counts |
//! | an own one that a later one has overtaken, or whose link is down | runs from when it was sent, because it was lost or left out |
//! | any other | none, but an own one has a deadline |
//!
//! After half the timeout, an own request goes to all replicas, so that all of them expect it. A
//! peer's goes to the proposer. After the whole timeout or the deadline, the proposer is suspected.
//!
//! # Rule `time-the-oldest`
//!
//! A replica times only the oldest waiting request of each sender, so that a long queue does not
//! make a correct proposer look faulty.
//!
//! A replica's *senders* are its own gateway, and each peer that forwards requests. A request
//! belongs to all who sent it. If a sender's oldest request times out, the replica suspects the
//! proposer.
//!
//! - The proposer serves senders in turn, each with as many bytes as the round's largest request,
//!   within one batch. A correct one reaches every sender within 2n + `pipeline` slots. So for that
//!   many slots, only time without any commit counts.
//! - A backup first passes a peer's request on, because the proposer may never have seen it.
//! - A gateway times any of its requests in full if a later one has overtaken it, or the link is
//!   down. It was then lost or left out.
//! - Each of a gateway's requests also has a *deadline*, so that a slow proposer is suspected too:
//!   eight configured timeouts or two current ones, whichever is longer. Time counts only while the
//!   instances have no backlog. Time in which the gateway holds the request back does not count
//!   while its rate keeps growing, because that queue will soon be empty.
//! - A replica cannot return to a view that it has left. So if one keeps suspecting alone, those
//!   that do not lag follow it, after a delay that doubles each time.

use super::overload::Overload;
use crate::{
    bodies::MEDIUM_BYTES,
    config::Limits,
    distance::opening_time,
    pipeline::batch::{Backlog, Batcher, OrderProgress, Rate, Sender, Waiting, transfer_time},
};
use quorate_protocol::ordering::distant_timeout;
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

/// An own request may wait this many configured timeouts under one proposer, wherever it is queued.
const DEADLINE_TIMEOUTS: u32 = 8;

/// The timeout doubles if a request outlives a second proposer within this many timeouts.
const SHORT_VIEW_TIMEOUTS: u32 = 6;
const DOUBLINGS_MAX: u32 = 4;

/// It halves after this many timeouts in which no request was slow.
const QUIET_TIMEOUTS: u32 = 4;

/// No engine needs more round trips for a decision.
const DECISION_ROUND_TRIPS: u32 = 4;

/// The most bytes of one peer's untimed requests that this replica passes on at a time. Otherwise a
/// faulty peer could fill this replica's uplink, and its share at the proposer.
const RELAYED_BYTES_MAX: usize = 256 << 10;

/// Why the service instances may keep the proposer from ordering requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Excuse {
    pub(crate) backlog: Option<Backlog>,
    /// Whether the backlog is so long that no request can be ordered.
    pub(crate) is_total: bool,
}

/// How this replica's requests reach the proposer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Path {
    /// This replica is the proposer.
    Local,
    Link,
    /// The link is down, so all of them must go through peers.
    Peers,
}

impl Path {
    /// How long a request waits before it is sent again.
    fn first_repeat(self, timeout: Duration) -> Duration {
        match self {
            Self::Local => timeout * OWN_PROPOSER_TIMEOUTS,
            Self::Link => timeout / 2,
            Self::Peers => Duration::ZERO,
        }
    }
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

impl LateRequests {
    fn pass_on(&mut self, waiting: &mut Waiting, progress: OrderProgress) {
        if waiting.peer.is_some() && waiting.escalations == 0 {
            waiting.slots = progress.slots;
            waiting.relayed_after = progress.arrivals;
        }
        let requests = if waiting.is_own() { &mut self.to_all } else { &mut self.to_proposer };
        requests.push(waiting.asked());
        waiting.escalations += 1;
    }
}

#[derive(Debug)]
pub(crate) struct RequestTimers {
    configured: Duration,
    round_trip: Duration,
    doublings: u32,
    /// When a request last took a good part of the timeout, or the timeout last changed.
    slow_at: Time,
    /// A correct proposer serves every sender within this many slots.
    turn_slots: u64,
    proposer_since: Time,
    /// Since when no slot was committed.
    silent_since: Time,
    checked_at: Time,
    /// The bytes of own requests that had been ordered then.
    checked_bytes: u64,
    overload: Overload,
}

impl RequestTimers {
    pub(crate) fn new(limits: &Limits, n: usize) -> Self {
        let start = Time::default();
        Self {
            configured: limits.request_timeout,
            round_trip: Duration::ZERO,
            doublings: 0,
            slow_at: start,
            turn_slots: (2 * n + limits.pipeline) as u64,
            proposer_since: start,
            silent_since: start,
            checked_at: start,
            checked_bytes: 0,
            overload: Overload::default(),
        }
    }

    /// The configured timeout, raised for the distance.
    pub(crate) fn base(&self) -> Duration {
        distant_timeout(self.configured, self.round_trip)
    }

    pub(crate) fn set_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip;
    }

    fn timeout(&self) -> Duration {
        self.base() * (1 << self.doublings)
    }

    /// The time for a request that opens two idle connections, and is then decided. That exceeds
    /// the base only where its bound applies. A body above the medium size travels ahead.
    fn time_when_idle(&self, bytes: usize) -> Duration {
        let round_trip = self.round_trip.min(self.configured);
        opening_time(bytes.min(MEDIUM_BYTES), round_trip) * 2 + round_trip * DECISION_ROUND_TRIPS
    }

    /// `extra` is the time for large requests. A proposer could keep the back-off alive by staying
    /// slow, so that does not multiply the deadline.
    fn deadline(&self, extra: Duration) -> Duration {
        ((self.configured + extra) * DEADLINE_TIMEOUTS).max((self.timeout() + extra) * 2)
    }

    /// Notes that the gateway has refused a request because its own ones are ordered too slowly.
    pub(crate) fn on_refused(&mut self, now: Time) {
        self.overload.on_refused(now, self.deadline(Duration::ZERO));
    }

    /// How long the current proposer has owed something.
    pub(crate) fn waited(&self, now: Time, since: Time) -> Duration {
        now.since(since.max(self.proposer_since))
    }

    fn set_doublings(&mut self, now: Time, doublings: u32, batcher: &mut Batcher) {
        self.doublings = doublings.min(DOUBLINGS_MAX);
        self.slow_at = now;
        // Distance does not count here, or a proposer could backdate further.
        batcher.set_extra_age(self.configured * ((1 << self.doublings) - 1));
    }

    /// Only the proposer's site backs off, so that the others replace a failed site in time.
    pub(crate) fn on_new_proposer(&mut self, now: Time, is_remote: bool, batcher: &mut Batcher) {
        let was_short = now.since(self.proposer_since) < self.timeout() * SHORT_VIEW_TIMEOUTS;
        if was_short
            && !is_remote
            && batcher.waiting().any(|waiting| waiting.views > 0 && !waiting.ordered)
        {
            self.set_doublings(now, self.doublings + 1, batcher);
        }
        self.proposer_since = now;
        self.overload.on_new_proposer(self.deadline(Duration::ZERO));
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

    /// Returns the part of a timed request's wait that counts against the proposer. `slots` is the
    /// number of committed slots, if the request may be waiting for its sender's turn.
    fn blamed_time(
        &mut self,
        now: Time,
        waiting: &mut Waiting,
        excuse: Excuse,
        timeout: Duration,
        slots: Option<u64>,
    ) -> Duration {
        if std::mem::take(&mut waiting.is_behind)
            && let Some(slots) = slots
        {
            waiting.since = waiting.since.max(self.silent_since);
            waiting.slots = slots;
        }
        let is_half_over = self.waited(now, waiting.since) >= timeout / 2;
        if excuse.is_total || waiting.is_excused(excuse.backlog, is_half_over) {
            waiting.since = now;
        }
        let mut waited = self.waited(now, waiting.since);
        if slots.is_some_and(|slots| slots - waiting.slots <= self.turn_slots)
            || seeded(Bug::CensorKept)
        {
            waited = waited.min(now.since(self.silent_since));
        }
        if waited >= timeout / 4 {
            self.slow_at = now;
        }
        waited
    }

    /// Finds the requests that are late.
    pub(crate) fn check(
        &mut self,
        now: Time,
        batcher: &mut Batcher,
        excuse: Excuse,
        path: Path,
    ) -> LateRequests {
        let progress = batcher.progress();
        let oldest = oldest_of_each_sender(batcher);
        let is_overtaken = |waiting: &Waiting| {
            waiting.peer.is_none() && (waiting.arrival < progress.newest_own || path == Path::Peers)
        };
        let is_timed = |waiting: &Waiting| {
            let is_oldest = |(sender, arrival)| oldest.get(&sender) == Some(&arrival);
            waiting.is_owed() && (is_overtaken(waiting) || waiting.senders().any(is_oldest))
        };
        let timed = || batcher.waiting().filter(|waiting| is_timed(waiting));
        let largest = timed().map(|waiting| waiting.admitted.weight()).max().unwrap_or(0);
        let extra = extra_timeout(timed());
        let timeout = self.timeout().max(self.time_when_idle(largest)) + extra;
        let deadline = self.deadline(extra);
        let first_repeat = path.first_repeat(timeout);
        let mut relayed = relayed_bytes(batcher);
        let checked_at = std::mem::replace(&mut self.checked_at, now);
        let mut late = LateRequests { timeout, ..LateRequests::default() };
        let bytes = batcher.ordered_bytes();
        let bytes = bytes - std::mem::replace(&mut self.checked_bytes, bytes);
        let has_deadline = excuse.backlog.is_none() && !seeded(Bug::SlowPrimaryKept);
        let is_refusing = self.overload.is_refusing(now);
        if has_deadline && is_refusing {
            let time = self.waited(now, checked_at).min(timeout);
            late.is_ignored = self.overload.add(Rate { bytes, time }, deadline);
        }
        // An overload has its own deadline, and a rate that keeps growing soon empties the queue.
        let counts_held = !is_refusing && !batcher.is_opening();
        for waiting in batcher.waiting_mut().filter(|waiting| !waiting.ordered) {
            if has_deadline && waiting.peer.is_none() && (waiting.is_owed() || counts_held) {
                waiting.unexcused += self.waited(now, waiting.arrived_at.max(checked_at));
                late.is_ignored |= waiting.unexcused >= deadline;
            }
            if !is_timed(waiting) {
                waiting.is_behind = true;
                // Its gateway sent it here in this view, and so may not reach the proposer.
                let is_new =
                    waiting.peer.is_some() && waiting.views == 0 && waiting.escalations == 0;
                if is_new && path == Path::Link && now.since(waiting.since) >= first_repeat {
                    let bytes = relayed.entry(waiting.peer).or_default();
                    *bytes += waiting.admitted.weight();
                    if *bytes <= RELAYED_BYTES_MAX {
                        late.pass_on(waiting, progress);
                    }
                }
                continue;
            }
            if oldest.get(&None).is_some_and(|own| *own <= waiting.relayed_after)
                && !waiting.is_own()
            {
                // At the proposer, it is queued behind this gateway's earlier requests.
                waiting.slots = progress.slots;
            }
            let mut waited = self.blamed_time(
                now,
                waiting,
                excuse,
                timeout,
                (!is_overtaken(waiting)).then_some(progress.slots),
            );
            let due = first_repeat + timeout * REPEAT_TIMEOUTS.saturating_mul(waiting.escalations);
            if waited >= due && (waiting.is_own() || waiting.escalations == 0) {
                if waiting.peer.is_some() && waiting.escalations == 0 && waited >= timeout {
                    // The proposer may never have seen it.
                    waiting.since = now;
                    waited = Duration::ZERO;
                }
                late.pass_on(waiting, progress);
            }
            late.is_ignored |= waited >= timeout;
        }
        late
    }
}

fn relayed_bytes(batcher: &Batcher) -> BTreeMap<Sender, usize> {
    let mut bytes = BTreeMap::new();
    for waiting in batcher.waiting().filter(|waiting| waiting.is_owed() && waiting.escalations > 0)
    {
        *bytes.entry(waiting.peer).or_default() += waiting.admitted.weight();
    }
    bytes
}

fn oldest_of_each_sender(batcher: &Batcher) -> BTreeMap<Sender, u64> {
    let owed = batcher.waiting().filter(|waiting| waiting.is_owed());
    let mut oldest = BTreeMap::new();
    for (sender, arrival) in owed.flat_map(Waiting::senders) {
        let known = oldest.entry(sender).or_insert(arrival);
        *known = arrival.min(*known);
    }
    oldest
}

/// The time that links need for large requests. Only timed ones count, so that a peer's queue
/// gives the proposer no time.
pub(crate) fn extra_timeout<'a>(timed: impl Iterator<Item = &'a Waiting>) -> Duration {
    let mut bytes = 0_usize;
    let mut longest = Duration::ZERO;
    for waiting in timed {
        bytes = bytes.saturating_add(waiting.admitted.weight());
        longest = longest.max(transfer_time(waiting.admitted.weight(), waiting.views));
    }
    longest.max(transfer_time(bytes, 0))
}
