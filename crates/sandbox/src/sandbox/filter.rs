//! The seccomp filters of a program.
//!
//! Some rules always apply, because they close ways around Landlock. The [`Fallbacks`] apply where
//! neither Landlock nor namespaces cover an operation. A filter cannot see paths, so each fallback
//! also restricts the program in its own folder.

use super::kernel::{ABI_SCOPES, ABI_SOCKETS, ABI_TRUNCATION, KernelFeatures};
use crate::{
    descendants::{group_of, parent_of, stat_word},
    exceptions::{Allowance, SandboxExceptions},
    machine::FIRST_MISSING_CALL,
};
use libc::{EAFNOSUPPORT, ENOSYS, EOPNOTSUPP, EPERM, EPROTONOSUPPORT, c_long};
use quorate_version::Behaviour;
use rustix::process::{Pid, getpid, getppid, getuid};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen as Length, SeccompCmpOp as Operator,
    SeccompCondition, SeccompFilter, SeccompRule, sock_filter,
};
use std::{collections::BTreeMap, fs, io, os::unix::fs::MetadataExt as _};

/// The errno that makes a system call succeed without any effect.
const NO_EFFECT: i32 = 0;

/// A program's syncs protect nothing: each start discards its folder, and the replica syncs the
/// files that it keeps.
const SYNCS: [c_long; 5] =
    [libc::SYS_fsync, libc::SYS_fdatasync, SYS_SYNC_FILE_RANGE, libc::SYS_syncfs, libc::SYS_sync];
/// `libc` lacks this on some targets.
const SYS_SYNC_FILE_RANGE: c_long = if cfg!(target_arch = "x86_64") { 277 } else { 84 };

/// The x32 ABI has x86-64's architecture, but numbers from here on, which no rule matches.
const X32_CALLS: u32 = 0x4000_0000;

/// The maximum number of process and thread ids that are protected from signals.
const PROTECTED_MAX: usize = 96;

/// System calls and constants that `libc` lacks on some targets. They are equal on all of them.
const SYS_FCHMODAT2: c_long = 452;
const SYS_SETXATTRAT: c_long = 463;
const SYS_REMOVEXATTRAT: c_long = 466;
const SYS_FILE_SETATTR: c_long = 469;
const F_SETOWN_EX: i32 = 15;
const FIOSETOWN: i32 = 0x8901;
const SIOCSPGRP: i32 = 0x8902;
const FS_IOC_SETFLAGS: i32 = 0x4008_6602;
const FS_IOC_FSSETXATTR: i32 = 0x401c_5820;
const FS_IOC_FIEMAP: i32 = 0xc020_660b_u32.cast_signed();
const TIOCSTI: i32 = 0x5412;
const TIOCLINUX: i32 = 0x541c;

/// System calls that only the oldest supported architecture has.
#[cfg(target_arch = "x86_64")]
mod legacy {
    pub(super) const MODES: &[libc::c_long] = &[libc::SYS_chmod];
    pub(super) const OWNERS: &[libc::c_long] = &[libc::SYS_chown, libc::SYS_lchown];
    pub(super) const OPEN: Option<libc::c_long> = Some(libc::SYS_open);
}
#[cfg(not(target_arch = "x86_64"))]
mod legacy {
    pub(super) const MODES: &[libc::c_long] = &[];
    pub(super) const OWNERS: &[libc::c_long] = &[];
    pub(super) const OPEN: Option<libc::c_long> = None;
}

/// The operations that seccomp must restrict, because nothing else does on this system.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Fallbacks {
    pub(super) truncation: bool,
    pub(super) file_modes: bool,
    pub(super) sockets: bool,
    pub(super) signals: bool,
}

impl Fallbacks {
    pub(super) fn of(kernel: &KernelFeatures, exceptions: &SandboxExceptions) -> Self {
        let seccomp_only = kernel.seccomp && !kernel.has_mounts();
        let denies = |what| seccomp_only && !exceptions.allow.contains(&what);
        Self {
            truncation: seccomp_only && kernel.landlock < ABI_TRUNCATION,
            file_modes: denies(Allowance::FileModes),
            sockets: denies(Allowance::UnixSockets) && kernel.landlock < ABI_SOCKETS,
            signals: kernel.seccomp && kernel.landlock < ABI_SCOPES && !kernel.pids,
        }
    }
}

