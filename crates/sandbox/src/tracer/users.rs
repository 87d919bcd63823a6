//! Gives an image its users, from edition 4 on.
//!
//! They exist only here. For the kernel, every process keeps the agreed id, so replicas with and
//! without root are equal. These users therefore protect nothing from each other.

use super::{
    Action, AfterCall, SystemCall,
    credentials::{Change, Credentials, Ids},
    family::Family,
    thread::Thread,
};
use nix::unistd::Pid;
use quorate_version::rules::user::{ImageUser, Owner};
use rustix::io::Errno;
use std::collections::{BTreeMap, BTreeSet};

/// The calls that only read ids.
pub(super) const READING_CALLS: [libc::c_long; 7] = [
    libc::SYS_getuid,
    libc::SYS_geteuid,
    libc::SYS_getresuid,
    libc::SYS_getgid,
    libc::SYS_getegid,
    libc::SYS_getresgid,
    libc::SYS_getgroups,
];

pub(super) const CHANGING_CALLS: [libc::c_long; 9] = [
    libc::SYS_setuid,
    libc::SYS_setreuid,
    libc::SYS_setresuid,
    libc::SYS_setfsuid,
    libc::SYS_setgid,
    libc::SYS_setregid,
    libc::SYS_setresgid,
    libc::SYS_setfsgid,
    libc::SYS_setgroups,
];

/// As in Linux.
const GROUPS_MAX: u64 = 65_536;
const PEERS_MAX: usize = 65_536;

pub(super) struct Users {
    first: Credentials,
    /// The processes whose credentials may differ from those.
    changed: BTreeMap<i32, Credentials>,
    /// The processes that have changed theirs, and may share memory with their parent.
    recently_changed: BTreeSet<i32>,
    /// Counts from 1, and grows whenever a process may see other owners than before.
    pub(super) changes: u64,
    /// The ids with which each process last connected or listened, by the id that it sees. They
    /// outlive the process, and are left out if they are the first ones.
    peers: BTreeMap<u32, Owner>,
}

impl Users {
    pub(super) fn new(first: &ImageUser) -> Self {
        Self {
            first: Credentials::of(first),
            changed: BTreeMap::new(),
            recently_changed: BTreeSet::new(),
            changes: 1,
            peers: BTreeMap::new(),
        }
    }

    pub(super) fn of(&self, thread: Thread, family: &mut Family) -> &Credentials {
        // Finding a thread's process takes time, and most programs never change their ids.
        if self.changed.is_empty() {
            return &self.first;
        }
        let own = family.process_of(thread).and_then(|process| self.changed.get(&process));
        own.unwrap_or(&self.first)
    }

    pub(super) fn on_fork(&mut self, parent: i32, child: i32) {
        if let Some(credentials) = self.changed.get(&parent) {
            self.changed.insert(child, credentials.clone());
        }
    }

    pub(super) fn on_exec(&mut self, process: i32) {
        if let Some(credentials) = self.changed.get_mut(&process) {
            credentials.on_exec();
        }
        self.leave_memory(process);
    }

    pub(super) fn forget(&mut self, process: i32) {
        self.changed.remove(&process);
        self.leave_memory(process);
    }

    /// A child of `vfork` may have left its view of owners in its parent's library.
    fn leave_memory(&mut self, process: i32) {
        if self.recently_changed.remove(&process) {
            self.changes += 1;
        }
    }

    pub(super) fn handle(&mut self, call: &SystemCall, family: &mut Family) -> Option<Action> {
        let thread = call.thread;
        let result = match (call.number, call.arguments.map(|argument| argument as i32)) {
            (number, _) if READING_CALLS.contains(&number) => read(self.of(thread, family), call),
            (number, _) if CHANGING_CALLS.contains(&number) => {
                change(self.changing(thread, family)?, call)
            }
            (libc::SYS_prctl, [libc::PR_SET_KEEPCAPS, keeps, ..]) => {
                let credentials = self.changing(thread, family)?;
                credentials.keeps_rights = keeps != 0 && credentials.is_privileged();
                return None;
            }
            // The filter stops for it only if the edition has this answer.
            (libc::SYS_capget, _) if self.of(thread, family).is_privileged() => {
                return show_capabilities(call);
            }
            (libc::SYS_connect | libc::SYS_listen | libc::SYS_socketpair, _) => {
                return self.note_peer(thread, family).and(None);
            }
            // The filter stops only for `SO_PEERCRED`.
            (libc::SYS_getsockopt, _) => {
                let [.., address, length_at, _] = call.arguments;
                return Some(Action::Finish(AfterCall::Peer { address, length_at }));
            }
            _ => return None,
        };
        Some(result.map_or_else(Action::fail, Action::Return))
    }

    fn changing(&mut self, thread: Thread, family: &mut Family) -> Option<&mut Credentials> {
        let process = family.process_of(thread)?;
        self.changes += 1;
        self.recently_changed.insert(process);
        Some(self.changed.entry(process).or_insert_with(|| self.first.clone()))
    }

