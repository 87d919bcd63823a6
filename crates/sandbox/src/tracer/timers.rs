//! Keeps a program's timers, for the mechanism `timers`. None fires unless the replica orders it.
//!
//! | module | job |
//! |---|---|
//! | this one | reports the deadlines, and chooses the timer that fires |
//! | `deadlines` | rounds deadlines, and reads and writes times |
//! | `waits`, `sockets` | make each call with a timeout endless, and end it on order |
//! | `settings` | keeps the timers that outlive a call |
//! | `alarms`, `pipes` | serve those that send a signal, and those that have a descriptor |

mod alarms;
mod deadlines;
mod pipes;
mod settings;
pub(crate) mod sockets;
pub(crate) mod waits;

use super::{
    Action, SystemCall,
    clock::{
        logged::{LoggedClock, ThreadTime},
        rows::Rows,
    },
    family::Family,
    thread::Thread,
};
use crate::timer_file::{OpenedTimerFile, TimerOrder, nanoseconds};
use deadlines::Rounding;
use pipes::Pipes;
use quorate_version::Behaviour;
use settings::{Settings, Timer};
use sockets::Sockets;
use std::{
    collections::BTreeMap,
    os::fd::{AsFd as _, BorrowedFd},
    time::Duration,
};
use waits::Waits;

/// The calls that stop whatever their arguments are.
pub(super) const TIMER_CALLS: [libc::c_long; 10] = [
    libc::SYS_restart_syscall,
    libc::SYS_alarm,
    libc::SYS_getitimer,
    libc::SYS_setitimer,
    libc::SYS_timer_gettime,
    libc::SYS_timer_settime,
    libc::SYS_timer_delete,
    libc::SYS_timerfd_create,
    libc::SYS_timerfd_gettime,
    libc::SYS_timerfd_settime,
];

/// The thread that makes a call.
struct Caller<'a> {
    thread: Thread,
    /// How many threads have begun before it.
    age: u64,
    time: ThreadTime,
    rounding: &'a mut Rounding,
}

impl Caller<'_> {
    /// Returns when a timer fires that this thread sets for this time of the wall clock.
    fn round(&mut self, exact: Duration, may_be_instant: bool) -> Duration {
        self.rounding.round(self.thread, self.time, exact, may_be_instant)
    }
}

/// A timer that has not fired.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Pending {
    deadline: Duration,
    age: u64,
    source: Source,
}

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Source {
    /// It has this place among all timers that were set.
    Timer(u64, Timer),
    Wait(Thread),
}

pub(super) struct Timers {
    file: OpenedTimerFile,
    clock: LoggedClock,
    ages: BTreeMap<Thread, u64>,
    thread_count: u64,
    rounding: Rounding,
    waits: Waits,
    sockets: Sockets,
    settings: Settings,
    pipes: Pipes,
    is_held: bool,
    is_reported: bool,
}

impl Timers {
    pub(super) fn new(file: OpenedTimerFile, behaviour: Behaviour) -> Self {
        Self {
            file,
            clock: LoggedClock::new(behaviour.has_odd_period),
            ages: BTreeMap::new(),
            thread_count: 0,
            rounding: Rounding::new(behaviour.fires_late),
            waits: Waits::default(),
            sockets: Sockets::default(),
            settings: Settings::default(),
            pipes: Pipes::default(),
            is_held: false,
            is_reported: true,
        }
    }

    pub(super) fn file_time(&self) -> Option<Duration> {
        self.file.time().map(|time| time.of_files)
    }

    pub(super) fn uptime(&self) -> Option<Duration> {
        self.file.time().map(|time| time.to_monotonic(time.now))
    }

    /// Notes a thread that may be new.
    pub(super) fn add(&mut self, thread: Thread) {
        self.thread_count += 1;
        self.ages.entry(thread).or_insert(self.thread_count);
    }

    /// Forgets a thread that has ended.
    pub(super) fn forget(&mut self, thread: Thread) {
        self.on_exec(thread);
        self.settings.remove(Timer::Alarm { process: thread.0.as_raw() });
        self.sockets.forget(thread);
        self.clock.forget(thread);
        self.ages.remove(&thread);
    }

    /// Forgets what does not outlive a process's image.
    pub(super) fn on_exec(&mut self, thread: Thread) {
        self.waits.forget(thread);
        self.pipes.forget(thread);
        self.rounding.forget(thread);
        self.settings.remove_named(thread.0.as_raw());
        self.is_reported = false;
    }

    /// Whether a thread has to stop at the end of its call, or at every call.
    pub(super) fn watches(&self, thread: Thread) -> bool {
        self.waits.has(thread) || self.pipes.is_in_call(thread) || self.sockets.follows(thread)
    }