/// A test of one argument of a system call: its index, its width, an operator and a value.
type ArgumentTest = (u8, Length, Operator, u64);

/// For each errno and system call, the cases in which the call fails with that errno. All tests of
/// a case must hold, so a case without tests matches every call.
#[derive(Default)]
struct Denials(BTreeMap<i32, BTreeMap<c_long, Vec<Vec<ArgumentTest>>>>);

/// What happens to the calls that change users, and the owners of files.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(super) enum UserCalls {
    Real,
    /// They succeed without effect.
    Ignored,
    /// The tracer answers some. An error from this filter would take precedence over that.
    Traced,
    /// It answers all of them.
    Contained,
}

/// Compiles the filters for a process that is about to start a program.
pub(super) fn compile(
    fallbacks: Fallbacks,
    behaviour: Behaviour,
    users: UserCalls,
) -> io::Result<Vec<BpfProgram>> {
    let mut denials = Denials::default();
    denials.deny_landlock_bypasses();
    if behaviour.ignores_syncs {
        denials.deny_all(NO_EFFECT, &SYNCS);
    }
    if behaviour.has_clock_file {
        // A write to the clock file that waits for a page would block the replica's next one.
        denials.deny_all(ENOSYS, &[libc::SYS_userfaultfd]);
    }
    if behaviour.refuses_attributes {
        // A checkpoint keeps no attributes.
        denials.deny_attributes(users);
    }
    if behaviour.hides_holes {
        denials.deny(EOPNOTSUPP, libc::SYS_ioctl, [is(1, FS_IOC_FIEMAP)]);
    }
    if behaviour.takes_turns {
        // It tells a thread its processor.
        denials.deny_all(ENOSYS, &[libc::SYS_rseq]);
        denials.deny_socket_tuning();
    }
    if behaviour.shares_network {
        denials.deny_own_network();
    }
    // An image's one real user owns everything, but entrypoints expect these calls to succeed.
    match users {
        UserCalls::Real => {}
        UserCalls::Ignored => {
            denials.deny_owners();
            denials.deny_users();
        }
        UserCalls::Traced => {
            denials.deny_owners();
            denials.deny_privileges();
            denials.deny_ipc_owners();
        }
        UserCalls::Contained => {
            denials.deny_ipc_owners();
            // No filter sees the arguments of the first, and not every kernel has the second.
            denials.deny_all(ENOSYS, &[libc::SYS_openat2, SYS_FCHMODAT2]);
            // A listener would get calls before the tracer, and could let a set-user-ID bit pass.
            let listener = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER as i32;
            denials.deny(ENOSYS, libc::SYS_seccomp, [masked(1, listener, listener)]);
        }
    }
    if fallbacks.truncation {
        denials.deny_truncation();
    }
    if fallbacks.file_modes {
        denials.deny_file_modes();
    }
    if fallbacks.sockets {
        denials.deny_unix_sockets();
    }
    if fallbacks.signals {
        denials.deny_signals(&protected_targets());
    }
    let mut filters = denials.compile().map_err(io::Error::other)?;
    filters.push(deny_from(if behaviour.takes_turns { FIRST_MISSING_CALL } else { X32_CALLS }));
    Ok(filters)
}

/// Applies a filter to this thread, and to every process that it starts.
pub(super) fn apply(filter: &BpfProgram) -> io::Result<()> {
    seccompiler::apply_filter(filter).map_err(io::Error::other)
}

