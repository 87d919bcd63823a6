//! The seccomp filter that stops a thread at the calls that the tracer handles.

use super::{
    clock::{WALL_CLOCKS, logged::MONOTONIC_CLOCKS},
    container::{FILE_CALLS, FORKING_CALLS, OPTIONS},
    devices::{self, RANDOM, UUID},
    keepers::SAVING_CALLS,
    kills::SENDING_CALLS,
    library::{DIRECT, DIRECT_CALLS},
    machine::MACHINE_CALLS,
    privileges::{ATTRIBUTE_CALLS, TOUCHING_CALLS},
    stopping::STOP_SIGNALS,
    timers::{
        TIMER_CALLS,
        sockets::TIMEOUT_OPTIONS,
        waits::{FUTEX_COMMAND, FUTEX_WAITS, MISSING_CALLS, TIMEOUTS, Unit},
    },
    users::{CHANGING_CALLS, READING_CALLS},
};
use crate::messages::TracedProgram;
use quorate_version::Behaviour;
use seccompiler::{
    BackendError, BpfProgram, SeccompAction,
    SeccompCmpArgLen::{Dword, Qword},
    SeccompCmpOp::{Eq, Gt, Lt, MaskedEq, Ne},
    SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::fd::OwnedFd,
};

type Rules = BTreeMap<i64, Vec<SeccompRule>>;

/// The request `FIOCLEX`, whose type differs between C libraries.
const SET_CLOSE_ON_EXEC: i32 = 0x5451;

/// The calls that stop whatever their arguments are.
const ALWAYS: [libc::c_long; 14] = [
    libc::SYS_time,
    libc::SYS_gettimeofday,
    libc::SYS_getrandom,
    libc::SYS_bind,
    libc::SYS_listen,
    libc::SYS_connect,
    libc::SYS_getsockname,
    libc::SYS_getpeername,
    libc::SYS_stat,
    libc::SYS_lstat,
    libc::SYS_fstat,
    libc::SYS_newfstatat,
    libc::SYS_statx,
    libc::SYS_getdents64,
];

/// Makes this traced process and its descendants stop at those calls. Returns the descriptors of
/// the random devices, which they have to inherit.
pub(crate) fn install(program: &TracedProgram) -> io::Result<Vec<OwnedFd>> {
    let devices = devices::open(program.behaviour)?;
    let filter = compile(program).map_err(io::Error::other)?;
    seccompiler::apply_filter(&filter).map_err(io::Error::other)?;
    Ok(devices)
}

fn compile(program: &TracedProgram) -> Result<BpfProgram, BackendError> {
    let behaviour = program.behaviour;
    let first_is = |value: &i32| {
        SeccompRule::new(vec![SeccompCondition::new(0, Dword, Eq, value.cast_unsigned().into())?])
    };
    let mut rules = BTreeMap::from(ALWAYS.map(|call| (call, Vec::new())));
    for call in [libc::SYS_clock_gettime, libc::SYS_clock_nanosleep] {
        rules.insert(call, WALL_CLOCKS.iter().map(first_is).collect::<Result<_, _>>()?);
    }
    for call in [libc::SYS_read, libc::SYS_readv, libc::SYS_pread64, libc::SYS_close] {
        rules.insert(call, vec![first_is(&RANDOM)?]);
    }
    for (call, position) in [(libc::SYS_open, 1), (libc::SYS_openat, 2)] {
        let cases = watched_opens(position, behaviour)?.into_iter();
        rules.insert(
            call,
            cases.map(|case| SeccompRule::new(vec![case])).collect::<Result<_, _>>()?,
        );
    }
    if behaviour.finds_keepers {
        rules.extend([libc::SYS_creat, libc::SYS_openat2].map(|call| (call, Vec::new())));
    }
    if behaviour.keeps_parents {
        rules.insert(libc::SYS_getppid, Vec::new());
    }
    rules.insert(
        libc::SYS_futex,
        futex_waits(libc::FUTEX_CLOCK_REALTIME, &[libc::FUTEX_CLOCK_REALTIME])?,
    );
    for (call, position) in SENDING_CALLS {
        let mut signals = BTreeSet::from([libc::SIGKILL]);
        if behaviour.ends_in_order {
            signals.extend(STOP_SIGNALS.into_iter().chain([program.stop_signal]));
        }
        for signal in signals {
            stop_at(&mut rules, call, &[(position, signal)])?;
        }
    }
    stop_at(&mut rules, libc::SYS_prctl, &[(0, libc::PR_SET_PDEATHSIG), (1, libc::SIGKILL)])?;
    add_agreed_values(&mut rules, behaviour)?;
    if behaviour.has_library {
        pass_direct_calls(&mut rules, behaviour)?;
        rules.insert(libc::SYS_seccomp, Vec::new());
        stop_at(&mut rules, libc::SYS_prctl, &[(0, libc::PR_SET_SECCOMP)])?;
    }
    if behaviour.stays_inspectable {
        stop_at(&mut rules, libc::SYS_prctl, &[(0, libc::PR_SET_DUMPABLE), (1, 0)])?;
    }
    if behaviour.is_process_one {
        rules.insert(libc::SYS_exit_group, Vec::new());
    }
    if program.settles {
        rules.insert(libc::SYS_io_setup, Vec::new());
    }
    if behaviour.has_users {
        add_users(&mut rules)?;
    }
    if behaviour.excuses_exit_codes {
        rules.extend(SAVING_CALLS.map(|(call, ..)| (call, Vec::new())));
    }
    if program.container.is_some() {
        add_container(&mut rules)?;
    }
    if program.timers.is_some() {
        add_timers(&mut rules)?;
    }
    if behaviour.takes_turns {
        add_turns(&mut rules)?;
    }
    let (others, chosen) = (SeccompAction::Allow, SeccompAction::Trace(0));
    SeccompFilter::new(rules, others, chosen, TargetArch::x86_64)?.try_into()
}

