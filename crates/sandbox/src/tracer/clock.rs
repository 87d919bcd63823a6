//! The wall clock of a traced program. It stands at the agreed time of the request.
//!
//! Monotonic clocks stay real, so timers work. Loops that wait for the wall clock end too: it gains
//! a little with a thread's calls, follows the thread's sleeps, and runs on after [`LEASE`].
//! From edition 1 on, a start has no lease, because a slow one must give the same values.
//! From edition 2 on, a thread that keeps waiting for one short deadline reaches it. A thread that
//! polls in that way for over a second therefore gets varying times, also during a start.
//!
//! An event loop reads the clock at each turn, and their number varies. So from edition 4 on, the
//! tracer follows a thread's calls before its clock gains anything. If the thread waits for events
//! or children meanwhile, its count begins again.

pub(super) mod logged;
pub(super) mod rows;

use super::{Action, AfterCall, SystemCall, thread::Thread};
use crate::request_starts::{LEASE, RequestStart, RequestStarts};
use quorate_system::clock::since_epoch;
use quorate_types::UnixMillis;
use quorate_version::Behaviour;
use rows::Rows;
use std::{
    collections::BTreeMap,
    fs::File,
    time::{Duration, Instant},
};

pub(super) const WALL_CLOCKS: [i32; 3] =
    [libc::CLOCK_REALTIME, libc::CLOCK_REALTIME_COARSE, libc::CLOCK_TAI];

/// The calls that this module handles.
const CALLS: [libc::c_long; 6] = [
    libc::SYS_clock_gettime,
    libc::SYS_gettimeofday,
    libc::SYS_time,
    libc::SYS_clock_nanosleep,
    libc::SYS_timerfd_settime,
    libc::SYS_futex,
];

/// This never ends in practice, and adding it to a time cannot overflow.
const START_LEASE: Duration = Duration::from_secs(1 << 40);
const CALLS_PER_MICROSECOND: u64 = 512;

/// For how many further reads a thread is followed.
const FOLLOWED_READS: u64 = 32;

/// The calls with which a loop waits for something else than the clock.
const WAITING_CALLS: [libc::c_long; 9] = [
    libc::SYS_poll,
    libc::SYS_ppoll,
    libc::SYS_select,
    libc::SYS_pselect6,
    libc::SYS_epoll_wait,
    libc::SYS_epoll_pwait,
    libc::SYS_epoll_pwait2,
    libc::SYS_wait4,
    libc::SYS_waitid,
];

/// Shorter sleeps do not move the clock. They poll for something, so their number varies.
const SLEEP_MIN: Duration = Duration::from_millis(100);

/// How long a thread must wait for one short deadline. A loop that polls repeats its deadline too,
/// because the clock stands still, and must not move it by a varying amount.
const STUCK_AFTER: Duration = Duration::from_secs(1);

/// Without a request, the clock is real.
#[derive(Default)]
pub(super) struct Clock {
    behaviour: Behaviour,
    request: Option<RequestClock>,
    starts: RequestStarts,
    /// `None` without a clock file.
    pub(super) rows: Option<Rows>,
}

struct RequestClock {
    start: RequestStart,
    is_steady: bool,
    /// For a steady clock, the reads after which a thread gains.
    period: u64,
    began: Instant,
    lease: Duration,
    threads: BTreeMap<Thread, ThreadClock>,
    short_waits: BTreeMap<Thread, ShortWait>,
}

/// The last short deadline of a thread.
struct ShortWait {
    deadline: Duration,
    since: Instant,
    /// Whether the thread was stuck before in this request. Its later deadlines then come in time.
    was_stuck: bool,
}

#[derive(Default)]
struct ThreadClock {
    calls: u64,
    /// For a steady clock, this includes what its reads have gained.
    slept: Duration,
}

/// A wait that may end before its deadline.
pub(super) struct PendingWait {
    address: u64,
    deadline: Duration,
    request: u64,
}

impl Clock {
    pub(super) fn new(behaviour: Behaviour, file: Option<File>) -> Self {
        Self {
            behaviour,
            request: None,
            starts: RequestStarts::new(behaviour),
            rows: file.map(Rows::new),
        }
    }

    /// Notes that the program starts under the time that was announced last, if any.
    pub(super) fn on_start(&mut self) {
        if let Some(clock) = self.request.as_mut()
            && self.behaviour.holds_start_time
        {
            clock.lease = START_LEASE;
        }
    }

