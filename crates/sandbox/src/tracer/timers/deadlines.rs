//! Decides when a timer fires, and reads and writes the times in a call's arguments.
//!
//! A deadline is rounded up to the point of a millisecond at which requests begin. But runtimes
//! sleep for microseconds while they wait for their own threads, and whether they have to varies.
//! So such a sleep is *instant*: it ends once all rests, and moves no clock.

use crate::{
    request_starts::STEADY_OFFSET,
    tracer::{clock::logged::ThreadTime, thread::Thread},
};
use std::{collections::BTreeMap, time::Duration};

const STEP: Duration = Duration::from_millis(1);

/// After so many short sleeps without a break, a thread polls, and its sleeps take time.
const INSTANT_SLEEPS_MAX: u32 = 64;

/// A poll may also use a new thread for each sleep. So all threads together get only so many.
const ALL_INSTANT_SLEEPS_MAX: u32 = 1_024;

/// The kernel takes this many seconds for "never", or for an error.
const SECONDS_MAX: u64 = 1 << 40;

/// A thread's short sleeps, each of which has begun when the last one ended.
#[derive(Default)]
struct Series {
    count: u32,
    end: Duration,
}

impl Series {
    /// Counts a sleep that begins now. Returns its end, which is `late` after `count_max` sleeps.
    fn add(&mut self, now: Duration, late: Duration, count_max: u32) -> Duration {
        self.count = if self.end >= now { self.count.saturating_add(1) } else { 1 };
        self.end = if self.count <= count_max { now } else { late };
        self.end
    }
}

#[derive(Default)]
pub(super) struct Rounding {
    series: BTreeMap<Thread, Series>,
    of_all: Series,
    /// How long after its time a timer fires at the earliest.
    pub(super) lateness: Duration,
}

impl Rounding {
    /// On Linux, a wait ends after its deadline and never at it. Some programs rely on that.
    pub(super) fn new(fires_late: bool) -> Self {
        Self { lateness: Duration::from_nanos(fires_late.into()), ..Self::default() }
    }

    pub(super) fn round(
        &mut self,
        thread: Thread,
        time: ThreadTime,
        exact: Duration,
        may_be_instant: bool,
    ) -> Duration {
        let now = time.logged.now;
        let rounded = round_up((exact + self.lateness).max(now + Duration::from_nanos(1)));
        if !may_be_instant || exact >= time.own + STEP {
            return rounded;
        }
        let own = self.series.entry(thread).or_default();
        if own.add(now, rounded, INSTANT_SLEEPS_MAX) > now {
            return rounded;
        }
        self.of_all.add(now, rounded, ALL_INSTANT_SLEEPS_MAX)
    }

    /// Notes that a thread's wait has ended. That may be long after its deadline.
    pub(super) fn on_timeout(&mut self, thread: Thread, deadline: Duration, now: Duration) {
        if let Some(series) = self.series.get_mut(&thread)
            && series.end == deadline
        {
            series.end = now;
        }
    }

    pub(super) fn forget(&mut self, thread: Thread) {
        self.series.remove(&thread);
    }
}

pub(super) fn round_up(time: Duration) -> Duration {
    let steps = time.saturating_sub(STEADY_OFFSET).as_nanos().div_ceil(STEP.as_nanos());
    Duration::from_millis(steps.try_into().unwrap_or(u64::MAX)) + STEADY_OFFSET
}

/// The unit of the second word of a time.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::tracer) enum Fraction {
    Nanoseconds = 1,
    Microseconds = 1_000,
}

impl Fraction {
    /// Returns `None` for a time that is invalid. One that stands for "never" is cut.
    pub(super) fn parse(self, [seconds, fraction]: [u64; 2]) -> Option<Duration> {
        let nanoseconds = u32::try_from(fraction.checked_mul(self as u64)?).ok()?;
        let is_valid = seconds.cast_signed() >= 0 && nanoseconds < 1_000_000_000;
        is_valid.then(|| Duration::new(seconds.min(SECONDS_MAX), nanoseconds))
    }

    pub(super) fn words(self, time: Duration) -> [u64; 2] {
        [time.as_secs(), u64::from(time.subsec_nanos()) / self as u64]
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::timer_file::LoggedTime;
    use proptest::prelude::*;

    fn round(rounding: &mut Rounding, now_us: u64, length_us: u64) -> u128 {
        let now = Duration::from_micros(now_us);
        let time = ThreadTime { logged: LoggedTime { now, ..LoggedTime::default() }, own: now };
        let thread = Thread(nix::unistd::Pid::from_raw(1));
        rounding.round(thread, time, now + Duration::from_micros(length_us), true).as_micros()
    }

    #[test]
    fn short_sleeps_take_no_time_until_they_are_a_poll() {
        let rounding = &mut Rounding::default();
        assert_eq!(round(rounding, 7_505, 1_000), 8_505);
        assert_eq!(round(rounding, 7_515, 1_000), 9_505);
        assert!((0..INSTANT_SLEEPS_MAX).all(|_sleep| round(rounding, 7_505, 20) == 7_505));
        assert_eq!(round(rounding, 7_505, 20), 8_505);
        assert_eq!(round(rounding, 8_505, 20), 9_505);
        assert_eq!(round(rounding, 20_505, 20), 20_505);
    }

    #[test]
    fn a_late_timer_never_fires_at_its_deadline_unless_it_is_instant() {
        let rounding = &mut Rounding::new(true);
        let ends = [1_000, 1_001, 20].map(|length_us| round(rounding, 7_505, length_us));
        assert_eq!(ends, [9_505, 9_505, 7_505]);
    }

    #[test]
    fn a_poll_with_a_new_thread_for_each_sleep_takes_time_too() {
        let mut rounding = Rounding::default();
        let sleep_in_new_thread = |_sleep: &u32| {
            rounding.series.clear();
            round(&mut rounding, 7_505, 20) == 7_505
        };
        assert_eq!((0..2_000).take_while(sleep_in_new_thread).count(), 1_024);
    }

    proptest! {
        #[test]
        fn any_time_is_refused_or_fires_within_a_step(seconds: u64, fraction in 0..1_u64 << 31) {
            if let Some(time) = Fraction::Nanoseconds.parse([seconds, fraction]) {
                prop_assert!((time..time + STEP).contains(&round_up(time)));
                prop_assert_eq!(Fraction::Nanoseconds.words(time)[1], fraction);
            } else {
                prop_assert!(seconds >= 1 << 63 || fraction >= 1_000_000_000);
            }
        }
    }
}