    fn note_peer(&mut self, thread: Thread, family: &mut Family) -> Option<()> {
        let ids = self.of(thread, family).effective();
        let is_first = ids == self.first.effective();
        if is_first && self.peers.is_empty() {
            return None;
        }
        let seen = Thread(Pid::from_raw(family.process_of(thread)?)).seen_id()? as u32;
        self.peers.remove(&seen);
        if self.peers.len() == PEERS_MAX {
            self.peers.pop_first();
        }
        if !is_first {
            self.peers.insert(seen, ids);
        }
        Some(())
    }

    /// Edits the `struct ucred` that a call has returned.
    pub(super) fn show_peer(&self, thread: Thread, address: u64, length_at: u64) -> Option<()> {
        let process = *read_ids(thread, address, 1).ok()?.first()?;
        // A peer outside the program has no id here.
        if process == 0 || read_ids(thread, length_at, 1).ok()? != [12] {
            return None;
        }
        let Owner { user, group } =
            self.peers.get(&process).copied().unwrap_or(self.first.effective());
        write_ids(thread, address, &[process, user, group]).ok()
    }
}

/// Answers `capget` with Docker's default set. The kernel answers a call that asks for a version.
fn show_capabilities(call: &SystemCall) -> Option<Action> {
    const OF_DOCKER: u32 = 0xa804_25fb;
    const VERSIONS: [u32; 2] = [0x2007_1026, 0x2008_0522];
    let [header, data, ..] = call.arguments;
    let version = *read_ids(call.thread, header, 1).ok()?.first()?;
    if data == 0 || !VERSIONS.contains(&version) {
        return None;
    }
    // These are the effective, the permitted and the inheritable ones, first their low halves.
    write_ids(call.thread, data, &[OF_DOCKER, OF_DOCKER, 0, 0, 0, 0]).ok()?;
    Some(Action::Return(0))
}

fn read_ids(thread: Thread, address: u64, count: usize) -> Result<Vec<u32>, Errno> {
    let bytes = thread.read(address, 4 * count).ok_or(Errno::FAULT)?;
    Ok(bytes.as_chunks().0.iter().map(|id| u32::from_ne_bytes(*id)).collect())
}

fn write_ids(thread: Thread, address: u64, ids: &[u32]) -> Result<(), Errno> {
    let bytes = Vec::from_iter(ids.iter().flat_map(|id| id.to_ne_bytes()));
    thread.write(address, &bytes).ok_or(Errno::FAULT)
}

fn read(credentials: &Credentials, call: &SystemCall) -> Result<u64, Errno> {
    let Credentials { users, groups, further_groups, .. } = credentials;
    let write_all = |ids: &Ids| {
        let mut targets = call.arguments.into_iter().zip([ids.real, ids.effective, ids.saved]);
        targets.try_for_each(|(address, id)| write_ids(call.thread, address, &[id])).and(Ok(0))
    };
    match call.number {
        libc::SYS_getuid => Ok(users.real.into()),
        libc::SYS_geteuid => Ok(users.effective.into()),
        libc::SYS_getresuid => write_all(users),
        libc::SYS_getgid => Ok(groups.real.into()),
        libc::SYS_getegid => Ok(groups.effective.into()),
        libc::SYS_getresgid => write_all(groups),
        _ => {
            let [room, address, ..] = call.arguments;
            let room = usize::try_from(room as i32).map_err(|_negative| Errno::INVAL)?;
            if room >= further_groups.len() {
                write_ids(call.thread, address, further_groups)?;
            } else if room > 0 {
                return Err(Errno::INVAL);
            }
            Ok(further_groups.len() as u64)
        }
    }
}

fn change(credentials: &mut Credentials, call: &SystemCall) -> Result<u64, Errno> {
    let is_privileged = credentials.is_privileged();
    let [first, second, third, ..] = call.arguments.map(|argument| argument as u32);
    let Credentials { users, groups, further_groups, .. } = credentials;
    let (ids, change) = match call.number {
        libc::SYS_setuid => (users, Change::One(first)),
        libc::SYS_setreuid => (users, Change::Two([first, second])),
        libc::SYS_setresuid => (users, Change::Three([first, second, third])),
        libc::SYS_setfsuid => return Ok(users.change_for_files(first, is_privileged).into()),
        libc::SYS_setgid => (groups, Change::One(first)),
        libc::SYS_setregid => (groups, Change::Two([first, second])),
        libc::SYS_setresgid => (groups, Change::Three([first, second, third])),
        libc::SYS_setfsgid => return Ok(groups.change_for_files(first, is_privileged).into()),
        _ if !is_privileged => return Err(Errno::PERM),
        _ if u64::from(first) > GROUPS_MAX => return Err(Errno::INVAL),
        _ => {
            let mut list = read_ids(call.thread, call.arguments[1], first as usize)?;
            list.sort_unstable();
            *further_groups = list.into();
            return Ok(0);
        }
    };
    ids.change(change, is_privileged).and(Ok(0))
}
