//! The loop of the guard and of init: waits for children, signals and the parent's messages.
//!
//! It starts no thread, because a process cannot do that after it has created a PID namespace.

use super::{old_stop::OldStop, ordered_stop, stop::Stopped};
use crate::{
    clock_file::TimeFiles,
    descendants,
    exits::EarlyEnd,
    messages::{GuardMessage, MESSAGE_BYTES, TracedProgram},
    tracer::Tracer,
};
use borsh::BorshDeserialize as _;
use nix::{
    poll::{PollFd, PollFlags, PollTimeout, poll},
    sys::{
        signal::{SIGCHLD, SIGHUP, SIGINT, SIGTERM, SigSet},
        signalfd::{SfdFlags, SignalFd},
    },
};
use rustix::{
    io::{Errno, ioctl_fionbio, read},
    process::{Pid, WaitOptions, wait},
};
use std::{
    io::{self, Write as _, stdin},
    os::{fd::AsFd as _, unix::process::ExitStatusExt as _},
    process::{Child, Command, ExitStatus},
    time::{Duration, Instant},
};

/// How long a program may take to exit after `SIGTERM`.
const GRACE_MS: u64 = 1_000;

/// How long the kernel may take to end the processes of a program that has exited.
pub const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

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
    /// The stop has its verdict.
    Judged(Stopped),
    /// The tracer has ended it, and knows why.
    ByTracer(Stopped),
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
#[derive(Clone, Copy)]
pub(crate) enum StopRules {
    /// In order, beginning with this signal to the program's first process.
    Ordered(i32),
    /// The guard stops the program, and this process only waits for its end.
    ByGuard,
    Old(OldStop),
}

/// Runs a command, and then kills all its descendants.
pub(crate) fn supervise(
    command: Command,
    stop: StopRules,
    traced: Option<(TracedProgram, TimeFiles)>,
) -> io::Result<Ended> {
    descendants::become_subreaper()?;
    let ended = Supervisor::start(command, stop, traced).and_then(Supervisor::run);
    descendants::kill_all();
    ended
}

pub(super) struct Supervisor {
    pub(super) child: Child,
    pub(super) status: Option<ExitStatus>,
    pub(super) tracer: Option<Tracer>,
    stop: StopRules,
    signals: SignalFd,
    grace_ms: u64,
    must_stop: bool,
    /// The descendants that have ended during the stop, until the stop takes them.
    pub(super) exits: Vec<(i32, ExitStatus)>,
    /// Whether a message came since the last wait that timed out.
    is_busy: bool,
}

impl Supervisor {
    fn start(
        mut command: Command,
        stop: StopRules,
        traced: Option<(TracedProgram, TimeFiles)>,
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
            .map(|(program, files)| Tracer::seize(child.id().cast_signed(), program, files))
            .transpose()?;
        Ok(Self {
            child,
            status: None,
            tracer,
            stop,
            signals,
            grace_ms: GRACE_MS,
            must_stop: false,
            exits: Vec::new(),
            is_busy: false,
        })
    }

    fn run(mut self) -> io::Result<Ended> {
        let ended = self.serve_to_end()?;
        let Some(tracer) = &mut self.tracer else { return Ok(ended) };
        let mut has_exited = false;
        if let Ended::ByItself(status) = ended {
            tracer.on_early_end();
            has_exited = Stopped::of_init(status) == Stopped::Exited;
        }
        Ok(match tracer.early_end() {
            Some(EarlyEnd::Fault) => Ended::ByTracer(Stopped::Earlier),
            Some(EarlyEnd::Crash) => Ended::ByTracer(Stopped::Crashed),
            Some(EarlyEnd::Loss) => Ended::ByTracer(Stopped::Lost),
            _ if has_exited && tracer.has_left_data() => Ended::ByTracer(Stopped::Abandoned),
            Some(EarlyEnd::Exit) | None => ended,
        })
    }

