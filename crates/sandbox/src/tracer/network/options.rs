//! Sets an option on one of the program's sockets.
//!
//! A service unit or a container forbids taking a copy of the socket. So the program's thread sets
//! the option itself, and then repeats its own call.

use crate::{listener::LOOPBACK_DEVICE, tracer::thread::Thread};
use nix::sys::ptrace;

/// `libc` lacks this option on some targets. Since Linux 5.7, it needs no privilege.
const SO_BINDTOIFINDEX: u32 = 62;

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum SocketOption {
    /// No other machine reaches the socket. Its address stays, because a program can show that in
    /// a response. Only a privileged process could remove this again.
    Loopback,
    /// The kernel holds back no small packets, during which all threads would seem to rest.
    NoDelay,
}

impl SocketOption {
    /// Returns its level, its name and its value.
    fn arguments(self) -> [u32; 3] {
        match self {
            Self::Loopback => [libc::SOL_SOCKET.cast_unsigned(), SO_BINDTOIFINDEX, LOOPBACK_DEVICE],
            Self::NoDelay => {
                [libc::IPPROTO_TCP.cast_unsigned(), libc::TCP_NODELAY.cast_unsigned(), 1]
            }
        }
    }
}

/// A call of the program that waits while its thread calls `setsockopt` instead.
pub(in crate::tracer) struct PostponedCall {
    pub(super) option: SocketOption,
    registers: libc::user_regs_struct,
    /// The word of the stack that holds the option's value, and what it held before.
    at: u64,
    word: [u64; 1],
}

impl PostponedCall {
    /// Replaces the call at whose start the thread has stopped. Its first argument is the socket.
    pub(super) fn set_first(thread: Thread, option: SocketOption) -> Option<Self> {
        let [level, name, value] = option.arguments();
        let registers = ptrace::getregs(thread.0).ok()?;
        let (at, word) = thread.borrow_word(registers.rsp)?;
        thread.write_words(at, [value.into()])?;
        let injected = libc::user_regs_struct {
            orig_rax: libc::SYS_setsockopt.cast_unsigned(),
            rsi: level.into(),
            rdx: name.into(),
            r10: at,
            r8: size_of_val(&value) as u64,
            ..registers
        };
        ptrace::setregs(thread.0, injected).ok()?;
        Some(Self { option, registers, at, word })
    }

    pub(super) fn socket(&self) -> u64 {
        self.registers.rdi
    }

    /// Moves the thread back to the instruction that made the call.
    pub(super) fn repeat(&self, thread: Thread) -> Option<()> {
        thread.repeat_call(&self.registers)?;
        thread.write_words(self.at, self.word)
    }
}
