//! Starts a service again that has exited by itself, as Docker does.
//!
//! Logs replay through these rules, and those of `crates/version/src/restart_policy.rs`. They
//! hold for images from edition 6 on, under `settle`. Nothing else fixes the moment of an exit.
//!
//! - **An exit.** It ends only its own image, and fails no switch. So does the crash of a server. A
//!   kill by the machine, and any end on a full disk, still end the whole program.
//! - **During the program's start.** Only a worker may exit, if it has a policy or the program has
//!   a state.
//! - **The moment.** Before a request, once all images rest and their timers have fired, each exit
//!   gets that request's time. Then the services that are due start, in the order of their start.
//! - **The policy.** It is the service's `restart`. An image without a Compose file always
//!   restarts. So does the program's own, without a delay and up to three times for one request.
//! - **What it keeps.** All its files, except those in `/dev/shm` and in `temporary` mounts. It
//!   exits at once if it has put a link in the way of a mount. No job runs again.
//! - **Its values.** Its start has the request's time. Its seed is that of the program's start,
//!   ` restart `, the request's seed, a space and the number of the attempt, from 0.
//! - **Its time.** It gets time until it rests. The program's own image first gets time until it
//!   listens, and then 250 ms and `start_wait_ms` of timers.
//! - **A response with a 5xx.** Without layer 2, it counts for nothing if a service with a port has
//!   failed since the request began. Otherwise one request could empty a cache or a queue at every
//!   member.

use super::{
    POLL_PERIOD, Program, RunningProgram,
    health::{EndedService, Health},
    part::Part,
    running_part::RunningPart,
    timed,
    timeline::with_timers,
};
use crate::program::ProgramError;
use quorate_sandbox::{GuardMessage, Stopped};
use quorate_types::{Digest, UnixMillis};
use quorate_version::{RestartPolicy, restart_policy::RestartSchedule};
use tokio::time::{Instant, sleep};
use tracing::debug;

/// How often the program's own image starts for one request.
const ATTEMPTS_MAX: u32 = 3;

/// What a service needs to outlive its own exit.
#[derive(Debug)]
pub(super) struct Restartable {
    part: Part,
    schedule: RestartSchedule,
    state: State,
    health: Health,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum State {
    Running,
    /// It has exited since the last request began.
    Exited {
        has_failed: bool,
    },
    /// It starts again at this time, if ever.
    Ended(Option<UnixMillis>),
}

impl Restartable {
    pub(super) fn new(part: Part, health: Health) -> Self {
        let schedule = RestartSchedule::new(part.restart_policy());
        Self { part, schedule, state: State::Running, health }
    }

    /// Whether the part may exit while the program starts.
    pub(super) fn may_exit_at_start(&self) -> bool {
        let has_policy = self.part.restart_policy() != RestartPolicy::No;
        self.part.is_worker() && (has_policy || self.part.plan.inherits.is_some())
    }

    pub(super) fn has_ended(&self) -> bool {
        self.state != State::Running
    }

    /// Notes how its guard has ended, if the program goes on after that.
    pub(super) fn on_end(&mut self, stopped: Stopped) {
        if stopped.is_own() {
            let has_failed = !matches!(stopped, Stopped::Exited | Stopped::Abandoned);
            self.state = State::Exited { has_failed };
            if has_failed {
                self.health.note_failure(self.part.shown_name(), !self.part.is_worker());
            }
            // Only a request tells when it is due.
            self.publish(self.schedule.restarts(has_failed).then_some(UnixMillis(0)), false);
        }
    }

    fn publish(&self, due: Option<UnixMillis>, is_delayed: bool) {
        let ended = EndedService { due, is_delayed, has_port: !self.part.is_worker() };
        self.health.note_service(self.part.shown_name(), Some(ended));
    }

    /// Gives an exit the time of a request. Returns whether there was one.
    fn schedule(&mut self, now: UnixMillis) -> bool {
        let State::Exited { has_failed } = self.state else { return false };
        let due = self.schedule.on_exit(has_failed, now);
        let due = if self.part.is_further() { due } else { Some(now) };
        self.state = State::Ended(due);
        self.publish(due, due > Some(now));
        true
    }

    fn is_due(&self, now: UnixMillis) -> bool {
        matches!(self.state, State::Ended(Some(due)) if due <= now)
    }
}

impl RunningPart {
    fn restart_state(&mut self) -> Option<State> {
        self.note_exit();
        Some(self.restartable.as_ref()?.state)
    }

    /// Returns its error if it has failed since the last request began.
    fn new_failure(&mut self) -> Option<ProgramError> {
        (self.restart_state()? == State::Exited { has_failed: true }).then(|| self.exit_error())
    }
}

impl Program {
    /// Returns its images in the order of their start.
    fn parts_mut(&mut self) -> impl Iterator<Item = &mut RunningPart> {
        let own = self.running.as_mut().map(|running| &mut running.own);
        self.further.around(own)
    }

    /// Lets all its services outlive their exits, because it has started.
    pub(super) fn allow_exits(&mut self) {
        self.parts_mut().for_each(|part| part.has_started = true);
    }

    /// Returns the error of a worker that has failed during the start, which has gone on.
    pub(crate) fn find_failed_worker(&mut self) -> Option<ProgramError> {
        self.parts_mut().filter(|part| part.is_worker).find_map(RunningPart::new_failure)
    }

