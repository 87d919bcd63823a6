//! Holds back an instance that returns while too few others answer.
//!
//! A request that a lone instance executes counts as not executed, so the instance must be
//! restored. Meanwhile the next one returns alone, and they could take turns forever. So an
//! instance that was alone waits until the agreed time reaches a multiple of an interval, and all
//! waiting instances resume with the same request. The interval is at least as long as the
//! instance's restore, so that it is back in time, and it doubles each time in case others are
//! slower.

use quorate_types::UnixMillis;
use std::time::Duration;

/// The first and the longest interval.
const INTERVAL_MS_MIN: u64 = 250;
const INTERVAL_MS_MAX: u64 = INTERVAL_MS_MIN << 8;

/// Decides when an instance that was alone executes requests again.
#[derive(Debug, Default)]
pub(super) struct Holdback {
    /// The current interval, or 0 if the instance was not alone.
    interval_ms: u64,
    /// The agreed time at which the instance resumes. The first request after a restore sets it.
    resume_ms: Option<u64>,
}

impl Holdback {
    /// Doubles the interval, because the instance executed a request that counts as not executed.
    pub(super) fn back_off(&mut self) {
        self.interval_ms = (self.interval_ms * 2).clamp(INTERVAL_MS_MIN, INTERVAL_MS_MAX);
    }

    /// Doubles the interval until it covers a restore of this duration, if the instance was alone.
    pub(super) fn cover_restore(&mut self, duration: Duration) {
        while (INTERVAL_MS_MIN..INTERVAL_MS_MAX).contains(&self.interval_ms)
            && Duration::from_millis(self.interval_ms) < duration
        {
            self.back_off();
        }
    }

    /// Whether the instance was alone, and no other has given the same answer since.
    pub(super) fn is_active(&self) -> bool {
        self.interval_ms > 0
    }

    /// Ends the holdback, because other instances gave the same answer.
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Discards the time to resume, because the instance must be restored first.
    pub(super) fn restart_wait(&mut self) {
        self.resume_ms = None;
    }

    /// Returns whether the instance must leave a request with this agreed time to the others.
    pub(super) fn must_wait(&mut self, time: UnixMillis) -> bool {
        let Some(elapsed) = time.0.checked_rem(self.interval_ms) else { return false };
        time.0 < *self.resume_ms.get_or_insert(time.0.saturating_add(self.interval_ms - elapsed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_instances_resume_with_the_same_request() {
        let at = |time: u64| UnixMillis(1_000_000 + time);
        let mut one = Holdback::default();
        let mut other = Holdback::default();
        assert!(!one.must_wait(at(10)));
        one.back_off();
        other.back_off();
        other.back_off();
        assert!(one.must_wait(at(10)) && one.must_wait(at(249)) && other.must_wait(at(260)));
        assert!(
            !one.must_wait(at(250)) && !one.must_wait(at(251)),
            "it does not wait after resuming"
        );
        one.back_off();
        one.restart_wait();
        assert!(one.must_wait(at(270)) && one.must_wait(at(499)) && other.must_wait(at(499)));
        assert!(!one.must_wait(at(500)) && !other.must_wait(at(500)));
        one.reset();
        assert!(!one.must_wait(at(501)));
    }

    /// Returns how many requests were executed alone before two instances executed the same one.
    /// A request arrives every 50 ms, and the second instance first returns after `offset_ms`.
    fn lone_requests(restores_ms: [u64; 2], offset_ms: u64) -> usize {
        let mut holdbacks = <[Holdback; 2]>::default();
        let mut back_at = [0, offset_ms];
        let mut lone = 0;
        for time in (0..1_000_000).step_by(50) {
            let mut executes = |i: usize| {
                time >= back_at[i] && !holdbacks[i].must_wait(UnixMillis(1_234_567 + time))
            };
            let alone = match [executes(0), executes(1)] {
                [true, true] => return lone,
                [false, false] => continue,
                [_, is_second] => usize::from(is_second),
            };
            lone += 1;
            back_at[alone] = time + restores_ms[alone];
            holdbacks[alone].back_off();
            holdbacks[alone].restart_wait();
            holdbacks[alone].cover_restore(Duration::from_millis(restores_ms[alone]));
        }
        panic!("the instances never meet");
    }

    #[test]
    fn instances_with_slow_restores_meet_after_few_lone_requests() {
        for restores_ms in [[3_000, 3_000], [3_900, 2_500], [12_000, 15_000]] {
            for offset_ms in (100..restores_ms[0]).step_by(100) {
                let lone = lone_requests(restores_ms, offset_ms);
                assert!(lone <= 4, "{lone} with {restores_ms:?} and {offset_ms}");
            }
        }
    }

    #[test]
    fn a_slow_restore_does_not_hold_back_an_instance_that_was_not_alone() {
        let mut holdback = Holdback::default();
        holdback.cover_restore(Duration::from_secs(3));
        assert!(!holdback.must_wait(UnixMillis(1_000_010)));
    }

    #[test]
    fn the_interval_is_at_most_about_a_minute() {
        let mut holdback = Holdback::default();
        for _ in 0..100 {
            holdback.back_off();
        }
        assert!(
            holdback.must_wait(UnixMillis(INTERVAL_MS_MAX))
                && !holdback.must_wait(UnixMillis(2 * INTERVAL_MS_MAX))
        );
    }
}
