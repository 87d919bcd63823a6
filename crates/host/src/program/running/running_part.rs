//! Watches and stops one sandbox of a program, through its guard.

use super::{
    idle,
    output::ProgramOutput,
    restarts::Restartable,
    timeline::{Timeline, with_timers},
};
use crate::program::{ProgramError, running::outside::OutsideWrites};
use quorate_sandbox::{ClockFile, GuardMessage, ProgramPorts, Stopped, sandbox};
use quorate_store::versions::WorkerFiles;
use quorate_system::Child;
use rustix::process::{Pid, WaitId, WaitIdOptions, waitid};
use std::{fs, path::PathBuf, time::Duration};
use tokio::time::timeout;
use tracing::debug;

/// How long the guard may take to stop the program before the replica kills both.
const STOP_TIMEOUT: Duration = Duration::from_millis(2_500);

/// How long a program whose files are kept may go on working before it gets `SIGTERM`.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

const RESTART_REMEDY: &str = "(if each replay ends here, a quorum of operators deploys the same \
    Compose file or images with `--edition 6`, and with `settle` or `timers` in --agree; that \
    keeps the data, and lets a service restart)";
const MORE_MEMORY: &str =
    "(if each replay ends here, give this machine more memory, or free its disk)";

#[derive(Debug)]
pub(super) struct RunningPart {
    pub(super) command: String,
    /// The port on which it believes that it listens.
    pub(super) seen_port: u16,
    /// The port on which it really does.
    pub(super) port: u16,
    pub(super) guard: Child,
    pub(super) output: ProgramOutput,
    pub(super) is_traced: bool,
    pub(super) is_worker: bool,
    pub(super) restartable: Option<Restartable>,
    /// Whether the whole program has started.
    pub(super) has_started: bool,
    /// Whether its program could go on after that under another edition, or with `settle`.
    pub(super) could_restart: bool,
    pub(super) lock: PathBuf,
    pub(super) log: PathBuf,
    /// A timeline takes it.
    pub(super) clock_file: Option<ClockFile>,
    pub(super) timeline: Option<Timeline>,
    pub(super) outside_writes: Option<OutsideWrites>,
    pub(super) worker_files: Option<WorkerFiles>,
    pub(super) _ports: Option<ProgramPorts>,
    pub(super) _system_watch: Option<std::sync::mpsc::Sender<()>>,
}

impl RunningPart {
    pub(super) async fn tell_tracer(&mut self, message: GuardMessage) {
        self.tell_tracer_all(&[message]).await;
    }

    /// Sends them in one piece, because a guard that sleeps between two would seem to rest.
    pub(super) async fn tell_tracer_all(&mut self, messages: &[GuardMessage]) {
        if self.is_left_behind() {
            return;
        }
        if let Some(clock_file) = &mut self.clock_file {
            messages.iter().for_each(|message| clock_file.follow(*message));
        }
        if self.is_traced {
            // The write fails only if the guard has exited, which the next call reports.
            let bytes = Vec::from_iter(messages.iter().flat_map(|message| message.encode()));
            let _ = self.guard.write_input(&bytes).await;
        }
        if self.clock_file.as_ref().is_some_and(|clock_file| clock_file.publish().is_err()) {
            // The program would keep an old time.
            self.guard.kill_group();
        }
    }

    pub(super) fn on_request(&mut self) {
        if let Some(Err(error)) = self.outside_writes.as_mut().map(OutsideWrites::on_request) {
            debug!(%error, "writes outside the volumes are not noticed yet");
        }
    }

    pub(super) fn exit_error(&self) -> ProgramError {
        let lines = [&*self.output.final_lines(), self.remedy().unwrap_or_default()].join("\n");
        ProgramError::Ended {
            command: self.command.clone(),
            output: lines.trim_matches('\n').to_owned(),
        }
    }