/// Returns the cases in which the tracer cares for an `open` with its flags at this position.
fn watched_opens(
    position: u8,
    behaviour: Behaviour,
) -> Result<Vec<SeccompCondition>, BackendError> {
    let flags = (libc::O_ACCMODE | libc::O_DIRECTORY).cast_unsigned().into();
    let writes = if behaviour.finds_keepers { &[libc::O_WRONLY, libc::O_RDWR][..] } else { &[] };
    let has_mode = |mode: i32| {
        SeccompCondition::new(position, Dword, MaskedEq(flags), mode.cast_unsigned().into())
    };
    [&[libc::O_RDONLY], writes].concat().into_iter().map(has_mode).collect()
}

/// Returns the cases in which a call's first argument lies below or above the library's mark.
fn unmarked() -> Result<[SeccompCondition; 2], BackendError> {
    let lowest = DIRECT << 32;
    let highest = lowest | u64::from(u32::MAX);
    Ok([
        SeccompCondition::new(0, Qword, Lt, lowest)?,
        SeccompCondition::new(0, Qword, Gt, highest)?,
    ])
}

/// Lets the library's calls stop only without that mark.
fn pass_direct_calls(rules: &mut Rules, behaviour: Behaviour) -> Result<(), BackendError> {
    for call in DIRECT_CALLS {
        let mut stopping = Vec::new();
        for unmarked in unmarked()? {
            if call != libc::SYS_openat {
                stopping.push(SeccompRule::new(vec![unmarked])?);
                continue;
            }
            for case in watched_opens(2, behaviour)? {
                stopping.push(SeccompRule::new(vec![unmarked.clone(), case])?);
            }
        }
        rules.insert(call, stopping);
    }
    Ok(())
}

/// Stops at a call with these arguments, each of which is given by its position and its value.
fn stop_at(rules: &mut Rules, call: i64, arguments: &[(u8, i32)]) -> Result<(), BackendError> {
    let equal = |(position, value): &(u8, i32)| {
        SeccompCondition::new(*position, Dword, Eq, value.cast_unsigned().into())
    };
    let rule = SeccompRule::new(arguments.iter().map(equal).collect::<Result<_, _>>()?)?;
    rules.entry(call).or_default().push(rule);
    Ok(())
}

fn add_agreed_values(rules: &mut Rules, behaviour: Behaviour) -> Result<(), BackendError> {
    if behaviour.agrees_ports {
        rules.extend([libc::SYS_accept, libc::SYS_accept4].map(|call| (call, Vec::new())));
        let only_ipv6 = [(1, libc::IPPROTO_IPV6), (2, libc::IPV6_V6ONLY)];
        stop_at(rules, libc::SYS_setsockopt, &only_ipv6)?;
    }
    if behaviour.has_own_network {
        let has_address = SeccompRule::new(vec![SeccompCondition::new(4, Qword, Ne, 0)?])?;
        rules.insert(libc::SYS_sendto, vec![has_address]);
    }
    if behaviour.agrees_devices {
        add_devices(rules)?;
    }
    if behaviour.counts_waits {
        stop_at(rules, libc::SYS_timerfd_settime, &[(1, libc::TFD_TIMER_ABSTIME)])?;
    }
    if behaviour.hides_holes {
        for whence in [libc::SEEK_DATA, libc::SEEK_HOLE] {
            stop_at(rules, libc::SYS_lseek, &[(2, whence)])?;
        }
    }
    Ok(())
}

fn add_devices(rules: &mut Rules) -> Result<(), BackendError> {
    rules.insert(libc::SYS_close_range, Vec::new());
    let mut stop_at = |call, arguments: &[_]| stop_at(rules, call, arguments);
    for call in [libc::SYS_read, libc::SYS_readv] {
        stop_at(call, &[(0, libc::STDIN_FILENO)])?;
        stop_at(call, &[(0, UUID)])?;
    }
    stop_at(libc::SYS_close, &[(0, UUID)])?;
    for device in [RANDOM, UUID] {
        stop_at(libc::SYS_fcntl, &[(0, device), (1, libc::F_SETFD)])?;
        stop_at(libc::SYS_ioctl, &[(0, device), (1, SET_CLOSE_ON_EXEC)])?;
    }
    Ok(())
}

