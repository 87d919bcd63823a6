//! Gives the files in a program's folders the same attributes at every instance.
//!
//! The replica dates written files only before the next request. Until then a file has the real
//! time, and the tracer reports the agreed one instead.
//!
//! From edition 3 on, no file appears to have holes, because a copy may have them elsewhere.
//! The files of a root then get equal attributes too. On an overlay, a file's real number depends
//! on the kernel's cache, so theirs follows from the path alone.

pub(super) mod lookup;
pub(super) mod owners;

use super::{
    Action, AfterCall, SystemCall,
    clock::timespec,
    identities::{Identities, Identity},
    library::{self, Library},
    thread::Thread,
};
use crate::messages::TracedProgram;
use lookup::{outside, plain_metadata, resolve};
use owners::{Answer, Viewer};
use quorate_inodes::number_of;
use quorate_system::files::short;
use quorate_version::{Behaviour, layout::is_set_time, owners::ImageOwners};
use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use std::{
    collections::HashMap,
    fs::{File, Metadata},
    os::unix::{ffi::OsStrExt as _, fs::MetadataExt as _},
    path::{Path, PathBuf},
    time::Duration,
};

/// For how many files the first path is remembered.
const PATHS_MAX: usize = 100_000;

/// File systems differ in the size that they report for a folder.
pub(super) const FOLDER_BYTES: u64 = 4_096;

/// `st_blocks` counts these units, and a file appears to take whole blocks of eight.
const UNIT_BYTES: u64 = 512;

/// The minor number of the device that all these files appear to be on.
pub(super) const DEVICE: u64 = 0xff;

/// The kernel supplies these, and names a file in memory like the last.
const OUTSIDE_ROOT: [&[u8]; 4] = [b"/dev/", b"/proc/", b"/sys/", b"/memfd:"];

const NO_FOLLOW: u64 = libc::AT_SYMLINK_NOFOLLOW as u64;
const EMPTY_PATH: u64 = libc::AT_EMPTY_PATH as u64;

/// The arguments of a call of the `stat` family, as `fstatat` has them.
struct Query {
    start: u64,
    path: u64,
    flags: u64,
    answer: Answer,
    viewer: Option<Viewer>,
}

/// A call of the `stat` family for one of the program's files.
pub(super) struct PendingStat {
    path: PathBuf,
    answer: Answer,
    /// `None` unless the program has users.
    viewer: Option<Viewer>,
    /// The descriptor by which the call names the file, which may be deleted.
    descriptor: Option<u64>,
    /// Where the library wants its receipt.
    receipt: Option<u64>,
}

impl PendingStat {
    /// Opens the file without access to its contents, unless another has taken its path.
    fn open(&self, thread: Thread, inode: u64) -> Option<File> {
        let (path, flags) = match self.descriptor {
            Some(descriptor) => (thread.descriptor(descriptor), OFlags::PATH),
            None => (outside(thread, &self.path), OFlags::PATH | OFlags::NOFOLLOW),
        };
        let file = File::from(rustix::fs::open(&*short(&path).ok()?, flags, Mode::empty()).ok()?);
        (file.metadata().ok()?.ino() == inode).then_some(file)
    }
}

pub(super) struct Attributes {
    folders: Vec<(PathBuf, String)>,
    names_root: bool,
    /// The path from which each real inode got its number, so that its hard links get the same.
    paths: HashMap<u64, PathBuf>,
    /// From edition 1 on, these replace `paths`.
    identities: Option<Identities>,
    library: Option<Library>,
    owners: ImageOwners,
    behaviour: Behaviour,
}

impl Attributes {
    pub(super) fn new(
        program: &TracedProgram,
        library: Option<Library>,
        owners: ImageOwners,
    ) -> Self {
        Self {
            folders: program.folders.clone(),
            names_root: program.names_root,
            paths: HashMap::new(),
            identities: program.behaviour.tracks_files.then(|| Identities::new(program.behaviour)),
            library,
            owners,
            behaviour: program.behaviour,
        }
    }

