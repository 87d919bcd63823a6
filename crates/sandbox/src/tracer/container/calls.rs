//! Reads the arguments of the calls that name a file. The kernel refuses those that are invalid.

use super::paths::{Follow, Named};
use crate::tracer::{SystemCall, attributes::owners::Answer, thread::Thread};
use libc::{AT_EMPTY_PATH, AT_FDCWD, AT_SYMLINK_NOFOLLOW, O_CREAT, O_TMPFILE, c_long};
use quorate_inodes::{Access, FileCapabilities, Nanos};
use std::{os::unix::ffi::OsStringExt as _, path::Path};

/// The calls that stop in a container only, whatever their arguments are.
pub(in crate::tracer) const FILE_CALLS: [c_long; 30] = [
    libc::SYS_open,
    libc::SYS_execve,
    libc::SYS_execveat,
    libc::SYS_chdir,
    libc::SYS_fchdir,
    libc::SYS_chroot,
    libc::SYS_pivot_root,
    libc::SYS_unshare,
    libc::SYS_setns,
    libc::SYS_mkdir,
    libc::SYS_mkdirat,
    libc::SYS_mknod,
    libc::SYS_mknodat,
    libc::SYS_symlink,
    libc::SYS_symlinkat,
    libc::SYS_link,
    libc::SYS_linkat,
    libc::SYS_unlink,
    libc::SYS_unlinkat,
    libc::SYS_rmdir,
    libc::SYS_rename,
    libc::SYS_renameat,
    libc::SYS_renameat2,
    libc::SYS_chown,
    libc::SYS_fchown,
    libc::SYS_lchown,
    libc::SYS_fchownat,
    libc::SYS_utime,
    libc::SYS_utimes,
    libc::SYS_futimesat,
];

const HERE: u64 = AT_FDCWD as u64;
const NO_FOLLOW: u64 = AT_SYMLINK_NOFOLLOW as u64;

/// One of the two times that a call sets.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum NewTime {
    Now,
    Unchanged,
    At(Nanos),
}

pub(super) enum FileCall {
    Stat(Named, Answer),
    Open {
        file: Named,
        flags: i32,
        mode: u32,
    },
    Access {
        file: Named,
        wanted: Access,
        is_real: bool,
    },
    Execute(Named),
    Enter {
        folder: Named,
        is_root: bool,
    },
    /// It makes a folder, a link, a pipe or a socket. The kernel's mode has fewer bits.
    Create(Named, u32),
    Link([Named; 2]),
    Remove(Named),
    Rename([Named; 2], u32),
    SetMode(Named, u32),
    SetOwner(Named, [Option<u32>; 2]),
    SetTimes(Named, [NewTime; 2]),
    SetCapabilities(Named, FileCapabilities),
    Truncate(Named),
    Connect(Named),
    /// It maps a file for writing.
    Map(Named),
}

/// Returns which argument is the mode of a file, if one is.
pub(in crate::tracer) fn position_of_mode(call: &SystemCall) -> Option<usize> {
    let creates = |flags: u64| flags as i32 & (O_CREAT | O_TMPFILE & !libc::O_DIRECTORY) != 0;
    match call.number {
        libc::SYS_chmod | libc::SYS_fchmod | libc::SYS_creat | libc::SYS_mknod => Some(1),
        libc::SYS_fchmodat | libc::SYS_mknodat => Some(2),
        libc::SYS_open if creates(call.arguments[1]) => Some(2),
        libc::SYS_openat if creates(call.arguments[2]) => Some(3),
        _ => None,
    }
}

struct Reader(Thread);

impl Reader {
    fn path(&self, start: u64, address: u64, follow: Follow) -> Option<Named> {
        self.any_path(start, address, follow).filter(|named| !named.path.is_empty())
    }

    fn any_path(&self, start: u64, address: u64, follow: Follow) -> Option<Named> {
        let path = self.0.read_path(address)?.into_os_string().into_vec();
        (path.len() < libc::PATH_MAX as usize).then_some(Named {
            start: start as i32,
            path,
            follow,
        })
    }

    fn name(&self, start: u64, address: u64) -> Option<Named> {
        self.path(start, address, Follow::Never)
    }

    fn target(&self, address: u64) -> Option<Named> {
        self.path(HERE, address, Follow::Always)
    }

    fn descriptor(&self, descriptor: u64) -> Option<Named> {
        let start = descriptor as i32;
        (start >= 0).then_some(Named { start, path: Vec::new(), follow: Follow::Always })
    }

