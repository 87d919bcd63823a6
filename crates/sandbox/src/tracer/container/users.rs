//! Keeps the privileges of each thread, and answers the calls that read or change those.

use super::privileges::Privileges;
use crate::{
    messages::ContainerPlan,
    tracer::{
        Action, AfterCall, SystemCall,
        peers::Peers,
        thread::Thread,
        users::{CHANGING_CALLS, READING_CALLS, change, read, read_ids, write_ids},
    },
};
use nix::unistd::Pid;
use quorate_inodes::Rights;
use rustix::{io::Errno, thread::CapabilitySet};
use std::{collections::BTreeMap, rc::Rc};

/// The options of `prctl` that concern privileges.
pub(in crate::tracer) const OPTIONS: [i32; 9] = [
    libc::PR_GET_KEEPCAPS,
    libc::PR_SET_KEEPCAPS,
    libc::PR_GET_SECUREBITS,
    libc::PR_SET_SECUREBITS,
    libc::PR_GET_NO_NEW_PRIVS,
    libc::PR_SET_NO_NEW_PRIVS,
    libc::PR_CAPBSET_READ,
    libc::PR_CAPBSET_DROP,
    libc::PR_CAP_AMBIENT,
];

const USER_CALLS: [libc::c_long; 4] =
    [libc::SYS_setuid, libc::SYS_setreuid, libc::SYS_setresuid, libc::SYS_setfsuid];

/// The layouts of `capget` and `capset`. The first has only the lower half of each set.
const VERSIONS: [u32; 3] = [0x1998_0330, 0x2007_1026, 0x2008_0522];

struct Known {
    process: i32,
    privileges: Rc<Privileges>,
    /// Whether it has changed those. A child of `vfork` shares its parent's receipts.
    has_changed: bool,
}

pub(in crate::tracer) struct Users {
    first: Rc<Privileges>,
    threads: BTreeMap<Thread, Known>,
    /// Counts from 1, and grows whenever a process may have other rights than its receipts say.
    pub(super) changes: u64,
    pub(in crate::tracer) peers: Peers,
}

impl Users {
    pub(super) fn new(plan: &ContainerPlan) -> Self {
        let capabilities = CapabilitySet::from_bits_retain(plan.capabilities);
        Self {
            first: Privileges::first(&plan.user, capabilities, plan.gains_no_privileges).into(),
            threads: BTreeMap::new(),
            changes: 1,
            peers: Peers::new(plan.user.ids),
        }
    }

    pub(in crate::tracer) fn of(&self, thread: Thread) -> &Rc<Privileges> {
        self.threads.get(&thread).map_or(&self.first, |known| &known.privileges)
    }

    pub(super) fn knows(&self, thread: Thread) -> bool {
        self.threads.contains_key(&thread)
    }

    pub(super) fn add(&mut self, thread: Thread, process: i32, creator: Option<Thread>) {
        let privileges = creator.map_or(&self.first, |creator| self.of(creator)).clone();
        self.threads.insert(thread, Known { process, privileges, has_changed: false });
    }

    pub(super) fn thread_count(&self) -> usize {
        self.threads.len()
    }

    pub(super) fn forget(&mut self, thread: Thread) {
        self.changes += u64::from(self.threads.remove(&thread).is_some_and(|it| it.has_changed));
    }

    /// Follows a thread that takes the id of its process.
    pub(super) fn rename(&mut self, former: Thread, thread: Thread) {
        if let Some(known) = self.threads.remove(&former) {
            self.threads.insert(thread, known);
        }
    }

    /// Returns the value of `AT_SECURE`.
    pub(super) fn on_exec(&mut self, thread: Thread, file: Option<&Rights>) -> bool {
        let mut privileges = Privileges::clone(self.of(thread));
        let is_secure = privileges.execute(file);
        self.forget(thread);
        let privileges = privileges.into();
        let known = Known { process: thread.0.as_raw(), privileges, has_changed: false };
        self.threads.insert(thread, known);
        is_secure
    }

