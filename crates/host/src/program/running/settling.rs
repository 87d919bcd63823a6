//! The mechanism `settle`: a request waits until the program has finished the last one's work.

use super::{health::Health, output::OutputProbe, running_part::RunningPart};
use quorate_sandbox::{Notice, NoticeBoard, Threads};
use quorate_system::Child;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

/// A wait takes at most this many call timeouts.
pub const SETTLE_FACTOR: u32 = 3;

/// It holds until the first call names the real one.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A pause between two tests is this fraction of the wait so far, within the bounds below.
const PAUSE_DIVISOR: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_micros(20);
const PAUSE_MAX: Duration = Duration::from_millis(10);

/// The runtime's timers cannot wait for less, so a shorter pause blocks it.
const TIMER_PAUSE_MIN: Duration = Duration::from_millis(1);

/// After a wait has timed out, only one request in each period waits, and briefly. Without any
/// wait, the end of each response would hide that a program has recovered.
const RETRY_PERIOD: Duration = Duration::from_secs(1);
const RETRY_WAIT: Duration = Duration::from_millis(20);

/// Decides how long the next request may wait.
#[derive(Debug, Default)]
struct Timeout {
    /// When the last wait ended, if it timed out.
    given_up_at: Option<Instant>,
}

impl Timeout {
    fn limit(&self, longest: Duration, now: Instant) -> Duration {
        match self.given_up_at {
            None => longest,
            Some(last) if now >= last + RETRY_PERIOD => RETRY_WAIT,
            Some(_) => Duration::ZERO,
        }
    }

    fn record(&mut self, limit: Duration, is_idle: bool, now: Instant) {
        if is_idle {
            self.given_up_at = None;
        } else if !limit.is_zero() {
            self.given_up_at = Some(now);
        }
    }
}

/// Waits for the threads of one run of a program, and of its further images.
#[derive(Debug)]
pub(super) struct Settler {
    threads: Threads,
    /// A thread that waits for room in one of these pipes does not rest. Each has its file.
    outputs: BTreeMap<PathBuf, OutputProbe>,
    timeout: Timeout,
    pub(super) call_timeout: Duration,
    /// During a start, no wait gives up before this.
    pub(super) start_deadline: Option<Instant>,
    pub(super) notices: NoticeBoard,
    health: Health,
}

impl Settler {
    pub(super) fn new(notices: NoticeBoard, health: Health) -> Self {
        Self {
            threads: Threads::default(),
            outputs: BTreeMap::new(),
            timeout: Timeout::default(),
            call_timeout: CALL_TIMEOUT,
            start_deadline: None,
            notices,
            health,
        }
    }

    pub(super) fn add(&mut self, part: &RunningPart) {
        self.add_process(Some(&part.guard));
        self.outputs.insert(part.log.clone(), part.output.probe());
    }

    /// Forgets the part with this output. Its threads have exited, so the next look drops them.
    pub(super) fn remove(&mut self, log: &Path) {
        self.outputs.remove(log);
    }

    pub(super) fn add_process(&mut self, child: Option<&Child>) {
        if let Some(process) = child.and_then(Child::pid) {
            self.threads.add_process(process);
        }
    }

    pub(super) fn is_idle(&mut self) -> bool {
        let is_idle = self.threads.are_idle(|| self.outputs.values().all(OutputProbe::is_drained));
        let obstacle = (!is_idle).then(|| self.threads.obstacle());
        self.health.note_test(obstacle, self.call_timeout * SETTLE_FACTOR, Instant::now());
        is_idle
    }

    pub(super) fn has_given_up(&self) -> bool {
        self.timeout.given_up_at.is_some()
    }

    pub(super) fn longest_wait(&self) -> Duration {
        let left = self.start_deadline.map(|it| it.saturating_duration_since(Instant::now()));
        (self.call_timeout * SETTLE_FACTOR).max(left.unwrap_or_default())
    }

    /// Returns whether the program is idle.
    pub(super) async fn wait(&mut self) -> bool {
        let limit = self.timeout.limit(self.longest_wait(), Instant::now());
        let is_idle = self.wait_briefly(limit).await;
        if !is_idle && !self.has_given_up() {
            self.notices.post(Notice::NeverIdle);
        }
        self.timeout.record(limit, is_idle, Instant::now());
        is_idle
    }

    /// Like [`Self::wait`], but a program may well be busy for longer than this.
    pub(super) async fn wait_briefly(&mut self, limit: Duration) -> bool {
        let began = Instant::now();
        let mut is_idle = self.is_idle();
        while !is_idle && began.elapsed() < limit {
            pause_after(began).await;
            is_idle = self.is_idle();
        }
        is_idle
    }
}

/// Pauses between two tests of a wait that has begun at this time.
pub(super) async fn pause_after(began: Instant) {
    let length = (began.elapsed() / PAUSE_DIVISOR).clamp(PAUSE_MIN, PAUSE_MAX);
    if length >= TIMER_PAUSE_MIN {
        return sleep(length).await;
    }
    // Another thread would cost two more wake-ups, which take longer than this.
    yield_now().await;
    std::thread::sleep(length);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_never_rests_delays_one_request_and_is_awaited_again_once_it_does() {
        let mut timeout = Timeout::default();
        let start = Instant::now();
        let mut wait = |ms, is_idle| {
            let now = start + Duration::from_millis(ms);
            let limit = timeout.limit(CALL_TIMEOUT * SETTLE_FACTOR, now);
            timeout.record(limit, is_idle, now);
            limit.as_millis()
        };
        let tests = [(0, false), (500, false), (1000, false), (1500, true), (1501, true)];
        assert_eq!(tests.map(|(ms, is_idle)| wait(ms, is_idle)), [15_000, 0, 20, 0, 15_000]);
    }
}