impl Denials {
    fn deny_landlock_bypasses(&mut self) {
        // MPTCP, SMC and others fall back to TCP, but Landlock's rules for ports skip them.
        let families = [libc::AF_UNIX, libc::AF_INET, libc::AF_INET6, libc::AF_NETLINK];
        self.deny(EAFNOSUPPORT, libc::SYS_socket, families.map(|family| is_not(0, family)));
        let protocols =
            [0, libc::IPPROTO_TCP, libc::IPPROTO_UDP, libc::IPPROTO_ICMP, libc::IPPROTO_ICMPV6];
        for family in [libc::AF_INET, libc::AF_INET6] {
            let others = protocols.map(|protocol| is_not(2, protocol));
            self.deny(EPROTONOSUPPORT, libc::SYS_socket, others.into_iter().chain([is(0, family)]));
        }
        // TCP Fast Open connects without `connect`.
        for (call, flags) in
            [(libc::SYS_sendto, 3), (libc::SYS_sendmsg, 2), (libc::SYS_sendmmsg, 3)]
        {
            self.deny(EOPNOTSUPP, call, [masked(flags, libc::MSG_FASTOPEN, libc::MSG_FASTOPEN)]);
        }
        // The operations of io_uring bypass filters, and the kernel's keyrings are not files.
        let keyrings = [libc::SYS_add_key, libc::SYS_keyctl, libc::SYS_request_key];
        self.deny_all(ENOSYS, &[&keyrings[..], &[libc::SYS_io_uring_setup]].concat());
        // These inject input into a terminal.
        for request in [TIOCSTI, TIOCLINUX] {
            self.deny(EPERM, libc::SYS_ioctl, [is(1, request)]);
        }
        // Lowering another process's limits can kill it, like a signal.
        self.deny(EPERM, libc::SYS_prlimit64, [is_not(0, 0), (2, Length::Qword, Operator::Ne, 0)]);
    }

    /// A unit must allow such namespaces for rehearsals, but they open much of the kernel. It also
    /// forbids `clone3`, whose flags no filter can see.
    fn deny_own_network(&mut self) {
        for call in [libc::SYS_unshare, libc::SYS_clone] {
            self.deny(EPERM, call, [masked(0, libc::CLONE_NEWNET, libc::CLONE_NEWNET)]);
        }
    }

    /// These options would make TCP wait for its own timers.
    fn deny_socket_tuning(&mut self) {
        for (level, name) in [
            (libc::SOL_SOCKET, libc::SO_SNDBUF),
            (libc::SOL_SOCKET, libc::SO_RCVBUF),
            (libc::IPPROTO_TCP, libc::TCP_CORK),
            (libc::IPPROTO_TCP, libc::TCP_DEFER_ACCEPT),
            (libc::IPPROTO_TCP, libc::TCP_CONGESTION),
        ] {
            self.deny(NO_EFFECT, libc::SYS_setsockopt, [is(1, level), is(2, name)]);
        }
    }

    fn deny_truncation(&mut self) {
        self.deny_all(EPERM, &[libc::SYS_truncate]);
        // `O_TRUNC` also empties a file that is opened for reading, or for neither.
        let opens = legacy::OPEN.map(|call| (call, 1)).into_iter().chain([(libc::SYS_openat, 2)]);
        for (call, flags) in opens {
            for mode in [libc::O_RDONLY, 3] {
                self.deny(EPERM, call, [masked(flags, 3 | libc::O_TRUNC, mode | libc::O_TRUNC)]);
            }
        }
        // Its flags are in memory, where a filter cannot see them.
        self.deny_all(ENOSYS, &[libc::SYS_openat2]);
    }

    fn deny_file_modes(&mut self) {
        // An error would break Git and most functions that copy a file.
        let modes = [libc::SYS_fchmod, libc::SYS_fchmodat, SYS_FCHMODAT2];
        self.deny_all(NO_EFFECT, &[legacy::MODES, &modes].concat());
        self.deny_owners();
        // Extended attributes hold access control lists, which act like modes.
        self.deny_attributes(UserCalls::Real);
    }

    fn deny_owners(&mut self) {
        self.deny_all(
            NO_EFFECT,
            &[legacy::OWNERS, &[libc::SYS_fchown, libc::SYS_fchownat]].concat(),
        );
    }

