//! The clocks of a program with the mechanism `timers`. All of them show the time that the replica
//! has set last.
//!
//! Only a thread that keeps reading them gets ahead, so that a loop which waits for the clock ends.
//! Other threads do not see that, because the reads of a runtime's helper threads vary.
//!
//! The reads of a garbage collector vary too, and it may run on the thread that serves requests:
//! Node reads the monotonic clock 8,000 to 30,000 times in one collection of a small heap. So that
//! clock has to be read far more often than the wall clock before a thread first gets ahead.

use super::{ThreadClock, WALL_CLOCKS, answer_read, rows::Rows};
use crate::{
    timer_file::{LoggedTime, nanoseconds},
    tracer::{Action, SystemCall, thread::Thread},
};
use std::{collections::BTreeMap, time::Duration};

pub(in crate::tracer) const MONOTONIC_CLOCKS: [i32; 4] = [
    libc::CLOCK_MONOTONIC,
    libc::CLOCK_MONOTONIC_RAW,
    libc::CLOCK_MONOTONIC_COARSE,
    libc::CLOCK_BOOTTIME,
];

/// A thread gains this much with so many points at one time.
const GAIN: Duration = Duration::from_millis(1);
const POINTS_PER_GAIN: u64 = 1 << 20;

/// A read earns these, or only one if it is of a monotonic clock by a thread that is not ahead.
const POINTS_PER_READ: u64 = 64;

/// The time as one thread sees it.
#[derive(Clone, Copy)]
pub(in crate::tracer) struct ThreadTime {
    pub(in crate::tracer) logged: LoggedTime,
    /// The thread's wall clock.
    pub(in crate::tracer) own: Duration,
}

impl ThreadTime {
    /// Returns what a clock shows, unless it counts something else than time.
    pub(in crate::tracer) fn on(self, clock: i32) -> Option<Duration> {
        if WALL_CLOCKS.contains(&clock) {
            return Some(self.own);
        }
        MONOTONIC_CLOCKS.contains(&clock).then(|| self.logged.to_monotonic(self.own))
    }

    /// Returns what the wall clock shows when this clock reaches a value.
    pub(in crate::tracer) fn to_wall(self, clock: i32, value: Duration) -> Duration {
        if WALL_CLOCKS.contains(&clock) { value } else { self.logged.to_wall(value) }
    }
}

#[derive(Default)]
struct Reader {
    /// The time of its last read, and what it has earned at that time since its last gain.
    read_at: Duration,
    points: u64,
    /// Its clock shows at least this.
    reached: Duration,
}

impl Reader {
    /// Counts a read of `clock` at the replica's time `now`.
    fn count(&mut self, clock: i32, now: Duration, has_odd_period: bool) {
        let is_cheap = MONOTONIC_CLOCKS.contains(&clock) && self.reached <= now;
        self.points = self.points.saturating_add(if is_cheap { 1 } else { POINTS_PER_READ });
        if self.points >= POINTS_PER_GAIN + u64::from(has_odd_period) {
            self.points = 0;
            self.reached = self.reached.max(now) + GAIN;
        }
    }
}

#[derive(Default)]
pub(in crate::tracer) struct LoggedClock {
    readers: BTreeMap<Thread, Reader>,
    has_odd_period: bool,
}

impl LoggedClock {
    pub(in crate::tracer) fn new(has_odd_period: bool) -> Self {
        Self { has_odd_period, ..Self::default() }
    }

    pub(in crate::tracer) fn time_of(&self, thread: Thread, logged: LoggedTime) -> ThreadTime {
        let reached = self.readers.get(&thread).map_or(Duration::ZERO, |reader| reader.reached);
        ThreadTime { logged, own: logged.now.max(reached) }
    }

    /// Answers a call that reads a clock. The vDSO counts its own reads in the thread's row.
    pub(in crate::tracer) fn read(
        &mut self,
        call: &SystemCall,
        logged: LoggedTime,
        rows: &mut Option<Rows>,
    ) -> Option<Action> {
        let clock = match call.number {
            libc::SYS_clock_gettime => call.arguments[0] as i32,
            libc::SYS_gettimeofday | libc::SYS_time => libc::CLOCK_REALTIME,
            _ => return None,
        };
        let reader = self.readers.entry(call.thread).or_default();
        if std::mem::replace(&mut reader.read_at, logged.now) != logged.now {
            reader.points = 0;
        }
        let number = nanoseconds(logged.now);
        if let Some(rows) = rows {
            rows.claim(call);
            reader.points = rows.load(call.thread, number).map_or(reader.points, |row| row.calls);
        }
        reader.count(clock, logged.now, self.has_odd_period);
        if let Some(rows) = rows {
            let row = ThreadClock { calls: reader.points, slept: reader.reached };
            rows.store(call.thread, number, &row);
        }
        answer_read(call, self.time_of(call.thread, logged).on(clock)?)
    }

    pub(in crate::tracer) fn forget(&mut self, thread: Thread) {
        self.readers.remove(&thread);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_thread_that_spins_gets_ahead_and_it_never_goes_back() {
        let [spinner, other] = [1, 2].map(|id| Thread(nix::unistd::Pid::from_raw(id)));
        let at = |ms| LoggedTime { now: Duration::from_millis(ms), ..LoggedTime::default() };
        let mut clock = LoggedClock::default();
        let call = SystemCall { thread: spinner, number: libc::SYS_time, arguments: [0; 6] };
        for _read in 0..3 * 16_384 - 1 {
            clock.read(&call, at(7), &mut None).unwrap();
        }
        clock.read(&call, at(8), &mut None).unwrap();
        let seen = [(spinner, 8), (other, 8), (spinner, 20)];
        let seen = seen.map(|(thread, ms)| clock.time_of(thread, at(ms)).own.as_millis());
        assert_eq!(seen, [9, 8, 20]);
    }

    #[test]
    fn a_gain_falls_within_a_pair_of_reads_wherever_the_pairs_begin() {
        for skipped in [0, 1] {
            let mut reader = Reader::default();
            let mut read = || {
                reader.count(libc::CLOCK_REALTIME, Duration::ZERO, true);
                reader.reached
            };
            (0..skipped).for_each(|_read| _ = read());
            assert!((0..20_000).any(|_pair| read() != read()));
        }
    }

    #[test]
    fn reads_of_the_monotonic_clock_gain_late_and_then_as_fast_as_others() {
        let now = Duration::from_millis(7);
        let mut reader = Reader::default();
        let mut time_after = |reads: u64| {
            for _read in 0..reads {
                reader.count(libc::CLOCK_MONOTONIC, now, false);
            }
            reader.reached.max(now).as_millis()
        };
        assert_eq!([(1 << 20) - 1, 1, 16_383, 1].map(&mut time_after), [7, 8, 8, 9]);
    }
}