    /// Reads a path with the usual flags, and with those `further` ones.
    fn with_flags(&self, start: u64, address: u64, flags: u64, further: i32) -> Option<Named> {
        let flags = flags as i32;
        let follow =
            if flags & AT_SYMLINK_NOFOLLOW == 0 { Follow::Always } else { Follow::ToFolder };
        match (flags & !(AT_SYMLINK_NOFOLLOW | further), address) {
            (0, _) => self.path(start, address, follow),
            (AT_EMPTY_PATH, 0) => self.descriptor(start),
            (AT_EMPTY_PATH, _) => self.any_path(start, address, follow),
            _ => None,
        }
    }

    /// Reads the path in a `struct sockaddr_un`.
    fn socket(&self, address: u64, length: u64, follow: Follow) -> Option<Named> {
        let bytes =
            self.0.read(address, (length as u32 as usize).min(size_of::<libc::sockaddr_un>()))?;
        let rest = bytes.strip_prefix(&(libc::AF_UNIX as u16).to_ne_bytes())?;
        let path = rest.split(|byte| *byte == 0).next()?.to_vec();
        (!path.is_empty()).then_some(Named { start: AT_FDCWD, path, follow })
    }

    /// Reads two times, whose fractions have this many nanoseconds.
    fn times(&self, address: u64, unit: i64) -> Option<[NewTime; 2]> {
        if address == 0 {
            return Some([NewTime::Now; 2]);
        }
        let [a, b, c, d] = self.0.read_words(address)?.map(u64::cast_signed);
        Some([(a, b), (c, d)].map(|(seconds, fraction)| match (fraction, unit) {
            (libc::UTIME_NOW, 1) => NewTime::Now,
            (libc::UTIME_OMIT, 1) => NewTime::Unchanged,
            _ => NewTime::At(Nanos::of(seconds, fraction.saturating_mul(unit))),
        }))
    }

    fn looking(&self, number: c_long, [a, b, c, d, e, _]: [u64; 6]) -> Option<FileCall> {
        let stat = |file: Option<Named>, address| {
            Some(FileCall::Stat(file?, Answer { address, is_statx: number == libc::SYS_statx }))
        };
        let access = |start, address, mode: u64, flags: u64| {
            Some(FileCall::Access {
                file: self.with_flags(start, address, flags, libc::AT_EACCESS)?,
                wanted: (mode as u32 <= 0o7).then(|| Access::from_bits_retain(mode as _))?,
                is_real: flags as i32 & libc::AT_EACCESS == 0,
            })
        };
        let enter = |folder: Option<Named>| {
            Some(FileCall::Enter { folder: folder?, is_root: number == libc::SYS_chroot })
        };
        let of_stat = libc::AT_NO_AUTOMOUNT | libc::AT_STATX_SYNC_TYPE;
        match number {
            libc::SYS_stat => stat(self.target(a), b),
            libc::SYS_lstat => stat(self.with_flags(HERE, a, NO_FOLLOW, 0), b),
            libc::SYS_fstat => stat(self.descriptor(a), b),
            libc::SYS_newfstatat => stat(self.with_flags(a, b, d, of_stat), c),
            libc::SYS_statx => stat(self.with_flags(a, b, c, of_stat), e),
            libc::SYS_access => access(HERE, a, b, 0),
            libc::SYS_faccessat => access(a, b, c, 0),
            libc::SYS_faccessat2 => access(a, b, c, d),
            libc::SYS_execve => self.target(a).map(FileCall::Execute),
            libc::SYS_execveat => self.with_flags(a, b, e, 0).map(FileCall::Execute),
            libc::SYS_chdir | libc::SYS_chroot => enter(self.target(a)),
            libc::SYS_fchdir => enter(self.descriptor(a)),
            libc::SYS_connect => self.socket(b, c, Follow::Always).map(FileCall::Connect),
            _ => None,
        }
    }

