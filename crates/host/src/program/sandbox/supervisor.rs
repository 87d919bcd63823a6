//! The loop of the guard and of init: waits for children, signals and the parent's messages.
//!
//! It starts no thread, because a process cannot do that after it has created a PID namespace.

use super::stop::{self, ExitCheck};
use crate::program::{
    descendants,
    messages::{GuardMessage, MESSAGE_BYTES, TracedProgram},
    tracer::Tracer,
};
use borsh::BorshDeserialize;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SigSet},
        signalfd::{SfdFlags, SignalFd},
    },
};
use rustix::{
    io::{Errno, ioctl_fionbio, read},
    process::{Pid, Signal, WaitOptions, kill_current_process_group, kill_process, wait},
};
use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Write as _, stdin},
    os::{fd::AsFd as _, unix::process::ExitStatusExt as _},
    process::{Child, Command, ExitStatus},
    time::{Duration, Instant},
};

/// How long a program may take to exit after `SIGTERM`.
const GRACE_MS: u64 = 1_000;

/// Under load, messages are read at the program's system calls and otherwise this often, because
/// waking for each would cost a context switch per request.
const BUSY_PERIOD: Duration = Duration::from_millis(10);

/// How many stops are handled before signals and deadlines get their turn.
const STOPS_MAX: usize = 1_000;

/// How a supervised command ended.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum Ended {
    ByItself(ExitStatus),
    /// It and all its descendants exited within the grace period.
    OnRequest(ExitStatus),
    /// Likewise, but one of them had this error.
    Failed(ExitStatus),
    Killed,
}

/// Waits until the parent traces this process.
pub(crate) fn wait_for_tracer() -> io::Result<()> {
    let mut message = [0; MESSAGE_BYTES];
    let length = read(stdin(), &mut message)?;
    let is_start = message[..length] == GuardMessage::Start(None).encode();
    if is_start {
        Ok(())
    } else {
        Err(io::Error::other("the program was stopped before its start"))
    }
}

/// How a supervised command is stopped.
#[derive(Clone, Copy, Default)]
pub(crate) struct StopRules {
    /// Extends the descendants' time to exit.
    pub(crate) extra_grace: Duration,
    /// Whether processes in other groups get `SIGTERM` too.
    pub(crate) signals_daemons: bool,
    /// The signal that the command gets alone. The others get `SIGTERM` once it has exited.
    pub(crate) first_signal: Option<i32>,
    /// Whether the command is the program itself, whose exits show whether it has saved.
    pub(crate) is_program: bool,
    /// Whether that program has a tracer.
    pub(crate) is_traced: bool,
}

/// Runs a command, and then kills all its descendants. A traced one may have a clock file.
pub(crate) fn supervise(
    command: Command,
    stop: StopRules,
    traced: Option<(TracedProgram, Option<File>)>,
) -> io::Result<Ended> {
    descendants::become_subreaper()?;
    let ended = Supervisor::start(command, traced).and_then(|it| it.run(stop));
    descendants::kill_all();
    ended
}

struct Supervisor {
    child: Child,
    status: Option<ExitStatus>,
    tracer: Option<Tracer>,
    signals: SignalFd,
    grace_ms: u64,
    must_stop: bool,
    exits: Option<ExitCheck>,
    /// Whether a message came since the last wait that timed out.
    is_busy: bool,
}

impl Supervisor {
    fn start(
        mut command: Command,
        traced: Option<(TracedProgram, Option<File>)>,
    ) -> io::Result<Self> {
        ioctl_fionbio(stdin(), true)?;
        let child = command.spawn().map_err(|error| {
            let name = command.get_program().display();
            io::Error::other(format!("`{name}` cannot be run: {error}"))
        })?;
        // A signal to the whole group is meant for the program. This process stays until that
        // exits. The child would have inherited this mask.
        let mask = SigSet::from_iter([SIGCHLD, SIGHUP, SIGINT, SIGTERM]);
        mask.thread_block()?;
        let signals = SignalFd::with_flags(&mask, SfdFlags::SFD_NONBLOCK)?;
        let tracer = traced
            .map(|(program, clock)| Tracer::seize(child.id().cast_signed(), program, clock))
            .transpose()?;
        Ok(Self {
            child,
            status: None,
            tracer,
            signals,
            grace_ms: GRACE_MS,
            must_stop: false,
            exits: None,
            is_busy: false,
        })
    }

