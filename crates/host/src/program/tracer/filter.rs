//! The seccomp filter that stops a thread at the calls that the tracer handles.

use super::{
    clock::WALL_CLOCKS,
    randomness::{DESCRIPTOR, DEVICE},
};
use rustix::io::{FdFlags, fcntl_dupfd_cloexec, fcntl_setfd};
use seccompiler::{
    BackendError, BpfProgram, SeccompAction,
    SeccompCmpArgLen::{Dword, Qword},
    SeccompCmpOp::{Eq, MaskedEq, Ne},
    SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};
use std::{collections::BTreeMap, fs::File, io, os::fd::OwnedFd};

/// The calls that stop whatever their arguments are.
const ALWAYS: [libc::c_long; 16] = [
    libc::SYS_time,
    libc::SYS_gettimeofday,
    libc::SYS_getrandom,
    libc::SYS_open,
    libc::SYS_openat,
    libc::SYS_close_range,
    libc::SYS_bind,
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

/// Makes this traced process and its descendants stop at those calls. Returns the descriptor of
/// the random device, which they have to inherit.
pub(in crate::program) fn install() -> io::Result<OwnedFd> {
    let device = fcntl_dupfd_cloexec(File::open(DEVICE)?, DESCRIPTOR).map_err(|error| {
        io::Error::other(format!("`ulimit -n` must be above {DESCRIPTOR}: {error}"))
    })?;
    fcntl_setfd(&device, FdFlags::empty())?;
    seccompiler::apply_filter(&compile().map_err(io::Error::other)?).map_err(io::Error::other)?;
    Ok(device)
}

fn compile() -> Result<BpfProgram, BackendError> {
    let first_is = |value: &i32| {
        SeccompRule::new(vec![SeccompCondition::new(0, Dword, Eq, value.cast_unsigned().into())?])
    };
    let mut rules = BTreeMap::from(ALWAYS.map(|call| (call, Vec::new())));
    for call in [libc::SYS_clock_gettime, libc::SYS_clock_nanosleep] {
        rules.insert(call, WALL_CLOCKS.iter().map(first_is).collect::<Result<_, _>>()?);
    }
    for call in [libc::SYS_read, libc::SYS_readv, libc::SYS_pread64, libc::SYS_close] {
        rules.insert(call, vec![first_is(&DESCRIPTOR)?]);
    }
    let wall_clock = libc::FUTEX_CLOCK_REALTIME.cast_unsigned().into();
    let has_deadline = vec![
        SeccompCondition::new(1, Dword, MaskedEq(wall_clock), wall_clock)?,
        SeccompCondition::new(3, Qword, Ne, 0)?,
    ];
    rules.insert(libc::SYS_futex, vec![SeccompRule::new(has_deadline)?]);
    let (others, chosen) = (SeccompAction::Allow, SeccompAction::Trace(0));
    SeccompFilter::new(rules, others, chosen, TargetArch::x86_64)?.try_into()
}
