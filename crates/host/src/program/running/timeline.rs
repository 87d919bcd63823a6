//! The mechanism `timers`: moves a program's clocks, and fires its timers one at a time.
//!
//! Time moves only while all of the program's images rest. Logs replay through the rules below.
//!
//! # Rules
//!
//! The mechanism `timers` replaces the clock of edition 4 with these rules. After each timer, all
//! threads of all images must sleep again.
//!
//! - **The clocks.** All threads see one time. It begins 505 µs after the start's agreed time, and
//!   after a switch 5 s later. The monotonic clocks show one day at that agreed time.
//! - **A thread that keeps reading them.** It gains 1 ms with each 16,384 reads at one time, and
//!   from edition 6 on 16,385. Until it is ahead, a read of a monotonic clock counts a 64th,
//!   because garbage collectors read that often. No other thread sees that, and its own clock never
//!   goes back.
//! - **A deadline.** It is rounded up to 505 µs past a millisecond.
//! - **A relative sleep of under 1 ms, or a timer that is set for the past.** It fires once all
//!   sleep, and moves no clock. That ends after 64 of a thread, or 1,024 of an image, that each
//!   began by the end of the last one.
//! - **A start.** Timers fire in order until each image listens and is ready, and then for 250 ms
//!   and `start_wait_ms` more.
//! - **A request's time.** It is 505 µs after its agreed time, and at least 10 µs after the clock.
//! - **Before a request.** For 20 ms, all timers fire at their deadlines. Then only those do whose
//!   deadline is one that was pending by then, or up to 1 ms later. At one deadline, the first
//!   image and the oldest thread come first.
//! - **The jump.** The clock moves to the request's time. Overdue timers fire there, that of the
//!   youngest thread first, so that a worker precedes its supervisor.
//! - **Steps, from edition 5 on.** Before that, the clock moves in the same way to each time 505 µs
//!   past a multiple of 100 ms that is the first at or after a deadline, and at most 60 s before
//!   the request. Only the first 20 ms of the whole pause fire all timers.
//! - **A request's connection.** It is the last one's, unless the program has closed that. While
//!   the replica has given up waiting for the program's rest, each request gets a new one.
//! - **While the replica waits for a response, a script or an exit.** The clock moves to the next
//!   deadline. Only a replay of a call does so faster than real time, and not after a difference.
//! - **During a stop.** Time stands still from each exit until its orphans have their signal.
//! - **Before a stop.** The clock moves to the switch's time as to a request's. Then all timers of
//!   5 s fire.
//! - **Files.** Before a request, they get the whole milliseconds of the clock. Otherwise they keep
//!   the last such time. Those of a container always follow it, until a stop begins.
//! - **Randomness.** Before a request, timers draw from the SHA-256 of
//!   `quorate-timers/1 timers SEED`. At a stop, SEED is that of `quorate-timers/1 stop TIME SEED`,
//!   with the last request's.
//! - **`timerfd_create`:** It returns a pipe, and fails with `EMFILE` beyond 512 open ones.
//! - **`futex_waitv` and `futex_wait`:** They fail with `ENOSYS`.
//! - **The modules for Python and Node.** They leave the clocks alone, except that `perf_counter`
//!   gains 2^-20 s with each read in a request.

use super::{
    catch_up::{CatchUp, LEAD, next_step},
    file_clock,
    health::Health,
    running_part::RunningPart,
    settling::{Settler, pause_after},
};
use crate::program::ProgramPlan;
use quorate_inodes::Table;
use quorate_replica::ticks::ProgramClock;
use quorate_sandbox::{
    ClockFile, LoggedTime, Notice, REQUEST_STEP, STEADY_OFFSET, TimerFile, TimerOrder, TimerReport,
};
use quorate_system::clock::since_epoch;
use quorate_types::UnixMillis;
use quorate_version::Behaviour;
use std::{
    convert::Infallible,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    sync::{Mutex, MutexGuard},
    task::yield_now,
    time::{Instant, sleep},
};

/// How often a program that is awaited is looked at. The period grows with the wait.
const LOOK_PERIOD_MIN: Duration = Duration::from_millis(1);
const LOOK_PERIOD_MAX: Duration = Duration::from_millis(10);

/// How long a guard may take to serve an order, while its program is busy.
const ORDER_TIMEOUT: Duration = Duration::from_secs(1);

