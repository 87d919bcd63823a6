//! Answers the calls that ask about the machine, under the mechanism `turns`.

use super::{Action, AfterCall, SystemCall, thread::Thread};
use crate::machine::{KERNEL_RELEASE, KERNEL_VERSION, Machine};
use rustix::io::Errno;
use std::time::Duration;

pub(super) const MACHINE_CALLS: [libc::c_long; 7] = [
    libc::SYS_sched_getaffinity,
    libc::SYS_sched_setaffinity,
    libc::SYS_getcpu,
    libc::SYS_sysinfo,
    libc::SYS_uname,
    libc::SYS_statfs,
    libc::SYS_fstatfs,
];

/// A set of processors takes one word, whose lowest bit is the only one.
const MASK_BYTES: u64 = 8;

/// The length of each text in the result of `uname`.
const NAME_BYTES: usize = 65;

const BLOCK_BYTES: u64 = 4_096;
const DISK_BLOCKS: u64 = (1 << 40) / BLOCK_BYTES;
const DISK_FILES: u64 = 1 << 26;

/// The kinds of file systems, from statfs(2).
const EXT4: u64 = 0xef53;
const OVERLAY: u64 = 0x794c_7630;
const TMPFS: u64 = 0x0102_1994;

/// Those for processes, devices, terminals, pipes, sockets, and descriptors without a file.
const OF_KERNEL: [u64; 6] = [0x9fa0, 0x6265_6572, 0x1cd1, 0x5049_5045, 0x534f_434b, 0x0904_1934];

/// The flag by which a result of `statfs` has flags.
const HAS_FLAGS: u64 = 0x20;

/// The work at the end of a call that has succeeded, with the address of its result.
pub(super) enum PendingAnswer {
    Mask(u64),
    NewMask,
    Names(u64),
    FileSystem(u64),
}

/// `uptime` returns the agreed time since the boot.
pub(super) fn handle(
    machine: Machine,
    call: &SystemCall,
    uptime: impl FnOnce() -> Duration,
) -> Option<Action> {
    let thread = call.thread;
    let [first, second, third, ..] = call.arguments;
    let written =
        |done: Option<()>| done.map_or(Action::fail(Errno::FAULT), |()| Action::Return(0));
    let finish = |pending| Action::Finish(AfterCall::Machine(pending));
    // The kernel only says whether the thread exists, because its own masks may be longer.
    let if_thread_exists = |pending| {
        if (first as i32) < 0 {
            return Some(Action::fail(Errno::SRCH));
        }
        thread.set_call(libc::SYS_sched_getscheduler, call.arguments).map(|()| finish(pending))
    };
    let mask_bytes = u64::from(second as u32);
    Some(match call.number {
        libc::SYS_sched_getaffinity if mask_bytes == 0 || mask_bytes % MASK_BYTES != 0 => {
            Action::fail(Errno::INVAL)
        }
        libc::SYS_sched_getaffinity => if_thread_exists(PendingAnswer::Mask(third))?,
        libc::SYS_sched_setaffinity => match thread.read(third, 1) {
            None => Action::fail(Errno::FAULT),
            Some(mask) if mask_bytes == 0 || mask[0] & 1 == 0 => Action::fail(Errno::INVAL),
            Some(_) => if_thread_exists(PendingAnswer::NewMask)?,
        },
        libc::SYS_getcpu => {
            let mut asked = [first, second].into_iter().filter(|at| *at != 0);
            written(asked.try_for_each(|at| thread.write(at, &[0; 4])))
        }
        libc::SYS_sysinfo => written(thread.write_words(first, summary(machine, uptime()))),
        libc::SYS_uname => finish(PendingAnswer::Names(first)),
        libc::SYS_statfs | libc::SYS_fstatfs => finish(PendingAnswer::FileSystem(second)),
        _ => return None,
    })
}

impl PendingAnswer {
    pub(super) fn finish(self, thread: Thread) -> Option<()> {
        match self {
            Self::Mask(at) => thread.set_result(match thread.write_words(at, [1]) {
                Some(()) => MASK_BYTES,
                None => i64::from(-libc::EFAULT).cast_unsigned(),
            }),
            Self::NewMask => thread.set_result(0),
            Self::Names(at) => {
                let names = [(2, KERNEL_RELEASE), (3, KERNEL_VERSION), (5, "(none)")];
                names.into_iter().try_for_each(|(position, text)| {
                    let mut name = Vec::from(text);
                    name.resize(NAME_BYTES, 0);
                    thread.write(at + position * NAME_BYTES as u64, &name)
                })
            }
            Self::FileSystem(at) => thread.write_words(at, file_system(thread.read_words(at)?)),
        }
    }
}

/// Returns the words of a `struct sysinfo`.
fn summary(machine: Machine, uptime: Duration) -> [u64; 14] {
    let (processes, unit_bytes) = (1, 1);
    let [total, free] = [machine.memory_bytes, machine.free_bytes()];
    [uptime.as_secs(), 0, 0, 0, total, free, 0, 0, 0, 0, processes, 0, 0, unit_bytes]
}

/// Takes and returns the first words of a `struct statfs`.
fn file_system(real: [u64; 11]) -> [u64; 11] {
    let [kind, _, blocks, free_blocks, _, files, free_files, _, _, _, flags] = real;
    let read_only = flags & libc::ST_RDONLY;
    let disk = [DISK_BLOCKS, DISK_BLOCKS / 2, DISK_FILES, DISK_FILES / 2];
    let (kind, [blocks, free_blocks, files, free_files]) = match kind {
        // Each one that a program can write to was mounted with a size.
        TMPFS if read_only == 0 => (kind, [blocks, free_blocks, files, free_files]),
        _ if kind == TMPFS || OF_KERNEL.contains(&kind) => (kind, [0; 4]),
        OVERLAY => (kind, disk),
        _ => (EXT4, disk),
    };
    let (id, name_bytes, flags) = (0, 255, read_only | HAS_FLAGS);
    let block = BLOCK_BYTES;
    [kind, block, blocks, free_blocks, free_blocks, files, free_files, id, name_bytes, block, flags]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_disks_look_alike() {
        let xfs = [0x5846_5342, 65_536, 9, 8, 7, 6, 5, 4, 255, 65_536, 0x1020];
        let btrfs = [0x9123_683e, 4_096, 90, 80, 70, 0, 0, 40, 255, 4_096, 0x420];
        assert_eq!(file_system(xfs), file_system(btrfs));
        assert_eq!(file_system(xfs)[..4], [EXT4, 4_096, 1 << 28, 1 << 27]);
    }
}