    fn naming(&self, number: c_long, [a, b, c, d, e, _]: [u64; 6]) -> Option<FileCall> {
        let open = |start, address, flags: u64, mode: u64| {
            let flags = flags as i32;
            let is_exclusive = flags & (O_CREAT | libc::O_EXCL) == O_CREAT | libc::O_EXCL;
            let follow = match flags & libc::O_NOFOLLOW {
                _ if is_exclusive => Follow::Never,
                0 => Follow::Always,
                _ => Follow::ToFolder,
            };
            Some(FileCall::Open {
                file: self.path(start, address, follow)?,
                flags,
                mode: mode as u32,
            })
        };
        let create = |name: Option<Named>, mode: u64| Some(FileCall::Create(name?, mode as u32));
        // Here the flag asks for the opposite.
        let linked = |start, address, flags: u64| {
            let follows = libc::AT_SYMLINK_FOLLOW as u64;
            let flags = if flags & follows == 0 { flags | NO_FOLLOW } else { flags ^ follows };
            self.with_flags(start, address, flags, 0)
        };
        let rename = |from: Option<Named>, to: Option<Named>, flags: u64| {
            Some(FileCall::Rename([from?, to?], flags as u32))
        };
        match number {
            libc::SYS_open => open(HERE, a, b, c),
            libc::SYS_openat => open(a, b, c, d),
            libc::SYS_creat => open(HERE, a, (O_CREAT | libc::O_WRONLY | libc::O_TRUNC) as u64, b),
            libc::SYS_mkdir => create(self.name(HERE, a), 0),
            libc::SYS_mkdirat => create(self.name(a, b), 0),
            libc::SYS_mknod => create(self.name(HERE, a), b),
            libc::SYS_mknodat => create(self.name(a, b), c),
            libc::SYS_symlink => create(self.name(HERE, b), 0),
            libc::SYS_symlinkat => create(self.name(b, c), 0),
            libc::SYS_bind => create(self.socket(b, c, Follow::Never), 0),
            libc::SYS_link => Some(FileCall::Link([linked(HERE, a, 0)?, self.name(HERE, b)?])),
            libc::SYS_linkat => Some(FileCall::Link([linked(a, b, e)?, self.name(c, d)?])),
            libc::SYS_unlink | libc::SYS_rmdir => self.name(HERE, a).map(FileCall::Remove),
            libc::SYS_unlinkat => self.name(a, b).map(FileCall::Remove),
            libc::SYS_rename => rename(self.name(HERE, a), self.name(HERE, b), 0),
            libc::SYS_renameat => rename(self.name(a, b), self.name(c, d), 0),
            libc::SYS_renameat2 => rename(self.name(a, b), self.name(c, d), e),
            _ => None,
        }
    }

    fn setting(&self, number: c_long, [a, b, c, d, e, _]: [u64; 6]) -> Option<FileCall> {
        let mode = |file: Option<Named>, mode: u64| Some(FileCall::SetMode(file?, mode as u32));
        let owner = |file: Option<Named>, ids: [u64; 2]| {
            let given = |id: u64| (id as u32 != u32::MAX).then_some(id as u32);
            Some(FileCall::SetOwner(file?, ids.map(given)))
        };
        let times = |start, path, flags, times: Option<[NewTime; 2]>| {
            let file = if path == 0 {
                self.descriptor(start)
            } else {
                self.with_flags(start, path, flags, 0)
            };
            Some(FileCall::SetTimes(file?, times?))
        };
        let capabilities = |file: Option<Named>| {
            (self.0.read_path(b)? == Path::new("security.capability")).then_some(())?;
            let given = FileCapabilities::parse(&self.0.read(c, d.min(24) as usize)?)?;
            Some(FileCall::SetCapabilities(file?, given))
        };
        let in_seconds = |[accessed, modified]: [u64; 2]| {
            [accessed, modified].map(|seconds| NewTime::At(Nanos::of(seconds.cast_signed(), 0)))
        };
        match number {
            libc::SYS_chmod => mode(self.target(a), b),
            libc::SYS_fchmod => mode(self.descriptor(a), b),
            libc::SYS_fchmodat => mode(self.path(a, b, Follow::Always), c),
            libc::SYS_chown => owner(self.target(a), [b, c]),
            libc::SYS_lchown => owner(self.with_flags(HERE, a, NO_FOLLOW, 0), [b, c]),
            libc::SYS_fchown => owner(self.descriptor(a), [b, c]),
            libc::SYS_fchownat => owner(self.with_flags(a, b, e, 0), [c, d]),
            libc::SYS_utime if b != 0 => times(HERE, a, 0, self.0.read_words(b).map(in_seconds)),
            libc::SYS_utime | libc::SYS_utimes => times(HERE, a, 0, self.times(b, 1_000)),
            libc::SYS_futimesat => times(a, b, 0, self.times(c, 1_000)),
            libc::SYS_utimensat => times(a, b, d, self.times(c, 1)),
            libc::SYS_setxattr => capabilities(self.target(a)),
            libc::SYS_lsetxattr => capabilities(self.with_flags(HERE, a, NO_FOLLOW, 0)),
            libc::SYS_fsetxattr => capabilities(self.descriptor(a)),
            libc::SYS_truncate => self.target(a).map(FileCall::Truncate),
            // The filter stops only at a shared mapping that may be written.
            libc::SYS_mmap => self.descriptor(e).map(FileCall::Map),
            _ => None,
        }
    }
}

impl FileCall {
    pub(super) fn read(&SystemCall { thread, number, arguments }: &SystemCall) -> Option<Self> {
        let reader = Reader(thread);
        let kinds = [Reader::looking, Reader::naming, Reader::setting];
        kinds.into_iter().find_map(|read| read(&reader, number, arguments))
    }

    pub(super) fn uses_real_ids(&self) -> bool {
        matches!(self, Self::Access { is_real: true, .. })
    }
}