/// For so long, timers run before a stop. Many programs save shortly after a write.
pub(super) const STOP_TIME: Duration = Duration::from_secs(5);

/// How time passes while the replica waits for a program that rests.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Pace {
    /// As fast as real time, so that no request moves the clock ahead.
    Real,
    /// At once, but at most this far.
    Skipping(Duration),
}

/// The handle of a program's timers.
#[derive(Clone, Debug)]
pub(crate) struct Timeline(Arc<Mutex<Timers>>);

/// Shows a program's clock to other threads, for as long as the program runs.
#[derive(Clone, Debug)]
pub(crate) struct ClockView {
    timers: Weak<Mutex<Timers>>,
    /// Whether it needs a call even without a timer.
    is_due: bool,
    health: Health,
}

impl ClockView {
    /// Returns `None` while timers may fire.
    pub(crate) fn read(&self) -> Option<ProgramClock> {
        let timeline = self.timers.upgrade()?;
        let timers = timeline.try_lock().ok()?;
        let in_millis = |time: Duration| UnixMillis(time.as_millis() as u64);
        let now = in_millis(timers.time.now);
        let first = timers.deadlines().first().copied().map(in_millis);
        let restart = self.health.next_restart().map(|due| due.max(now));
        let deadline = first.into_iter().chain(restart);
        let deadline = if self.is_due { Some(now) } else { deadline.min() };
        Some(ProgramClock { now, deadline })
    }
}

impl Timeline {
    /// Begins at the agreed time of a program's start.
    pub(super) fn of(plan: &ProgramPlan, health: Health) -> Self {
        let now = since_epoch().as_millis() as u64;
        let start = Duration::from_millis(plan.agreed.as_ref().map_or(now, |all| all.start_ms));
        // Otherwise a job that was due just after a switch would run on both sides of it.
        let lead = if plan.inherits.is_some() { STOP_TIME } else { Duration::ZERO };
        Self(Arc::new(Mutex::new(Timers {
            time: LoggedTime { now: start + lead + STEADY_OFFSET, of_files: start, start },
            guards: Vec::new(),
            settler: Settler::new(plan.notices.clone(), health),
            table: None,
            last_rest: None,
            behaviour: plan.behaviour(),
        })))
    }

    pub(super) fn view(&self, is_due: bool, health: Health) -> ClockView {
        ClockView { timers: Arc::downgrade(&self.0), is_due, health }
    }

    pub(super) async fn lock(&self) -> MutexGuard<'_, Timers> {
        self.0.lock().await
    }

    /// Lets time pass whenever the program rests although `is_awaited` says that it is its turn.
    pub(crate) async fn run(&self, pace: Pace, is_awaited: impl FnMut() -> bool) -> Infallible {
        self.lock().await.run(pace, is_awaited).await
    }

    /// Notes that a call has timed out after this long.
    pub(crate) async fn on_timeout(&self, timeout: Duration) {
        let mut timers = self.lock().await;
        // At this moment, a program that waits may be busy with one of its timers.
        let has_waited = timers.last_rest.is_some_and(|rest| rest.elapsed() < timeout / 2);
        if has_waited || timers.settler.is_idle() {
            timers.settler.notices.post(Notice::LongPoll);
        }
    }
}

/// Waits for something that the program has to do, and runs its timers meanwhile if it has any.
pub(super) async fn with_timers<T>(
    timeline: Option<Timeline>,
    is_awaited: impl FnMut() -> bool,
    work: impl Future<Output = T>,
) -> T {
    at_pace(Pace::Real, timeline, is_awaited, work).await
}

/// Like [`with_timers`], at any pace.
pub(super) async fn at_pace<T>(
    pace: Pace,
    timeline: Option<Timeline>,
    is_awaited: impl FnMut() -> bool,
    work: impl Future<Output = T>,
) -> T {
    let Some(timeline) = timeline else { return work.await };
    tokio::select! {
        biased;
        result = work => result,
        never = timeline.run(pace, is_awaited) => match never {},
    }
}

/// The files through which one image gets the time.
#[derive(Debug)]
struct TimedGuard {
    /// The file with its image's output, which names it.
    log: PathBuf,
    timer_file: TimerFile,
    clock_file: Option<ClockFile>,
}

impl TimedGuard {
    fn show(&mut self, time: LoggedTime) -> io::Result<()> {
        self.timer_file.show(time)?;
        self.clock_file.iter_mut().try_for_each(|clock_file| clock_file.show(time))
    }