    fn deny_users(&mut self) {
        self.deny_all(NO_EFFECT, &[libc::SYS_setuid, libc::SYS_setreuid, libc::SYS_setresuid]);
        self.deny_all(NO_EFFECT, &[libc::SYS_setgid, libc::SYS_setregid, libc::SYS_setresgid]);
        self.deny_all(NO_EFFECT, &[libc::SYS_setgroups]);
    }

    /// Capabilities must have been dropped before this filter applies.
    fn deny_privileges(&mut self) {
        self.deny_all(NO_EFFECT, &[libc::SYS_capset]);
        self.deny(NO_EFFECT, libc::SYS_prctl, [is(0, libc::PR_CAPBSET_DROP)]);
    }

    fn deny_ipc_owners(&mut self) {
        for (call, command) in [(libc::SYS_shmctl, 1), (libc::SYS_msgctl, 1), (libc::SYS_semctl, 2)]
        {
            self.deny(NO_EFFECT, call, [is(command, libc::IPC_SET)]);
        }
    }

    fn deny_attributes(&mut self, users: UserCalls) {
        if ![UserCalls::Traced, UserCalls::Contained].contains(&users) {
            self.deny_all(
                EOPNOTSUPP,
                &[libc::SYS_setxattr, libc::SYS_lsetxattr, libc::SYS_fsetxattr],
            );
        }
        let remove = [libc::SYS_removexattr, libc::SYS_lremovexattr, libc::SYS_fremovexattr];
        let newer = [SYS_SETXATTRAT, SYS_REMOVEXATTRAT, SYS_FILE_SETATTR];
        self.deny_all(EOPNOTSUPP, &[remove, newer].concat());
        for request in [FS_IOC_SETFLAGS, FS_IOC_FSSETXATTR] {
            self.deny(EOPNOTSUPP, libc::SYS_ioctl, [is(1, request)]);
        }
    }

    fn deny_unix_sockets(&mut self) {
        self.deny(EPERM, libc::SYS_socket, [is(0, libc::AF_UNIX)]);
        // One of a pair of datagram sockets can still send to any path.
        for kind in [libc::SOCK_DGRAM, libc::SOCK_RAW] {
            self.deny(EPERM, libc::SYS_socketpair, [masked(1, 0xf, kind)]);
        }
    }

    /// Denies signals to processes that exist already. A filter cannot tell the program's children
    /// from other new processes, and programs must be able to stop their children.
    fn deny_signals(&mut self, protected: &[i32]) {
        let by_id = [libc::SYS_kill, libc::SYS_tkill, libc::SYS_tgkill];
        let queued = [libc::SYS_rt_sigqueueinfo, libc::SYS_rt_tgsigqueueinfo];
        for id in protected {
            let calls = by_id.into_iter().chain(queued);
            // Only `kill` takes groups, as negative numbers.
            calls.filter(|call| *id > 0 || *call == libc::SYS_kill).for_each(|call| {
                self.deny(EPERM, call, [is(0, *id)]);
            });
        }
        self.deny_all(ENOSYS, &[libc::SYS_pidfd_send_signal]);
        // The owner of a descriptor gets a signal with each event on it.
        for command in [libc::F_SETOWN, F_SETOWN_EX] {
            self.deny(NO_EFFECT, libc::SYS_fcntl, [is(1, command)]);
        }
        for request in [FIOSETOWN, SIOCSPGRP] {
            self.deny(NO_EFFECT, libc::SYS_ioctl, [is(1, request)]);
        }
    }

    fn deny(&mut self, error: i32, call: c_long, case: impl IntoIterator<Item = ArgumentTest>) {
        self.0.entry(error).or_default().entry(call).or_default().push(case.into_iter().collect());
    }

    fn deny_all(&mut self, error: i32, calls: &[c_long]) {
        calls.iter().for_each(|call| self.deny(error, *call, []));
    }

