//! One process that an operator starts, and the processes that it starts in turn.

use super::modes::Kind;
use crate::{
    running::pid,
    spawned::{Spawned, command_in},
};
use rustix::process::{Signal, kill_process};
use std::{
    fs,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::ExitStatus,
};

/// A process that can be restarted any number of times.
pub(crate) struct Process {
    pub(crate) name: String,
    pub(crate) kind: Kind,
    /// The port on which it accepts requests.
    pub(crate) port: u16,
    /// Its data directory, relative to the site's directory.
    pub(crate) data: Option<PathBuf>,
    /// The program, if it is not `quorate`, and the user and group that run it.
    pub(crate) external: Option<(PathBuf, Option<(u32, u32)>)>,
    arguments: Vec<String>,
    child: Option<Spawned>,
    /// Descendants of its earlier runs, which may have outlived them.
    orphans: Vec<Descendant>,
}

/// A process, identified by its id and its start time, because ids are reused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Descendant {
    id: u64,
    started: u64,
}

impl Process {
    pub(crate) fn new(name: &str, kind: Kind, port: u16, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let (data, external, child, orphans) = (None, None, None, Vec::new());
        Self { name: name.to_owned(), kind, port, data, external, arguments, child, orphans }
    }

    pub(crate) fn with_data(mut self, data: &str) -> Self {
        self.data = Some(data.into());
        self
    }

    /// Starts the process in the site's directory, with its output in `NAME.log`.
    pub(crate) fn start(&mut self, quorate: &Path, folder: &Path) {
        assert!(self.child.is_none(), "{} is already running", self.name);

        let (program, user) = self.external.clone().unwrap_or((quorate.to_owned(), None));
        let mut command = command_in(&program, folder);
        if let Some((user, group)) = user {
            command.uid(user).gid(group);
        }
        self.child = Some(Spawned::new(command.args(&self.arguments), self.log_path(folder)));
    }

    pub(crate) fn log_path(&self, folder: &Path) -> PathBuf {
        folder.join(format!("{}.log", self.name))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.child.is_some()
    }

    /// Returns the exit status, only on the first call after the process has exited.
    pub(crate) fn try_wait(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.child.try_wait().unwrap()?;
        self.child = None;
        Some(status)
    }

    /// Signals the process, and remembers its descendants in case they outlive it.
    pub(crate) fn signal(&mut self, signal: Signal) {
        self.orphans = self.descendants();
        if let Some(child) = &mut self.child {
            child.signal(signal);
        }
    }

    /// Signals the process and all its descendants.
    pub(crate) fn signal_all(&mut self, signal: Signal) {
        self.signal(signal);
        self.orphans.iter().for_each(|descendant| descendant.signal(signal));
    }

    /// Returns the descendant that has this argument in its command line.
    pub(crate) fn descendant(&self, argument: &str) -> Option<Descendant> {
        self.descendants().into_iter().rev().find(|descendant| {
            let line = fs::read_to_string(format!("/proc/{}/cmdline", descendant.id));
            line.is_ok_and(|line| line.split('\0').any(|it| it == argument))
        })
    }

    /// Returns all living descendants of this run and of earlier ones, parents first.
    fn descendants(&self) -> Vec<Descendant> {
        let ids = fs::read_dir("/proc").unwrap().flatten();
        let ids = ids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        let all: Vec<_> = ids.filter_map(Descendant::with_parent).collect();
        let mut found: Vec<_> = self.orphans.iter().copied().filter(|it| it.is_alive()).collect();
        let mut parents: Vec<_> = found.iter().map(|it| it.id).collect();
        parents.extend(self.child.as_ref().map(|run| u64::from(run.child.id())));
        while let Some(parent) = parents.pop() {
            for (child, _) in all.iter().filter(|(_, its_parent)| *its_parent == parent) {
                if !found.iter().any(|known| known.id == child.id) {
                    found.push(*child);
                    parents.push(child.id);
                }
            }
        }
        found
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal_all(Signal::KILL);
    }
}

impl Descendant {
    /// Returns the living process with this id, and its parent's id.
    fn with_parent(id: u64) -> Option<(Self, u64)> {
        let stat = fs::read_to_string(format!("/proc/{id}/stat")).ok()?;
        // These are the columns after the name, starting with the state. See proc_pid_stat(5).
        let columns: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let (parent, started) = (columns.get(1)?.parse().ok()?, columns.get(19)?.parse().ok()?);
        (columns[0] != "Z").then_some((Self { id, started }, parent))
    }

    pub(crate) fn is_alive(self) -> bool {
        Self::with_parent(self.id).is_some_and(|(now, _)| now.started == self.started)
    }

    /// Signals the process, unless it has exited.
    pub(crate) fn signal(self, signal: Signal) {
        if self.is_alive() {
            let _ = kill_process(pid(self.id), signal);
        }
    }
}