fn add_users(rules: &mut Rules) -> Result<(), BackendError> {
    let further = [libc::SYS_socketpair, libc::SYS_setrlimit];
    let calls =
        [&READING_CALLS[..], &CHANGING_CALLS, &ATTRIBUTE_CALLS, &TOUCHING_CALLS, &further].concat();
    rules.extend(calls.into_iter().map(|call| (call, Vec::new())));
    let sets_limit = SeccompRule::new(vec![SeccompCondition::new(2, Qword, Ne, 0)?])?;
    rules.insert(libc::SYS_prlimit64, vec![sets_limit]);
    stop_at(rules, libc::SYS_prctl, &[(0, libc::PR_SET_KEEPCAPS)])?;
    stop_at(rules, libc::SYS_getsockopt, &[(1, libc::SOL_SOCKET), (2, libc::SO_PEERCRED)])
}

fn add_container(rules: &mut Rules) -> Result<(), BackendError> {
    let calls = [&FILE_CALLS[..], &FORKING_CALLS, &[libc::SYS_capget, libc::SYS_capset]].concat();
    rules.extend(calls.into_iter().map(|call| (call, Vec::new())));
    OPTIONS.into_iter().try_for_each(|option| stop_at(rules, libc::SYS_prctl, &[(0, option)]))?;
    let has_bits = |position, mask: i32, bits: i32| {
        let mask = MaskedEq(mask.cast_unsigned().into());
        SeccompCondition::new(position, Dword, mask, bits.cast_unsigned().into())
    };
    // The library may mark only a call that reads.
    let mut opens = Vec::from(unmarked()?.map(|condition| vec![condition]));
    for flag in [libc::O_WRONLY, libc::O_RDWR, libc::O_CREAT, libc::O_TRUNC] {
        opens.push(vec![has_bits(2, flag, flag)?]);
    }
    rules.insert(
        libc::SYS_openat,
        opens.into_iter().map(SeccompRule::new).collect::<Result<_, _>>()?,
    );
    for (call, position) in
        [(libc::SYS_access, 1), (libc::SYS_faccessat, 2), (libc::SYS_faccessat2, 2)]
    {
        let asks_for_right = SeccompCondition::new(position, Dword, Ne, 0)?;
        rules.insert(call, vec![SeccompRule::new(vec![asks_for_right])?]);
    }
    let writes_file = vec![
        has_bits(2, libc::PROT_WRITE, libc::PROT_WRITE)?,
        has_bits(3, libc::MAP_SHARED | libc::MAP_ANONYMOUS, libc::MAP_SHARED)?,
    ];
    rules.insert(libc::SYS_mmap, vec![SeccompRule::new(writes_file)?]);
    Ok(())
}

/// Returns the cases of a `futex` call with a timeout, whose bits in `mask` have such a value.
fn futex_waits(mask: i32, values: &[i32]) -> Result<Vec<SeccompRule>, BackendError> {
    let mask = mask.cast_unsigned().into();
    let case = |value: &i32| {
        SeccompRule::new(vec![
            SeccompCondition::new(1, Dword, MaskedEq(mask), value.cast_unsigned().into())?,
            SeccompCondition::new(3, Qword, Ne, 0)?,
        ])
    };
    values.iter().map(case).collect()
}

fn add_turns(rules: &mut Rules) -> Result<(), BackendError> {
    rules.extend(MACHINE_CALLS.map(|call| (call, Vec::new())));
    stop_at(rules, libc::SYS_setsockopt, &[(1, libc::IPPROTO_TCP), (2, libc::TCP_NODELAY)])
}

fn add_timers(rules: &mut Rules) -> Result<(), BackendError> {
    for (call, position, unit, _error) in TIMEOUTS {
        let has_timeout = match unit {
            Unit::Milliseconds => vec![
                SeccompCondition::new(position, Dword, Gt, 0)?,
                SeccompCondition::new(position, Dword, Lt, 1 << 31)?,
            ],
            Unit::Seconds(_) => vec![SeccompCondition::new(position, Qword, Ne, 0)?],
        };
        rules.insert(call, vec![SeccompRule::new(has_timeout)?]);
    }
    rules.insert(libc::SYS_futex, futex_waits(FUTEX_COMMAND, &FUTEX_WAITS)?);
    for call in [libc::SYS_clock_gettime, libc::SYS_clock_nanosleep] {
        rules.remove(&call);
        for clock in WALL_CLOCKS.into_iter().chain(MONOTONIC_CLOCKS) {
            stop_at(rules, call, &[(0, clock)])?;
        }
    }
    for option in TIMEOUT_OPTIONS {
        stop_at(rules, libc::SYS_setsockopt, &[(1, libc::SOL_SOCKET), (2, option)])?;
    }
    rules.extend(TIMER_CALLS.into_iter().chain(MISSING_CALLS).map(|call| (call, Vec::new())));
    Ok(())
}