    /// Ends the library's receipts from before this count of changes of ids.
    pub(super) fn announce_users(&mut self, changes: u64) {
        self.library.iter_mut().for_each(|library| library.announce_users(changes));
    }

    pub(super) fn handle(
        &mut self,
        call: &SystemCall,
        now: Option<Duration>,
        find_viewer: impl FnOnce() -> Option<Viewer>,
    ) -> Option<Action> {
        if let Some(library) = &self.library {
            library.watch(call);
        }
        let current = libc::AT_FDCWD as u64;
        let (start, path, flags, address) = match (call.number, call.arguments) {
            (libc::SYS_stat, [path, address, ..]) => (current, path, 0, address),
            (libc::SYS_lstat, [path, address, ..]) => (current, path, NO_FOLLOW, address),
            (libc::SYS_fstat, [file, address, ..]) => (file, 0, EMPTY_PATH, address),
            (libc::SYS_newfstatat, [start, path, address, flags, ..])
            | (libc::SYS_statx, [start, path, flags, _, address, _]) => {
                (start, path, flags, address)
            }
            (libc::SYS_lseek, _) => return seek_without_holes(call),
            _ => return None,
        };
        let answer = Answer { address, is_statx: call.number == libc::SYS_statx };
        let viewer = find_viewer();
        let query = Query { start, path, flags, answer, viewer };
        let only_owner = viewer.map(|viewer| Action::Finish(AfterCall::Owner(answer, viewer)));
        self.answer(call, query, now).or(only_owner)
    }

    /// Handles a call of the `stat` family, if its file is the program's own.
    fn answer(&mut self, call: &SystemCall, query: Query, now: Option<Duration>) -> Option<Action> {
        let Query { start, path, flags, answer, viewer } = query;
        let thread = call.thread;
        let path = if path == 0 { PathBuf::new() } else { thread.read_path(path)? };
        let descriptor = Some(start).filter(|it| path.as_os_str().is_empty() && *it as i32 >= 0);
        let start = match start as i32 {
            _ if path.is_absolute() => self.name(&path).map(|_| PathBuf::new())?,
            libc::AT_FDCWD => thread.entry("cwd").read_link().ok()?,
            file => thread.entry(format_args!("fd/{file}")).read_link().ok()?,
        };
        let receipt = library::receipt_address(call);
        let pending = |path| PendingStat { path, answer, viewer, descriptor, receipt };
        let is_usual =
            flags & !(NO_FOLLOW | EMPTY_PATH) == 0 && !answer.is_statx && self.identities.is_some();
        let direct = pending(start.join(&path).components().collect());
        let metadata = match descriptor {
            _ if !is_usual || self.name(&direct.path).is_none() => None,
            Some(file) if flags & EMPTY_PATH != 0 => thread.descriptor(file).metadata().ok(),
            _ if path.as_os_str().is_empty() => None,
            _ => plain_metadata(thread, &start, &path),
        };
        // Making the call here saves the stop at its end.
        if let Some(metadata) = metadata {
            return self
                .write(thread, direct, stat_words(&metadata), Some(&metadata), now)
                .map(|()| Action::Return(0));
        }
        let path = resolve(thread, start, &path, flags & NO_FOLLOW == 0, &mut 0)?;
        self.name(&path)?;
        Some(Action::Finish(AfterCall::Stat(pending(path))))
    }

    /// Returns the name of a path at all instances, or `None` if it is not the program's own.
    fn name(&self, path: &Path) -> Option<Vec<u8>> {
        self.name_in_folders(path).or_else(|| self.names_root.then(|| name_in_root(path))?)
    }

    fn name_in_folders(&self, path: &Path) -> Option<Vec<u8>> {
        self.folders.iter().find_map(|(folder, name)| {
            let rest = path.as_os_str().as_bytes().strip_prefix(folder.as_os_str().as_bytes())?;
            matches!(rest, [] | [b'/', ..]).then(|| [name.as_bytes(), rest].concat())
        })
    }

