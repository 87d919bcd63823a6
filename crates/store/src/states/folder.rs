//! Describes a program's folders so exactly that a checkpoint is only a restart.
//!
//! Under the rule `folder`, a kept state has an index. It lists folders, modes, hard links, the
//! shipped files that are unchanged, and those that the program has deleted. The index is equal at
//! all replicas. The modification times are stored beside it, because a write in the background
//! gets different times at different replicas.

pub(crate) mod install;
mod spare;
#[cfg(test)]
mod tests;

pub(crate) use install::normalise;

use super::{
    packed::{PATH_BYTES_MAX, is_below_roots},
    stamps::{ContentIds, HashCache},
};
use crate::files::{
    is_pid_file, is_same,
    local::{has_pid_name, is_local_name},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_replica::checkpoints::FileTime;
use quorate_system::{entries, files::short};
use quorate_types::Digest;
use quorate_version::{Behaviour, layout::ROOTS};
use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::OsStr,
    fs::{self, Metadata},
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{FileTypeExt as _, MetadataExt as _},
    },
    path::{Path, PathBuf},
};
use tracing::warn;

/// The files of a kept state that hold the index, and one time for each of its entries.
pub(crate) const INDEX_FILE: &str = "index";
pub(crate) const TIMES_FILE: &str = "times";

/// The umask of a program. The operators' own masks differ.
pub const UMASK: u32 = 0o022;

/// A path below the kept state. In byte order, a folder comes before its entries.
pub(super) type Name = Vec<u8>;

#[derive(BorshDeserialize, BorshSerialize, Debug, Eq, PartialEq)]
enum Kind {
    Folder {
        is_shipped: bool,
    },
    /// A file or link that the kept state holds.
    Written,
    /// Another name of an earlier entry.
    HardLink(Name),
    /// A file or link that the version holds, with the hash and the mode that it has there.
    Shipped(Digest, u32),
    /// A named pipe, from edition 3 on.
    Fifo,
}

#[derive(BorshDeserialize, BorshSerialize, Debug, Eq, PartialEq)]
struct IndexEntry {
    kind: Kind,
    mode: u32,
}

/// Everything about a program's folders, except for the files' bytes and times.
#[derive(BorshDeserialize, BorshSerialize, Debug, Default, Eq, PartialEq)]
pub(crate) struct FolderIndex {
    entries: BTreeMap<Name, IndexEntry>,
    /// The paths that some version shipped, and that the program has deleted since.
    deleted: BTreeSet<Name>,
}

pub(super) fn path_of(name: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(name))
}

fn name_of(path: &Path) -> &[u8] {
    path.as_os_str().as_bytes()
}

/// Returns the mode that a shipped entry gets. A version's hash covers only one bit of it.
fn shipped_mode(metadata: &Metadata) -> u32 {
    match metadata.is_symlink() {
        true => 0o777,
        false if metadata.is_dir() || metadata.mode() & 0o100 != 0 => 0o755,
        false => 0o644,
    }
}

/// Entries by their names, with their real paths.
pub(super) type Listing = BTreeMap<Name, (PathBuf, Metadata)>;

/// Lists a folder under the name `root`, and opens the folders that a program has locked. It does
/// not enter folders that are local to a replica.
fn list(folder: &Path, root: &str, behaviour: Behaviour) -> io::Result<Listing> {
    let mut found = Listing::new();
    let mut pending = vec![(folder.to_owned(), PathBuf::from(root), folder.symlink_metadata()?)];
    while let Some((path, name, metadata)) = pending.pop() {
        if name_of(&name).len() > PATH_BYTES_MAX {
            let reason = format!("the program has made a path of more than {PATH_BYTES_MAX} bytes");
            return Err(io::Error::other(reason));
        }
        if metadata.is_dir() && !is_local_name(&name, behaviour) {
            entries::restore_permissions(&path, 0o700);
            for entry in fs::read_dir(short(&path)?)? {
                let entry = entry?;
                let last = entry.file_name();
                pending.push((path.join(&last), name.join(last), entry.metadata()?));
            }
        }
        let is_kept_fifo = metadata.file_type().is_fifo() && behaviour.keeps_pipes;
        if metadata.is_dir() || metadata.is_file() || metadata.is_symlink() || is_kept_fifo {
            found.insert(name_of(&name).to_vec(), (path, metadata));
        }
    }
    Ok(found)
}

