//! Judges the exits during a stop, and notes whom the program has told to stop.
//!
//! A stop fails if a keeper ends uncleanly, unless the parent that forked it still runs and reaps
//! it: the workers of healthy servers often exit with errors. That excuses no server that dies by
//! `SIGKILL` or a fault, because supervisors exit with 0 afterwards.

use super::{
    SystemCall, Thread,
    family::{Family, Member},
    kills::{self, Target},
};
use crate::program::{
    Notice,
    descendants::reacts_to,
    exits,
    notices::{Notices, print_line},
    parent_of,
};
use libc::{SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use nix::unistd::Pid;
use std::{collections::BTreeSet, os::unix::process::ExitStatusExt as _, process::ExitStatus};

/// The signals with which one process tells another to stop, besides an image's own.
pub(super) const STOP_SIGNALS: [i32; 3] = [SIGINT, SIGQUIT, SIGTERM];

/// A keeper that has failed, and that its parent may still reap.
struct Failure {
    process: i32,
    parent: i32,
    /// What to print if it counts.
    line: Option<String>,
}

#[derive(Default)]
pub(super) struct Stopping {
    stop_signal: i32,
    /// The processes that the program has told to stop.
    pub(super) signalled: BTreeSet<i32>,
    /// The processes whose descriptors were searched.
    pub(super) searched: BTreeSet<i32>,
    unreaped: Vec<Failure>,
    pub(super) has_failed: bool,
    /// Whether this verdict counts. Otherwise init gives one, and names the process.
    is_judge: bool,
    notices: Notices,
}

impl Stopping {
    pub(super) fn new(stop_signal: i32, is_judge: bool) -> Self {
        Self { stop_signal, is_judge, ..Self::default() }
    }

    /// Watches the calls, because a process that waits for a signal never stops for it.
    pub(super) fn on_call(&mut self, call: &SystemCall, family: &mut Family) -> Option<()> {
        let is_stop = |signal: &i32| STOP_SIGNALS.contains(signal) || *signal == self.stop_signal;
        let signal = kills::signal_of(call).filter(is_stop)?;
        let target = Target::of(call);
        let sender = family.process_of(call.thread)?;
        for process in family.members.keys().copied() {
            let is_spared = matches!(target, Target::All) && process == sender;
            if !is_spared
                && target.includes(Thread(Pid::from_raw(process)))
                && reacts_to(process, signal)
            {
                self.signalled.insert(process);
            }
        }
        Some(())
    }

    /// Excuses the children that a process has reaped. One of its threads is about to end, but its
    /// zombies have no other parent yet.
    pub(super) fn before_exit(&mut self, parent: i32) {
        let is_reaped = |failure: &Failure| {
            failure.parent == parent && parent_of(failure.process) != Some(parent)
        };
        self.unreaped.retain(|failure| !is_reaped(failure));
    }

    /// Takes the status of a process that has ended.
    pub(super) fn on_end(&mut self, process: i32, member: &Member, status: ExitStatus) {
        self.signalled.remove(&process);
        self.searched.remove(&process);
        for failure in self.unreaped.extract_if(.., |failure| failure.parent == process) {
            failure.line.inspect(|line| print_line(line));
            self.has_failed = true;
        }
        if !member.is_keeper || exits::is_clean(status, self.stop_signal) {
            return;
        }
        let mut line = Some(exits::failure_line(&member.name, status, self.stop_signal));
        let is_inexcusable = member.is_server && exits::is_abrupt(status);
        if member.is_server || self.is_judge && member.parent.is_none() {
            line.take().inspect(|line| print_line(line));
        }
        match member.parent {
            Some(parent) if !is_inexcusable => {
                let line = if self.is_judge { line } else { None };
                self.unreaped.push(Failure { process, parent, line });
            }
            _ => self.has_failed = true,
        }
    }

    /// Warns of a process with data that the program has killed itself.
    pub(super) fn warn_of_kill(&mut self, member: &Member, status: ExitStatus) {
        if member.holds_data && status.signal() == Some(SIGKILL) {
            self.notices.print(Notice::KilledAtStop(member.name.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No process has such an id, so it looks reaped.
    const CHILD: i32 = i32::MAX;
    const PARENT: i32 = 7;

    fn fails(child: &Member, status: i32, is_reaped: bool) -> bool {
        let mut stopping = Stopping::new(SIGTERM, true);
        stopping.on_end(CHILD, child, ExitStatus::from_raw(status));
        if is_reaped {
            stopping.before_exit(PARENT);
        }
        stopping.on_end(PARENT, &Member::default(), ExitStatus::default());
        stopping.has_failed
    }

    #[test]
    fn a_keepers_error_fails_the_stop_unless_its_own_parent_reaps_it() {
        let worker = Member { parent: Some(PARENT), is_keeper: true, ..Member::default() };
        let orphan = Member { is_keeper: true, ..Member::default() };
        for status in [1 << 8, 137 << 8, SIGKILL, libc::SIGSEGV] {
            assert!(!fails(&worker, status, true) && fails(&worker, status, false));
            assert!(fails(&orphan, status, true));
            assert!(!fails(&Member::default(), status, false), "it holds no data");
        }
        assert!(!fails(&orphan, SIGTERM, false));
    }

    #[test]
    fn no_parent_excuses_a_server_that_had_no_chance_to_save() {
        let server =
            Member { parent: Some(PARENT), is_keeper: true, is_server: true, ..Member::default() };
        assert!(fails(&server, SIGKILL, true) && fails(&server, libc::SIGABRT, true));
        assert!(!fails(&server, 1 << 8, true));
    }
}
