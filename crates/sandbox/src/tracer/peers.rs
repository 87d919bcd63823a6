//! Gives `SO_PEERCRED` the ids of an image's users.

use super::{
    thread::Thread,
    users::{read_ids, write_ids},
};
use quorate_version::rules::user::Owner;
use std::collections::BTreeMap;

const PEERS_MAX: usize = 65_536;

pub(super) struct Peers {
    first: Owner,
    /// The ids with which each process last connected or listened, by the id that it sees. They
    /// outlive the process, and are left out if they are the first ones.
    others: BTreeMap<u32, Owner>,
}

impl Peers {
    pub(super) fn new(first: Owner) -> Self {
        Self { first, others: BTreeMap::new() }
    }

    /// Notes the effective ids of a process that connects or listens.
    pub(super) fn note(
        &mut self,
        ids: Owner,
        find_process: impl FnOnce() -> Option<Thread>,
    ) -> Option<()> {
        if ids == self.first && self.others.is_empty() {
            return None;
        }
        let seen = find_process()?.seen_id()? as u32;
        self.others.remove(&seen);
        if self.others.len() == PEERS_MAX {
            self.others.pop_first();
        }
        if ids != self.first {
            self.others.insert(seen, ids);
        }
        Some(())
    }

    /// Edits the `struct ucred` that a call has returned.
    pub(super) fn show(&self, thread: Thread, address: u64, length_at: u64) -> Option<()> {
        let process = *read_ids(thread, address, 1).ok()?.first()?;
        // A peer outside the program has no id here.
        if process == 0 || read_ids(thread, length_at, 1).ok()? != [12] {
            return None;
        }
        let Owner { user, group } = self.others.get(&process).copied().unwrap_or(self.first);
        write_ids(thread, address, &[process, user, group]).ok()
    }
}
