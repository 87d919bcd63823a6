//! Ties a socket to the loopback device, so that no other machine reaches it.
//!
//! Its address stays as it is, because a program can show that in a response. A service unit or a
//! container forbids taking a copy of the socket, so the program's thread sets the option itself,
//! and then repeats its own call. Only a privileged process could remove the option again.

use super::Thread;
use crate::listener::LOOPBACK_DEVICE;
use nix::sys::ptrace;

/// `libc` lacks this option on some targets. Since Linux 5.7, it needs no privilege.
const SO_BINDTOIFINDEX: u64 = 62;

/// The length of the instruction `syscall`.
const INSTRUCTION_BYTES: u64 = 2;

/// A call of the program that waits while its thread calls `setsockopt` instead.
pub(in crate::program::tracer) struct PostponedCall {
    registers: libc::user_regs_struct,
    /// The word of the stack that holds the option's value, and what it held before.
    at: u64,
    word: [u64; 1],
}

impl PostponedCall {
    /// Replaces the call at whose start the thread has stopped. Its first argument is the socket.
    pub(super) fn tie_first(thread: Thread) -> Option<Self> {
        let registers = ptrace::getregs(thread.0).ok()?;
        // No other thread uses the word below the stack pointer, but its page may not exist yet.
        let (at, word) = [registers.rsp.wrapping_sub(8), registers.rsp]
            .into_iter()
            .find_map(|at| Some((at, thread.read_words(at)?)))?;
        thread.write_words(at, [LOOPBACK_DEVICE.into()])?;
        let injected = libc::user_regs_struct {
            orig_rax: libc::SYS_setsockopt.cast_unsigned(),
            rsi: libc::SOL_SOCKET.cast_unsigned().into(),
            rdx: SO_BINDTOIFINDEX,
            r10: at,
            r8: size_of_val(&LOOPBACK_DEVICE) as u64,
            ..registers
        };
        ptrace::setregs(thread.0, injected).ok()?;
        Some(Self { registers, at, word })
    }

    pub(super) fn socket(&self) -> u64 {
        self.registers.rdi
    }

    /// Moves the thread back to the instruction that made the call.
    pub(super) fn repeat(&self, thread: Thread) -> Option<()> {
        let before_call = libc::user_regs_struct {
            rip: self.registers.rip.wrapping_sub(INSTRUCTION_BYTES),
            rax: self.registers.orig_rax,
            // The thread is in no call now, so a signal must not restart one.
            orig_rax: u64::MAX,
            ..self.registers
        };
        ptrace::setregs(thread.0, before_call).ok()?;
        thread.write_words(self.at, self.word)
    }
}
