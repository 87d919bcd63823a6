//! Limits the processes of a service, and knows which thread is making a new one.
//!
//! A process counts until its parent has reaped it. Threads count only under `turns`. Otherwise
//! their number follows the machine's cores, and a limit must give the same errors at all members.

use crate::{
    descendants::has_ended,
    tracer::{Action, AfterCall, SystemCall, family::Family, thread::Thread},
};
use nix::unistd::Pid;
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};

pub(in crate::tracer) const FORKING_CALLS: [libc::c_long; 4] =
    [libc::SYS_fork, libc::SYS_vfork, libc::SYS_clone, libc::SYS_clone3];

/// So many ended processes wait, at least, before those are forgotten that were reaped.
const ENDED_MIN: usize = 1_024;

/// Returns the flags of a call that makes a thread or a process.
fn flags_of(call: &SystemCall) -> Option<i32> {
    match call.number {
        libc::SYS_fork | libc::SYS_vfork => Some(0),
        libc::SYS_clone => Some(call.arguments[0] as i32),
        libc::SYS_clone3 => call.thread.read_words(call.arguments[0]).map(|[flags]| flags as i32),
        _ => None,
    }
}

/// Whether a call may give a thread another root.
pub(super) fn changes_root(call: &SystemCall) -> bool {
    let always = [libc::SYS_chroot, libc::SYS_pivot_root, libc::SYS_unshare, libc::SYS_setns];
    always.contains(&call.number) || flags_of(call).is_some_and(|it| it & libc::CLONE_NEWNS != 0)
}

pub(super) struct Forks {
    processes_max: usize,
    counts_threads: bool,
    /// The threads that are in such a call, and whether the new one counts.
    forking: BTreeMap<Thread, bool>,
    /// The processes that may be zombies, and how many were at the last look.
    ended: BTreeSet<Thread>,
    zombie_count: usize,
}

impl Forks {
    pub(super) fn new(processes_max: u32, counts_threads: bool) -> Self {
        let processes_max = processes_max as usize;
        Self {
            processes_max,
            counts_threads,
            forking: BTreeMap::new(),
            ended: BTreeSet::new(),
            zombie_count: 0,
        }
    }

    pub(super) fn handle(
        &mut self,
        call: &SystemCall,
        family: &Family,
        thread_count: usize,
    ) -> Option<Action> {
        let counts = flags_of(call)? & libc::CLONE_THREAD == 0 || self.counts_threads;
        if counts {
            let running = if self.counts_threads { thread_count } else { family.members.len() };
            let coming = self.forking.values().filter(|counts| **counts).count();
            let room = self.processes_max.saturating_sub(running + coming);
            if self.ended.len() >= room.min(ENDED_MIN + 2 * self.zombie_count) {
                self.ended.retain(|it| it.entry("").exists() && has_ended(it.0.as_raw()));
                self.zombie_count = self.ended.len();
            }
            if self.ended.len() >= room {
                return Some(Action::fail(Errno::AGAIN));
            }
        }
        self.forking.insert(call.thread, counts);
        // The thread's next stop is the event of its child, or else the end of this call.
        Some(Action::Finish(AfterCall::Fork))
    }

    pub(super) fn on_stop(&mut self, thread: Thread) {
        self.forking.remove(&thread);
    }

    pub(super) fn on_end(&mut self, thread: Thread, family: &Family) {
        self.ended.extend(family.members.contains_key(&thread.0.as_raw()).then_some(thread));
    }

    /// Returns the thread that has made a new one, which has stopped before that could say so.
    pub(super) fn creator_of(&self, new: Thread, family: &mut Family) -> Option<Thread> {
        let own = family.process_of(new)?;
        let process =
            if own == new.0.as_raw() { family.members.get(&own)?.parent } else { Some(own) };
        let mut forking = self.forking.keys().copied();
        let in_process = forking.clone().find(|thread| family.process_of(*thread) == process);
        // With `CLONE_PARENT`, the parent is another process. A creator may also have been killed.
        in_process.or(forking.next()).or(process.map(|process| Thread(Pid::from_raw(process))))
    }
}