    pub(super) fn end(&mut self) {
        self.starts.end();
        self.request = None;
    }

    pub(super) fn begin(&mut self, time: UnixMillis) {
        self.request = Some(RequestClock::new(self.starts.begin(time), self.behaviour));
    }

    pub(super) fn begin_reads(&mut self, time: UnixMillis) {
        self.request = Some(RequestClock::new(self.starts.begin_reads(time), self.behaviour));
    }

    pub(super) fn forget(&mut self, thread: Thread) {
        self.rows.iter_mut().for_each(|it| it.free(thread));
        if let Some(clock) = &mut self.request {
            clock.threads.remove(&thread);
            clock.short_waits.remove(&thread);
        }
    }

    /// Whether a thread has to stop at every call, because its clock is about to gain.
    pub(super) fn follows(&self, thread: Thread) -> bool {
        let own = self.request.as_ref().and_then(|clock| clock.threads.get(&thread));
        self.behaviour.has_steady_clock && own.is_some_and(|own| own.calls >= CALLS_PER_MICROSECOND)
    }

    /// Looks at a call of a thread that is followed.
    pub(super) fn on_followed_call(&mut self, thread: Thread, number: libc::c_long) {
        if WAITING_CALLS.contains(&number) {
            self.with_row(thread, |clock| clock.threads.entry(thread).or_default().calls = 0);
        }
    }

    /// Returns the time that a file gets if it is written now.
    pub(super) fn file_time(&self) -> Option<Duration> {
        self.request.as_ref().map(|it| it.start.agreed + it.overtime())
    }

    pub(super) fn handle(&mut self, call: &SystemCall) -> Option<Action> {
        if !CALLS.contains(&call.number) {
            return None;
        }
        self.rows.iter_mut().for_each(|it| it.claim(call));
        let behaviour = self.behaviour;
        self.with_row(call.thread, |clock| Self::answer(clock, call, behaviour))?
    }

    /// Runs a step with what the thread has done in the vDSO, and leaves the result to the vDSO.
    fn with_row<T>(
        &mut self,
        thread: Thread,
        step: impl FnOnce(&mut RequestClock) -> T,
    ) -> Option<T> {
        let clock = self.request.as_mut()?;
        let Some(rows) = &self.rows else { return Some(step(clock)) };
        clock.threads.extend(rows.load(thread, clock.start.number).map(|it| (thread, it)));
        let result = step(clock);
        rows.store(thread, clock.start.number, clock.threads.entry(thread).or_default());
        Some(result)
    }

    fn answer(clock: &mut RequestClock, call: &SystemCall, behaviour: Behaviour) -> Option<Action> {
        let thread = call.thread;
        let is_absolute = |flags| flags as i32 & libc::TIMER_ABSTIME != 0;
        match (call.number, call.arguments) {
            (libc::SYS_clock_gettime | libc::SYS_gettimeofday, _) => {
                answer_read(call, clock.read(thread))
            }
            (libc::SYS_time, _) => answer_read(call, clock.now(thread)),
            (libc::SYS_clock_nanosleep, [_, flags, address, ..]) if is_absolute(flags) => {
                let (length, action) = shift_deadline(thread, address, clock.now(thread))?;
                clock.wait(thread, length, behaviour);
                Some(action)
            }
            (libc::SYS_clock_nanosleep, [_, _, address, ..]) => {
                clock.sleep(thread, read_timespec(thread, address)?);
                None
            }
            (libc::SYS_timerfd_settime, [timer, _, setting, ..]) => {
                let id = thread.number_of_descriptor(timer as i32, "clockid:")?;
                // The first expiry follows the interval. Zero stops the timer.
                if !WALL_CLOCKS.contains(&id) {
                    return None;
                }
                let address = setting.checked_add(16)?;
                read_timespec(thread, address).filter(|it| !it.is_zero())?;
                let (length, action) = shift_deadline(thread, address, clock.now(thread))?;
                // No request waits for a later timer.
                if length < LEASE {
                    clock.wait(thread, length, behaviour);
                }
                Some(action)
            }
            (libc::SYS_futex, [_, _, _, address, ..]) if behaviour.counts_waits => {
                let deadline = read_timespec(thread, address)?;
                let request = clock.start.number;
                shift_deadline(thread, address, clock.now(thread))?;
                Some(Action::Finish(AfterCall::Wait(PendingWait { address, deadline, request })))
            }
            (libc::SYS_futex, [_, _, _, address, ..]) => {
                Some(shift_deadline(thread, address, clock.now(thread))?.1)
            }
            _ => None,
        }
    }

