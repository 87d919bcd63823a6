//! Stops a program as the editions before 4 do. Their logs replay through this, so it never changes.
//!
//! A stop is clean if the program still ran when it began, and every process that init then reaps
//! ends as `SIGTERM` or an image's own signal asks. Earlier zombies do not count, and neither do
//! children that their own parent reaps: the workers of healthy servers often exit with errors.

use super::supervisor::{Ended, Supervisor};
use crate::program::{
    descendants::{children, group_of, has_signal, process_tree, stat_word},
    parent_of,
};
use libc::{SIGINT, SIGKILL, SIGTERM};
use rustix::process::{Pid, Signal, getpid, kill_current_process_group, kill_process};
use std::{
    collections::BTreeSet,
    fs, io,
    os::unix::process::ExitStatusExt as _,
    process::ExitStatus,
    thread::sleep,
    time::{Duration, Instant},
};

/// How long a process without a handler may take to end after its signal.
const DEATH_TIMEOUT: Duration = Duration::from_millis(500);

/// How a supervised command is stopped.
#[derive(Clone, Copy, Default)]
pub(crate) struct OldStop {
    /// Extends the descendants' time to exit.
    pub(crate) extra_grace: Duration,
    /// Whether processes in other groups get `SIGTERM` too.
    pub(crate) signals_daemons: bool,
    /// The signal that the command gets alone. The others get `SIGTERM` once it has exited.
    pub(crate) first_signal: Option<i32>,
    /// Whether the command is the program itself, whose exits show whether it has saved.
    pub(crate) is_program: bool,
    /// Whether that program has a tracer.
    pub(crate) is_traced: bool,
}

impl OldStop {
    pub(super) fn run(self, supervisor: &mut Supervisor) -> io::Result<Ended> {
        supervisor.pass_stop_on();
        let deadline = Instant::now() + supervisor.grace() + self.extra_grace;
        let mut exits =
            self.is_program.then(|| ExitCheck::begin(self.is_traced, self.first_signal));
        let child = Pid::from_child(&supervisor.child);
        if exits.as_ref().is_some_and(|exits| exits.is_earlier(child.as_raw_pid())) {
            return supervisor.child.wait().map(Ended::ByItself);
        }
        let mut serve = |supervisor: &mut Supervisor| {
            let timeout = supervisor.serve_children();
            for (id, status) in supervisor.exits.drain(..) {
                exits.iter_mut().for_each(|exits| exits.on_exit(id, status));
            }
            timeout
        };
        if let Some(signal) = self.first_signal.and_then(Signal::from_named_raw) {
            let _ = kill_process(child, signal);
            while let Some(timeout) = serve(supervisor)
                && supervisor.status.is_none()
            {
                let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                    return Ok(Ended::Killed);
                };
                supervisor.sleep(Some(timeout.min(left)))?;
            }
            terminate_parents(&descendants());
        }
        let _ = kill_current_process_group(Signal::TERM);
        let mut signalled = BTreeSet::new();
        while let Some(timeout) = serve(supervisor) {
            if self.signals_daemons {
                terminate_daemons(&mut signalled);
            }
            let Some(left) = deadline.checked_duration_since(Instant::now()) else {
                return Ok(Ended::Killed);
            };
            supervisor.sleep(Some(timeout.min(left)))?;
        }
        let failure = exits.and_then(|exits| exits.failure).map(Ended::Failed);
        Ok(failure.or(supervisor.status.map(Ended::OnRequest)).unwrap_or(Ended::Killed))
    }
}

/// Watches the exits of this process's descendants during a stop.
struct ExitCheck {
    zombies: BTreeSet<i32>,
    /// The tracer tells a kill by the program from one by its machine.
    is_traced: bool,
    first_signal: Option<i32>,
    failure: Option<ExitStatus>,
}

impl ExitCheck {
    /// Begins a stop, before the program's group gets `SIGTERM`, or its first process a signal.
    fn begin(is_traced: bool, first_signal: Option<i32>) -> Self {
        let descendants = descendants();
        let zombies = descendants.iter().copied().filter(|id| has_ended(*id)).collect();
        if first_signal.is_none() {
            terminate_parents(&descendants);
        }
        Self { zombies, is_traced, first_signal, failure: None }
    }

    /// Whether a process had ended before the stop.
    fn is_earlier(&self, id: i32) -> bool {
        self.zombies.contains(&id)
    }

    /// Takes the status of a process that this one has reaped.
    fn on_exit(&mut self, id: i32, status: ExitStatus) {
        let is_asked = self.first_signal.is_some() && signal_of(status) == self.first_signal;
        if !self.zombies.remove(&id) && !is_asked && !is_clean(status, self.is_traced) {
            self.failure.get_or_insert(status);
        }
    }
}

fn descendants() -> Vec<i32> {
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
fn terminate_parents(descendants: &[i32]) {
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

/// Sends `SIGTERM` to the children that have left this process's group, once no other child is
/// left. So a database outlives its client. `signalled` holds those that got it before.
fn terminate_daemons(signalled: &mut BTreeSet<i32>) {
    let (own_group, children) = (group_of(getpid().as_raw_pid()), children());
    if children.iter().all(|it| group_of(*it) != own_group) {
        for child in
            children.into_iter().filter(|it| signalled.insert(*it)).filter_map(Pid::from_raw)
        {
            // A child that cannot be signalled is killed after its time.
            let _ = kill_process(child, Signal::TERM);
        }
    }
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