    pub(super) fn handle(
        &mut self,
        call: &SystemCall,
        rows: &mut Option<Rows>,
        family: &mut Family,
    ) -> Option<Action> {
        let logged = self.file.time()?;
        if let Some(action) = self.clock.read(call, logged, rows) {
            return Some(action);
        }
        let mut caller = Caller {
            thread: call.thread,
            age: self.ages.get(&call.thread).copied().unwrap_or_default(),
            time: self.clock.time_of(call.thread, logged),
            rounding: &mut self.rounding,
        };
        let action = (self.waits.handle(call, &mut caller))
            .or_else(|| self.sockets.handle(call))
            .or_else(|| self.pipes.handle(call, &mut caller, &mut self.settings))
            .or_else(|| alarms::handle(call, &mut caller, &mut self.settings, family));
        self.is_reported &= action.is_none();
        action
    }

    /// Looks at a thread that has stopped at the start or at the end of a call.
    pub(super) fn on_watched_call(&mut self, thread: Thread) -> Option<()> {
        if self.pipes.is_in_call(thread) {
            return self.pipes.finish(thread);
        }
        if !self.watches(thread) {
            return None;
        }
        self.is_reported = false;
        let mut caller = Caller {
            thread,
            age: self.ages.get(&thread).copied().unwrap_or_default(),
            time: self.clock.time_of(thread, self.file.time()?),
            rounding: &mut self.rounding,
        };
        if self.waits.has(thread) {
            return self.waits.finish(&mut caller);
        }
        let (call, length) = self.sockets.find_timeout(thread)?;
        self.waits.add_receiving(&call, length, &mut caller);
        Some(())
    }

    pub(super) fn hold(&mut self, is_held: bool) {
        self.is_reported &= self.is_held == is_held;
        self.is_held = is_held;
    }

    /// Reports the deadlines, and returns the pipe on which orders arrive.
    pub(super) fn prepare_sleep(&mut self) -> BorrowedFd<'_> {
        if !self.is_reported {
            let deadlines = self.pending().map(|timer| timer.deadline).collect();
            self.is_reported = self.file.report(deadlines, self.is_held).is_ok();
        }
        self.file.orders.as_fd()
    }

    /// Leaves a last report without any deadline.
    pub(super) fn withdraw(&self) {
        // The file's pages exist already, so this write cannot lack room.
        let _ = self.file.report(Vec::new(), false);
    }

    /// Fires the timer that the next order names, if it is still pending.
    pub(super) fn serve_order(&mut self) -> Option<()> {
        let order = self.file.take_order()?;
        self.is_reported = false;
        let now = self.file.time()?.now;
        match choose(self.pending(), order, now)?.source {
            Source::Wait(thread) => self.waits.fire(thread),
            Source::Timer(_place, timer) => {
                let turns = self.settings.expire(timer, now, self.rounding.lateness)?;
                let fired = match timer {
                    Timer::Pipe { inode } => self.pipes.fire(inode, turns),
                    _ => alarms::fire(timer, turns),
                };
                if fired.is_none() {
                    self.settings.remove(timer);
                }
                fired
            }
        }
    }

    fn pending(&self) -> impl Iterator<Item = Pending> {
        let all = self.waits.pending().chain(self.settings.pending());
        all.filter(|timer| nanoseconds(timer.deadline) < u64::MAX)
    }
}

fn choose(all: impl Iterator<Item = Pending>, order: TimerOrder, now: Duration) -> Option<Pending> {
    match order {
        TimerOrder::At(deadline) => all.filter(|timer| timer.deadline == deadline).min(),
        TimerOrder::Overdue => {
            let overdue = all.filter(|timer| timer.deadline <= now);
            overdue.min_by_key(|timer| (std::cmp::Reverse(timer.age), *timer))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_thread_is_first_at_one_deadline_and_the_youngest_after_a_jump() {
        let pending = |(age, seconds)| Pending {
            deadline: Duration::from_secs(seconds),
            age,
            source: Source::Timer(0, Timer::Alarm { process: 1 }),
        };
        let all = [(2, 5), (1, 5), (3, 7), (4, 9)].map(pending);
        let [five, six, now] = [5, 6, 8].map(Duration::from_secs);
        let age_for = |order| choose(all.into_iter(), order, now).map(|timer| timer.age);
        let orders = [TimerOrder::At(five), TimerOrder::At(six), TimerOrder::Overdue];
        assert_eq!(orders.map(age_for), [Some(1), None, Some(3)]);
    }
}