    /// Restores a wait's deadline. A wait that timed out counts as a sleep.
    pub(super) fn finish_wait(
        &mut self,
        thread: Thread,
        wait: &PendingWait,
        result: i64,
    ) -> Option<()> {
        thread.patch(wait.address, timespec(wait.deadline).map(u64::to_ne_bytes).as_flattened())?;
        self.request.as_ref().filter(|it| {
            it.start.number == wait.request && result == -i64::from(libc::ETIMEDOUT)
        })?;
        let behaviour = self.behaviour;
        self.with_row(thread, |clock| {
            clock.wait(thread, wait.deadline.saturating_sub(clock.now(thread)), behaviour)
        })
    }
}

impl RequestClock {
    fn new(start: RequestStart, behaviour: Behaviour) -> Self {
        Self {
            start,
            is_steady: behaviour.has_steady_clock,
            period: CALLS_PER_MICROSECOND + FOLLOWED_READS + u64::from(behaviour.has_odd_period),
            began: Instant::now(),
            lease: LEASE,
            threads: BTreeMap::new(),
            short_waits: BTreeMap::new(),
        }
    }

    fn overtime(&self) -> Duration {
        Some(self.began.elapsed()).filter(|it| *it > self.lease).unwrap_or_default()
    }

    fn now(&self, thread: Thread) -> Duration {
        let gained = self.threads.get(&thread).map_or(Duration::ZERO, |it| {
            let by_reads = if self.is_steady { 0 } else { it.calls / CALLS_PER_MICROSECOND };
            it.slept + Duration::from_micros(by_reads)
        });
        self.start.time + gained.max(self.overtime())
    }

    fn read(&mut self, thread: Thread) -> Duration {
        let own = self.threads.entry(thread).or_default();
        own.calls = own.calls.saturating_add(1);
        if self.is_steady && own.calls >= self.period {
            *own = ThreadClock { calls: 0, slept: own.slept + Duration::from_micros(1) };
        }
        self.now(thread)
    }

    /// Counts a wait for an absolute deadline that is this far away.
    fn wait(&mut self, thread: Thread, length: Duration, behaviour: Behaviour) {
        if !behaviour.reaches_deadlines || length >= SLEEP_MIN || length.is_zero() {
            return self.sleep(thread, length);
        }
        let deadline = self.now(thread) + length;
        let since = Instant::now();
        let wait = self.short_waits.entry(thread).or_insert(ShortWait {
            deadline,
            since,
            was_stuck: false,
        });
        if wait.deadline != deadline {
            wait.deadline = deadline;
            wait.since = since;
        } else if wait.since.elapsed() >= if wait.was_stuck { length } else { STUCK_AFTER } {
            wait.was_stuck = true;
            // The number of calls in the loop varies, so they no longer count.
            let slept = deadline.saturating_sub(self.start.time).min(self.lease);
            self.threads.insert(thread, ThreadClock { calls: 0, slept });
        }
    }

    fn sleep(&mut self, thread: Thread, length: Duration) {
        if length >= SLEEP_MIN {
            let slept = &mut self.threads.entry(thread).or_default().slept;
            *slept = slept.saturating_add(length).min(self.lease);
        }
    }
}

/// Answers `clock_gettime`, `gettimeofday` or `time`.
fn answer_read(call: &SystemCall, time: Duration) -> Option<Action> {
    let [first, second, ..] = call.arguments;
    let [seconds, nanoseconds] = timespec(time);
    match call.number {
        libc::SYS_clock_gettime => call.thread.write_words(second, [seconds, nanoseconds])?,
        libc::SYS_gettimeofday => {
            if second != 0 {
                call.thread.write_words(second, [0])?;
            }
            call.thread.write_words(first, [seconds, nanoseconds / 1_000])?;
        }
        _ => {
            if first != 0 {
                call.thread.write_words(first, [seconds])?;
            }
            return Some(Action::Return(seconds));
        }
    }
    Some(Action::Return(0))
}

