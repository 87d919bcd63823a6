//! Finds the processes that can hold data, and those that are servers.
//!
//! Real images have helpers that end badly at every stop, and only a process that can hold data may
//! fail one. That is a process that listens, accepts, or has a file of the state open for writing.

use super::{Action, AfterCall, SystemCall, family::Family, network::Sockets, thread::Thread};
use crate::{descendants::ids_in, messages::TracedProgram};
use nix::unistd::Pid;
use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

/// The calls that change a file without opening it. Each has the position of the path that it
/// changes, and whether a folder's descriptor precedes that.
pub(super) const SAVING_CALLS: [(libc::c_long, usize, bool); 8] = [
    (libc::SYS_rename, 1, false),
    (libc::SYS_renameat, 3, true),
    (libc::SYS_renameat2, 3, true),
    (libc::SYS_link, 1, false),
    (libc::SYS_linkat, 3, true),
    (libc::SYS_mkdir, 0, false),
    (libc::SYS_mkdirat, 1, true),
    (libc::SYS_truncate, 0, false),
];

pub(super) struct Keepers {
    /// `None` if every process counts as a keeper.
    state_folders: Option<Vec<PathBuf>>,
    listening: Sockets,
    /// Whether any process has been able to change the state since a stop began, or has tried to.
    /// `None` before that, and if it does not matter.
    pub(super) saves: Option<bool>,
}

impl Keepers {
    pub(super) fn new(program: &TracedProgram) -> Self {
        let state_folders = program.behaviour.finds_keepers.then(|| program.state_folders.clone());
        Self { state_folders, listening: Sockets::default(), saves: None }
    }

    pub(super) fn on_new_process(&self, process: i32, family: &mut Family) {
        if self.state_folders.is_none() {
            family.note_data(process);
        }
    }

    pub(super) fn handle(&mut self, call: &SystemCall, family: &mut Family) -> Option<Action> {
        let thread = call.thread;
        if self.saves == Some(false) && changed_path(call).is_some_and(|it| self.is_state(&it)) {
            self.note_save();
        }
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
        if flags & libc::O_ACCMODE == libc::O_RDONLY
            || self.saves != Some(false) && family.member_of(thread)?.holds_data
        {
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
        &mut self,
        thread: Thread,
        descriptor: u64,
        family: &mut Family,
    ) -> Option<()> {
        if !self.writes_state(thread, descriptor) {
            return None;
        }
        self.note_save();
        self.note_holder(thread, family)
    }

    /// Notes that a file could not be opened for writing. Each shell tries that with its terminal.
    pub(super) fn on_failed_open(&mut self, error: i64) {
        if error != i64::from(libc::ENXIO) {
            self.note_save();
        }
    }

    fn note_save(&mut self) {
        self.saves = self.saves.and(Some(true));
    }

    /// Begins to watch whether a stop saves anything.
    pub(super) fn watch_stop(&mut self, family: &Family) {
        let can_save = |process: &i32| {
            let thread = Thread(Pid::from_raw(*process));
            self.has_open_state(thread) || self.has_mapped_state(thread)
        };
        self.saves = Some(family.members.keys().any(can_save));
    }

    /// Looks at all descriptors of a thread, because it may have inherited one.
    pub(super) fn search(&self, thread: Thread, family: &mut Family) -> Option<()> {
        if family.member_of(thread)?.holds_data || !self.has_open_state(thread) {
            return None;
        }
        self.note_holder(thread, family)
    }

    fn has_open_state(&self, thread: Thread) -> bool {
        let mut descriptors = ids_in(&thread.entry("fd").to_string_lossy());
        descriptors.any(|descriptor| self.writes_state(thread, descriptor as u64))
    }

    fn has_mapped_state(&self, thread: Thread) -> bool {
        let maps = fs::read(thread.entry("maps")).unwrap_or_default();
        String::from_utf8_lossy(&maps).lines().any(|line| {
            let path = line.find('/').map(|start| Path::new(&line[start..]));
            line.contains(" rw-s ") && path.is_some_and(|path| self.is_state(path))
        })
    }

    fn is_state(&self, path: &Path) -> bool {
        self.state_folders.iter().flatten().any(|folder| path.starts_with(folder))
    }

    fn writes_state(&self, thread: Thread, descriptor: u64) -> bool {
        let link = thread.descriptor(descriptor);
        // The link's own mode shows how the file is open.
        let is_writable = link.symlink_metadata().is_ok_and(|link| link.mode() & 0o200 != 0);
        is_writable && link.read_link().is_ok_and(|path| self.is_state(&path))
    }
}

/// Returns the absolute path that one of the [`SAVING_CALLS`] changes.
fn changed_path(call: &SystemCall) -> Option<PathBuf> {
    let (_number, position, has_folder) =
        SAVING_CALLS.into_iter().find(|it| it.0 == call.number)?;
    let folder = has_folder.then(|| call.arguments[position - 1]);
    let folder = match folder.filter(|folder| *folder as i32 != libc::AT_FDCWD) {
        Some(descriptor) => call.thread.descriptor(descriptor),
        None => call.thread.entry("cwd"),
    };
    Some(folder.read_link().ok()?.join(call.thread.read_path(call.arguments[position])?))
}