    fn serve_to_end(&mut self) -> io::Result<Ended> {
        while !self.must_stop {
            let timeout = self.serve_children().filter(Duration::is_zero);
            // The guard closes the pipe before its first signal.
            if let Some(status) = self.status
                && !(self.must_stop && self.follows_guard())
            {
                return Ok(Ended::ByItself(status));
            }
            if !self.must_stop {
                self.sleep(timeout.or(self.is_busy.then_some(BUSY_PERIOD)))?;
            }
        }
        self.exits.clear();
        let is_ending = self.tracer.as_ref().and_then(Tracer::early_end).is_some();
        match self.stop {
            StopRules::Ordered(_) if is_ending => self.wait_for_child(),
            StopRules::Ordered(signal) => ordered_stop::run(self, signal).map(Ended::Judged),
            StopRules::ByGuard => self.reap_all(),
            StopRules::Old(stop) => stop.run(self),
        }
    }

    /// Lets init report the exit of a program for whose end the tracer has closed the pipe.
    fn wait_for_child(&mut self) -> io::Result<Ended> {
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            let timeout = self.serve_children();
            if let Some(status) = self.status {
                return Ok(Ended::ByItself(status));
            }
            let left = deadline.checked_duration_since(Instant::now());
            let Some(timeout) = timeout.zip(left).map(|(timeout, left)| timeout.min(left)) else {
                return Ok(Ended::Killed);
            };
            self.sleep(Some(timeout))?;
        }
    }

    fn follows_guard(&self) -> bool {
        matches!(self.stop, StopRules::ByGuard)
    }

    fn reap_all(&mut self) -> io::Result<Ended> {
        while let Some(timeout) = self.serve_children() {
            self.exits.clear();
            self.sleep(Some(timeout))?;
        }
        Ok(Ended::Judged(Stopped::Clean))
    }

    /// Returns how long the program may take to exit.
    pub(super) fn grace(&self) -> Duration {
        Duration::from_millis(self.grace_ms)
    }

    /// Whether the program has got more time than usual, because its files are kept.
    pub(super) fn is_saving(&self) -> bool {
        self.grace_ms > GRACE_MS
    }

    /// Tells a child that is init to stop the program.
    pub(super) fn pass_stop_on(&mut self) {
        self.tell_child(GuardMessage::Save { grace_ms: self.grace_ms });
        self.child.stdin = None;
    }

    /// Handles the descendants that have stopped or exited. Returns how long this process may
    /// sleep, or `None` if no descendant is left.
    pub(super) fn serve_children(&mut self) -> Option<Duration> {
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
        if self.must_stop {
            self.exits.push((id.as_raw_pid(), status));
        }
    }

    pub(super) fn sleep(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        let pipe = stdin();
        let readable = PollFlags::POLLIN;
        let of_pipe = if self.is_busy { PollFlags::empty() } else { readable };
        let until_sample = self.tracer.as_mut().and_then(Tracer::watch_memory);
        let timeout = timeout.into_iter().chain(until_sample).min();
        let orders = self.tracer.as_mut().and_then(Tracer::prepare_sleep);
        let of_orders = if orders.is_some() { readable } else { PollFlags::empty() };
        let mut sources = [
            PollFd::new(self.signals.as_fd(), readable),
            PollFd::new(orders.unwrap_or(self.signals.as_fd()), of_orders),
            PollFd::new(pipe.as_fd(), of_pipe),
        ];
        // A closed pipe is always ready.
        let count = if self.must_stop { 2 } else { 3 };
        let timeout = timeout.and_then(|it| it.try_into().ok()).unwrap_or(PollTimeout::NONE);
        let is_quiet = match poll(&mut sources[..count], timeout) {
            Err(nix::Error::EINTR) => true,
            ready => ready? == 0,
        };
        let [has_signal, has_order, has_input] = sources.map(|it| it.any() == Some(true));
        if has_signal && let Some(signal) = self.signals.read_signal()? {
            self.must_stop |= signal.ssi_signo != SIGCHLD as u32 && !self.follows_guard();
        }
        self.is_busy &= !is_quiet;
        if has_input || is_quiet {
            self.read_messages();
        }
        if has_order && let Some(tracer) = &mut self.tracer {
            tracer.serve_order();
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
