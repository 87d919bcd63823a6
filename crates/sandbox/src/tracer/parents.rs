//! Hides the end of a parent from its children during a stop.
//!
//! Many helpers watch their parent's id, and exit with an error once it changes. A container
//! ignores that status, but here it would fail every stop. So they wait for their signal instead.

use super::{Action, SystemCall, family::Family, thread::Thread};
use nix::unistd::Pid;
use std::collections::BTreeMap;

/// For each process, the id that it saw for its parent when the stop began.
#[derive(Default)]
pub(super) struct Parents(BTreeMap<i32, u64>);

impl Parents {
    pub(super) fn of(family: &Family) -> Self {
        let seen_parents = family.members.iter().filter_map(|(process, member)| {
            let parent = Thread(Pid::from_raw(member.parent?));
            Some((*process, parent.seen_id()?))
        });
        Self(seen_parents.collect())
    }

    pub(super) fn handle(&self, call: &SystemCall, family: &mut Family) -> Option<Action> {
        if call.number != libc::SYS_getppid {
            return None;
        }
        let parent = self.0.get(&family.process_of(call.thread)?)?;
        Some(Action::Return(*parent))
    }

    /// Forgets a process that has ended, because another may get its id.
    pub(super) fn forget(&mut self, thread: Thread) {
        self.0.remove(&thread.0.as_raw());
    }
}