    /// Edits the kernel's answer.
    pub(super) fn edit(
        &mut self,
        thread: Thread,
        stat: PendingStat,
        now: Option<Duration>,
    ) -> Option<()> {
        let words = thread.read_words(stat.answer.address)?;
        self.write(thread, stat, words, None, now)
    }

    /// Writes a `struct stat` or a `struct statx` with agreed values. Both are handled as 18 words.
    fn write(
        &mut self,
        thread: Thread,
        stat: PendingStat,
        mut words: [u64; 18],
        real: Option<&Metadata>,
        now: Option<Duration>,
    ) -> Option<()> {
        let mode = words[3] >> if stat.answer.is_statx { 32 } else { 0 };
        let links = words[2] as u32;
        let (inode, size, modified, times) =
            if stat.answer.is_statx { (4, 5, 14, 8..16) } else { (1, 6, 11, 9..15) };
        let is_folder = mode as u32 & libc::S_IFMT == libc::S_IFDIR;
        let time_at = |word: usize| [words[word], words[word + 1]];
        let is_dated = if self.behaviour.keeps_set_times {
            is_set_time(time_at(modified), time_at(if stat.answer.is_statx { 12 } else { 13 }))
        } else {
            (words[modified + 1] as u32).is_multiple_of(1_000_000)
        };
        let mut time = time_at(modified);
        if let Some(now) = now
            && !is_dated
            && !self.behaviour.keeps_real_time(&stat.path)
        {
            time = timespec(now);
        }
        words[times].chunks_exact_mut(2).for_each(|it| it.copy_from_slice(&time));
        let name = self.name_in_folders(&stat.path);
        let is_shared = name.is_none() && self.owners.is_shared(&stat.path);
        let identity = match name {
            Some(name) => self.identify(thread, &stat, &name, (words[inode], real), time),
            None => Some(self.identity_by_name(&self.name(&stat.path)?, &stat.path, time)),
        };
        if let Some(viewer) = stat.viewer {
            let owner =
                identity.map_or_else(|| self.owners.of(&stat.path), |identity| identity.owner);
            stat.answer.set_owner(&mut words, if is_shared { owner } else { viewer.sees(owner) });
        }
        if let Some(identity) = identity
            && stat.answer.is_statx
        {
            words[10..12].copy_from_slice(&identity.birth);
        }
        words[inode] = match identity {
            Some(identity) => identity.inode,
            None => self.inode(thread, words[inode], stat.path, !is_folder && links != 1)?,
        };
        if is_folder {
            words[size] = FOLDER_BYTES;
        }
        if self.behaviour.hides_holes {
            let blocks = if stat.answer.is_statx { 6 } else { 8 };
            words[blocks] = blocks_of(words[size]);
        }
        match stat.answer.is_statx {
            true => words[17] = DEVICE << 32,
            false => words[0] = DEVICE,
        }
        thread.write_words(stat.answer.address, words)
    }

    fn identity_by_name(&self, name: &[u8], path: &Path, time: [u64; 2]) -> Identity {
        Identity { inode: number_of(name), birth: time, owner: self.owners.of(path) }
    }

    /// Returns the identity of a file in the program's folders, given its real inode number.
    fn identify(
        &mut self,
        thread: Thread,
        stat: &PendingStat,
        name: &[u8],
        (inode, real): (u64, Option<&Metadata>),
        time: [u64; 2],
    ) -> Option<Identity> {
        if self.library.as_ref().is_some_and(|library| library.has_name(name)) {
            // Counting it would shift the moment at which other files are forgotten.
            return Some(self.identity_by_name(name, &stat.path, time));
        }
        let all = self.identities.as_mut()?;
        let known = real.and_then(|real| all.known(real));
        let identity = known.or_else(|| {
            all.of(stat.open(thread, inode)?, name, time, self.owners.of(&stat.path))
        })?;
        if let Some(library) = &mut self.library {
            library.announce(all.generation());
            if let Some(address) = stat.receipt {
                let view = stat.viewer.map(|viewer| (viewer.sees(identity.owner), viewer.changes));
                library.give_receipt(thread, address, inode, identity, view);
            }
        }
        Some(identity)
    }

