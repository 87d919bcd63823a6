//! Tells the endings of a process that a stop asks for from those that may have lost data.

use libc::{SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGINT, SIGKILL, SIGSEGV, SIGSYS, SIGTERM, SIGTRAP};
use std::{os::unix::process::ExitStatusExt as _, process::ExitStatus};

/// The signals with which the kernel or the process itself reports a fault.
pub(crate) const FAULTS: [i32; 7] = [SIGABRT, SIGBUS, SIGFPE, SIGILL, SIGSEGV, SIGSYS, SIGTRAP];

/// What is known about a process that runs during a stop.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunningProcess {
    pub(crate) id: i32,
    /// Whether it may hold data, or is an ancestor of one that may.
    pub(crate) is_keeper: bool,
    /// Whether the program has told it to stop.
    pub(crate) is_signalled: bool,
}

/// Why a traced program ends before its stop.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[cfg_attr(not(target_arch = "x86_64"), expect(dead_code))]
pub(crate) enum EarlyEnd {
    /// Its first process exits. Init has the status.
    Exit,
    /// Its first process has had a fault.
    Fault,
    /// One of its servers has crashed.
    Crash,
    /// Its machine has killed one of its processes.
    Loss,
}

/// Shells and Java exit with 128 plus the signal's number.
pub(crate) fn signal_of(status: ExitStatus) -> Option<i32> {
    status.signal().or(status.code().map(|code| code - 128))
}

/// Whether a process has ended as `SIGTERM` or the program's own stop signal asks.
pub(crate) fn is_clean(status: ExitStatus, stop_signal: i32) -> bool {
    let is_asked = |signal| [SIGINT, SIGTERM, stop_signal].contains(&signal);
    status.success() || signal_of(status).is_some_and(is_asked)
}

/// Whether a process had no chance to save.
#[cfg_attr(not(target_arch = "x86_64"), expect(dead_code))]
pub(crate) fn is_abrupt(status: ExitStatus) -> bool {
    status.signal().is_some_and(|signal| signal == SIGKILL || FAULTS.contains(&signal))
}

/// Returns the line of the program's output that names a process which has failed during a stop.
pub(crate) fn failure_line(name: &str, status: ExitStatus, stop_signal: i32) -> String {
    let signal = match nix::sys::signal::Signal::try_from(stop_signal) {
        Ok(named) => named.to_string(),
        Err(_) => format!("signal {stop_signal}"),
    };
    format!("(after {signal}, the process {name:?} ended with {status})")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_endings_that_a_stop_asks_for_are_clean() {
        let exit = |code: i32| ExitStatus::from_raw(code << 8);
        let death = ExitStatus::from_raw;
        for status in [exit(0), exit(130), exit(143), death(SIGTERM), death(SIGINT)] {
            assert!(is_clean(status, SIGTERM), "{status}");
        }
        for status in [exit(1), exit(15), exit(137), exit(139), death(SIGABRT), death(SIGKILL)] {
            assert!(!is_clean(status, SIGTERM), "{status}");
        }
        for status in [exit(131), death(libc::SIGQUIT)] {
            assert!(is_clean(status, libc::SIGQUIT) && !is_clean(status, SIGTERM), "{status}");
        }
    }

    #[test]
    fn a_failure_names_the_process_and_the_real_signal() {
        let line = failure_line("nginx", ExitStatus::from_raw(1 << 8), libc::SIGQUIT);
        assert_eq!(line, "(after SIGQUIT, the process \"nginx\" ended with exit status: 1)");
    }
}