    fn knows_deadlines(&self) -> bool {
        let report = self.report();
        report.is_current && !report.is_held
    }

    /// A guard that has not served its orders has ended, or will report again.
    fn report(&self) -> TimerReport {
        self.timer_file.report().ok().filter(|report| report.is_current).unwrap_or_default()
    }
}

#[derive(Debug)]
pub(super) struct Timers {
    time: LoggedTime,
    /// In the order of their start.
    guards: Vec<TimedGuard>,
    pub(super) settler: Settler,
    /// The table of a container's files, for as long as their time follows the clock.
    pub(super) table: Option<Table>,
    /// When a timer last fired because the program rested while it was awaited.
    last_rest: Option<Instant>,
    behaviour: Behaviour,
}

impl Timers {
    /// Adds an image that has not begun yet.
    pub(super) fn add(&mut self, part: &mut RunningPart, timer_file: TimerFile) -> io::Result<()> {
        let mut guard =
            TimedGuard { log: part.log.clone(), timer_file, clock_file: part.clock_file.take() };
        guard.show(self.time)?;
        self.guards.push(guard);
        self.settler.add(part);
        Ok(())
    }

    /// Notes that the image with this output has ended. Its final report may hold all timers.
    pub(super) fn on_ended(&mut self, log: &Path) {
        if self.behaviour.forgets_ended_images {
            self.guards.retain(|guard| guard.log != log);
            self.settler.remove(log);
        }
    }

    /// Returns when a request with this agreed time begins. The clock never goes back.
    pub(super) fn start_of(&self, time: UnixMillis) -> Duration {
        (Duration::from_millis(time.0) + STEADY_OFFSET).max(self.time.now + REQUEST_STEP)
    }

    pub(super) fn has_due(&self, end: Duration) -> bool {
        self.deadlines().first().is_some_and(|first| *first <= end)
    }

    /// Waits until the program rests, and no sleep is left that takes no time.
    pub(super) async fn rest(&mut self) {
        let deadline = Instant::now() + self.settler.longest_wait();
        self.settler.wait().await;
        while self.fire_one(TimerOrder::At(self.time.now)).await && Instant::now() < deadline {}
    }

    /// Fires the timers that are due until `end`, and then jumps there. Each time at which they
    /// write files is passed to `date_files` first.
    pub(super) async fn catch_up(&mut self, end: Duration, mut date_files: impl FnMut(Duration)) {
        let lead_end = self.time.now + LEAD;
        while self.behaviour.makes_up_turns
            && let Some(&first_due) = self.deadlines().first()
            && let Some(step) = next_step(self.time.now, first_due, end)
        {
            self.jump(lead_end, step, &mut date_files).await;
        }
        self.jump(lead_end, end, &mut date_files).await;
    }

    async fn jump(
        &mut self,
        lead_end: Duration,
        end: Duration,
        date_files: &mut impl FnMut(Duration),
    ) {
        let mut catch_up = CatchUp::new(lead_end, end);
        while let Some(deadline) = catch_up.next(self.time.now, &self.deadlines()) {
            date_files(self.date_files_at(deadline));
            if !self.fire_at(deadline).await {
                break;
            }
        }
        date_files(self.date_files_at(end));
        self.move_to(end);
        while self.fire_one(TimerOrder::Overdue).await {
            self.rest_after_timer().await;
        }
    }

    /// Fires all timers of this length of time. Files keep their time.
    pub(super) async fn pass(&mut self, length: Duration) {
        let end = self.time.now + length;
        let mut all = CatchUp::complete(end);
        while let Some(deadline) = all.next(self.time.now, &self.deadlines())
            && self.fire_at(deadline).await
        {}
        self.move_to(end);
    }

