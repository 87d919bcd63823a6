//! Makes each call with a timeout endless. When its timer fires, the tracer interrupts the call,
//! and gives it the result of a timeout.

use super::{
    Caller, Pending, Source,
    deadlines::Fraction::{self, Microseconds, Nanoseconds},
};
use crate::tracer::{Action, AfterCall, SystemCall, thread::Thread};
use libc::{CLOCK_MONOTONIC, CLOCK_REALTIME, EAGAIN, ETIMEDOUT, c_long};
use nix::sys::ptrace;
use rustix::io::Errno;
use std::{collections::BTreeMap, time::Duration};

/// How a call names its timeout.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(in crate::tracer) enum Unit {
    Milliseconds,
    /// The argument is an address.
    Seconds(Fraction),
}

/// The calls with a timeout: its position, its unit, and their error once it has passed.
pub(in crate::tracer) const TIMEOUTS: [(c_long, u8, Unit, i32); 14] = [
    (libc::SYS_nanosleep, 0, Unit::Seconds(Nanoseconds), 0),
    (libc::SYS_clock_nanosleep, 2, Unit::Seconds(Nanoseconds), 0),
    (libc::SYS_futex, 3, Unit::Seconds(Nanoseconds), ETIMEDOUT),
    (libc::SYS_poll, 2, Unit::Milliseconds, 0),
    (libc::SYS_ppoll, 2, Unit::Seconds(Nanoseconds), 0),
    (libc::SYS_select, 4, Unit::Seconds(Microseconds), 0),
    (libc::SYS_pselect6, 4, Unit::Seconds(Nanoseconds), 0),
    (libc::SYS_epoll_wait, 3, Unit::Milliseconds, 0),
    (libc::SYS_epoll_pwait, 3, Unit::Milliseconds, 0),
    (libc::SYS_epoll_pwait2, 3, Unit::Seconds(Nanoseconds), 0),
    (libc::SYS_rt_sigtimedwait, 2, Unit::Seconds(Nanoseconds), EAGAIN),
    (libc::SYS_semtimedop, 3, Unit::Seconds(Nanoseconds), EAGAIN),
    (libc::SYS_mq_timedsend, 4, Unit::Seconds(Nanoseconds), ETIMEDOUT),
    (libc::SYS_mq_timedreceive, 4, Unit::Seconds(Nanoseconds), ETIMEDOUT),
];

/// `futex_waitv` and `futex_wait`. They are new, so programs do without them.
pub(in crate::tracer) const MISSING_CALLS: [c_long; 2] = [449, 455];

/// The bits of a `futex` call that hold its command, and the commands that have a timeout.
pub(in crate::tracer) const FUTEX_COMMAND: i32 = 0x7f;
pub(in crate::tracer) const FUTEX_WAITS: [i32; 5] = [
    libc::FUTEX_WAIT,
    libc::FUTEX_WAIT_BITSET,
    libc::FUTEX_WAIT_REQUEUE_PI,
    libc::FUTEX_LOCK_PI,
    libc::FUTEX_LOCK_PI2,
];

/// The kernel's errors for a call that a signal has interrupted. No program sees them.
const RESTART_ERRORS: std::ops::RangeInclusive<i64> = 512..=RESTART_BLOCK;

/// With this one, the call fails if a handler runs. Otherwise `restart_syscall` continues it.
const RESTART_BLOCK: i64 = 516;

/// No table of descriptors is smaller.
const TABLE_SIZE_MIN: u64 = 64;

/// What a call's timeout counts from.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Origin {
    Call,
    Clock(i32),
    /// The call, but the timeout belongs to its socket.
    Socket,
}

#[derive(Clone, Copy)]
struct Wait {
    number: c_long,
    arguments: [u64; 6],
    origin: Origin,
    /// The error for a timeout.
    error: i32,
    /// The time that the thread has asked for, and the one at which the timer fires.
    exact: Duration,
    deadline: Duration,
    age: u64,
    has_fired: bool,
}

