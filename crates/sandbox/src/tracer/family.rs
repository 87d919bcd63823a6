//! Knows a program's processes, and which of them has forked which.
//!
//! A child may stop before or after its parent's fork event. Whichever comes first adds it: the
//! parent is then still inside its call, so the kernel still names it.

use super::thread::Thread;
use crate::descendants::{has_ended, name_of, parent_of};
use quorate_system::ptrace::signal_first_thread;
use std::collections::BTreeMap;

/// A process that has not ended.
#[derive(Default)]
pub(super) struct Member {
    /// The process that has forked it, while that runs. Init does not count.
    pub(super) parent: Option<i32>,
    /// The number of the request during which it began.
    pub(super) request: u64,
    /// Whether it has listened, accepted, or opened a file of the state for writing.
    pub(super) holds_data: bool,
    /// Whether it is the first process, holds data, or has had a descendant that does.
    pub(super) is_keeper: bool,
    /// Whether it has ended while a child that is a keeper still ran.
    pub(super) leaves_keeper: bool,
    /// Whether it has made a socket listen.
    pub(super) is_server: bool,
    /// Whether it has accepted a connection.
    pub(super) has_accepted: bool,
    /// The signals that other processes have sent to a server, one in each bit.
    pub(super) received: u128,
    /// Its name, once it is about to end with an error.
    pub(super) name: String,
}

#[derive(Default)]
pub(super) struct Family {
    /// The process that init has started, even after its end.
    pub(super) first: Option<i32>,
    pub(super) members: BTreeMap<i32, Member>,
    /// The process of each further thread that was looked up.
    threads: BTreeMap<Thread, i32>,
}

impl Family {
    /// Adds a thread that may be a new process. If it is one, returns its parent.
    pub(super) fn add(&mut self, thread: Thread) -> Option<i32> {
        let id = thread.0.as_raw();
        let is_known = self.members.contains_key(&id) || self.first == Some(id);
        if is_known || signal_first_thread(id, 0).is_err() || has_ended(id) {
            return None;
        }
        let parent = parent_of(id)?;
        let is_first = *self.first.get_or_insert(id) == id;
        let forker = self.members.contains_key(&parent).then_some(parent);
        self.members
            .insert(id, Member { parent: forker, is_keeper: is_first, ..Member::default() });
        Some(parent)
    }

    /// Returns the process of a thread that has not ended.
    pub(super) fn process_of(&mut self, thread: Thread) -> Option<i32> {
        if self.members.contains_key(&thread.0.as_raw()) {
            return Some(thread.0.as_raw());
        }
        if let Some(process) = self.threads.get(&thread) {
            return Some(*process);
        }
        let process = thread.process()?.0.as_raw();
        self.threads.insert(thread, process);
        Some(process)
    }

    pub(super) fn member_of(&mut self, thread: Thread) -> Option<&mut Member> {
        let process = self.process_of(thread)?;
        self.members.get_mut(&process)
    }

    /// Notes that a process can hold data. Its ancestors may pass its failure on.
    pub(super) fn note_data(&mut self, process: i32) {
        let Some(member) = self.members.get_mut(&process) else { return };
        member.holds_data = true;
        let mut next = Some(process);
        while let Some(member) = next.and_then(|id| self.members.get_mut(&id)) {
            member.is_keeper = true;
            next = member.parent;
        }
    }

    /// Notes the name of a thread's process, which is gone once that has ended.
    pub(super) fn note_name(&mut self, thread: Thread) {
        if let Some(process) = self.process_of(thread)
            && let Some(member) = self.members.get_mut(&process)
        {
            member.name = name_of(process);
        }
    }

    /// Forgets a thread that has ended. If it was the last one, returns its process.
    pub(super) fn remove(&mut self, thread: Thread) -> Option<Member> {
        self.threads.remove(&thread);
        let id = thread.0.as_raw();
        let mut member = self.members.remove(&id)?;
        for child in self.members.values_mut().filter(|other| other.parent == Some(id)) {
            child.parent = None;
            member.leaves_keeper |= child.is_keeper;
        }
        Some(member)
    }
}