    async fn run(&mut self, pace: Pace, mut is_awaited: impl FnMut() -> bool) -> Infallible {
        // Timers then fire while the program works, so they must not be early.
        let pace = if self.settler.has_given_up() { Pace::Real } else { pace };
        let first_time = self.time.now;
        let mut first_rest = None;
        let mut last_step = Instant::now();
        loop {
            sleep((last_step.elapsed() / 4).clamp(LOOK_PERIOD_MIN, LOOK_PERIOD_MAX)).await;
            loop {
                let is_due = |deadline: Duration, rest: Instant| {
                    let length = deadline.saturating_sub(first_time);
                    match pace {
                        Pace::Real => length.is_zero() || length <= rest.elapsed(),
                        Pace::Skipping(limit) => length <= limit,
                    }
                };
                let Some(&next) = self.deadlines().first() else { break };
                if first_rest.is_some_and(|rest| !is_due(next, rest)) {
                    break;
                }
                // The program may do its part between any two of these tests.
                let is_resting =
                    is_awaited() && (self.settler.has_given_up() || self.settler.is_idle());
                if !is_resting || !is_awaited() || self.deadlines().first() != Some(&next) {
                    break;
                }
                if !is_due(next, *first_rest.get_or_insert_with(Instant::now)) {
                    break;
                }
                self.move_to(next);
                self.order(TimerOrder::At(next));
                last_step = Instant::now();
                if !self.settler.has_given_up() {
                    self.last_rest = Some(last_step);
                }
                self.settler.wait_briefly(LOOK_PERIOD_MIN).await;
            }
        }
    }

    /// Lets time pass as fast as real time, until the time that `end_at` returns for the present.
    /// That is asked only while the program rests, so all instances end at the same time.
    pub(super) async fn run_until(&mut self, mut end_at: impl FnMut(Duration) -> Duration) {
        let first_time = self.time.now;
        let began = Instant::now();
        loop {
            let is_resting =
                self.settler.wait_briefly(LOOK_PERIOD_MAX).await || self.settler.has_given_up();
            if is_resting && self.guards.iter().all(TimedGuard::knows_deadlines) {
                let end = end_at(self.time.now);
                if end <= self.time.now {
                    return;
                }
                let next = self.deadlines().first().map_or(end, |first| end.min(*first));
                if next.saturating_sub(first_time) <= began.elapsed() {
                    self.move_to(next);
                    self.order(TimerOrder::At(next));
                    yield_now().await;
                    continue;
                }
            }
            sleep(LOOK_PERIOD_MAX).await;
        }
    }

    /// Returns all deadlines, in ascending order.
    fn deadlines(&self) -> Vec<Duration> {
        let mut all = Vec::new();
        for guard in &self.guards {
            let report = guard.report();
            if report.is_held {
                return Vec::new();
            }
            all.extend(report.deadlines);
        }
        all.sort_unstable();
        all
    }

    fn date_files_at(&mut self, time: Duration) -> Duration {
        let whole = Duration::from_millis(time.saturating_sub(STEADY_OFFSET).as_millis() as u64);
        self.time.of_files = self.time.of_files.max(whole);
        self.time.of_files
    }

    fn move_to(&mut self, time: Duration) {
        let whole = |time: Duration| Duration::from_millis(time.as_millis() as u64);
        if let Some(table) = &self.table
            && whole(time) > whole(self.time.now)
        {
            file_clock::move_clock(table, Some(whole(time).into()));
        }
        self.time.now = self.time.now.max(time);
        for guard in &mut self.guards {
            // The files' pages exist already, so these writes cannot lack room.
            let _ = guard.show(self.time);
        }
    }

    /// Returns whether a timer has fired.
    async fn fire_at(&mut self, deadline: Duration) -> bool {
        self.move_to(deadline);
        let has_fired = self.fire_one(TimerOrder::At(deadline)).await;
        self.rest_after_timer().await;
        has_fired
    }

    async fn rest_after_timer(&mut self) {
        if self.deadlines().contains(&self.time.now) {
            self.rest().await;
        }
    }

    /// Fires a timer, and waits for its work. Returns whether there was one.
    async fn fire_one(&mut self, order: TimerOrder) -> bool {
        let Some(guard) = self.order(order) else { return false };
        let is_idle = self.settler.wait().await;
        let began = Instant::now();
        while !self.guards[guard].report().is_current {
            if is_idle || began.elapsed() > ORDER_TIMEOUT {
                return false;
            }
            pause_after(began).await;
        }
        true
    }

    /// Passes an order to the first guard that has such a timer. Returns that guard.
    fn order(&mut self, order: TimerOrder) -> Option<usize> {
        let matches = |deadline: &Duration| match order {
            TimerOrder::At(wanted) => *deadline == wanted,
            TimerOrder::Overdue => *deadline <= self.time.now,
        };
        let guard =
            self.guards.iter().position(|guard| guard.report().deadlines.iter().any(matches))?;
        self.guards[guard].timer_file.order(order).ok()?;
        Some(guard)
    }
}