pub(super) fn list_roots(folder: &Path, behaviour: Behaviour) -> io::Result<Listing> {
    let [work, home] = ROOTS.map(|root| list(&folder.join(root), root, behaviour));
    Ok(work?.into_iter().chain(home?).collect())
}

/// Lists the entries that belong to the state, and warns if an older edition leaves out data.
pub(super) fn list_state(kept: &Path, behaviour: Behaviour) -> io::Result<Listing> {
    let mut found = list_roots(kept, behaviour)?;
    found.retain(|_, (path, metadata)| !is_pid_file(path, metadata));
    let mut names = found.keys().map(|name| path_of(name));
    if let Some(name) = names.find(|name| has_pid_name(name) && is_local_name(name, behaviour)) {
        let reason = "backups and other replicas do not get this entry, because it is named *.pid";
        warn!(?name, code = "program-old-edition", "{reason}");
    }
    found.retain(|name, _| !is_local_name(path_of(name), behaviour));
    Ok(found)
}

impl FolderIndex {
    /// Writes the index and the times of the folders that a program has left in `kept`. It started
    /// with the version's files `shipped`, and from the state that `previous` describes.
    pub(crate) fn scan(
        kept: &Path,
        shipped: &Path,
        previous: Self,
        mut hashes: HashCache,
        behaviour: Behaviour,
    ) -> io::Result<()> {
        let ids = ContentIds::of(kept);
        let found = list_state(kept, behaviour)?;
        let shipped = list(shipped, ROOTS[0], behaviour)?;
        let mut deleted = previous.deleted;
        deleted.extend(shipped.keys().cloned());
        deleted
            .retain(|name| !found.contains_key(name) && !is_local_name(path_of(name), behaviour));

        let mut names = BTreeMap::<_, Vec<&Name>>::new();
        for (name, (_, metadata)) in &found {
            names.entry((metadata.dev(), metadata.ino())).or_default().push(name);
        }
        let mut entries = BTreeMap::new();
        let mut times = Vec::new();
        for (name, (path, metadata)) in &found {
            if metadata.mode() & 0o400 == 0 {
                entries::restore_permissions(path, 0o400);
            }
            let names = &names[&(metadata.dev(), metadata.ino())];
            let kind = match shipped.get(name) {
                it if metadata.is_dir() => {
                    Kind::Folder { is_shipped: it.is_some_and(|it| it.1.is_dir()) }
                }
                _ if names[0] != name => Kind::HardLink(names[0].clone()),
                _ if metadata.file_type().is_fifo() => Kind::Fifo,
                Some((original, of_original))
                    if names.len() == 1
                        && (ids.are_equal(of_original, metadata) || is_same(original, path)?) =>
                {
                    Kind::Shipped(hashes.shipped(original, of_original)?, shipped_mode(of_original))
                }
                _ => Kind::Written,
            };
            entries.insert(name.clone(), IndexEntry { kind, mode: metadata.mode() & 0o7777 });
            times.extend(match behaviour.keeps_real_time(path) {
                true => FileTime::new(0, 0).0,
                false => FileTime::new(metadata.mtime(), metadata.mtime_nsec()).0,
            });
        }
        hashes.save();
        fs::write(kept.join(TIMES_FILE), times)?;
        fs::write(kept.join(INDEX_FILE), borsh::to_vec(&Self { entries, deleted })?)
    }

    /// Reads the index of a kept state. Returns `None` if its writer lacked the rule `folder`.
    pub(crate) fn read(kept: &Path) -> io::Result<Option<Self>> {
        let index: Self = match fs::read(kept.join(INDEX_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => borsh::from_slice(&bytes?)?,
        };
        let is_inside = |path: &Path| is_below_roots(path) || ROOTS.map(Path::new).contains(&path);
        match index.entries.keys().all(|name| is_inside(path_of(name))) {
            true => Ok(Some(index)),
            false => Err(io::Error::other("a path of the index leads out of the folder")),
        }
    }

    /// Whether this is a shipped file or link that the program has not changed.
    pub(crate) fn is_shipped(&self, path: &Path) -> bool {
        self.entries.get(name_of(path)).is_some_and(|entry| matches!(entry.kind, Kind::Shipped(..)))
    }

    /// Whether a packed state has to hold this file, link or folder.
    pub(crate) fn needs(&self, path: &Path) -> bool {
        let entry = self.entries.get(name_of(path));
        entry.is_some_and(|it| matches!(it.kind, Kind::Written | Kind::Folder { .. }))
    }
}
