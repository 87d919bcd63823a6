//! Stops a program as the editions before 4 do. Their logs replay through these rules.
//!
//! A stop is clean if the program still ran when it began, and every process that init then reaps
//! ends as `SIGTERM` or an image's own signal asks. Earlier zombies do not count, and neither do
//! children that their own parent reaps: the workers of healthy servers often exit with errors.

use super::{
    stop::Stopped,
    supervisor::{Ended, Supervisor},
};
use crate::{
    descendants::{children, descendants, group_of, has_ended, name_of, parent_of},
    exits::{self, signal_of},
    notices::print_line,
    process_status::{ProcessStatus, SignalSet},
};
use libc::{SIGKILL, SIGTERM};
use quorate_system::ptrace::signal_process;
use rustix::process::{Pid, Signal, getpid, kill_current_process_group, kill_process};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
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
        if let Some(tracer) = &mut supervisor.tracer {
            tracer.begin_stop();
        }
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
        if let Some(signal) = self.first_signal {
            let _ = signal_process(child.as_raw_nonzero().unsigned_abs(), signal);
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
        let verdict = exits.and_then(|exits| exits.verdict()).map(Ended::Judged);
        Ok(verdict.or(supervisor.status.map(Ended::OnRequest)).unwrap_or(Ended::Killed))
    }
}

/// Watches the exits of this process's descendants during a stop.
#[derive(Default)]
struct ExitCheck {
    names: BTreeMap<i32, String>,
    zombies: BTreeSet<i32>,
    /// The tracer tells a kill by the program from one by its machine.
    is_traced: bool,
    first_signal: Option<i32>,
    failure: Option<ExitStatus>,
    /// Whether a process has ended by a kill, which these editions take for a save.
    has_kill: bool,
}

impl ExitCheck {
    /// Begins a stop, before the program's group gets `SIGTERM`, or its first process a signal.
    fn begin(is_traced: bool, first_signal: Option<i32>) -> Self {
        let descendants = descendants();
        let zombies = descendants.iter().copied().filter(|id| has_ended(*id)).collect();
        let names = descendants.iter().map(|id| (*id, name_of(*id))).collect();
        if first_signal.is_none() {
            terminate_parents(&descendants);
        }
        Self { names, zombies, is_traced, first_signal, ..Self::default() }
    }

    /// Whether a process had ended before the stop.
    fn is_earlier(&self, id: i32) -> bool {
        self.zombies.contains(&id)
    }

    /// Takes the status of a process that this one has reaped.
    fn on_exit(&mut self, id: i32, status: ExitStatus) {
        let is_asked = self.first_signal.is_some() && signal_of(status) == self.first_signal;
        if self.zombies.remove(&id) || is_asked || exits::is_clean(status, SIGTERM) {
            return;
        }
        let name = self.names.remove(&id).unwrap_or_default();
        print_line(&exits::failure_line(&name, status, self.first_signal.unwrap_or(SIGTERM)));
        if self.is_traced && signal_of(status) == Some(SIGKILL) {
            self.has_kill = true;
        } else {
            self.failure.get_or_insert(status);
        }
    }

    /// Returns how the stop has ended, unless it was clean.
    fn verdict(&self) -> Option<Stopped> {
        if self.failure.is_some() {
            return Some(Stopped::Failed);
        }
        self.has_kill.then_some(Stopped::CutShort)
    }
}

/// Ends the parents that the group's signal would end at once, such as shells. On a busy machine,
/// one of them could otherwise still reap a child that has failed, and hide that.
fn terminate_parents(descendants: &[i32]) {
    let own_group = group_of(getpid().as_raw_pid());
    let parents = BTreeSet::from_iter(descendants.iter().filter_map(|id| parent_of(*id)));
    let is_parent_in_group = |id: &i32| parents.contains(id) && group_of(*id) == own_group;
    let mut ending = descendants.to_vec();
    ending.retain(|id| is_parent_in_group(id) && dies_of_sigterm(*id));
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
    let status = ProcessStatus::of(id);
    let sets = [SignalSet::Caught, SignalSet::Ignored, SignalSet::Blocked];
    sets.into_iter().all(|set| status.lacks(set, SIGTERM))
}

/// Sends `SIGTERM` to the children that have left this process's group, once no other child is
/// left. So a database outlives its client. `signalled` holds those that got it before.
fn terminate_daemons(signalled: &mut BTreeSet<i32>) {
    let own_group = group_of(getpid().as_raw_pid());
    let children = children();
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
    use std::os::unix::process::ExitStatusExt as _;

    fn verdict(mut check: ExitCheck, status: i32) -> Option<Stopped> {
        check.on_exit(7, ExitStatus::from_raw(status));
        check.verdict()
    }

    #[test]
    fn a_kill_fails_only_the_stop_of_a_program_without_a_tracer() {
        let check = |is_traced| ExitCheck { is_traced, ..ExitCheck::default() };
        for status in [137 << 8, SIGKILL] {
            assert_eq!(verdict(check(false), status), Some(Stopped::Failed));
            assert_eq!(verdict(check(true), status), Some(Stopped::CutShort));
        }
        assert_eq!(verdict(check(true), 1 << 8), Some(Stopped::Failed));
        assert_eq!(verdict(check(true), SIGTERM), None);
    }

    #[test]
    fn an_end_by_the_own_signal_of_an_image_is_clean() {
        let check = |first_signal| ExitCheck { first_signal, ..ExitCheck::default() };
        for status in [libc::SIGQUIT, (128 + libc::SIGQUIT) << 8] {
            assert_eq!(verdict(check(Some(libc::SIGQUIT)), status), None);
            assert_eq!(verdict(check(None), status), Some(Stopped::Failed));
        }
    }

    #[test]
    fn an_earlier_zombie_is_no_failure() {
        let check = |zombie| ExitCheck { zombies: [zombie].into(), ..ExitCheck::default() };
        assert_eq!(verdict(check(7), 1 << 8), None);
        assert_eq!(verdict(check(8), 1 << 8), Some(Stopped::Failed));
    }
}
