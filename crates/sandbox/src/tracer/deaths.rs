//! Tells the deaths that a program's machine causes from those that the program causes itself.
//!
//! Members run out of memory or disk together. If the kernel then killed a database at each, their
//! servers would agree on errors, and the next checkpoint would keep an old file. So one such death
//! ends the whole program, before any of its processes can notice: a dying thread stops for the
//! tracer before its sockets close.
//!
//! | a death from | counts |
//! |---|---|
//! | `SIGKILL` | unless the program may have sent it |
//! | `SIGBUS`, `SIGXFSZ` | from edition 3 on |
//!
//! The kernel also sends `SIGKILL` or `SIGXFSZ` at a limit of processor time or file size. If the
//! program has set that limit, it counts as the sender.
//!
//! Older logs may hold such deaths. So before edition 3, none counts during a replay.

use super::{
    Action, AfterCall, SystemCall,
    kills::{self, Target},
    thread::Thread,
};
use crate::descendants::{ids_in, parent_of, process_tree, stat_word};
use libc::{SIGBUS, SIGKILL, SIGXFSZ};
use nix::unistd::Pid;
use quorate_version::Behaviour;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
};

/// A flag in `/proc/PID/stat`.
const PF_EXITING: u32 = 4;

pub(super) struct Deaths {
    init: Thread,
    /// An image's process 1, whose namespace lies below that of init.
    pub(super) process_one: Option<Thread>,
    /// Whether a death counts in a replay, and by other signals than `SIGKILL`.
    counts_all: bool,
    /// Whether the program executes requests for the first time.
    pub(super) is_live: bool,
    /// Whether the whole program is ending.
    pub(super) is_over: bool,
    /// The threads that the program has killed.
    killed: BTreeSet<Thread>,
    /// The threads whose call to kill is in progress.
    sending: BTreeMap<Thread, Target>,
    /// The processes that have asked for `SIGKILL` when their parent ends, with that parent.
    dependents: BTreeMap<Thread, i32>,
}

impl Deaths {
    pub(super) fn new(init: i32, behaviour: Behaviour) -> Self {
        let killed = Default::default();
        let sending = Default::default();
        let dependents = Default::default();
        let init = Thread(Pid::from_raw(init));
        Self {
            init,
            process_one: None,
            counts_all: behaviour.ends_with_deaths,
            is_live: false,
            is_over: false,
            killed,
            sending,
            dependents,
        }
    }

    /// The filter stops at that `prctl` only for `SIGKILL`.
    pub(super) fn handle(&mut self, call: &SystemCall) -> Option<Action> {
        if call.number == libc::SYS_prctl && call.arguments[0] as i32 == libc::PR_SET_PDEATHSIG {
            let process = call.thread.process()?;
            self.dependents.insert(process, parent_of(process.0.as_raw())?);
            return None;
        }
        if kills::signal_of(call)? != SIGKILL {
            return None;
        }
        let target = Target::of(call);
        self.sending.insert(call.thread, target);
        self.mark(target);
        Some(Action::Finish(AfterCall::Kill))
    }

    /// Ends a thread's call to kill, which may also have reached threads that began meanwhile.
    pub(super) fn finish(&mut self, sender: Thread) {
        if let Some(target) = self.sending.remove(&sender) {
            self.mark(target);
        }
    }

    fn mark(&mut self, target: Target) {
        for threads in process_tree(self.init.0.as_raw()).into_iter().map(threads_of) {
            if threads.iter().any(|thread| target.includes(*thread)) {
                self.killed.extend(threads);
            }
        }
    }

    /// Takes the status of a thread that is about to end, or has. Returns its signal if that loses
    /// the instance, but only once.
    pub(super) fn on_exit(&mut self, thread: Thread, status: i32) -> Option<i32> {
        let signal = if libc::WIFSIGNALED(status) { libc::WTERMSIG(status) } else { 0 };
        if signal == SIGKILL && (!self.sending.is_empty() || self.ends_with_namespace(thread)) {
            self.killed.insert(thread);
        }
        if self.has_own_limit(thread, signal) {
            self.killed.extend(threads_of(thread.0.as_raw()));
        }
        self.finish(thread);
        self.mark_dependents(thread);
        let is_loss = !self.is_over && thread != self.init && self.is_loss(thread, signal);
        self.is_over |= is_loss || thread == self.init;
        if is_loss { Some(signal) } else { None }
    }

