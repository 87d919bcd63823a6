//! Lets those calls of an image's entrypoint succeed that need a container's privileges.

use super::{Action, AfterCall, SystemCall, thread::Thread};
use rustix::io::Errno;
use std::{fs, path::Path};

/// The calls that set an extended attribute. The sandbox leaves them to the tracer.
pub(super) const ATTRIBUTE_CALLS: [libc::c_long; 3] =
    [libc::SYS_setxattr, libc::SYS_lsetxattr, libc::SYS_fsetxattr];

/// The calls that set a file's mode or times. The devices are the machine's, so they are mounted
/// read-only, but a container would have its own.
pub(super) const TOUCHING_CALLS: [libc::c_long; 4] =
    [libc::SYS_utimensat, libc::SYS_chmod, libc::SYS_fchmod, libc::SYS_fchmodat];

/// The width of the names in `/proc/PID/limits`.
const NAME_COLUMNS: usize = 26;

pub(super) fn handle(call: &SystemCall) -> Option<Action> {
    match (call.number, call.arguments) {
        (number, [_, name, ..]) if ATTRIBUTE_CALLS.contains(&number) => {
            // A server that is given a port below 1024 gets a translated one in any case.
            let name = call.thread.read_path(name);
            let is_capability = name.as_deref() == Some(Path::new("security.capability"));
            Some(if is_capability { Action::Return(0) } else { Action::fail(Errno::OPNOTSUPP) })
        }
        (number, _) if TOUCHING_CALLS.contains(&number) => Some(Action::Finish(AfterCall::Touched)),
        (libc::SYS_setrlimit, [resource, new, ..]) => cap_limit(call.thread, resource, new, 0),
        (libc::SYS_prlimit64, [_, resource, new, old, ..]) => {
            cap_limit(call.thread, resource, new, old)
        }
        _ => None,
    }
}

/// Lets one of the touching calls succeed, if only a read-only mount has refused it.
pub(super) fn finish_touch(thread: Thread, result: i64) -> Option<()> {
    if result == -i64::from(libc::EROFS) { thread.set_result(0) } else { None }
}

/// Lowers the limit at `new` to the real one while the call lasts. It returns the former at `old`.
fn cap_limit(thread: Thread, resource: u64, new: u64, old: u64) -> Option<Action> {
    let [soft, hard] = thread.read_words(new)?;
    let real = hard_limit(&fs::read_to_string(thread.entry("limits")).ok()?, resource as u32)?;
    if hard <= real || soft > hard {
        return None;
    }
    let bytes = |limits: [u64; 2]| limits.map(u64::to_ne_bytes).concat();
    thread.patch(new, &bytes([soft.min(real), real]))?;
    (old != new).then(|| Action::Finish(AfterCall::Restore(new, bytes([soft, hard]))))
}

/// Reads a finite hard limit. After its heading, the table has one line for each resource.
fn hard_limit(table: &str, resource: u32) -> Option<u64> {
    let line = table.lines().skip(1).nth(resource as usize)?;
    line.get(NAME_COLUMNS..)?.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::process::{Resource, getrlimit};

    #[test]
    fn the_table_of_limits_gives_what_the_kernel_says() {
        let table = fs::read_to_string("/proc/self/limits").unwrap();
        for resource in [Resource::Cpu, Resource::Nofile, Resource::Memlock, Resource::Nice] {
            assert_eq!(hard_limit(&table, resource as u32), getrlimit(resource).maximum);
        }
        assert_eq!(hard_limit(&table, u32::MAX), None);
    }
}
