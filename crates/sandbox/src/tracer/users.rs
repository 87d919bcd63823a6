//! Gives an image of edition 4 or 5 its users.
//!
//! They exist only here. For the kernel, every process keeps the agreed id, so replicas with and
//! without root are equal. These users therefore protect nothing from each other.

use super::{
    Action, AfterCall, SystemCall,
    credentials::{Change, Credentials, Ids},
    family::Family,
    peers::Peers,
    thread::Thread,
};
use nix::unistd::Pid;
use quorate_version::rules::user::ImageUser;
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

pub(super) struct Users {
    first: Credentials,
    /// The processes whose credentials may differ from those.
    changed: BTreeMap<i32, Credentials>,
    /// The processes that have changed theirs, and may share memory with their parent.
    recently_changed: BTreeSet<i32>,
    /// Counts from 1, and grows whenever a process may see other owners than before.
    pub(super) changes: u64,
    pub(super) peers: Peers,
}

impl Users {
    pub(super) fn new(first: &ImageUser) -> Self {
        Self {
            first: Credentials::of(first),
            changed: BTreeMap::new(),
            recently_changed: BTreeSet::new(),
            changes: 1,
            peers: Peers::new(first.ids),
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
                let credentials = self.changing(thread, family)?;
                change(credentials, call, credentials.is_privileged())
            }
            (libc::SYS_prctl, [libc::PR_SET_KEEPCAPS, keeps, ..]) => {
                let credentials = self.changing(thread, family)?;
                credentials.keeps_rights = keeps != 0 && credentials.is_privileged();
                return None;
            }
            (libc::SYS_connect | libc::SYS_listen | libc::SYS_socketpair, _) => {
                let ids = self.of(thread, family).effective();
                let find_process = || Some(Thread(Pid::from_raw(family.process_of(thread)?)));
                return self.peers.note(ids, find_process).and(None);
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
}

pub(super) fn read_ids(thread: Thread, address: u64, count: usize) -> Result<Vec<u32>, Errno> {
    let bytes = thread.read(address, 4 * count).ok_or(Errno::FAULT)?;
    Ok(bytes.as_chunks().0.iter().map(|id| u32::from_ne_bytes(*id)).collect())
}

pub(super) fn write_ids(thread: Thread, address: u64, ids: &[u32]) -> Result<(), Errno> {
    let bytes = Vec::from_iter(ids.iter().flat_map(|id| id.to_ne_bytes()));
    thread.write(address, &bytes).ok_or(Errno::FAULT)
}

pub(super) fn read(credentials: &Credentials, call: &SystemCall) -> Result<u64, Errno> {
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

pub(super) fn change(
    credentials: &mut Credentials,
    call: &SystemCall,
    is_privileged: bool,
) -> Result<u64, Errno> {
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
