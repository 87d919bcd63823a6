//! What a tracer needs, and no crate offers as a safe call with every signal.

#![allow(unsafe_code, reason = "`nix` lacks real-time signals, `PTRACE_LISTEN` and `tgkill`")]

use libc::c_void;
use std::{io, num::NonZeroU32, ptr};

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

/// Sends a signal to a process's first thread. With 0, it only checks that this id is such a one.
pub fn signal_first_thread(process: i32, signal: i32) -> io::Result<()> {
    // SAFETY: this call takes only numbers.
    check(unsafe { libc::syscall(libc::SYS_tgkill, process, process, signal) })
}

/// Sends a signal to a process.
pub fn signal_process(process: NonZeroU32, signal: i32) -> io::Result<()> {
    let process = i32::try_from(process.get()).map_err(io::Error::other)?;
    // SAFETY: this call takes only numbers.
    check(unsafe { libc::kill(process, signal) }.into())
}

/// Returns the process that has sent a signal, as its receiver sees it, unless the kernel has.
#[must_use]
pub fn sender_of(signal: &libc::siginfo_t) -> Option<i32> {
    let is_sent = [libc::SI_USER, libc::SI_TKILL, libc::SI_QUEUE].contains(&signal.si_code);
    // SAFETY: the union is plain numbers, and with these codes it begins with the sender.
    is_sent.then(|| unsafe { signal.si_pid() })
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result == -1 { Err(io::Error::last_os_error()) } else { Ok(()) }
}
