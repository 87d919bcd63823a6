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

/// The signal of a timer that a process has made with `timer_create`.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TimerSignal {
    /// Its number.
    pub signal: i32,
    /// The value that it carries.
    pub value: u64,
    /// The thread that gets it, if not any may.
    pub thread: Option<i32>,
}

impl TimerSignal {
    /// Sends it as the kernel would for the timer `id`, which has missed `overruns` turns.
    pub fn send(self, process: i32, id: i32, overruns: i32) -> io::Result<()> {
        let Self { signal, value, thread } = self;
        let fields =
            [signal, 0, libc::SI_TIMER, 0, id, overruns, value as i32, (value >> 32) as i32];
        let mut info = [0; size_of::<libc::siginfo_t>() / size_of::<i32>()];
        info[..fields.len()].copy_from_slice(&fields);
        let info = info.as_ptr();
        // SAFETY: the kernel only reads `info`, which has the size of a `siginfo_t`.
        check(unsafe {
            match thread {
                Some(id) => libc::syscall(libc::SYS_rt_tgsigqueueinfo, process, id, signal, info),
                None => libc::syscall(libc::SYS_rt_sigqueueinfo, process, signal, info),
            }
        })
    }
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