#[derive(Default)]
pub(super) struct Waits {
    running: BTreeMap<Thread, Wait>,
    /// The waits that the kernel may continue.
    interrupted: BTreeMap<Thread, Wait>,
}

impl Waits {
    pub(super) fn has(&self, thread: Thread) -> bool {
        self.running.contains_key(&thread)
    }

    pub(super) fn forget(&mut self, thread: Thread) {
        self.running.remove(&thread);
        self.interrupted.remove(&thread);
    }

    pub(super) fn pending(&self) -> impl Iterator<Item = Pending> {
        self.running.iter().filter(|(_thread, wait)| !wait.has_fired).map(|(thread, wait)| {
            Pending { deadline: wait.deadline, age: wait.age, source: Source::Wait(*thread) }
        })
    }

    pub(super) fn handle(&mut self, call: &SystemCall, caller: &mut Caller) -> Option<Action> {
        if MISSING_CALLS.contains(&call.number) {
            return Some(Action::fail(Errno::NOSYS));
        }
        if call.number == libc::SYS_restart_syscall {
            let wait = self.interrupted.remove(&call.thread)?;
            return if wait.arguments == call.arguments { self.begin(call, wait) } else { None };
        }
        let (position, unit, error) = timeout_of(call.number)?;
        let origin = origin_of(call)?;
        let argument = call.arguments[position];
        let value = match unit {
            Unit::Milliseconds => Duration::from_millis((argument as i32).try_into().ok()?),
            Unit::Seconds(fraction) => fraction.parse(call.thread.read_words(argument)?)?,
        };
        let exact = match origin {
            Origin::Clock(clock) if value <= caller.time.on(clock)? => {
                return expire_in_kernel(call.thread, argument);
            }
            Origin::Clock(clock) => caller.time.to_wall(clock, value),
            _ if value.is_zero() => return None,
            _ => caller.time.own + value,
        };
        let deadline = caller.round(exact, origin == Origin::Call && is_sleep(call.number));
        let SystemCall { number, arguments, .. } = *call;
        let age = caller.age;
        let wait =
            Wait { number, arguments, origin, error, exact, deadline, age, has_fired: false };
        self.begin(call, wait)
    }

    fn begin(&mut self, call: &SystemCall, wait: Wait) -> Option<Action> {
        let (position, unit, _error) = timeout_of(wait.number)?;
        let mut arguments = wait.arguments;
        arguments[position] = if unit == Unit::Milliseconds { u64::MAX } else { 0 };
        let number = if is_sleep(wait.number) { libc::SYS_pause } else { wait.number };
        call.thread.set_call(number, arguments)?;
        self.interrupted.remove(&call.thread);
        self.running.insert(call.thread, wait);
        Some(Action::Changed)
    }

    /// Adds a call that waits for a socket with this timeout.
    pub(super) fn add_receiving(&mut self, call: &SystemCall, length: Duration, by: &mut Caller) {
        let exact = by.time.own + length;
        let wait = Wait {
            number: call.number,
            arguments: call.arguments,
            origin: Origin::Socket,
            error: EAGAIN,
            exact,
            deadline: by.round(exact, false),
            age: by.age,
            has_fired: false,
        };
        self.running.insert(call.thread, wait);
    }

    pub(super) fn fire(&mut self, thread: Thread) -> Option<()> {
        self.running.get_mut(&thread)?.has_fired = true;
        ptrace::interrupt(thread.0).ok()
    }

