//! Gives a signal to the thread that would get it without a tracer.
//!
//! Linux wakes a process's first thread for a signal. But a `SIGCONT` makes all traced threads stop
//! for their tracer, and any of them may then take the waiting signal. Python, for example, runs
//! its handlers only in the first thread, which would sleep on.

use super::{family::Family, thread::Thread};
use crate::{descendants::stat_word, process_status::SignalSet};
use nix::{sys::ptrace, unistd::Pid};
use quorate_system::ptrace::{sender_of, signal_first_thread};
use std::collections::BTreeMap;

/// Sending one of these again would affect all threads. Real-time signals are not passed on either.
const JOB_CONTROL: [i32; 4] = [libc::SIGCONT, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];
const REAL_TIME_MIN: i32 = 32;

#[derive(Default)]
pub(super) struct Signals {
    /// The original of each signal that is on its way to a first thread.
    passed: BTreeMap<(Thread, i32), libc::siginfo_t>,
}

impl Signals {
    /// Looks at a thread that has stopped with a signal. Returns the one that it gets, or 0.
    pub(super) fn on_signal(&mut self, thread: Thread, signal: i32, family: &mut Family) -> i32 {
        if self.take_over(thread, signal, family) == Some(true) { 0 } else { signal }
    }

    /// Returns whether another thread gets the signal.
    fn take_over(&mut self, thread: Thread, signal: i32, family: &mut Family) -> Option<bool> {
        let details = ptrace::getsiginfo(thread.0).ok()?;
        let sender = sender_of(&details)?;
        if details.si_code == libc::SI_TKILL {
            let original = self.passed.remove(&(thread, signal))?;
            return ptrace::setsiginfo(thread.0, &original).ok().and(Some(false));
        }
        let process = family.process_of(thread)?;
        let first = Thread(Pid::from_raw(process));
        if let Some(member) = family.members.get_mut(&process)
            && member.is_server
            && sender != 0
            && first.seen_id() != Some(sender as u64)
        {
            member.received |= 1 << signal;
        }
        let is_plain = signal < REAL_TIME_MIN && !JOB_CONTROL.contains(&signal);
        if thread == first
            || details.si_code != libc::SI_USER
            || !is_plain
            || !awaits(first, signal)
        {
            return Some(false);
        }
        signal_first_thread(process, signal).ok()?;
        self.passed.insert((first, signal), details);
        Some(true)
    }

    pub(super) fn forget(&mut self, ended: Thread) {
        self.passed.retain(|(thread, _signal), _original| *thread != ended);
    }
}

/// Whether a first thread lives, and would run a handler for a signal now.
fn awaits(first: Thread, signal: i32) -> bool {
    let status = first.status();
    let state = stat_word(&format!("/proc/{}/stat", first.0), 0);
    state.is_some_and(|state| state != "Z")
        && status.has(SignalSet::Caught, signal)
        && status.lacks(SignalSet::Blocked, signal)
}
