//! Gives an image the users, files and limits of a container, from edition 6 on.
//!
//! For the kernel, every process stays the agreed user, and owns every file. So replicas with and
//! without root are equal, and need no set-up. These checks stop a program that was misled, but not
//! code that an attacker runs: another thread can change a path after its check.
//!
//! The tracer changes no real file. It resolves a path only to find rows, and the program's own
//! call does the rest, inside its sandbox.
//!
//! | module | job |
//! |---|---|
//! | this one | passes each call to its part |
//! | `users`, `privileges` | keep each thread's ids and capabilities, by Linux's rules |
//! | `calls` | reads the arguments of the calls that name a file |
//! | `paths`, `nodes` | resolve a path as a thread does, and find a file's row |
//! | `checks` | refuses such a call, answers it, or says what it will change |
//! | `changes` | changes the rows once the kernel has run it |
//! | `history` | numbers new files, and drops what the table keeps for closed ones |
//! | `answers` | writes the results of `stat`, and the library's receipts |
//! | `forks`, `memory` | limit the processes and their memory |
//!
//! # Traced values
//!
//! - **A file's number.** It is the first 52 bits of a SHA-256. For a file of the image or of the
//!   state, that covers its first path there. For a new file, it covers the service's name, the
//!   path, the time, and a count for those two. Until a program examines or reads the file, each
//!   new name replaces that path, because temporary names can differ between members.
//! - **A file's times.** A change gives it the whole milliseconds of the clock under `timers`, and
//!   otherwise the agreed time. Reading changes none. A write through a mapping counts when the
//!   file is mapped, and when it is closed. A start sets all of them to the modification time.
//! - **Device, blocks and the size of a folder:** as in edition 3.
//! - **An unclaimed file.** It is open to all. Root sees the image's owner of the nearest path, and
//!   any other user sees itself.
//! - **A missing file.** `stat`, `access` and a reading `open` report it even in a closed folder.
//!   `access` with `F_OK`, and `readlink`, check nothing.
//! - **A set-user-ID bit.** It ends when a user without `CAP_FSETID` opens the file for writing.
//! - **An interpreter.** Only the file that names it is checked.
//! - **`openat2`, `fchmodat2`, and a seccomp filter with a listener.** They fail with `ENOSYS`.

mod answers;
mod calls;
mod changes;
mod checks;
mod forks;
mod history;
mod memory;
mod nodes;
mod paths;
mod privileges;
mod users;

pub(super) use calls::{FILE_CALLS, position_of_mode};
pub(super) use changes::PendingChange;
pub(super) use forks::FORKING_CALLS;
pub(super) use users::OPTIONS;

use super::{
    Action, AfterCall, SystemCall, family::Family, library::Library, listings::Entry,
    thread::Thread,
};
use crate::{
    messages::{ContainerPlan, NOT_CONFINED},
    notices::{Notice, Notices},
};
use calls::FileCall;
use changes::{Change, Changes};
use checks::Checks;
use forks::Forks;
use history::History;
use memory::{Excess, Memory};
use nodes::{Nodes, Refusal};
use paths::{Walker, Ways};
use quorate_inodes::{Access, ImageFiles, Locked, Overlay, SET_GROUP, SET_USER, Table};
use quorate_version::Behaviour;
use std::{io, os::fd::OwnedFd, path::Path, time::Duration};
use users::Users;

pub(super) struct Container {
    plan: ContainerPlan,
    table: Table,
    /// Until the image's root exists, its list waits here.
    listed: ImageFiles,
    /// Whether Landlock keeps it to its first user's files, so that no file may raise its rights.
    is_confined: bool,
    nodes: Option<Nodes>,
    ways: Ways,
    history: History,
    pub(super) users: Users,
    forks: Forks,
    pub(super) memory: Option<Memory>,
    library: Option<Library>,
    notices: Notices,
    /// Why the instance must end.
    pub(super) failure: Option<String>,
}

