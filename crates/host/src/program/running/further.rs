//! Runs a program's further images. They start in their order, and stop in reverse.
//!
//! Each has its own guard, tracer, overlay and process ids. If one ends, the whole program is lost,
//! unless `restarts.rs` applies.
//!
//! # When an image has started, in a network of its own
//!
//! A further image has started once each of its ports has a TCP listener that is not on the
//! loopback. Its ports are `ports`, or else those that it exposes. Without `ports`, it has also
//! started after 45 s without a new listener. Only time in which all images sleep counts, or under
//! `timers` (`crates/host/src/program/running/timeline.rs`) the agreed clock. That second rule does
//! not apply while none of its ports is reachable and one is open on the loopback. At the timeout,
//! the start fails.
//!
//! A further image without ports is a worker. It has started once its processes have slept for 250
//! ms, and under `timers` once all images' threads sleep too. At the timeout, the start fails.

use super::{
    IMAGE_REST, IMAGE_SETTLE_TIMEOUT, idle, jobs,
    part::PreparedPart,
    port_watch::{PortWatch, RestClock, find_missing},
    running_part::RunningPart,
    timed,
    timeline::{Timeline, with_timers},
    wiring::{ListenerView, Wiring},
};
use crate::{
    agreed::AgreedValues,
    program::{ProgramError, ProgramPlan},
};
use quorate_sandbox::{GuardMessage, MissingPorts, Notice, Stopped};
use quorate_store::versions::WorkerFiles;
use quorate_version::{FilesError, Readiness, Version, layout};
use std::{future::poll_fn, task::Poll, time::Duration};
use tokio::time::{Instant, sleep};

/// A database creates its files at its first start, so it gets this many times the start time.
const START_FACTOR: u32 = 4;

const MAY_BE_JOB: &str = "(if this service is meant to exit, give it `x-quorate: {job: true}`)";

const POLL_PERIOD: Duration = Duration::from_millis(50);

impl ProgramPlan {
    /// Returns the plan of a further image, which runs as a version of its own.
    pub(super) fn of_further(&self, name: &str, version: Version) -> Self {
        let own_values = |agreed| AgreedValues { image: Some(name.to_owned()), ..agreed };
        Self {
            version: version.with_files_of(&self.version),
            home: layout::further(&self.home).join(name),
            closed: [&self.closed[..], std::slice::from_ref(&self.home)].concat(),
            agreed: self.agreed.clone().map(own_values),
            start_timeout: self.start_timeout * START_FACTOR,
            readiness: Readiness::default(),
            ..self.clone()
        }
    }

    /// Returns how long the further images may take to save and to start again.
    pub(super) fn further_timeout(&self) -> Duration {
        let each = self.saving.timeout + self.start_timeout * START_FACTOR + IMAGE_SETTLE_TIMEOUT;
        each * self.rules().with.len() as u32
    }
}

/// The images that run, in the order of their start. Dropping this stops them.
#[derive(Debug, Default)]
pub(super) struct FurtherImages {
    all: Vec<RunningPart>,
    /// How many have started before the program, once that has.
    earlier: Option<usize>,
}

/// The images that start before the program, or after it.
#[derive(Clone, Copy)]
pub(super) enum Side {
    Earlier,
    Later,
}

impl FurtherImages {
    /// Notes that the program starts now.
    pub(super) fn mark_program(&mut self) {
        self.earlier = Some(self.all.len());
    }

    fn on_side(&mut self, side: Side) -> &mut [RunningPart] {
        let count = self.earlier.unwrap_or(self.all.len());
        match side {
            Side::Earlier => &mut self.all[..count],
            Side::Later => &mut self.all[count..],
        }
    }