    fn run(mut self, stop: StopRules) -> io::Result<Ended> {
        while !self.must_stop {
            let timeout = self.serve_children().filter(Duration::is_zero);
            if let Some(status) = self.status {
                return Ok(Ended::ByItself(status));
            }
            if !self.must_stop {
                self.sleep(timeout.or(self.is_busy.then_some(BUSY_PERIOD)))?;
            }
        }
        self.tell_child(GuardMessage::Save { grace_ms: self.grace_ms });
        self.child.stdin = None;
        let deadline = Instant::now() + Duration::from_millis(self.grace_ms) + stop.extra_grace;
        if stop.is_program {
            let exits = self.exits.insert(ExitCheck::begin(stop.is_traced, stop.first_signal));
            if exits.is_earlier(self.child.id().cast_signed()) {
                return self.child.wait().map(Ended::ByItself);
            }
        }
        if let Some(signal) = stop.first_signal.and_then(Signal::from_named_raw) {
            let _ = kill_process(Pid::from_child(&self.child), signal);
            while let Some(timeout) = self.serve_children()
                && self.status.is_none()
            {
                let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                    return Ok(Ended::Killed);
                };
                self.sleep(Some(timeout.min(left)))?;
            }
            stop::terminate_parents(&stop::descendants());
        }
        let _ = kill_current_process_group(Signal::TERM);
        let mut signalled = BTreeSet::new();
        while let Some(timeout) = self.serve_children() {
            if stop.signals_daemons {
                descendants::terminate_daemons(&mut signalled);
            }
            let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                return Ok(Ended::Killed);
            };
            self.sleep(Some(timeout.min(left)))?;
        }
        let failure = self.exits.and_then(|exits| exits.failure);
        Ok(failure
            .map(Ended::Failed)
            .or(self.status.map(Ended::OnRequest))
            .unwrap_or(Ended::Killed))
    }

    /// Handles the descendants that have stopped or exited. Returns how long this process may
    /// sleep, or `None` if no descendant is left.
    fn serve_children(&mut self) -> Option<Duration> {
        for _ in 0..STOPS_MAX {
            let (id, status) = match wait(WaitOptions::NOHANG) {
                Ok(Some(event)) => event,
                Err(Errno::CHILD) => return None,
                Ok(None) | Err(_) => return Some(Duration::MAX),
            };
            if !status.stopped() {
                self.on_exit(id, ExitStatus::from_raw(status.as_raw()));
            }
            // The replica announced the request before it sent it, so the message is here by now.
            self.read_messages();
            if let Some(tracer) = &mut self.tracer {
                tracer.on_change(id.as_raw_pid(), status.as_raw());
            }
        }
        Some(Duration::ZERO)
    }

    fn on_exit(&mut self, id: Pid, status: ExitStatus) {
        if id == Pid::from_child(&self.child) {
            self.status = Some(status);
        }
        if let Some(exits) = &mut self.exits {
            exits.on_exit(id.as_raw_pid(), status);
        }
    }

    fn sleep(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let (pipe, readable) = (stdin(), PollFlags::POLLIN);
        let of_pipe = if self.is_busy { PollFlags::empty() } else { readable };
        let mut sources =
            [PollFd::new(self.signals.as_fd(), readable), PollFd::new(pipe.as_fd(), of_pipe)];
        // A closed pipe is always ready.
        let count = if self.must_stop { 1 } else { 2 };
        let timeout = timeout.and_then(|it| it.try_into().ok()).unwrap_or(PollTimeout::NONE);
        let is_quiet = match poll(&mut sources[..count], timeout) {
            Err(nix::Error::EINTR) => true,
            ready => ready? == 0,
        };
        let [has_signal, has_input] = sources.map(|it| it.any() == Some(true));
        if has_signal && let Some(signal) = self.signals.read_signal()? {
            self.must_stop |= signal.ssi_signo != SIGCHLD as u32;
        }
        self.is_busy &= !is_quiet;
        if has_input || is_quiet {
            self.read_messages();
        }
        Ok(())
    }

    fn read_messages(&mut self) {
        let mut buffer = [0; 16 * MESSAGE_BYTES];
        while let Ok(length) = read(stdin(), &mut buffer) {
            self.must_stop |= length == 0;
            self.is_busy = true;
            for mut bytes in buffer[..length].chunks(MESSAGE_BYTES) {
                match (GuardMessage::deserialize(&mut bytes), &mut self.tracer) {
                    (Ok(GuardMessage::Save { grace_ms }), _) => self.grace_ms = grace_ms,
                    (Ok(message), Some(tracer)) => {
                        tracer.on_message(message);
                        if matches!(message, GuardMessage::Start(_)) {
                            self.tell_child(GuardMessage::Start(None));
                        }
                    }
                    _ => {}
                }
            }
            if length < buffer.len() {
                return;
            }
        }
    }

    fn tell_child(&mut self, message: GuardMessage) {
        if let Some(pipe) = &mut self.child.stdin {
            // Init may have exited already.
            let _ = pipe.write_all(&message.encode());
        }
    }
}
