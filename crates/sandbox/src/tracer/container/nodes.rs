//! Opens the files of a container without access to their bytes, and finds their rows.

use crate::tracer::{Action, listings::Entry, thread::Thread};
use quorate_inodes::{FileKey, Locked, Overlay, RealFile, Row};
use quorate_version::rules::user::Owner;
use rustix::{
    fs::{FileType, Mode, OFlags, StatVfsMountFlags, fstatfs, open, openat, readlinkat},
    io::Errno,
};
use std::{
    collections::HashMap,
    ffi::{OsStr, OsString},
    io,
    os::{
        fd::{AsRawFd as _, OwnedFd},
        unix::ffi::{OsStrExt as _, OsStringExt as _},
    },
    path::{Path, PathBuf},
    rc::Rc,
};

pub(super) const HANDLE: OFlags = OFlags::PATH.union(OFlags::CLOEXEC);

const OVERLAY: u32 = 0x794c_7630;
const PROC: u32 = 0x9fa0;

/// The other file systems that the kernel fills: sysfs, devpts, those of pipes, sockets, anonymous
/// files, namespaces, queues and processes, and two of control groups.
const OF_KERNEL: [u32; 10] = [
    0x6265_6572,
    0x1cd1,
    0x5049_5045,
    0x534f_434b,
    0x0904_1934,
    0x6e73_6673,
    0x1980_0202,
    0x5049_4446,
    0x0027_e0eb,
    0x6367_7270,
];

/// Why the work on a call ends early.
pub(super) enum Refusal {
    /// The call fails with this error.
    Fails(Errno),
    /// The call needs no change of rows, and this is done with it.
    Answers(Action),
    /// The kernel runs it unchanged.
    Passes,
    /// The machine lacks something, so the instance must end.
    Lost(io::Error),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Lost(error)
    }
}

