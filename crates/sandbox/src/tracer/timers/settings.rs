//! Keeps the timers that outlive the call that sets them. The kernel's own stay unset.

use super::{
    Caller, Pending, Source,
    deadlines::{Fraction, round_up},
};
use crate::tracer::Action;
use std::{collections::BTreeMap, time::Duration};

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Timer {
    /// That of `alarm` and `setitimer`.
    Alarm { process: i32 },
    /// One of `timer_create`.
    Named { process: i32, id: i32 },
    /// One of `timerfd_create`.
    Pipe { inode: u64 },
}

#[derive(Clone, Copy)]
struct Setting {
    /// The time that the thread has asked for, and the one at which the timer fires.
    exact: Duration,
    deadline: Duration,
    interval: Duration,
    age: u64,
    /// How many timers were set before it.
    place: u64,
}

/// The arguments of a call that reads or sets a timer. An address of 0 stands for none.
pub(super) struct Exchange {
    pub(super) timer: Timer,
    pub(super) fraction: Fraction,
    /// The clock on which the new value counts, if it is absolute.
    pub(super) clock: Option<i32>,
    pub(super) new_at: u64,
    pub(super) old_at: u64,
}

#[derive(Default)]
pub(super) struct Settings {
    all: BTreeMap<Timer, Setting>,
    count: u64,
}

impl Settings {
    pub(super) fn pending(&self) -> impl Iterator<Item = Pending> {
        self.all.iter().map(|(timer, setting)| Pending {
            deadline: setting.deadline,
            age: setting.age,
            source: Source::Timer(setting.place, *timer),
        })
    }

    pub(super) fn remove(&mut self, timer: Timer) {
        self.all.remove(&timer);
    }

    pub(super) fn remove_named(&mut self, owner: i32) {
        self.all.retain(
            |timer, _setting| !matches!(timer, Timer::Named { process, .. } if *process == owner),
        );
    }

    /// Returns how long a timer still runs, and its interval. Zero means that it is not set.
    pub(super) fn rest(&self, timer: Timer, now: Duration) -> [Duration; 2] {
        self.all.get(&timer).map_or([Duration::ZERO; 2], |setting| {
            [setting.exact.saturating_sub(now).max(Duration::from_micros(1)), setting.interval]
        })
    }

    /// Sets a timer for this time of the wall clock.
    pub(super) fn set(&mut self, timer: Timer, exact: Duration, every: Duration, by: &mut Caller) {
        self.count += 1;
        let deadline = by.round(exact, exact <= by.time.own + Duration::from_micros(1));
        let setting = Setting { exact, deadline, interval: every, age: by.age, place: self.count };
        self.all.insert(timer, setting);
    }

    /// Serves a call. The kernel refuses it, if its arguments are invalid.
    pub(super) fn exchange(&mut self, call: &Exchange, caller: &mut Caller) -> Option<Action> {
        let Exchange { timer, fraction, .. } = *call;
        let old = self.rest(timer, caller.time.own).map(|time| fraction.words(time));
        let new = if call.new_at == 0 { None } else { Some(read_setting(call, caller)?) };
        if call.old_at != 0 {
            let [[seconds, rest], [every_seconds, every_rest]] = old;
            caller.thread.write_words(call.old_at, [every_seconds, every_rest, seconds, rest])?;
        }
        match (new, call.clock) {
            (None, _) => {}
            (Some([value, _interval]), _) if value.is_zero() => self.remove(timer),
            (Some([value, interval]), Some(clock)) => {
                self.set(timer, caller.time.to_wall(clock, value), interval, caller);
            }
            (Some([value, interval]), None) => {
                self.set(timer, caller.time.own + value, interval, caller);
            }
        }
        Some(Action::Return(0))
    }

    /// Ends a timer's turn, and all that it has missed. Returns their number. A turn is due
    /// `lateness` after its time.
    pub(super) fn expire(
        &mut self,
        timer: Timer,
        now: Duration,
        lateness: Duration,
    ) -> Option<u64> {
        let now = now.saturating_sub(lateness);
        let setting = self.all.get_mut(&timer)?;
        if setting.interval.is_zero() {
            self.all.remove(&timer);
            return Some(1);
        }
        let late = now.saturating_sub(setting.exact);
        let into_turn =
            Duration::from_nanos((late.as_nanos() % setting.interval.as_nanos()) as u64);
        setting.exact = setting.exact.max(now) - into_turn + setting.interval;
        setting.deadline = round_up(setting.exact + lateness);
        Some((late.as_nanos() / setting.interval.as_nanos()) as u64 + 1)
    }
}

/// Returns a new value and its interval.
fn read_setting(call: &Exchange, caller: &Caller) -> Option<[Duration; 2]> {
    let [every_seconds, every_rest, seconds, rest] = caller.thread.read_words(call.new_at)?;
    Some([call.fraction.parse([seconds, rest])?, call.fraction.parse([every_seconds, every_rest])?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_that_fires_late_neither_drifts_nor_misses_a_turn() {
        let timer = Timer::Alarm { process: 1 };
        let [interval, lateness] = [1_000_000, 1].map(Duration::from_nanos);
        let exact = round_up(Duration::from_secs(100));
        let setting = Setting { exact, deadline: exact + interval, interval, age: 0, place: 0 };
        let mut settings = Settings { all: [(timer, setting)].into(), count: 0 };
        for turn in 1..100 {
            let deadline = settings.all[&timer].deadline;
            assert_eq!(deadline, exact + interval * turn);
            assert_eq!(settings.expire(timer, deadline, lateness), Some(1));
        }
    }

    #[test]
    fn a_repeating_timer_fires_once_for_its_missed_turns_and_keeps_its_rhythm() {
        let timer = Timer::Alarm { process: 1 };
        let [exact, interval, now] = [100, 30, 200].map(Duration::from_secs);
        let setting = Setting { exact, deadline: round_up(exact), interval, age: 0, place: 0 };
        let mut settings = Settings { all: [(timer, setting)].into(), count: 0 };
        assert_eq!(settings.expire(timer, now, Duration::ZERO), Some(4));
        assert_eq!(settings.rest(timer, now), [Duration::from_secs(20), interval]);
    }
}
