//! Judges the exits during a stop, and notes whom the program has told to stop.
//!
//! A stop fails if a keeper ends uncleanly, unless the parent that forked it still runs and reaps
//! it: the workers of healthy servers often exit with errors. That excuses no server that dies by
//! `SIGKILL` or a fault, because supervisors exit with 0 afterwards.
//!
//! A wrapper that holds no data, and exits before a child that may, cannot know whether that saves.
//! Yarn exits with 1 then. So only the child is judged.

use super::{
    SystemCall,
    family::{Family, Member},
    kills::{self, Target},
    thread::Thread,
};
use crate::{
    descendants::{parent_of, reacts_to},
    exits,
    notices::{Notice, Notices, print_line},
};
use libc::{SIGINT, SIGKILL, SIGQUIT, SIGTERM};
use nix::unistd::Pid;
use std::{collections::BTreeSet, os::unix::process::ExitStatusExt as _, process::ExitStatus};

/// The signals with which one process tells another to stop, besides an image's own.
pub(super) const STOP_SIGNALS: [i32; 3] = [SIGINT, SIGQUIT, SIGTERM];

/// A keeper that has ended, and that its parent may still reap.
struct Zombie {
    process: i32,
    parent: i32,
    has_failed: bool,
    /// What to print if its failure counts.
    line: Option<String>,
}

#[derive(Default)]
pub(super) struct Stopping {
    stop_signal: i32,
    /// The processes that the program has told to stop.
    pub(super) signalled: BTreeSet<i32>,
    /// The processes whose descriptors were searched.
    pub(super) searched: BTreeSet<i32>,
    unreaped: Vec<Zombie>,
    /// The processes that have reaped a keeper's failure, which their own exit code may pass on.
    informed: BTreeSet<i32>,
    pub(super) has_failed: bool,
    /// Whether a keeper has died of a signal that was not asked for, or has reported such a death.
    pub(super) has_death: bool,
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
        let is_reaped = |zombie: &mut Zombie| {
            zombie.parent == parent && parent_of(zombie.process) != Some(parent)
        };
        for _failure in self.unreaped.extract_if(.., is_reaped).filter(|zombie| zombie.has_failed) {
            self.informed.insert(parent);
        }
    }

    /// Takes the status of a process that has ended.
    pub(super) fn on_end(&mut self, process: i32, member: &Member, status: ExitStatus) {
        self.signalled.remove(&process);
        self.searched.remove(&process);
        let mut leaves_keeper = member.leaves_keeper;
        for zombie in self.unreaped.extract_if(.., |zombie| zombie.parent == process) {
            zombie.line.inspect(|line| print_line(line));
            self.has_failed |= zombie.has_failed;
            leaves_keeper = true;
        }
        let is_uninformed = !self.informed.remove(&process) && !member.holds_data;
        let is_excused = leaves_keeper && is_uninformed && status.code().is_some();
        if !member.is_keeper {
            return;
        }
        if is_excused || exits::is_clean(status, self.stop_signal) {
            let zombie = |parent| Zombie { process, parent, has_failed: false, line: None };
            return self.unreaped.extend(member.parent.map(zombie));
        }
        let is_fatal = |signal| signal == SIGKILL || exits::FAULTS.contains(&signal);
        self.has_death |=
            status.signal().is_some() || exits::signal_of(status).is_some_and(is_fatal);
        let mut line = Some(exits::failure_line(&member.name, status, self.stop_signal));
        let is_inexcusable = member.is_server && exits::is_abrupt(status);
        if member.is_server || self.is_judge && member.parent.is_none() {
            line.take().inspect(|line| print_line(line));
        }
        match member.parent {
            Some(parent) if !is_inexcusable => {
                let line = if self.is_judge { line } else { None };
                self.unreaped.push(Zombie { process, parent, has_failed: true, line });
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
    fn a_wrappers_error_counts_unless_it_exits_before_its_server_and_has_no_data() {
        let server = Member { parent: Some(PARENT), is_keeper: true, ..Member::default() };
        let wrapper = || Member { is_keeper: true, ..Member::default() };
        let early = || Member { leaves_keeper: true, ..wrapper() };
        for (wrapper, child, fails) in [
            (early(), None, false),
            (wrapper(), Some((0, false)), false),
            (wrapper(), Some((1 << 8, false)), true),
            (wrapper(), Some((0, true)), true),
            (early(), Some((1 << 8, true)), true),
            (Member { holds_data: true, ..early() }, None, true),
        ] {
            let mut stopping = Stopping::new(SIGTERM, true);
            if let Some((status, is_reaped)) = child {
                stopping.on_end(CHILD, &server, ExitStatus::from_raw(status));
                is_reaped.then(|| stopping.before_exit(PARENT));
            }
            stopping.on_end(PARENT, &wrapper, ExitStatus::from_raw(1 << 8));
            assert_eq!(stopping.has_failed, fails, "{child:?}");
        }
    }

    #[test]
    fn no_parent_excuses_a_server_that_had_no_chance_to_save() {
        let server =
            Member { parent: Some(PARENT), is_keeper: true, is_server: true, ..Member::default() };
        assert!(fails(&server, SIGKILL, true) && fails(&server, libc::SIGABRT, true));
        assert!(!fails(&server, 1 << 8, true));
    }
}
