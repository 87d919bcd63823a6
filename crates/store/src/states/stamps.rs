//! Recognises unchanged files without reading them.
//!
//! A file's *stamp* is its inode, its length and its `ctime`, which no program can set. A file's
//! *content id* is the stamp of the first file that had its bytes. Tables hold facts about stamps,
//! so they cannot become outdated, and losing one only costs time.
//!
//! Stamps are not trusted after a reboot, which may have lost data and kept the `ctime`. Nor are
//! they on other file systems: on tmpfs, a write through `mmap` can leave the `ctime` unchanged.
//!
//! A file that keeps its stamp (inode, length and `ctime`) keeps its hash, but is read again once
//! in 31 states. Fetched states and backups are always hashed whole.
//!
//! The files `stamps`, `file-hashes` and `shipped-hashes` are caches, whose loss costs only time.

use crate::files::hash_entry;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::sha256;
use quorate_system::entries::hash_file;
use quorate_types::Digest;
use quorate_version::layout::STAMPS_FILE;
use rustix::time::{ClockId, clock_gettime};
use std::{
    collections::BTreeMap,
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    thread::sleep,
    time::Duration,
};

/// The magic numbers of ext4, XFS and Btrfs.
const TRUSTED_FILE_SYSTEMS: [i128; 3] = [0xef53, 0x5846_5342, 0x9123_683e];

/// An unchanged file is hashed again after this many states. It is prime, so that each of the
/// folders that take turns is checked.
pub(crate) const REHASH_PERIOD: u64 = 31;

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Stamp {
    inode: u64,
    length: u64,
    changed: (i64, i64),
}

/// The boot and the device within which stamps count.
type Scope = (Vec<u8>, u64);

fn scope_of(folder: &Path) -> Option<Scope> {
    let kind = rustix::fs::statfs(folder).ok()?.f_type;
    let boot = fs::read("/proc/sys/kernel/random/boot_id").ok()?;
    TRUSTED_FILE_SYSTEMS.contains(&kind.into()).then_some((boot, folder.metadata().ok()?.dev()))
}

/// Waits until any further write gets a later `ctime` than all earlier ones. Returns `false` if
/// the clock was set back.
fn pass_tick() -> bool {
    let now = clock_gettime(ClockId::Realtime);
    (0..100).any(|_| {
        sleep(Duration::from_millis(1));
        clock_gettime(ClockId::RealtimeCoarse) > now
    })
}

#[derive(BorshDeserialize, BorshSerialize)]
pub(crate) struct StampTable<V> {
    scope: Option<Scope>,
    /// How many tables preceded this one.
    round: u64,
    rows: BTreeMap<Stamp, V>,
}

impl<V: BorshDeserialize + BorshSerialize> StampTable<V> {
    /// Creates a table for the file system of this folder.
    pub(crate) fn new(folder: &Path) -> Self {
        Self { scope: scope_of(folder), round: 0, rows: BTreeMap::new() }
    }

    /// A table that is missing, damaged or out of its scope is empty.
    fn read(path: &Path) -> Self {
        let empty = Self::new(path.parent().unwrap_or(path));
        let bytes = fs::read(path).unwrap_or_default();
        let intact = bytes.split_first_chunk().filter(|(sum, rest)| **sum == sha256(rest).0);
        let stored = intact.and_then(|(_, rest)| borsh::from_slice::<Self>(rest).ok());
        stored.filter(|stored| stored.scope == empty.scope).unwrap_or(empty)
    }

    /// The files must not change until this returns.
    pub(crate) fn write(&self, path: &Path) {
        let _ = fs::remove_file(path);
        if !self.rows.is_empty()
            && pass_tick()
            && let Ok(bytes) = borsh::to_vec(self)
        {
            let _ = fs::write(path, [&sha256(&bytes).0[..], &bytes].concat());
        }
    }

