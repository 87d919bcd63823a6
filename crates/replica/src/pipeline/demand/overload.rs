//! Suspects a proposer under which a gateway keeps refusing requests (rule `refusals-count`).
//!
//! # Rule `refusals-count`
//!
//! A gateway that keeps refusing requests for overload suspects the proposer. Otherwise a slow
//! proposer could stay forever, because refused requests never time out.
//!
//! Once a gateway knows how fast its requests are ordered, it refuses those that it could not
//! forward in time. No peer has seen them. To the gateway, a slow proposer looks like a full link,
//! and only another proposer can show the difference.
//!
//! 1. The gateway suspects the proposer once it has been refusing for one deadline
//!    (`crates/replica/src/pipeline/demand/timers.rs`). Meanwhile, the time for which it holds
//!    requests back does not count.
//! 2. If the next proposer is not at least a quarter faster, the link is the likely cause. So the
//!    gateway gives it twice as many deadlines as the last one, up to 16.
//! 3. A proposer could abuse that time. So it is suspected after any deadline in which its rate
//!    fell to half of the best, which includes its predecessor's last.
//! 4. After a whole deadline without a refusal, the gateway starts again at step 1.

use crate::pipeline::batch::Rate;
use quorate_types::Time;
use std::time::Duration;

/// A gateway counts as refusing for this long after a refusal. Its clients return after a second.
const REFUSING_TIME: Duration = Duration::from_secs(2);

const DOUBLINGS_MAX: u32 = 4;

/// One overload. It ends when the gateway has refused nothing for a whole deadline.
#[derive(Debug, Default)]
pub(super) struct Overload {
    refused_at: Option<Time>,
    /// The time of refusing within the current deadline, and what was ordered in it.
    current: Rate,
    /// The same for the last whole deadline.
    last: Option<Rate>,
    /// The rate under the previous proposer, until this one's was compared with it.
    previous: Option<Rate>,
    /// The best rate since the previous proposer's last.
    best: Option<Rate>,
    /// How many deadlines have passed under this proposer.
    deadlines: u32,
    doublings: u32,
    is_overdue: bool,
}

impl Overload {
    pub(super) fn on_refused(&mut self, now: Time, deadline: Duration) {
        if self.refused_at.is_some_and(|at| now.since(at) >= deadline.max(REFUSING_TIME)) {
            *self = Self::default();
        }
        self.refused_at = Some(now);
    }

    pub(super) fn is_refusing(&self, now: Time) -> bool {
        self.refused_at.is_some_and(|at| now.since(at) < REFUSING_TIME)
    }

    pub(super) fn on_new_proposer(&mut self, deadline: Duration) {
        // Other gateways may have begun to refuse earlier.
        let has_rate = self.current.time >= deadline / 2;
        let previous = if has_rate { Some(self.current) } else { self.last.or(self.previous) };
        let refused_at = self.refused_at;
        let doublings = self.doublings;
        *self = Self { refused_at, doublings, previous, best: previous, ..Self::default() };
    }

    /// Adds a time of refusing, with what was ordered in it. Returns whether the proposer is
    /// overdue.
    pub(super) fn add(&mut self, passed: Rate, deadline: Duration) -> bool {
        self.current.bytes += passed.bytes;
        self.current.time += passed.time;
        if self.current.time >= deadline {
            let rate = std::mem::take(&mut self.current);
            if self.previous.take().is_some_and(|previous| !rate.is_higher_than(previous)) {
                self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
            }
            let best = *self.best.get_or_insert(rate);
            if rate.exceeds(100, best) {
                self.best = Some(rate);
            }
            self.last = Some(rate);
            self.deadlines = self.deadlines.saturating_add(1);
            self.is_overdue |= self.deadlines >= 1 << self.doublings || !rate.exceeds(50, best);
        }
        self.is_overdue
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEADLINE: Duration = Duration::from_secs(6);

    /// Returns after how many deadlines a new proposer is overdue. `bytes` gets their number.
    fn term(overload: &mut Overload, bytes: impl Fn(u64) -> u64) -> u64 {
        overload.on_new_proposer(DEADLINE);
        let rate = |number| Rate { bytes: bytes(number), time: DEADLINE };
        (1..100).find(|number| overload.add(rate(*number), DEADLINE)).unwrap()
    }

    #[test]
    fn each_proposer_that_is_no_faster_gets_twice_the_time_until_the_refusals_end() {
        let mut overload = Overload::default();
        overload.on_refused(Time(0), DEADLINE);
        let rates = [100, 1_000, 1_100, 900, 1_000, 1_000, 1_000];
        assert_eq!(rates.map(|rate| term(&mut overload, |_| rate)), [1, 1, 2, 4, 8, 16, 16]);
        overload.on_refused(Time(0).plus(DEADLINE), DEADLINE);
        assert_eq!(term(&mut overload, |_| 1_000), 1);
    }

    #[test]
    fn a_long_term_ends_when_the_rate_falls_to_half_however_gradually() {
        let mut overload = Overload::default();
        (0..5).for_each(|_| _ = term(&mut overload, |_| 1_000));
        assert_eq!(term(&mut overload, |number| 1_000 - 100 * number), 5);
        assert_eq!(term(&mut overload, |_| 100), 1);
    }
}