impl Refusal {
    /// Judges an error of the tracer's own look-up.
    pub(super) fn of_lookup(error: Errno) -> Self {
        match error {
            Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::NAMETOOLONG => Self::Fails(error),
            Errno::MFILE | Errno::NFILE | Errno::NOMEM | Errno::IO => Self::Lost(error.into()),
            _ => Self::Passes,
        }
    }
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum FileSystem {
    Overlay,
    Proc,
    Kernel,
    /// A disk, or a tmpfs.
    Plain,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Mount {
    pub(super) file_system: FileSystem,
    pub(super) is_read_only: bool,
}

/// A file that the tracer holds, so that no other gets its real number.
#[derive(Clone, Debug)]
pub(super) struct Node {
    pub(super) handle: Rc<OwnedFd>,
    pub(super) real: RealFile,
    pub(super) mount: Mount,
}

impl Node {
    pub(super) fn is_folder(&self) -> bool {
        self.real.kind() == FileType::Directory
    }

    pub(super) fn is_device(&self) -> bool {
        matches!(self.real.kind(), FileType::CharacterDevice | FileType::BlockDevice)
    }

    /// Returns what tells it from other files, and from itself in another mount.
    pub(super) fn place(&self) -> (u64, u64) {
        (self.real.0.stx_mnt_id, self.real.0.stx_ino)
    }

    /// Returns the path by which this process reaches it.
    pub(super) fn link(&self) -> PathBuf {
        format!("/proc/self/fd/{}", self.handle.as_raw_fd()).into()
    }

    /// Examines it again.
    pub(super) fn refreshed(&self) -> Result<Self, Refusal> {
        Ok(Self {
            real: RealFile::at(&self.handle, "").map_err(Refusal::of_lookup)?,
            ..self.clone()
        })
    }
}

/// A file of the container's own, with its row.
#[derive(Clone, Debug)]
pub(super) struct Described {
    pub(super) node: Node,
    /// Its next row is stored under this key.
    pub(super) key: FileKey,
    pub(super) row: Row,
}

pub(super) struct Nodes {
    pub(super) root: Node,
    /// Whether a thread may have another root.
    pub(super) has_other_roots: bool,
    overlay: Overlay,
    /// The folder `/proc/self/fd`.
    descriptors: OwnedFd,
    mounts: HashMap<u64, Mount>,
}

impl Nodes {
    /// Takes the root of the first process.
    pub(super) fn new(first: Thread, overlay: Overlay) -> io::Result<Self> {
        let handle = Rc::new(open(first.entry("root"), HANDLE, Mode::empty())?);
        let real = RealFile::at(&handle, "")?;
        let root = Node { real, mount: mount_of(&handle)?, handle };
        let descriptors = open("/proc/self/fd", HANDLE, Mode::empty())?;
        Ok(Self { root, has_other_roots: false, overlay, descriptors, mounts: HashMap::new() })
    }

    /// Examines what the tracer has tried to open.
    pub(super) fn hold(&mut self, opened: Result<OwnedFd, Errno>) -> Result<Node, Refusal> {
        let hold = |handle: OwnedFd| {
            let real = RealFile::at(&handle, "")?;
            let mount = match self.mounts.get(&real.0.stx_mnt_id) {
                Some(known) => *known,
                None => mount_of(&handle)?,
            };
            self.mounts.insert(real.0.stx_mnt_id, mount);
            Ok(Node { handle: Rc::new(handle), real, mount })
        };
        opened.and_then(hold).map_err(Refusal::of_lookup)
    }

    /// Opens what one of a thread's links in `/proc` leads to.
    pub(super) fn open_link(&mut self, link: &Path) -> Result<Node, Refusal> {
        self.hold(open(link, HANDLE, Mode::empty()))
    }

    /// Opens an entry of a folder, also if it is a link.
    pub(super) fn open_entry(&mut self, folder: &Node, name: &[u8]) -> Result<Node, Refusal> {
        self.hold(openat(&folder.handle, name, HANDLE | OFlags::NOFOLLOW, Mode::empty()))
    }

    /// Returns a file's path from the container's root. It is empty if it is too long.
    pub(super) fn path_of(&self, node: &Node) -> PathBuf {
        let name = node.handle.as_raw_fd().to_string();
        let path = readlinkat(&self.descriptors, name, Vec::new()).unwrap_or_default();
        OsString::from_vec(path.into_bytes()).into()
    }

    /// Returns `None` for a file that the kernel supplies.
    pub(super) fn describe(
        &self,
        table: &mut Locked<'_>,
        node: &Node,
    ) -> io::Result<Option<Described>> {
        if node.is_device() {
            return Ok(None);
        }
        let found = self.find_row(table, node.mount, &node.real, || self.path_of(node))?;
        Ok(found.map(|(key, row)| Described { node: node.clone(), key, row }))
    }

    /// Returns the key of a file that was just created, even without a name.
    pub(super) fn key_of_new(&self, table: &mut Locked<'_>, node: &Node) -> io::Result<FileKey> {
        if node.mount.file_system != FileSystem::Overlay {
            return Ok(node.real.key());
        }
        Ok(self.overlay.find(table, &self.path_of(node), &node.real)?.0)
    }

    fn find_row(
        &self,
        table: &mut Locked<'_>,
        mount: Mount,
        real: &RealFile,
        find_path: impl FnOnce() -> PathBuf,
    ) -> io::Result<Option<(FileKey, Row)>> {
        match mount.file_system {
            FileSystem::Proc | FileSystem::Kernel => Ok(None),
            FileSystem::Overlay => self.overlay.find(table, &find_path(), real).map(Some),
            FileSystem::Plain => {
                let stored = table.row(real.key(), real)?;
                // A file in memory has never had a name.
                let supplied = || {
                    let path = real.is_linked().then(find_path)?;
                    Some(Row::of_supplied(real, path.as_os_str().as_bytes(), table.start()))
                };
                Ok(stored.or_else(supplied).map(|row| (real.key(), row)))
            }
        }
    }

    /// Returns the owner that a thread with these ids sees.
    pub(super) fn seen_owner(&self, file: &Described, viewer: Owner) -> Owner {
        let of_image = || {
            let path = self.path_of(&file.node);
            path.ancestors().find_map(|path| self.overlay.listed.find(path))?.rights.owner
        };
        let of_unclaimed =
            || if viewer.user == 0 { of_image().unwrap_or_default() } else { viewer };
        file.row.rights.owner.unwrap_or_else(of_unclaimed)
    }

    /// Gives the entries of a folder the numbers that `stat` would.
    pub(super) fn number(
        &mut self,
        table: &mut Locked<'_>,
        folder: &Node,
        entries: &mut [Entry],
    ) -> Result<(), Refusal> {
        self.describe(table, folder)?.ok_or(Refusal::Passes)?;
        let path = self.path_of(folder);
        for entry in entries {
            let is_top = &*entry.name == b".." && folder.place() == self.root.place();
            let name = if is_top { b"." } else { &*entry.name };
            // The program may remove an entry meanwhile.
            let Ok(real) = RealFile::at(&folder.handle, name) else { continue };
            let is_plain = real.0.stx_mnt_id == folder.real.0.stx_mnt_id
                && path.is_absolute()
                && ![&b"."[..], b".."].contains(&name);
            let found = if is_plain {
                self.find_row(table, folder.mount, &real, || path.join(OsStr::from_bytes(name)))?
            } else {
                let node = self.open_entry(folder, name)?;
                self.describe(table, &node)?.map(|file| (file.key, file.row))
            };
            if let Some((key, mut row)) = found {
                examine(table, key, &mut row)?;
                entry.inode = row.number;
            }
        }
        Ok(())
    }
}

/// Makes a file's number final.
pub(super) fn examine(table: &mut Locked<'_>, key: FileKey, row: &mut Row) -> io::Result<()> {
    if std::mem::replace(&mut row.is_examined, true) { Ok(()) } else { table.put(key, row) }
}

fn mount_of(handle: &OwnedFd) -> Result<Mount, Errno> {
    let found = fstatfs(handle)?;
    let file_system = match found.f_type as u32 {
        OVERLAY => FileSystem::Overlay,
        PROC => FileSystem::Proc,
        other if OF_KERNEL.contains(&other) => FileSystem::Kernel,
        _ => FileSystem::Plain,
    };
    let flags = StatVfsMountFlags::from_bits_retain(found.f_flags as u64);
    Ok(Mount { file_system, is_read_only: flags.contains(StatVfsMountFlags::RDONLY) })
}
