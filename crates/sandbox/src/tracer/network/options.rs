//! Prepares one of the program's sockets for a call.
//!
//! A service unit or a container forbids taking a copy of the socket. So the program's thread makes
//! the preparing call itself, and then repeats its own.

use crate::{listener::LOOPBACK_DEVICE, tracer::thread::Thread};
use nix::sys::ptrace;

/// `libc` lacks these options on some targets. Since Linux 5.7, the first needs no privilege.
const SO_BINDTOIFINDEX: i32 = 62;
const SO_ATTACH_REUSEPORT_CBPF: i32 = 51;

#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum Preparation {
    /// No other machine reaches the socket. Its address stays, because a program can show that in
    /// a response. Only a privileged process could remove this again.
    Loopback,
    /// The kernel holds back no small packets, during which all threads would seem to rest.
    NoDelay,
    /// It gets this port on all addresses, unless it has one.
    Port { port: u16, is_ipv6: bool },
    /// It listens, with this backlog.
    Listen(u64),
    /// If it shares its port, the first socket of that group gets every connection.
    FirstOfGroup,
}

impl Preparation {
    fn word_count(self) -> usize {
        match self {
            Self::Loopback | Self::NoDelay | Self::Listen(_) => 1,
            Self::Port { .. } | Self::FirstOfGroup => 3,
        }
    }

    /// Returns its call, the arguments after the socket, and the words that must be at `at`.
    fn call(self, at: u64) -> (libc::c_long, [u64; 4], Vec<u64>) {
        let set = |level: i32, name: i32, length, words| {
            (libc::SYS_setsockopt, [level as u64, name as u64, at, length], words)
        };
        match self {
            Self::Loopback => {
                set(libc::SOL_SOCKET, SO_BINDTOIFINDEX, 4, vec![LOOPBACK_DEVICE.into()])
            }
            Self::NoDelay => set(libc::IPPROTO_TCP, libc::TCP_NODELAY, 4, vec![1]),
            Self::Port { port, is_ipv6 } => {
                let family = if is_ipv6 { libc::AF_INET6 } else { libc::AF_INET };
                let start = family as u64 | u64::from(port.to_be()) << 16;
                (libc::SYS_bind, [at, 24, 0, 0], vec![start, 0, 0])
            }
            Self::Listen(backlog) => (libc::SYS_listen, [backlog, 0, 0, 0], Vec::new()),
            Self::FirstOfGroup => {
                // A filter's length and address, and its one instruction, which returns 0.
                let filter = vec![1, at + 16, (libc::BPF_RET | libc::BPF_K).into()];
                set(libc::SOL_SOCKET, SO_ATTACH_REUSEPORT_CBPF, 16, filter)
            }
        }
    }
}

/// A call of the program that waits while its thread makes another.
pub(in crate::tracer) struct PostponedCall {
    pub(super) preparation: Preparation,
    registers: libc::user_regs_struct,
    /// The place in the stack that the other call uses, and what it held before.
    at: u64,
    bytes: Vec<u8>,
}

impl PostponedCall {
    /// Replaces the call at whose start the thread has stopped. Its first argument is the socket.
    pub(super) fn after(thread: Thread, preparation: Preparation) -> Option<Self> {
        let registers = ptrace::getregs(thread.0).ok()?;
        let (at, bytes) = thread.borrow(registers.rsp, 8 * preparation.word_count())?;
        let (number, [rsi, rdx, r10, r8], words) = preparation.call(at);
        thread.write(at, &Vec::from_iter(words.into_iter().flat_map(u64::to_ne_bytes)))?;
        let orig_rax = number.cast_unsigned();
        let injected = libc::user_regs_struct { orig_rax, rsi, rdx, r10, r8, ..registers };
        ptrace::setregs(thread.0, injected).ok()?;
        Some(Self { preparation, registers, at, bytes })
    }

    pub(super) fn socket(&self) -> u64 {
        self.registers.rdi
    }

    /// Moves the thread back to the instruction that made the call.
    pub(super) fn repeat(&self, thread: Thread) -> Option<()> {
        thread.repeat_call(&self.registers)?;
        thread.write(self.at, &self.bytes)
    }
}