    /// Returns a hash of the file's path.
    fn inode(&mut self, thread: Thread, real: u64, path: PathBuf, is_linked: bool) -> Option<u64> {
        let is_same = |first: &PathBuf| {
            outside(thread, first).symlink_metadata().is_ok_and(|it| it.ino() == real)
        };
        let path = self.paths.remove(&real).filter(|it| is_linked && is_same(it)).unwrap_or(path);
        let inode = number_of(&self.name(&path)?);
        if self.paths.len() == PATHS_MAX {
            self.paths.clear();
        }
        self.paths.insert(real, path);
        Some(inode)
    }
}

/// Returns the `st_blocks` of a file without holes.
pub(super) fn blocks_of(bytes: u64) -> u64 {
    bytes.div_ceil(UNIT_BYTES).next_multiple_of(8)
}

/// Returns the name of a root's file, which stays the same once the file is deleted.
fn name_in_root(path: &Path) -> Option<Vec<u8>> {
    let name = path.as_os_str().as_bytes();
    if !path.is_absolute() || OUTSIDE_ROOT.iter().any(|prefix| name.starts_with(prefix)) {
        return None;
    }
    let Some(deleted) = name.strip_suffix(b" (deleted)") else { return Some(name.to_vec()) };
    // The kernel names a file that never had a path by its real inode number.
    let digits = deleted.iter().rev().take_while(|byte| byte.is_ascii_digit()).count();
    let before = &deleted[..deleted.len() - digits];
    Some(if before.ends_with(b"/#") { before } else { deleted }.to_vec())
}

/// Answers `SEEK_DATA` or `SEEK_HOLE` as for a file whose only hole is at its end.
fn seek_without_holes(call: &SystemCall) -> Option<Action> {
    let [file, offset, whence, ..] = call.arguments;
    let length = call.thread.descriptor(file).metadata().ok().filter(Metadata::is_file)?.len();
    Some(if offset >= length {
        Action::fail(Errno::NXIO)
    } else if whence as i32 == libc::SEEK_DATA {
        Action::SeekTo(offset)
    } else {
        Action::SeekTo(length)
    })
}

/// Returns a `struct stat`.
fn stat_words(it: &Metadata) -> [u64; 18] {
    let mode_and_owner = u64::from(it.mode()) | u64::from(it.uid()) << 32;
    let head = [it.dev(), it.ino(), it.nlink(), mode_and_owner, it.gid().into(), it.rdev()];
    let times =
        [it.atime(), it.atime_nsec(), it.mtime(), it.mtime_nsec(), it.ctime(), it.ctime_nsec()];
    let mut words = [0; 18];
    words[..6].copy_from_slice(&head);
    words[6..9].copy_from_slice(&[it.size(), it.blksize(), it.blocks()]);
    words[9..15].copy_from_slice(&times.map(i64::cast_unsigned));
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_names_every_file_but_the_kernels_and_no_name_has_a_real_number() {
        let folders = vec![("/data".into(), "/work/data".into())];
        let program = TracedProgram {
            folders,
            names_root: true,
            behaviour: Behaviour::of_edition(3),
            ..TracedProgram::default()
        };
        let attributes = Attributes::new(&program, None, ImageOwners::default());
        let name = |path: &str| attributes.name(Path::new(path)).map(String::from_utf8);
        for (path, expected) in [
            ("/data/a", "/work/data/a"),
            ("/database", "/database"),
            ("/tmp/a1 (deleted)", "/tmp/a1"),
            ("/tmp/#4711 (deleted)", "/tmp/#"),
        ] {
            assert_eq!(name(path), Some(Ok(expected.to_owned())));
        }
        assert_eq!(["/proc/1", "/memfd:a", "pipe:[7]"].map(name), [None, None, None]);
    }
}