    /// Restores a call that has ended, and decides on its result.
    pub(super) fn finish(&mut self, caller: &mut Caller) -> Option<()> {
        let thread = caller.thread;
        let wait = self.running.remove(&thread)?;
        let mut registers = ptrace::getregs(thread.0).ok()?;
        let error = registers.rax.cast_signed().wrapping_neg();
        let may_restart = RESTART_ERRORS.contains(&error);
        let is_cut = may_restart || error == i64::from(libc::EINTR);
        if wait.origin != Origin::Socket {
            Thread::put_call(&mut registers, wait.number, wait.arguments);
        }
        if is_cut && wait.has_fired {
            // The thread is in no call now, so the kernel restarts none.
            registers.orig_rax = u64::MAX;
            registers.rax = i64::from(-wait.error).cast_unsigned();
            caller.rounding.on_timeout(thread, wait.deadline, caller.time.logged.now);
            wait.clear_sets(thread);
            wait.write_rest(thread, Duration::ZERO, false);
        } else {
            if may_restart && wait.origin == Origin::Call {
                registers.rax = (-RESTART_BLOCK).cast_unsigned();
                self.interrupted.insert(thread, wait);
            }
            wait.write_rest(thread, wait.exact.saturating_sub(caller.time.own), is_cut);
        }
        ptrace::setregs(thread.0, registers).ok()
    }
}

impl Wait {
    /// Tells a thread how much of its timeout is left, where the kernel would.
    fn write_rest(&self, thread: Thread, rest: Duration, is_interrupted: bool) -> Option<()> {
        let is_sleep_cut = is_interrupted && self.origin == Origin::Call;
        let (position, fraction) = match self.number {
            libc::SYS_select => (4, Microseconds),
            libc::SYS_pselect6 => (4, Nanoseconds),
            libc::SYS_ppoll => (2, Nanoseconds),
            libc::SYS_nanosleep if is_sleep_cut => (1, Nanoseconds),
            libc::SYS_clock_nanosleep if is_sleep_cut => (3, Nanoseconds),
            _ => return None,
        };
        thread.write_words(self.arguments[position], fraction.words(rest))
    }

    /// Empties the sets of a `select`, as far as the thread can have descriptors.
    fn clear_sets(&self, thread: Thread) -> Option<()> {
        if ![libc::SYS_select, libc::SYS_pselect6].contains(&self.number) {
            return None;
        }
        let mut count = u64::from(self.arguments[0] as u32);
        if count > TABLE_SIZE_MIN {
            count = count.min(thread.status().numbers("FDSize:").pop()?.try_into().ok()?);
        }
        let zeros = vec![0; count.div_ceil(64) as usize * 8];
        let mut sets = self.arguments[1..4].iter().filter(|address| **address != 0);
        sets.try_for_each(|address| thread.write(*address, &zeros))
    }
}

fn timeout_of(number: c_long) -> Option<(usize, Unit, i32)> {
    let (_number, position, unit, error) = TIMEOUTS.iter().find(|entry| entry.0 == number)?;
    Some(((*position).into(), *unit, *error))
}

fn is_sleep(number: c_long) -> bool {
    [libc::SYS_nanosleep, libc::SYS_clock_nanosleep].contains(&number)
}

/// Returns `None` if the call has no timeout that follows the log.
fn origin_of(call: &SystemCall) -> Option<Origin> {
    let [first, second, ..] = call.arguments.map(|argument| argument as i32);
    Some(match call.number {
        libc::SYS_clock_nanosleep if second & libc::TIMER_ABSTIME != 0 => Origin::Clock(first),
        libc::SYS_mq_timedsend | libc::SYS_mq_timedreceive => Origin::Clock(CLOCK_REALTIME),
        libc::SYS_futex => match second & FUTEX_COMMAND {
            command if !FUTEX_WAITS.contains(&command) => return None,
            libc::FUTEX_WAIT => Origin::Call,
            libc::FUTEX_LOCK_PI => Origin::Clock(CLOCK_REALTIME),
            _ if second & libc::FUTEX_CLOCK_REALTIME != 0 => Origin::Clock(CLOCK_REALTIME),
            _ => Origin::Clock(CLOCK_MONOTONIC),
        },
        _ => Origin::Call,
    })
}

/// Makes a deadline that has passed for the thread one that has passed for the kernel too.
fn expire_in_kernel(thread: Thread, address: u64) -> Option<Action> {
    let original = thread.read(address, 16)?;
    thread.patch(address, &[0; 16])?;
    Some(Action::Finish(AfterCall::Restore(address, original)))
}