/// Moves a deadline to real time while its call lasts. Also returns the length of the wait.
fn shift_deadline(thread: Thread, address: u64, now: Duration) -> Option<(Duration, Action)> {
    let deadline = read_timespec(thread, address)?;
    let length = deadline.saturating_sub(now);
    let bytes = |time| timespec(time).map(u64::to_ne_bytes).concat();
    thread.patch(address, &bytes(since_epoch() + length))?;
    Some((length, Action::Finish(AfterCall::Restore(address, bytes(deadline)))))
}

/// Returns `None` for a time that is invalid, or that stands for "never".
fn read_timespec(thread: Thread, address: u64) -> Option<Duration> {
    let [seconds @ ..0x100_0000_0000, nanoseconds @ ..1_000_000_000] =
        thread.read_words(address)?
    else {
        return None;
    };
    Some(Duration::new(seconds, nanoseconds as u32))
}

pub(super) fn timespec(time: Duration) -> [u64; 2] {
    [time.as_secs(), time.subsec_nanos().into()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_moves_with_requests_and_with_the_calls_and_sleeps_of_one_thread() {
        let [one, other] = [1, 2].map(|id| Thread(nix::unistd::Pid::from_raw(id)));
        let mut clock = Clock::default();
        for (time, start) in [(7, 7_000), (7, 7_010), (8, 8_000)] {
            clock.begin_reads(UnixMillis(time));
            clock.begin(UnixMillis(time));
            let clock = clock.request.as_mut().unwrap();
            assert!((0..511).all(|_| clock.read(one).as_micros() == start));
            clock.sleep(one, Duration::from_millis(99));
            clock.sleep(one, Duration::from_millis(100));
            assert_eq!([one, other].map(|it| clock.read(it).as_micros()), [start + 100_001, start]);
            clock.began -= LEASE;
            assert!(clock.read(other) > LEASE);
        }
    }

    #[test]
    fn a_steady_clock_gains_only_in_a_thread_that_waits_for_nothing_else() {
        let thread = Thread(nix::unistd::Pid::from_raw(1));
        let mut clock = Clock::new(Behaviour::of_edition(4), None);
        for (call, start, gain) in [(libc::SYS_epoll_wait, 7_505, 0), (libc::SYS_write, 7_515, 10)]
        {
            clock.begin(UnixMillis(7));
            for _turn in 0..5_440 {
                clock.request.as_mut().unwrap().read(thread);
                if clock.follows(thread) {
                    clock.on_followed_call(thread, call);
                }
            }
            assert_eq!(clock.request.as_ref().unwrap().now(thread).as_micros(), start + gain);
            assert_eq!(clock.file_time(), Some(Duration::from_millis(7)));
        }
    }

    #[test]
    fn a_slow_start_keeps_its_time_from_edition_1_on() {
        let thread = Thread(nix::unistd::Pid::from_raw(1));
        let runs_on = |clock: &mut Clock| {
            let request = clock.request.as_mut().unwrap();
            request.began -= LEASE;
            request.read(thread) > LEASE
        };
        for edition in [0, 1] {
            let mut clock = Clock::new(Behaviour::of_edition(edition), None);
            clock.begin(UnixMillis(7));
            clock.on_start();
            assert_eq!(runs_on(&mut clock), edition == 0);
            clock.begin(UnixMillis(8));
            assert!(runs_on(&mut clock));
        }
    }

    #[test]
    fn a_short_deadline_arrives_from_edition_2_on_but_a_short_poll_moves_nothing() {
        let thread = Thread(nix::unistd::Pid::from_raw(1));
        let length = Duration::from_millis(50);
        for edition in [1, 2] {
            let mut clock = RequestClock::new(
                RequestStarts::default().begin(UnixMillis(7)),
                Behaviour::default(),
            );
            for (waited, moved) in [(Duration::ZERO, 0), (STUCK_AFTER, 1), (length, 2)] {
                clock.wait(thread, length, Behaviour::of_edition(edition));
                clock.short_waits.values_mut().for_each(|wait| wait.since -= waited);
                clock.wait(thread, length, Behaviour::of_edition(edition));
                assert_eq!(
                    clock.now(thread) - clock.start.time,
                    length * moved * u32::from(edition - 1)
                );
            }
        }
    }
}
