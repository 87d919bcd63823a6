//! Lets an image's entrypoint end like any other process, although it is process 1.
//!
//! | the kernel | remedy |
//! |---|---|
//! | kills all others, unsaved, when it exits | During a stop, it becomes the reaper instead. |
//! | ignores its signals without a handler | During a stop, a signal to stop counts as its end. |
//! | repeats its faults forever, if it is traced | A fault without a handler always ends it. |
//!
//! The reaper closes all descriptors, and waits until it has no child. Merely holding the process
//! at its exit would keep its sockets open, and a database waits for those.

use super::{SystemCall, stopping::STOP_SIGNALS, thread::Thread};
use crate::{descendants::is_fatal_by_default, exits::FAULTS, process_status::SignalSet};
use nix::sys::ptrace;
use quorate_version::rules::mechanism::REAPER_PATH;
use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

/// This replaces the start of the program's own code, which never runs again.
const STUB: [&[u8]; 4] = [
    b"\x0f\x05",       // syscall
    b"\xb8\xe7\0\0\0", // mov eax, SYS_exit_group
    b"\x0f\x05",       // syscall
    &[0xcc; 7],        // int3
];

/// Where a thread is once the reaper has failed to start.
const STUB_EXIT_AT: u64 = 9;

/// The path takes the place of the random bytes that every process gets.
const _: () = assert!(REAPER_PATH.len() < 16);

#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
enum Phase {
    /// It is a copy of init.
    #[default]
    Forked,
    /// It runs our binary, and builds the sandbox.
    Confining,
    Running,
    /// It has ended, and one of its threads is about to start the reaper.
    Retiring,
    Reaping,
}

/// What a signal does to process 1.
pub(super) enum Effect {
    /// Nothing but what the kernel does.
    Usual,
    /// It counts as its end during a stop.
    Retires(ExitStatus),
    /// It ends the whole program.
    Ends(ExitStatus),
}

#[derive(Default)]
pub(super) struct ProcessOne {
    phase: Phase,
    /// The address of its code.
    entry: u64,
    /// The entry of its auxiliary vector that names its random bytes, and those.
    random_entry: u64,
    random_bytes: u64,
}

impl ProcessOne {
    /// Follows an `exec`. Returns whether that starts code of the image.
    pub(super) fn on_exec(&mut self) -> bool {
        self.phase = match self.phase {
            Phase::Forked => Phase::Confining,
            Phase::Confining | Phase::Running => Phase::Running,
            Phase::Retiring | Phase::Reaping => Phase::Reaping,
        };
        self.phase == Phase::Running
    }

    /// Notes an entry of its new auxiliary vector.
    pub(super) fn on_entry(&mut self, at: u64, [kind, value]: [u64; 2]) {
        if kind == libc::AT_ENTRY {
            self.entry = value;
        } else if kind == libc::AT_RANDOM {
            self.random_entry = at;
            self.random_bytes = value;
        }
    }

    pub(super) fn is_reaping(&self) -> bool {
        self.phase == Phase::Reaping
    }

    fn has_own_code(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Retiring)
    }

    /// Returns its status, if one of its threads makes this call to end it.
    pub(super) fn status_of(&self, call: &SystemCall) -> Option<ExitStatus> {
        if call.number != libc::SYS_exit_group || !self.has_own_code() {
            return None;
        }
        let is_in_stub = ptrace::getregs(call.thread.0).ok()?.rip == self.entry + STUB_EXIT_AT;
        let has_no_reaper = is_in_stub && self.phase == Phase::Retiring;
        (!has_no_reaper).then(|| ExitStatus::from_raw((call.arguments[0] as i32 & 0xff) << 8))
    }

    /// Looks at a signal that one of its threads is about to get. During a stop, the image's own
    /// `stop_signal` is given.
    pub(super) fn effect_of(
        &self,
        thread: Thread,
        signal: i32,
        stop_signal: Option<i32>,
    ) -> Effect {
        let is_asked = stop_signal
            .is_some_and(|own| signal == own || STOP_SIGNALS.contains(&signal))
            && is_fatal_by_default(signal);
        let is_machines = [libc::SIGBUS, libc::SIGXFSZ].contains(&signal);
        if !self.has_own_code() || !(is_asked || is_machines || FAULTS.contains(&signal)) {
            return Effect::Usual;
        }
        let status = thread.status();
        if !status.lacks(SignalSet::Caught, signal) || !status.lacks(SignalSet::Ignored, signal) {
            Effect::Usual
        } else if stop_signal.is_some() && !is_machines {
            Effect::Retires(ExitStatus::from_raw(signal))
        } else {
            Effect::Ends(ExitStatus::from_raw(signal))
        }
    }

    /// Makes a stopped thread start the reaper. That ends the process's other threads.
    pub(super) fn retire(&mut self, thread: Thread) -> Option<()> {
        thread.patch(self.entry, &STUB.concat())?;
        thread.write(self.random_bytes, &[REAPER_PATH.as_bytes(), b"\0"].concat())?;
        thread.write_words(self.random_entry, [self.random_bytes, 0])?;
        let registers = libc::user_regs_struct {
            rip: self.entry,
            // The thread's own call is skipped, and no signal restarts it.
            orig_rax: u64::MAX,
            rax: libc::SYS_execve.cast_unsigned(),
            rdi: self.random_bytes,
            rsi: self.random_entry,
            rdx: self.random_entry + 8,
            ..ptrace::getregs(thread.0).ok()?
        };
        ptrace::setregs(thread.0, registers).ok()?;
        self.phase = Phase::Retiring;
        Some(())
    }
}
