//! Decides whether a program that was asked to stop has saved its state.
//!
//! A stop is clean if the program still ran when it began, and every process that init then reaps
//! ends as `SIGTERM` or an image's own signal asks. Earlier zombies do not count, and neither do
//! children that their own parent reaps: the workers of healthy servers often exit with errors.

use crate::program::{
    descendants::{group_of, has_signal, process_tree, stat_word},
    parent_of,
};
use libc::{SIGINT, SIGKILL, SIGTERM};
use rustix::process::{Pid, Signal, getpid, kill_process};
use std::{
    collections::BTreeSet,
    fs,
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    thread::sleep,
    time::{Duration, Instant},
};

/// How long a process without a handler may take to end after its signal.
const DEATH_TIMEOUT: Duration = Duration::from_millis(500);

/// How a program has ended. Init exits with this number, and the guard writes it to the lock file.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Stopped {
    /// It exited in time, and without an error.
    Clean = 0,
    /// It had to be killed.
    Killed = 1,
    /// One of its processes ended with an error after the signal.
    Failed = 10,
    /// It had ended before it got the signal.
    Earlier = 11,
    /// Its machine has killed one of its processes.
    Lost = 12,
}

impl Stopped {
    /// Any other number counts as a kill.
    pub(crate) fn from_number(number: i32) -> Self {
        let known = [Self::Clean, Self::Failed, Self::Earlier, Self::Lost];
        known.into_iter().find(|stopped| *stopped as i32 == number).unwrap_or(Self::Killed)
    }
}

/// Watches the exits of this process's descendants during a stop.
pub(crate) struct ExitCheck {
    zombies: BTreeSet<i32>,
    /// The tracer tells a kill by the program from one by its machine.
    is_traced: bool,
    first_signal: Option<i32>,
    pub(crate) failure: Option<ExitStatus>,
}

impl ExitCheck {
    /// Begins a stop, before the program's group gets `SIGTERM`, or its first process a signal.
    pub(crate) fn begin(is_traced: bool, first_signal: Option<i32>) -> Self {
        let descendants = descendants();
        let zombies = descendants.iter().copied().filter(|id| has_ended(*id)).collect();
        if first_signal.is_none() {
            terminate_parents(&descendants);
        }
        Self { zombies, is_traced, first_signal, failure: None }
    }

    /// Whether a process had ended before the stop.
    pub(crate) fn is_earlier(&self, id: i32) -> bool {
        self.zombies.contains(&id)
    }

    /// Takes the status of a process that this one has reaped.
    pub(crate) fn on_exit(&mut self, id: i32, status: ExitStatus) {
        let is_asked = self.first_signal.is_some() && signal_of(status) == self.first_signal;
        if !self.zombies.remove(&id) && !is_asked && !is_clean(status, self.is_traced) {
            self.failure.get_or_insert(status);
        }
    }
}

pub(crate) fn descendants() -> Vec<i32> {
    process_tree(getpid().as_raw_pid()).split_off(1)
}

/// Shells and Java exit with 128 plus the signal's number.
fn signal_of(status: ExitStatus) -> Option<i32> {
    status.signal().or(status.code().map(|code| code - 128))
}

fn is_clean(status: ExitStatus, is_traced: bool) -> bool {
    let signal = signal_of(status);
    status.success()
        || matches!(signal, Some(SIGINT | SIGTERM))
        || is_traced && signal == Some(SIGKILL)
}

/// Ends the parents that the group's signal would end at once, such as shells. On a busy machine,
/// one of them could otherwise still reap a child that has failed, and hide that.
pub(crate) fn terminate_parents(descendants: &[i32]) {
    let own_group = group_of(getpid().as_raw_pid());
    let parents = BTreeSet::from_iter(descendants.iter().filter_map(|id| parent_of(*id)));
    let mut ending = descendants.to_vec();
    ending.retain(|id| parents.contains(id) && group_of(*id) == own_group && dies_of_sigterm(*id));
    for process in ending.iter().copied().filter_map(Pid::from_raw) {
        // The process may have exited.
        let _ = kill_process(process, Signal::TERM);
    }
    let deadline = Instant::now() + DEATH_TIMEOUT;
    while !ending.iter().all(|id| has_ended(*id)) && Instant::now() < deadline {
        sleep(Duration::from_millis(1));
    }
}

/// Whether a process neither handles, ignores nor blocks that signal.
fn dies_of_sigterm(id: i32) -> bool {
    let status = fs::read(format!("/proc/{id}/status")).unwrap_or_default();
    ["SigCgt:", "SigIgn:", "SigBlk:"]
        .iter()
        .all(|label| has_signal(&status, label, SIGTERM) == Some(false))
}

/// A process whose first thread has exited is shown as a zombie too, so its threads are counted.
fn has_ended(id: i32) -> bool {
    let column = |column| stat_word(&format!("/proc/{id}/stat"), column);
    column(0).is_none_or(|state| state == "Z" && column(17).is_none_or(|threads| threads == "1"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_endings_that_sigterm_asks_for_are_clean() {
        let exit = |code: i32| ExitStatus::from_raw(code << 8);
        for is_traced in [false, true] {
            let clean = [exit(0), exit(130), exit(143), ExitStatus::from_raw(SIGTERM)];
            assert_eq!(clean.map(|status| is_clean(status, is_traced)), [true; 4]);
            let failed = [exit(1), exit(15), exit(139), ExitStatus::from_raw(libc::SIGABRT)];
            assert_eq!(failed.map(|status| is_clean(status, is_traced)), [false; 4]);
            let killed = [exit(137), ExitStatus::from_raw(SIGKILL)];
            assert_eq!(killed.map(|status| is_clean(status, is_traced)), [is_traced; 2]);
        }
    }

    #[test]
    fn an_end_by_the_own_signal_of_an_image_is_clean() {
        for status in [libc::SIGQUIT, (128 + libc::SIGQUIT) << 8].map(ExitStatus::from_raw) {
            let failures = [Some(libc::SIGQUIT), None].map(|first_signal| {
                let mut check =
                    ExitCheck { zombies: [].into(), is_traced: true, first_signal, failure: None };
                check.on_exit(7, status);
                check.failure
            });
            assert_eq!(failures, [None, Some(status)]);
        }
    }

    #[test]
    fn an_earlier_zombie_is_no_failure() {
        let mut check =
            ExitCheck { zombies: [7].into(), is_traced: true, first_signal: None, failure: None };
        let failed = ExitStatus::from_raw(1 << 8);
        check.on_exit(7, failed);
        assert_eq!(check.failure, None);
        check.on_exit(8, failed);
        assert_eq!(check.failure, Some(failed));
    }
}
