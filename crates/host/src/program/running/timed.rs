//! Runs a program's timers after its start, before each request, and before a stop.

use super::{
    Program,
    mailbox::Mailbox,
    timeline::{ClockView, Pace, STOP_TIME, Timeline},
};
use crate::program::ProgramPlan;
use quorate_proof::sha256;
use quorate_sandbox::{GuardMessage, Notice};
use quorate_types::{Digest, UnixMillis};
use std::time::Duration;
use tokio::time::Instant;

/// An image often listens while its other servers still start. So its timers run on for this long.
const START_TIME: Duration = Duration::from_millis(250);

/// Runs the timers that follow the start of an image, and its start wait. Up to edition 4, the
/// clock moves on after one ordinary wait, even if the image still works.
pub(super) async fn finish_start(
    timeline: Option<&Timeline>,
    plan: &ProgramPlan,
    deadline: Instant,
) {
    if let Some(timeline) = timeline {
        let mut timers = timeline.lock().await;
        timers.settler.start_deadline = plan.behaviour().settles_start.then_some(deadline);
        timers.rest().await;
        timers.pass(START_TIME + plan.readiness.wait).await;
        timers.settler.start_deadline = None;
    }
}

impl Program {
    /// Makes a replay wait for each timer as long as a first execution does.
    pub fn replay_in_real_time(&mut self) {
        self.skips_waits = false;
    }

    /// Returns the timers that have to run during a call that may take this long, if any.
    pub(crate) fn timers_of_call(&self, timeout: Duration) -> Option<(Timeline, Pace)> {
        let skips = self.skips_waits && !self.running.as_ref()?.is_live;
        let pace = if skips { Pace::Skipping(timeout) } else { Pace::Real };
        Some((self.timeline.clone()?, pace))
    }

    /// Returns its clock, if ticks move that.
    pub(crate) fn ticking_clock(&self) -> Option<ClockView> {
        let timeline = self.timeline.as_ref()?;
        let is_due = self.mailbox.as_ref().is_some_and(Mailbox::lacks_call);
        self.running.as_ref()?.version_rules.has_ticks.then(|| timeline.view(is_due, self.health()))
    }

    /// Returns how long its timers have taken to make up their turns since its start.
    pub(crate) fn timer_time(&self) -> Duration {
        self.running.as_ref().map_or(Duration::ZERO, |running| running.timer_time)
    }

    /// Returns whether the program never rests, so that its timers fire without a wait for them.
    pub(crate) async fn has_unfinished_timers(&self) -> bool {
        let Some(timeline) = &self.timeline else { return false };
        timeline.lock().await.settler.has_given_up()
    }

    /// Moves the clock to a request with this seed. Its timers draw from another one.
    pub(super) async fn catch_up(&mut self, timeline: &Timeline, time: UnixMillis, seed: Digest) {
        let mut timers = timeline.lock().await;
        let end = timers.start_of(time);
        let has_due = timers.has_due(end) && self.try_wait().is_none();
        if has_due {
            self.tell_tracers(GuardMessage::Begin(derive(seed, "timers"), time)).await;
        }
        let mut file_times = self.running.as_mut().and_then(|running| running.file_times.as_mut());
        // The timers date a container's files themselves.
        file_times.take_if(|_clock| timers.table.is_some());
        let date_files = |time| {
            if let Some(file_times) = &mut file_times {
                file_times.begin_request(time);
            }
        };
        let began = Instant::now();
        timers.catch_up(end, date_files).await;
        if let Some(running) = &mut self.running
            && running.version_rules.has_ticks
        {
            running.timer_time += began.elapsed();
        }
        self.last_seed = seed;
        self.blame_timers(has_due);
    }

    /// Runs the timers up to the time of a switch, and a little further.
    pub(super) async fn run_last_timers(&mut self, time: UnixMillis) {
        let Some(timeline) = self.timeline.clone() else { return };
        let seed = derive(self.last_seed, &format!("stop {}", time.0));
        self.catch_up(&timeline, time, seed).await;
        let was_running = self.try_wait().is_none();
        self.tell_tracers(GuardMessage::Begin(seed, time)).await;
        let mut timers = timeline.lock().await;
        // Otherwise files could be newer than the clock of the next start.
        timers.table = None;
        timers.pass(STOP_TIME).await;
        self.blame_timers(was_running);
    }

    /// Names the cause, if the program has ended while only its timers ran.
    fn blame_timers(&mut self, have_run: bool) {
        if have_run && self.try_wait().is_some() {
            self.plan.notices.post(Notice::EndedByTimer);
        }
    }
}

fn derive(seed: Digest, purpose: &str) -> Digest {
    sha256(format!("quorate-timers/1 {purpose} {seed}").as_bytes())
}