impl Container {
    pub(super) fn new(
        plan: ContainerPlan,
        behaviour: Behaviour,
        writes: Option<OwnedFd>,
        mut library: Option<Library>,
    ) -> io::Result<Self> {
        let listed = ImageFiles::read(&plan.listed)?;
        let users = Users::new(&plan);
        library.iter_mut().for_each(|library| library.announce_users(users.changes));
        Ok(Self {
            table: Table::open(&plan.program_home, writes)?,
            is_confined: plan.stays_one_user(&listed),
            listed,
            nodes: None,
            ways: Ways::default(),
            history: History::new(&plan.name),
            users,
            forks: Forks::new(plan.processes_max, behaviour.takes_turns),
            memory: plan.memory_bytes_max.map(Memory::new),
            library,
            notices: Notices::default(),
            failure: None,
            plan,
        })
    }

    /// Does some work for a thread, while the table is locked.
    fn with_files<T>(
        &mut self,
        thread: Thread,
        is_real: bool,
        work: impl FnOnce(Walker<'_, '_>, &mut History) -> Result<T, Refusal>,
    ) -> Result<T, Refusal> {
        let nodes = self.nodes.as_mut().ok_or(Refusal::Passes)?;
        let privileges = self.users.of(thread);
        let actor = if is_real { privileges.real_actor() } else { privileges.actor() };
        let run = |table: &mut Locked<'_>| {
            let walker = Walker { thread, actor, nodes, table, ways: &mut self.ways };
            Ok(work(walker, &mut self.history))
        };
        match self.table.with(run).unwrap_or_else(|error| Err(error.into())) {
            Err(Refusal::Lost(error)) => {
                self.failure = Some(format!("the machine cannot keep track of its files: {error}"));
                Err(Refusal::Passes)
            }
            result => result,
        }
    }

    /// Opens the root in which the first process has just begun, and claims its mounts.
    fn begin(&mut self, thread: Thread) -> io::Result<()> {
        let overlay = Overlay::open(&self.plan.changes, std::mem::take(&mut self.listed))?;
        self.nodes = Some(Nodes::new(thread, overlay)?);
        for claim in self.plan.claims.clone() {
            let claimed = self.with_files(thread, false, |mut walker, _history| {
                let mut file = walker.find_own(&claim.target)?;
                file.row.rights.owner = Some(claim.owner);
                file.row.rights =
                    file.row.rights.with_mode(claim.mode.unwrap_or(file.row.rights.mode));
                Ok(walker.table.put(file.key, &file.row)?)
            });
            claimed.map_err(|_refusal| io::Error::other("a mount cannot get its owner"))?;
        }
        Ok(())
    }

    /// Gives a thread the rights of the file that it has executed. It had the id `former` before.
    /// Returns whether the loader must distrust its variables.
    pub(super) fn on_exec(&mut self, thread: Thread, former: Thread) -> bool {
        if self.nodes.is_none()
            && let Err(error) = self.begin(thread)
        {
            self.failure.get_or_insert(format!("{NOT_CONFINED}: {error}"));
        }
        self.users.rename(former, thread);
        let file = self.with_files(thread, false, |walker, _history| {
            let node = walker.nodes.open_link(&thread.entry("exe"))?;
            let file = walker.nodes.describe(walker.table, &node)?;
            Ok(file.map(|file| (file.row.rights, walker.nodes.path_of(&node))))
        });
        let may_raise = |path: &Path| {
            !self.is_confined && !self.plan.powerless.iter().any(|folder| path.starts_with(folder))
        };
        let file =
            file.ok().flatten().and_then(|(rights, path)| may_raise(&path).then_some(rights));
        let is_secure = self.users.on_exec(thread, file.as_ref());
        self.announce_users();
        is_secure
    }

    fn announce_users(&mut self) {
        self.library.iter_mut().for_each(|library| library.announce_users(self.users.changes));
    }

    /// Notes a thread that may be new. `creator` has made it, if that is known.
    pub(super) fn add(&mut self, thread: Thread, creator: Option<Thread>, family: &mut Family) {
        if self.users.knows(thread) || !thread.entry("").exists() {
            return;
        }
        let Some(process) = family.process_of(thread) else { return };
        let creator = creator.or_else(|| self.forks.creator_of(thread, family));
        self.users.add(thread, process, creator);
    }

    /// Notes that a thread has stopped, and so is no longer forking.
    pub(super) fn on_stop(&mut self, thread: Thread) {
        self.forks.on_stop(thread);
    }

    /// Forgets a thread that has ended, before its family does.
    pub(super) fn forget(&mut self, thread: Thread, family: &Family) {
        self.forks.on_end(thread, family);
        self.users.forget(thread);
        self.announce_users();
    }

    /// Samples its memory, if that is due. Returns when it is due again.
    pub(super) fn watch_memory(&mut self, family: &Family) -> Option<Duration> {
        let memory = self.memory.as_mut()?;
        let name = &self.plan.name;
        match memory.sample(family) {
            Some(Excess::ByRequest) => {
                let limit = memory.limit_bytes >> 20;
                self.memory = None;
                self.failure =
                    Some(format!("a request has made {name:?} pass its mem_limit of {limit} MiB"));
                return None;
            }
            Some(Excess::Gradual) => self.notices.print(Notice::MuchMemory(name.clone())),
            None => {}
        }
        memory.time_to_sample()
    }

    pub(super) fn handle(&mut self, call: &SystemCall, family: &Family) -> Option<Action> {
        self.library.iter().for_each(|library| library.watch(call));
        if forks::changes_root(call) {
            self.nodes.iter_mut().for_each(|nodes| nodes.has_other_roots = true);
        }
        let action = self.users.handle(call);
        self.announce_users();
        action
            .or_else(|| self.forks.handle(call, family, self.users.thread_count()))
            .or_else(|| self.handle_file(call, family))
    }

    fn handle_file(&mut self, call: &SystemCall, family: &Family) -> Option<Action> {
        let change = FileCall::read(call).ok_or(Refusal::Passes).and_then(|asked| {
            let receipt = answers::Receipt::asked_by(call, &self.users);
            let is_read_only = self.plan.is_read_only;
            self.with_files(call.thread, asked.uses_real_ids(), |walker, history| {
                history.forget_closed(walker.table, family)?;
                Checks { walker, receipt, is_read_only }.check(asked)
            })
        });
        let change = match change {
            Ok(change) => change,
            Err(Refusal::Answers(action)) => return Some(action),
            Err(Refusal::Fails(error)) => return Some(Action::fail(error)),
            Err(Refusal::Passes | Refusal::Lost(_)) => Change::Nothing,
        };
        // No real file gets these bits, whatever the path turns out to name.
        let mut arguments = call.arguments;
        if let Some(position) = position_of_mode(call) {
            arguments[position] &= !u64::from(SET_USER | SET_GROUP);
        }
        let original = (arguments != call.arguments).then_some((call.number, call.arguments));
        if original.is_some() {
            call.thread.set_call(call.number, arguments)?;
        } else if matches!(change, Change::Nothing) {
            return None;
        }
        Some(Action::Finish(AfterCall::File(Box::new(PendingChange { change, original }))))
    }

    /// Ends a call for which the kernel has returned this.
    pub(super) fn finish(&mut self, thread: Thread, pending: PendingChange, result: i64) {
        if let Some((number, arguments)) = pending.original {
            thread.set_call(number, arguments);
        }
        match pending.change {
            Change::Hidden => _ = super::privileges::finish_touch(thread, result),
            Change::Nothing => {}
            _ if result < 0 => {}
            // A file that another thread has removed meanwhile needs no row.
            change => {
                _ = self.with_files(thread, false, |walker, history| {
                    Changes { walker, history }.apply(&change, result)
                })
            }
        }
    }

    /// Gives the entries of the folder with this descriptor their numbers.
    pub(super) fn number(&mut self, thread: Thread, descriptor: u64, entries: &mut [Entry]) {
        // The kernel's own folders keep their numbers.
        let _ = self.with_files(thread, false, |walker, _history| {
            let folder = walker.nodes.open_link(&thread.descriptor(descriptor))?;
            walker.nodes.number(walker.table, &folder, entries)
        });
    }
}

/// What a folder must allow on the way to a file.
const SEARCH: Access = Access::EXEC_OK;