    /// Whether all threads of its process have the same privileges.
    pub(super) fn is_like_its_process(&self, thread: Thread) -> bool {
        self.threads.get(&thread).is_some_and(|own| {
            let mut others = self.threads.values().filter(|other| other.process == own.process);
            others.all(|other| other.privileges == own.privileges)
        })
    }

    pub(super) fn handle(&mut self, call: &SystemCall) -> Option<Action> {
        let own = self.of(call.thread);
        let [first, second, third, address, length_at, _] = call.arguments;
        let result = match call.number {
            number if READING_CALLS.contains(&number) => read(&own.credentials, call),
            number if CHANGING_CALLS.contains(&number) => {
                self.change(call.thread, |own| change_ids(own, call))
            }
            libc::SYS_prctl if OPTIONS.contains(&(first as i32)) => {
                self.change(call.thread, |own| own.control(first as i32, [second, third]))
            }
            libc::SYS_capget => show_capabilities(own, call),
            libc::SYS_capset => self.change(call.thread, |own| set_capabilities(own, call)),
            libc::SYS_connect | libc::SYS_listen | libc::SYS_socketpair => {
                let ids = own.credentials.effective();
                let process = Pid::from_raw(self.threads.get(&call.thread)?.process);
                return self.peers.note(ids, || Some(Thread(process))).and(None);
            }
            // The filter stops only for `SO_PEERCRED`.
            libc::SYS_getsockopt => {
                return Some(Action::Finish(AfterCall::Peer { address, length_at }));
            }
            _ => return None,
        };
        Some(result.map_or_else(Action::fail, Action::Return))
    }

    fn change(
        &mut self,
        thread: Thread,
        change: impl FnOnce(&mut Privileges) -> Result<u64, Errno>,
    ) -> Result<u64, Errno> {
        let known = self.threads.get_mut(&thread).ok_or(Errno::PERM)?;
        let mut privileges = Privileges::clone(&known.privileges);
        let result = change(&mut privileges)?;
        if privileges != *known.privileges {
            known.privileges = privileges.into();
            known.has_changed = true;
            self.changes += 1;
        }
        Ok(result)
    }
}

fn change_ids(own: &mut Privileges, call: &SystemCall) -> Result<u64, Errno> {
    let is_for_users = USER_CALLS.contains(&call.number);
    let needed = if is_for_users { CapabilitySet::SETUID } else { CapabilitySet::SETGID };
    let old = own.credentials.users;
    let result = change(&mut own.credentials, call, own.effective.contains(needed))?;
    own.follow_users(old, call.number == libc::SYS_setfsuid);
    Ok(result)
}

/// Returns how many words the call's sets have. An unknown version is replaced with the newest.
fn count_words(call: &SystemCall) -> Result<usize, Errno> {
    let header = call.arguments[0];
    match VERSIONS.iter().position(|known| read_ids(call.thread, header, 1) == Ok(vec![*known])) {
        Some(0) => Ok(3),
        Some(_later) => Ok(6),
        None => write_ids(call.thread, header, &VERSIONS[2..]).and(Err(Errno::INVAL)),
    }
}

/// Every process seems to have the caller's.
fn show_capabilities(own: &Privileges, call: &SystemCall) -> Result<u64, Errno> {
    let (count, data) = match (count_words(call), call.arguments[1]) {
        (Ok(_) | Err(Errno::INVAL), 0) => return Ok(0),
        (count, data) => (count?, data),
    };
    let sets = [own.effective, own.permitted, own.inheritable].map(|set| set.bits());
    let words = [0, 32].map(|shift| sets.map(|set| (set >> shift) as u32));
    write_ids(call.thread, data, &words.as_flattened()[..count]).and(Ok(0))
}

fn set_capabilities(own: &mut Privileges, call: &SystemCall) -> Result<u64, Errno> {
    let mut words = read_ids(call.thread, call.arguments[1], count_words(call)?)?;
    words.resize(6, 0);
    let set = |at: usize| u64::from(words[at]) | u64::from(words[at + 3]) << 32;
    own.set([0, 1, 2].map(set).map(CapabilitySet::from_bits_retain)).and(Ok(0))
}