    /// Compiles one filter for each errno.
    fn compile(self) -> Result<Vec<BpfProgram>, BackendError> {
        let rule = |case: Vec<ArgumentTest>| {
            let condition = |(at, length, is, value)| SeccompCondition::new(at, length, is, value);
            SeccompRule::new(case.into_iter().map(condition).collect::<Result<_, _>>()?)
        };
        let mut filters = Vec::new();
        for (error, calls) in self.0 {
            let mut rules = BTreeMap::new();
            for (call, mut cases) in calls {
                if cases.iter().any(Vec::is_empty) {
                    cases.clear();
                }
                rules.insert(call as _, cases.into_iter().map(rule).collect::<Result<_, _>>()?);
            }
            let denied = SeccompAction::Errno(error.cast_unsigned());
            let arch = std::env::consts::ARCH;
            let filter = SeccompFilter::new(rules, SeccompAction::Allow, denied, arch.try_into()?)?;
            filters.push(filter.try_into()?);
        }
        Ok(filters)
    }
}

fn is(argument: u8, value: i32) -> ArgumentTest {
    (argument, Length::Dword, Operator::Eq, value.cast_unsigned().into())
}

fn is_not(argument: u8, value: i32) -> ArgumentTest {
    (argument, Length::Dword, Operator::Ne, value.cast_unsigned().into())
}

fn masked(argument: u8, mask: i32, value: i32) -> ArgumentTest {
    let operator = Operator::MaskedEq(mask.cast_unsigned().into());
    (argument, Length::Dword, operator, value.cast_unsigned().into())
}

/// Denies all calls from this number on.
fn deny_from(first: u32) -> BpfProgram {
    let step = |code: u32, jf, k| sock_filter { code: code as u16, jt: 0, jf, k };
    vec![
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, 1, first),
        step(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ERRNO | ENOSYS.cast_unsigned()),
        step(libc::BPF_RET | libc::BPF_K, 0, libc::SECCOMP_RET_ALLOW),
    ]
}

/// Returns the targets that a program may not signal, as arguments of `kill`: all processes, the
/// guard, the replica and its threads, then the user's newest other processes with their groups.
fn protected_targets() -> Vec<i32> {
    let numbers = |folder: String| {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        let own = entries.filter(|it| it.metadata().is_ok_and(|it| it.uid() == getuid().as_raw()));
        own.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect::<Vec<i32>>()
    };
    let with_group = |id: i32| [id, group_of(id).map_or(id, |group| -group)];
    let guard = Pid::as_raw(getppid());
    let replica = parent_of(guard).unwrap_or(guard);
    let mut others = numbers("/proc".to_owned());
    // Ids wrap around, so the highest ones need not be the newest.
    others.sort_by_cached_key(|id| start_time(*id));
    let others = others.into_iter().rev();
    let all = [-1].into_iter().chain([guard, replica].into_iter().flat_map(with_group));
    let all =
        all.chain(numbers(format!("/proc/{replica}/task"))).chain(others.flat_map(with_group));
    let mut targets = Vec::new();
    for id in all.filter(|id| id.abs() != getpid().as_raw_pid()) {
        if targets.len() < PROTECTED_MAX && !targets.contains(&id) {
            targets.push(id);
        }
    }
    targets
}

/// Returns the clock ticks from the boot to a process's start. See proc_pid_stat(5).
fn start_time(id: i32) -> Option<u64> {
    stat_word(&format!("/proc/{id}/stat"), 19)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_filter_fits_into_the_kernel() {
        let mut denials = Denials::default();
        denials.deny_landlock_bypasses();
        denials.deny_truncation();
        denials.deny_file_modes();
        denials.deny_unix_sockets();
        denials.deny_signals(&(1..).take(PROTECTED_MAX).collect::<Vec<_>>());
        assert!(denials.compile().unwrap().iter().all(|filter| filter.len() < 4_096));
    }

    #[test]
    fn a_later_process_has_a_later_start_time() {
        std::thread::sleep(std::time::Duration::from_millis(30));
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let [own, later] =
            [getpid(), Pid::from_child(&child)].map(|id| start_time(id.as_raw_pid()));
        child.wait().unwrap();
        assert!(own.is_some() && own < later);
    }
}
