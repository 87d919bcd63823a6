//! The two `ptrace` requests that no crate offers as a safe call with every signal.

#![allow(unsafe_code, reason = "`nix` lacks real-time signals and `PTRACE_LISTEN`")]

use libc::c_void;
use std::{io, ptr};

/// Where a restarted thread stops next, besides at its events and signals.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Resume {
    /// Nowhere else.
    Continue,
    /// At the end of its system call.
    Syscall,
}

/// Restarts a stopped thread, and delivers `signal` to it unless that is 0.
pub fn resume(thread: i32, how: Resume, signal: i32) -> io::Result<()> {
    let request = match how {
        Resume::Continue => libc::PTRACE_CONT,
        Resume::Syscall => libc::PTRACE_SYSCALL,
    };
    let signal = ptr::without_provenance_mut::<c_void>(signal.cast_unsigned() as usize);
    // SAFETY: these requests read and write no memory of the caller. The signal is a number.
    check(unsafe { libc::ptrace(request, thread, ptr::null_mut::<c_void>(), signal) })
}

/// Leaves a thread in its group stop until it gets `SIGCONT`.
pub fn listen(thread: i32) -> io::Result<()> {
    let none = ptr::null_mut::<c_void>();
    // SAFETY: this request reads and writes no memory of the caller.
    check(unsafe { libc::ptrace(libc::PTRACE_LISTEN, thread, none, none) })
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
