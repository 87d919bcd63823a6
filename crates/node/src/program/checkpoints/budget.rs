//! Limits the time that a replica spends on rehearsing checkpoints.

use quorate_types::Index;
use std::time::Duration;
use tokio::time::Instant;

/// A rehearsal that took T is paid for by this many times T without one.
const REST_FACTOR: u32 = 9;

/// This much may be unpaid, so that a program whose rehearsals are short gets each of them.
const CREDIT: Duration = Duration::from_secs(90);

/// The pauses between the rehearsals during a hold, which double.
const RETRY_MIN: Duration = Duration::from_secs(10);
const RETRY_MAX: Duration = Duration::from_secs(3_600);

pub(super) struct Budget {
    paid_at: Instant,
    retry_at: Instant,
    retry_pause: Duration,
}

impl Budget {
    pub(super) fn new(now: Instant) -> Self {
        Self { paid_at: now, retry_at: now, retry_pause: Duration::ZERO }
    }

    /// Whether a checkpoint in which nothing is new goes without a rehearsal.
    pub(super) fn is_spent(&self, now: Instant) -> bool {
        self.paid_at > now + CREDIT
    }

    /// Whether a hold is rehearsed again.
    pub(super) fn may_retry(&self, now: Instant) -> bool {
        self.retry_at <= now
    }

    /// Notes work that has led to no verdict, as when other members were faster.
    pub(super) fn charge_unfinished(&mut self, took: Duration, now: Instant) {
        self.paid_at = self.paid_at.max(now) + took * REST_FACTOR;
    }

    /// Notes a rehearsal that has just ended, and whether a hold stays as it was.
    pub(super) fn charge(&mut self, took: Duration, is_held: bool, now: Instant) {
        let rest = took * REST_FACTOR;
        if is_held {
            self.retry_pause = (self.retry_pause * 2).clamp(RETRY_MIN, RETRY_MAX);
            self.retry_at = now + self.retry_pause.max(rest);
            // Whatever ends the hold, the next checkpoint is rehearsed.
            self.paid_at = now;
        } else {
            *self = Self { paid_at: self.paid_at.max(now) + rest, ..Self::new(now) };
        }
    }
}

/// The time after dumps that the members have given up, until one is committed.
pub(super) struct DumpPause {
    /// The first entry after the last of them, and why it has failed.
    pub(super) entry: Index,
    cause: String,
    length: Duration,
    end: Instant,
}

impl DumpPause {
    /// Each such dump costs clients a pause, and its rehearsal has passed. So this one doubles.
    pub(super) fn after(earlier: Option<Self>, entry: Index, cause: String, now: Instant) -> Self {
        let length = earlier.map_or(RETRY_MIN, |earlier| RETRY_MAX.min(earlier.length * 2));
        Self { entry, cause, length, end: now + length }
    }

    pub(super) fn lasts_at(&self, now: Instant) -> bool {
        now < self.end
    }

    /// Says why the log is not pruned. It may end with a script's output.
    pub(super) fn reason(&self) -> String {
        format!(
            "the last dump was given up. The service goes on with its files as they were, and the \
             members try again by themselves. The cause: {}",
            self.cause
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn rehearsals_take_about_a_tenth_of_the_time_but_the_first_short_ones_all_run() {
        let began = Instant::now();
        let mut budget = Budget::new(began);
        let mut now = began;
        let mut rehearsed = Vec::new();
        while now < began + SECOND * 10_000 {
            rehearsed.push(!budget.is_spent(now));
            if !budget.is_spent(now) {
                now += SECOND * 2;
                budget.charge(SECOND * 2, false, now);
            }
            now += SECOND;
        }
        assert_eq!(rehearsed[..5], [true; 5]);
        let seconds = rehearsed.iter().filter(|has_run| **has_run).count() * 2;
        assert!((1_000..1_150).contains(&seconds), "{seconds}");
    }

    #[test]
    fn each_dump_that_is_given_up_doubles_the_pause() {
        let now = Instant::now();
        let mut last = None;
        for seconds in [10, 20, 40] {
            let pause = DumpPause::after(last, Index(9), String::new(), now);
            assert!(pause.lasts_at(now + SECOND * (seconds - 1)));
            assert!(!pause.lasts_at(now + SECOND * seconds));
            last = Some(pause);
        }
    }

    #[test]
    fn a_hold_is_rehearsed_ever_more_rarely() {
        let now = Instant::now();
        let mut budget = Budget::new(now);
        for pause in [10, 20, 40] {
            budget.charge(SECOND, true, now);
            assert!(!budget.may_retry(now + SECOND * (pause - 1)));
            assert!(budget.may_retry(now + SECOND * pause) && !budget.is_spent(now));
        }
    }
}