    /// Returns what keeps its end from stopping the program again.
    fn remedy(&self) -> Option<&'static str> {
        match self.verdict() {
            _ if !self.has_started => None,
            Stopped::Lost => Some(MORE_MEMORY),
            stopped => (stopped.is_own() && self.could_restart).then_some(RESTART_REMEDY),
        }
    }

    /// Whether it has exited, and the program has gone on without it.
    pub(super) fn is_left_behind(&self) -> bool {
        self.restartable.as_ref().is_some_and(Restartable::has_ended)
    }

    /// Notes its own exit, if the program goes on after that.
    pub(super) fn note_exit(&mut self) {
        let may_exit = |service: &Restartable| self.has_started || service.may_exit_at_start();
        if self.restartable.as_ref().is_some_and(may_exit)
            && !self.is_left_behind()
            && self.guard.has_exited()
        {
            let stopped = self.verdict();
            self.restartable.iter_mut().for_each(|service| service.on_end(stopped));
        }
    }

    /// Returns the error if it has ended, and the program ends with it.
    pub(super) fn try_wait(&mut self) -> Option<ProgramError> {
        if !self.guard.has_exited() {
            return None;
        }
        self.note_exit();
        (!self.is_left_behind()).then(|| self.exit_error())
    }

    /// Waits until [`Self::try_wait`] has an error. It is safe to cancel this.
    pub(super) async fn wait(&mut self) -> ProgramError {
        self.guard.wait().await;
        match self.try_wait() {
            Some(error) => error,
            None => std::future::pending().await,
        }
    }

    /// Returns a test of whether its guard still runs, which leaves the exit to be noticed.
    pub(super) fn run_probe(&self) -> impl Fn() -> bool + use<> {
        let guard = self.guard.pid().and_then(|id| Pid::from_raw(id.cast_signed()));
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        move || guard.is_some_and(|guard| matches!(waitid(WaitId::Pid(guard), options), Ok(None)))
    }

    /// Takes over the processes of its next run. Whatever watches its files goes on.
    pub(super) fn continue_with(&mut self, next: Self) {
        self.guard = next.guard;
        self.output = next.output;
        self.clock_file = next.clock_file;
        self._system_watch = next._system_watch;
    }

    pub(super) async fn wait_until_idle(&self) {
        if let Some(guard) = self.guard.pid() {
            idle::wait_until_idle(guard, IDLE_TIMEOUT).await;
        }
    }

    /// Waits for a guard that has announced its program's end to say why.
    pub(super) async fn wait_for_verdict(&mut self) {
        // A guard that takes longer counts as killed.
        let _ = timeout(sandbox::EXIT_TIMEOUT + STOP_TIMEOUT, self.guard.wait()).await;
    }

    pub(super) async fn stop(&mut self) {
        self.stop_guard(STOP_TIMEOUT).await;
    }

    async fn stop_guard(&mut self, limit: Duration) {
        // The id of a guard that has ended long ago may be another process's by now.
        if !self.is_left_behind() {
            // If the guard hangs and is killed, the sandbox's init stops the program.
            self.guard.stop_guard(limit).await;
        }
    }

    /// Returns how it has ended, and its last output unless that was clean.
    pub(super) async fn stop_after_saving(&mut self, grace: Duration) -> (Stopped, String) {
        let grace_ms = u64::try_from(grace.as_millis()).unwrap_or(u64::MAX);
        // The write fails only if the guard has exited already.
        let _ = self.guard.write_input(&GuardMessage::Save { grace_ms }.encode()).await;
        with_timers(self.timeline.clone(), || true, self.stop_guard(STOP_TIMEOUT + grace)).await;
        if let Some(timeline) = self.timeline.take() {
            timeline.lock().await.on_ended(&self.log);
        }
        self.note_exit();
        if self.is_left_behind() { (Stopped::Clean, String::new()) } else { self.outcome() }
    }

    /// Returns how it has ended, and its last output unless that was clean.
    pub(super) fn outcome(&self) -> (Stopped, String) {
        let stopped = self.verdict();
        (stopped, if stopped == Stopped::Clean { String::new() } else { self.output.final_lines() })
    }

    /// Returns what its guard has reported at its exit.
    fn verdict(&self) -> Stopped {
        match fs::read(&self.lock).as_deref() {
            // Only a tracer knows whether another process has had data.
            Ok([number]) => match Stopped::from_number((*number).into()) {
                Stopped::Exited if !self.is_traced => Stopped::Abandoned,
                stopped => stopped,
            },
            _ => Stopped::Killed,
        }
    }
}