    fn is_loss(&self, thread: Thread, signal: i32) -> bool {
        match signal {
            SIGKILL => !self.killed.contains(&thread) && (self.is_live || self.counts_all),
            SIGXFSZ => !self.killed.contains(&thread) && self.counts_all,
            SIGBUS => self.counts_all,
            _ => false,
        }
    }

    /// Whether the limit that causes this signal differs from the one that the program inherited.
    fn has_own_limit(&self, thread: Thread, signal: i32) -> bool {
        let label = match signal {
            SIGKILL => "Max cpu time",
            SIGXFSZ => "Max file size",
            _ => return false,
        };
        let [own, inherited] = [thread, self.init].map(|one| {
            let limits = fs::read_to_string(one.entry("limits")).ok()?;
            limits.lines().find(|line| line.starts_with(label)).map(str::to_owned)
        });
        own.zip(inherited).is_some_and(|(own, inherited)| own != inherited)
    }

    /// The kernel kills the processes of a namespace when its first one ends.
    fn ends_with_namespace(&self, thread: Thread) -> bool {
        let levels = |one: Thread| one.status().numbers("NSpid:").len();
        let has_own_namespace = levels(thread) > levels(self.process_one.unwrap_or(self.init));
        has_own_namespace || self.process_one.is_some_and(is_exiting)
    }

    fn mark_dependents(&mut self, ending: Thread) {
        if self.dependents.is_empty() {
            return;
        }
        let process = ending.process().unwrap_or(ending).0.as_raw();
        for (dependent, parent) in &self.dependents {
            if *parent == process {
                self.killed.extend(threads_of(dependent.0.as_raw()));
            }
        }
    }

    /// Forgets a thread that has ended, because another may get its id.
    pub(super) fn forget(&mut self, thread: Thread) {
        self.killed.remove(&thread);
        self.dependents.remove(&thread);
    }
}

/// Whether all threads of a process have passed their last stop.
fn is_exiting(process: Thread) -> bool {
    threads_of(process.0.as_raw()).into_iter().all(|thread| {
        let flags = stat_word(&format!("/proc/{0}/task/{0}/stat", thread.0), 6);
        flags
            .and_then(|flags| flags.parse::<u32>().ok())
            .is_none_or(|flags| flags & PF_EXITING != 0)
    })
}

fn threads_of(process: i32) -> Vec<Thread> {
    ids_in(&format!("/proc/{process}/task")).map(|id| Thread(Pid::from_raw(id))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No process has such an id.
    const THREAD: Thread = Thread(Pid::from_raw(i32::MAX));

    fn loses(edition: u8, is_live: bool, status: i32) -> bool {
        Deaths { is_live, ..Deaths::new(i32::MAX - 1, Behaviour::of_edition(edition)) }
            .on_exit(THREAD, status)
            .is_some()
    }

    #[test]
    fn an_older_edition_counts_only_a_kill_and_not_in_a_replay() {
        let statuses = [SIGKILL, SIGBUS, SIGXFSZ, libc::SIGSEGV, 137 << 8];
        assert_eq!(
            statuses.map(|status| loses(3, false, status)),
            [true, true, true, false, false]
        );
        assert_eq!(
            statuses.map(|status| loses(2, true, status)),
            [true, false, false, false, false]
        );
        assert_eq!(statuses.map(|status| loses(2, false, status)), [false; 5]);
    }

    #[test]
    fn a_kill_by_the_program_excuses_a_thread_but_not_the_next_with_its_id() {
        let mut deaths = Deaths::new(i32::MAX - 1, Behaviour::of_edition(3));
        deaths.killed.insert(THREAD);
        assert_eq!(deaths.on_exit(THREAD, SIGKILL), None);
        deaths.forget(THREAD);
        assert_eq!(deaths.on_exit(THREAD, SIGKILL), Some(SIGKILL));
    }
}