    /// Whether any of its services has failed since the start.
    pub(crate) async fn has_failed_service(&mut self) -> bool {
        self.settle().await;
        self.try_wait().is_some() || self.health.has_failures()
    }

    /// Returns the error of a service with a port that has failed since the last request began.
    pub(super) async fn find_failed_server(&mut self) -> Option<ProgramError> {
        if !self.plan.restarts_services() {
            return None;
        }
        // Otherwise members would differ on an exit just after the response.
        self.settle().await;
        self.parts_mut().filter(|part| !part.is_worker).find_map(RunningPart::new_failure)
    }

    /// Returns how many of its services have ended, once all images rest.
    pub(crate) async fn count_ended_services(&mut self) -> usize {
        if self.plan.restarts_services() {
            self.settle().await;
        }
        let states = self.parts_mut().filter_map(RunningPart::restart_state);
        states.filter(|state| *state != State::Running).count()
    }

    /// Whether the next request may restart a service, which an unordered read must not do.
    pub(crate) fn awaits_restart(&mut self) -> bool {
        self.parts_mut().for_each(RunningPart::note_exit);
        self.health.next_restart().is_some()
    }

    /// Restarts the services that are due at a request with this time and seed. All images rest.
    pub(super) async fn restart_services(&mut self, time: UnixMillis, seed: Digest) {
        let mut attempts = Vec::from_iter(self.parts_mut().map(|_part| 0));
        while self.schedule_restarts(time).await {
            let is_next = |(part, attempts): (&mut RunningPart, &u32)| {
                part.restartable.as_ref().is_some_and(|service| {
                    let most = if service.part.is_further() { 1 } else { ATTEMPTS_MAX };
                    service.is_due(time) && *attempts < most
                })
            };
            let Some(position) = self.parts_mut().zip(&attempts).position(is_next) else { break };
            let seed = format!("{seed} {}", attempts[position]);
            attempts[position] += 1;
            if let Err(error) = Box::pin(self.restart_service(position, time, &seed)).await {
                self.failure = Some(error);
                return;
            }
        }
        if let Some(RunningProgram { own, .. }) = &self.running
            && own.restartable.as_ref().is_some_and(Restartable::has_ended)
        {
            self.failure = Some(own.exit_error());
        }
    }

    /// Gives each new exit this time. Returns whether any service is due.
    async fn schedule_restarts(&mut self, time: UnixMillis) -> bool {
        let mut logs = Vec::new();
        let mut has_due = false;
        for part in self.parts_mut() {
            part.note_exit();
            let Some(service) = &mut part.restartable else { continue };
            if service.schedule(time) {
                logs.push(part.log.clone());
            }
            has_due |= service.is_due(time);
        }
        for log in logs {
            match &self.timeline {
                Some(timeline) => timeline.lock().await.on_ended(&log),
                None => self.settler().into_iter().for_each(|settler| settler.remove(&log)),
            }
        }
        has_due && self.try_wait().is_none()
    }

    async fn restart_service(
        &mut self,
        position: usize,
        time: UnixMillis,
        seed: &str,
    ) -> Result<(), ProgramError> {
        let ended = self.parts_mut().nth(position);
        let Some(service) = ended.and_then(|part| part.restartable.as_mut()) else { return Ok(()) };
        let part = service.part.clone();
        let name = part.shown_name().to_owned();
        debug!(name, "restarting a service that has exited");
        let deadline = Instant::now() + part.plan.start_timeout;
        let wiring = self.wiring.of_part(&part, false)?;
        let is_further = part.is_further();
        let mut prepared = part.prepare_again(time, seed)?;
        prepared.timeline.clone_from(&self.timeline);
        let mut started = prepared.start(wiring, false).await?;
        let Some(running) = &mut self.running else { return Ok(()) };
        running.settler.iter_mut().for_each(|settler| settler.add(&started));
        started.tell_tracer(GuardMessage::Live(running.is_live)).await;
        if let Some(part) = self.parts_mut().nth(position) {
            part.continue_with(started);
            if let Some(service) = &mut part.restartable {
                service.state = State::Running;
                service.schedule.on_restart(time);
            }
        }
        self.health.note_service(&name, None);
        if !is_further {
            self.wait_for_own_port(deadline).await?;
            timed::finish_start(self.timeline.as_ref(), &self.plan, deadline).await;
        }
        self.set_start_deadline(Some(deadline)).await;
        self.settle().await;
        self.set_start_deadline(None).await;
        Ok(())
    }

    async fn set_start_deadline(&mut self, deadline: Option<Instant>) {
        if let Some(timeline) = &self.timeline {
            timeline.lock().await.settler.start_deadline = deadline;
        } else if let Some(settler) = self.settler() {
            settler.start_deadline = deadline;
        }
    }

    /// Waits until the program's own image listens again, or has exited again.
    async fn wait_for_own_port(&mut self, deadline: Instant) -> Result<(), ProgramError> {
        let Some(RunningProgram { own, .. }) = &mut self.running else { return Ok(()) };
        let view = self.wiring.view_of_program();
        let port = own.port;
        let is_running = own.run_probe();
        let is_awaited = || is_running() && !view.has_any(&[port]);
        let waiting = async {
            while is_awaited() && Instant::now() < deadline {
                sleep(POLL_PERIOD).await;
            }
        };
        with_timers(self.timeline.clone(), is_awaited, waiting).await;
        if !is_awaited() {
            return Ok(());
        }
        Err(own.timeout_error(self.plan.start_timeout, None))
    }
}