    fn stamp(&self, file: &Metadata) -> Option<Stamp> {
        let (_, device) = self.scope.as_ref()?;
        // The small inodes of ext4 store whole seconds.
        (file.is_file() && file.dev() == *device && file.ctime_nsec() != 0).then(|| Stamp {
            inode: file.ino(),
            length: file.len(),
            changed: (file.ctime(), file.ctime_nsec()),
        })
    }
}

/// Maps copies to their content ids.
pub(crate) type ContentIds = StampTable<Stamp>;

impl ContentIds {
    /// Reads the table of a folder that has a `work`.
    pub(crate) fn of(folder: &Path) -> Self {
        Self::read(&folder.join(STAMPS_FILE))
    }

    pub(crate) fn id(&self, file: &Metadata) -> Option<Stamp> {
        self.id_of_copy(file).or(self.stamp(file))
    }

    /// Returns the id of a file that nothing has touched since it was installed.
    pub(crate) fn id_of_copy(&self, file: &Metadata) -> Option<Stamp> {
        self.rows.get(&self.stamp(file)?).copied()
    }

    pub(crate) fn are_equal(&self, one: &Metadata, other: &Metadata) -> bool {
        self.id(one).is_some_and(|id| self.id(other) == Some(id))
    }

    pub(crate) fn insert(&mut self, copy: &Metadata, id: Stamp) {
        self.rows.extend(self.stamp(copy).map(|stamp| (stamp, id)));
    }
}

/// The hashes of files by their content ids. Only those that were asked for are stored again.
pub(crate) struct HashCache {
    path: PathBuf,
    known: StampTable<Digest>,
    used: BTreeMap<Stamp, Digest>,
}

impl HashCache {
    pub(crate) fn read(path: PathBuf) -> Self {
        Self { known: StampTable::read(&path), used: BTreeMap::new(), path }
    }

    /// Reads the hashes of the shipped files of the program in this folder.
    pub(crate) fn of_shipped(home: &Path) -> Self {
        Self::read(home.join("shipped-hashes"))
    }

    /// Hashes a file or a link of a version.
    pub(crate) fn shipped(&mut self, path: &Path, file: &Metadata) -> io::Result<Digest> {
        let id = self.known.stamp(file);
        let hash = match id.and_then(|id| self.known.rows.get(&id)) {
            Some(hash) => *hash,
            None => hash_entry(path)?.1,
        };
        self.used.extend(id.map(|id| (id, hash)));
        Ok(hash)
    }

    /// Hashes a kept file. Returns `None` if it was its turn to be read again, and it has changed.
    pub(crate) fn kept(&mut self, path: &Path, id: Option<Stamp>) -> io::Result<Option<Digest>> {
        let Some(id) = id else { return hash_file(path).map(Some) };
        let known = self.known.rows.get(&id).copied();
        let hash = match known {
            Some(hash) if id.inode % REHASH_PERIOD != self.known.round % REHASH_PERIOD => hash,
            _ => hash_file(path)?,
        };
        self.used.insert(id, hash);
        Ok(known.is_none_or(|known| known == hash).then_some(hash))
    }

    pub(crate) fn save(self) {
        let StampTable { scope, round, .. } = self.known;
        StampTable { scope, round: round.wrapping_add(1), rows: self.used }.write(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_counts_only_whole_in_its_boot_and_on_a_trusted_file_system() {
        assert_eq!(scope_of(Path::new("/proc")), None);
        let folder = tempfile::tempdir().unwrap();
        let mut table = ContentIds::new(folder.path());
        let path = folder.path().join(STAMPS_FILE);
        let stamp = Stamp { inode: 1, length: 2, changed: (3, 4) };
        table.rows.insert(stamp, stamp);
        table.write(&path);
        assert_eq!(ContentIds::of(folder.path()).rows, table.rows);
        let bytes = fs::read(&path).unwrap();
        for position in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[position] ^= 1;
            fs::write(&path, damaged).unwrap();
            assert!(ContentIds::of(folder.path()).rows.is_empty());
        }
        table.scope.get_or_insert_default().0 = b"another boot".into();
        table.write(&path);
        assert!(ContentIds::of(folder.path()).rows.is_empty());
    }
}
