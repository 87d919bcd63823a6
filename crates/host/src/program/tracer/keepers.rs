//! Finds the processes that can hold data, and those that are servers.
//!
//! Real images have helpers that end badly at every stop, and only a process that can hold data may
//! fail one. That is a process that listens, accepts, or has a file of the state open for writing.

use super::{
    Action, AfterCall, SystemCall, Thread, TracedProgram, family::Family, network::Sockets,
};
use crate::program::descendants::ids_in;
use std::{os::unix::fs::MetadataExt as _, path::PathBuf};

pub(super) struct Keepers {
    /// `None` if every process counts as a keeper.
    state_folders: Option<Vec<PathBuf>>,
    listening: Sockets,
}

impl Keepers {
    pub(super) fn new(program: &TracedProgram) -> Self {
        let state_folders = program.behaviour.finds_keepers.then(|| program.state_folders.clone());
        Self { state_folders, listening: Sockets::default() }
    }

    pub(super) fn on_new_process(&self, process: i32, family: &mut Family) {
        if self.state_folders.is_none() {
            family.note_data(process);
        }
    }

    pub(super) fn handle(&mut self, call: &SystemCall, family: &mut Family) -> Option<Action> {
        let thread = call.thread;
        let flags = match (call.number, call.arguments) {
            (libc::SYS_listen, [socket, ..]) => {
                // Python's asyncio calls `listen` again, also on a socket that it has inherited.
                if !self.listening.has(thread, socket) {
                    self.listening.set(thread, socket, true);
                    family.member_of(thread)?.is_server = true;
                }
                return self.note_holder(thread, family).and(None);
            }
            (libc::SYS_accept | libc::SYS_accept4, _) => {
                family.member_of(thread)?.has_accepted = true;
                return self.note_holder(thread, family).and(None);
            }
            (libc::SYS_open, [_, flags, ..]) | (libc::SYS_openat, [_, _, flags, ..]) => {
                flags as i32
            }
            (libc::SYS_creat | libc::SYS_openat2, _) => libc::O_WRONLY,
            _ => return None,
        };
        if flags & libc::O_ACCMODE == libc::O_RDONLY || family.member_of(thread)?.holds_data {
            return None;
        }
        Some(Action::Finish(AfterCall::Opened))
    }

    fn note_holder(&self, thread: Thread, family: &mut Family) -> Option<()> {
        self.state_folders.as_ref()?;
        let process = family.process_of(thread)?;
        family.note_data(process);
        Some(())
    }

    /// Looks at a descriptor that a thread has just opened.
    pub(super) fn on_opened(
        &self,
        thread: Thread,
        descriptor: u64,
        family: &mut Family,
    ) -> Option<()> {
        if !self.writes_state(thread, descriptor) {
            return None;
        }
        self.note_holder(thread, family)
    }

    /// Looks at all descriptors of a thread, because it may have inherited one.
    pub(super) fn search(&self, thread: Thread, family: &mut Family) -> Option<()> {
        if family.member_of(thread)?.holds_data {
            return None;
        }
        let mut descriptors = ids_in(thread.entry("fd").to_str()?);
        descriptors.find(|descriptor| self.writes_state(thread, *descriptor as u64))?;
        self.note_holder(thread, family)
    }

    fn writes_state(&self, thread: Thread, descriptor: u64) -> bool {
        let link = thread.descriptor(descriptor);
        // The link's own mode shows how the file is open.
        let is_writable = link.symlink_metadata().is_ok_and(|link| link.mode() & 0o200 != 0);
        let mut folders = self.state_folders.iter().flatten();
        is_writable
            && link.read_link().is_ok_and(|path| folders.any(|folder| path.starts_with(folder)))
    }
}