    /// Returns all images in the order of their start, with the program's own.
    pub(super) fn around<'a>(
        &'a mut self,
        own: Option<&'a mut RunningPart>,
    ) -> impl Iterator<Item = &'a mut RunningPart> {
        let count = self.earlier.unwrap_or(self.all.len());
        let (earlier, later) = self.all.split_at_mut(count);
        earlier.iter_mut().chain(own).chain(later)
    }

    /// Starts an image, and waits until it is ready for the next.
    pub(super) async fn start(
        &mut self,
        prepared: PreparedPart,
        wiring: &mut Wiring,
    ) -> Result<(), ProgramError> {
        if prepared.part.runs_once() {
            let ended = jobs::run(prepared, wiring).await;
            // The end of a database explains that of its client.
            return wiring.try_wait().or_else(|| self.try_wait()).map_or(ended, Err);
        }
        let is_service = prepared.part.service().is_some();
        let count = self.all.len();
        let started = if prepared.part.exposed.is_empty() {
            self.start_worker(prepared, wiring).await
        } else {
            self.start_server(prepared, wiring).await
        };
        let own = self.all.get(count).filter(|_own| is_service).map(|own| &own.command);
        match started {
            Err(ProgramError::Ended { command, output }) if Some(&command) == own => {
                let output = format!("{output}\n{MAY_BE_JOB}").trim_start().to_owned();
                Err(ProgramError::Ended { command, output })
            }
            started => started,
        }
    }

    /// Waits until it rests, and under `timers` all images. Nothing else shows that it has started.
    async fn start_worker(
        &mut self,
        prepared: PreparedPart,
        wiring: &mut Wiring,
    ) -> Result<(), ProgramError> {
        let plan = prepared.part.plan.clone();
        let deadline = Instant::now() + plan.start_timeout;
        let timeline = prepared.timeline.clone();
        let own_wiring = wiring.of_part(&prepared.part, false)?;
        let running = prepared.start(own_wiring, false).await?;
        let guard = running.guard.pid().unwrap_or_default();
        self.all.push(running);
        let mut has_rested = idle::wait_until_rested(guard, IMAGE_REST, plan.start_timeout).await;
        if has_rested && let Some(timeline) = &timeline {
            timed::finish_start(Some(timeline), &plan, deadline).await;
            has_rested = !timeline.lock().await.settler.has_given_up();
        }
        wiring.try_wait().or_else(|| self.try_wait()).map_or(Ok(()), Err)?;
        match self.all.last().filter(|_worker| !has_rested) {
            Some(worker) => Err(ProgramError::NotResting {
                command: worker.command.clone(),
                after: plan.start_timeout,
                output: worker.output.last_lines(),
            }),
            None => {
                let files = self.all.last().and_then(|worker| worker.worker_files.as_ref());
                Ok(files
                    .map_or(Ok(()), WorkerFiles::note_start)
                    .map_err(FilesError::at(&plan.home))?)
            }
        }
    }

    /// Waits until it listens. No connection is made, which it would notice.
    async fn start_server(
        &mut self,
        prepared: PreparedPart,
        wiring: &mut Wiring,
    ) -> Result<(), ProgramError> {
        let part = prepared.part.clone();
        let own_wiring = wiring.of_part(&part, false)?;
        let real_ports = own_wiring.claimed.as_ref().map(|claimed| claimed.own_exposed.clone());
        let deadline = Instant::now() + part.plan.start_timeout;
        let timeline = prepared.timeline.clone();
        let running = prepared.start(own_wiring, false).await?;
        let guard = running.guard.pid().unwrap_or_default();
        self.all.push(running);
        let view = wiring.view_of(&part);
        let missing = || find_missing(&part.name, &part.exposed, &view.list());
        let has_started = match &real_ports {
            Some(ports) => {
                let listens = || view.has_any(ports);
                let started = self.wait_until(listens, wiring, deadline);
                with_timers(timeline.clone(), || !listens(), started).await?
            }
            None if part.has_named_ports => {
                let started = self.wait_until(|| missing().is_none(), wiring, deadline);
                with_timers(timeline.clone(), || missing().is_some(), started).await?
            }
            None => {
                let quiet = wait_for_quiet(&part.exposed, &view, timeline.as_ref(), self.guards());
                tokio::select! {
                    started = self.wait_until(|| missing().is_none(), wiring, deadline) => started?,
                    () = quiet => true,
                }
            }
        };
        let missing = if real_ports.is_none() { missing() } else { None };
        if let Some(last) = self.all.last().filter(|_last| !has_started) {
            return Err(last.timeout_error(part.plan.start_timeout, missing));
        }
        missing.into_iter().for_each(|ports| part.plan.notices.post(Notice::PortsClosed(ports)));
        idle::wait_until_rested(guard, IMAGE_REST, IMAGE_SETTLE_TIMEOUT).await;
        timed::finish_start(timeline.as_ref(), &part.plan, deadline).await;
        Ok(())
    }

    /// Returns `false` at the deadline.
    async fn wait_until(
        &mut self,
        listens: impl Fn() -> bool,
        wiring: &mut Wiring,
        deadline: Instant,
    ) -> Result<bool, ProgramError> {
        while !listens() {
            wiring.try_wait().or_else(|| self.try_wait()).map_or(Ok(()), Err)?;
            if Instant::now() >= deadline {
                return Ok(false);
            }
            sleep(POLL_PERIOD).await;
        }
        Ok(true)
    }

    pub(super) fn guards(&self) -> Vec<u32> {
        self.all.iter().filter_map(|image| image.guard.pid()).collect()
    }

    pub(super) fn parts(&self) -> &[RunningPart] {
        &self.all
    }

    pub(super) fn on_request(&mut self) {
        self.all.iter_mut().for_each(RunningPart::on_request);
    }

    pub(super) async fn tell_tracers(&mut self, message: GuardMessage) {
        for image in &mut self.all {
            image.tell_tracer(message).await;
        }
    }

    pub(super) fn try_wait(&mut self) -> Option<ProgramError> {
        self.all.iter_mut().find_map(RunningPart::try_wait)
    }

    /// Like [`Self::try_wait`], but finds every end that the program can have noticed: a tracer
    /// closes its pipe before its image's sockets close.
    pub(super) async fn find_ended(&mut self, is_live: bool) -> Option<ProgramError> {
        for image in &mut self.all {
            if image.is_left_behind() || !has_ended(image, is_live).await {
                continue;
            }
            image.wait_for_verdict().await;
            image.note_exit();
            if !image.is_left_behind() {
                return Some(image.exit_error());
            }
        }
        None
    }

    /// Waits until one exits. Never returns if there are none.
    pub(super) async fn wait(&mut self) -> ProgramError {
        let mut exits = Vec::from_iter(self.all.iter_mut().map(|image| Box::pin(image.wait())));
        poll_fn(|context| {
            let mut polled = exits.iter_mut().map(|exit| exit.as_mut().poll(context));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await
    }

    pub(super) async fn stop(&mut self, side: Side) {
        for image in self.on_side(side).iter_mut().rev() {
            image.stop().await;
        }
    }

    /// Lets each image save. `outcome` gets how the first has ended that did not, and its output.
    pub(super) async fn stop_after_saving(
        &mut self,
        side: Side,
        grace: Duration,
        outcome: &mut (Stopped, String),
    ) {
        for image in self.on_side(side).iter_mut().rev() {
            image.wait_until_idle().await;
            let had_ended = has_ended(image, true).await;
            if had_ended {
                image.wait_for_verdict().await;
            }
            let (stopped, output) = image.stop_after_saving(grace).await;
            let stopped = match stopped {
                _ if image.is_left_behind() => stopped,
                Stopped::Earlier | Stopped::Abandoned if image.is_worker => Stopped::Exited,
                _ if had_ended && !stopped.is_own() => Stopped::Lost,
                _ => stopped,
            };
            if stopped.is_worse_than(outcome.0) {
                *outcome =
                    (stopped, format!("{output}\n(that was the image of {})", image.command));
            }
        }
    }
}

/// Repeats the last message about replays, which changes nothing.
async fn has_ended(image: &mut RunningPart, is_live: bool) -> bool {
    image.guard.write_input(&GuardMessage::Live(is_live).encode()).await.is_err()
}

/// Waits until an image has gone without a new listener for long enough, and runs its timers.
async fn wait_for_quiet(
    expected: &[u16],
    view: &ListenerView,
    timeline: Option<&Timeline>,
    guards: Vec<u32>,
) {
    let mut watch = PortWatch::new(expected);
    if let Some(timeline) = timeline {
        return timeline.lock().await.run_until(|now| watch.end(&view.list(), now)).await;
    }
    let mut clock = RestClock::default();
    loop {
        sleep(POLL_PERIOD).await;
        let now = clock.look(&guards);
        if watch.end(&view.list(), now) <= now {
            return;
        }
    }
}

impl RunningPart {
    pub(super) fn timeout_error(
        &self,
        after: Duration,
        missing: Option<MissingPorts>,
    ) -> ProgramError {
        let output = self.output.last_lines();
        let Some(missing) = missing else {
            let command = self.command.clone();
            let port = self.seen_port;
            return ProgramError::NotListening { command, port, image_port: None, after, output };
        };
        ProgramError::PortsClosed { missing: missing.into(), after, output }
    }
}
