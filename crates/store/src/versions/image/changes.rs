//! Lists what an image has changed outside its volumes. Its overlay holds that until it restarts.
//!
//! Caches, logs and other files that nobody expects to last are left out, and so is what a worker
//! keeps.

use super::carried::{can_be_carried, noted_in};
use crate::files::{
    hash_entry,
    local::{has_pid_name, is_cache},
};
use quorate_system::files::short;
use quorate_types::Digest;
use quorate_version::layout;
use rustix::fs::lgetxattr;
use std::{
    collections::BTreeMap,
    fs::{self, DirEntry, Metadata},
    os::unix::fs::{FileTypeExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

/// The most entries that one listing reads.
const ENTRIES_MAX: usize = 100_000;

const IGNORED: [&str; 3] = ["run", "var/lock", "var/run"];

/// The names of folders that are ignored wherever they are.
const IGNORED_NAMES: [&str; 6] = ["cache", "log", "logs", "sessions", "temp", "tmp"];

/// A time by the file system's clock, in seconds and nanoseconds.
pub type FileTime = (i64, i64);

/// Returns the time of a file's last change.
pub fn changed_at(file: &Metadata) -> FileTime {
    (file.ctime(), file.ctime_nsec())
}

/// The writable layer of one of a program's images.
#[derive(Clone, Debug)]
pub struct Overlay {
    /// The image's private folder.
    home: PathBuf,
    /// The image's own files.
    root: PathBuf,
    /// What precedes a folder in `--volume` and `--discard`.
    pub prefix: String,
    /// Whether the next start lacks what a worker would keep.
    drops_carried: bool,
}

/// How an entry differs from the image.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    /// Whether the image's entry was deleted. A folder may have been created again.
    pub is_deletion: bool,
    /// For a deletion, that of its folder: all deletions are links to one inode.
    time: FileTime,
    bytes: u64,
}

impl PartialEq for Stamp {
    fn eq(&self, other: &Self) -> bool {
        self.is_deletion == other.is_deletion
            && (self.is_deletion || self.time == other.time && self.bytes == other.bytes)
    }
}

/// The files that an image has changed.
#[derive(Debug, Default)]
pub struct Listing {
    /// Their stamps, by their paths.
    pub entries: BTreeMap<PathBuf, Stamp>,
    /// Whether there were too many to list them all.
    pub is_cut: bool,
    /// Whether something was left out because operators have discarded it.
    pub has_discarded: bool,
}

/// What a program finds at a path.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Content {
    /// There is no file.
    Nothing,
    /// A folder without any of the image's files.
    Emptied,
    /// Its kind and its hash.
    Entry(char, Digest),
}

impl Overlay {
    /// `name` is empty for the program's own image.
    pub fn new(home: &Path, root: &Path, name: &str) -> Self {
        let prefix = if name.is_empty() { String::new() } else { format!("{name}=") };
        Self { home: home.to_owned(), root: root.to_owned(), prefix, drops_carried: false }
    }

    /// Sets whether the files that a worker carries count as dropped.
    pub fn dropping_carried(self, drops_carried: bool) -> Self {
        Self { drops_carried, ..self }
    }

    /// Returns a path as operators discard it, such as `db=var/lib/x`.
    pub fn name_of(&self, path: &Path) -> String {
        format!("{}{}", self.prefix, path.display())
    }

    /// `is_discarded` gets the result of [`Self::name_of`].
    pub fn list(&self, is_discarded: &dyn Fn(&str) -> bool) -> Listing {
        let changes = layout::changes(&self.home);
        let mut listing = Listing::default();
        let carried = if self.drops_carried { [].into() } else { noted_in(&self.home) };
        let mut entries_left = ENTRIES_MAX;
        let mut pending = vec![(PathBuf::new(), changes.symlink_metadata().ok())];
        while let Some((folder, Some(about))) = pending.pop() {
            let of_folder = |is_deletion| Stamp { is_deletion, time: changed_at(&about), bytes: 0 };
            let Ok(entries) = fs::read_dir(changes.join(&folder)) else {
                listing.entries.insert(folder, of_folder(false));
                continue;
            };
            for entry in entries.flatten() {
                let Some(left) = entries_left.checked_sub(1) else {
                    return Listing { is_cut: true, ..listing };
                };
                entries_left = left;
                let path = folder.join(entry.file_name());
                let Some(file) = entry.metadata().ok().filter(|file| !is_ignored(&path, file))
                else {
                    continue;
                };
                if carried.contains(&path) && can_be_carried(&path, &file) {
                    continue;
                }
                if is_discarded(&self.name_of(&path)) {
                    listing.has_discarded = true;
                    continue;
                }
                if file.file_type().is_char_device() || file.is_dir() && self.is_emptied(&path) {
                    listing.entries.insert(path.clone(), of_folder(true));
                } else if !file.is_dir() {
                    let stamp =
                        Stamp { is_deletion: false, time: changed_at(&file), bytes: file.len() };
                    listing.entries.insert(path.clone(), stamp);
                }
                if file.is_dir() && !is_supervisors(&entry.path()) {
                    pending.push((path, Some(file)));
                }
            }
        }
        listing
    }

    /// Lists what has changed since the running instance's first request. That may include a
    /// deletion from before, if its folder has changed.
    pub fn list_since_first_request(&self, is_discarded: &dyn Fn(&str) -> bool) -> Listing {
        let Some(since) = self.first_request() else { return Listing::default() };
        let mut listing = self.list(is_discarded);
        listing.entries.retain(|_path, stamp| stamp.time >= since);
        listing
    }

    /// The file that is created at the first request.
    pub fn mark(&self) -> PathBuf {
        layout::private(&self.home).join("first-request")
    }

    /// Returns the time of the first request since the start.
    pub fn first_request(&self) -> Option<FileTime> {
        self.mark().metadata().ok().map(|mark| changed_at(&mark))
    }

    /// Whether a folder of the image was deleted and created again. New folders have the attribute
    /// too.
    fn is_emptied(&self, path: &Path) -> bool {
        is_opaque(&layout::changes(&self.home).join(path))
            && self.root.join(path).symlink_metadata().is_ok()
    }

    /// Returns `None` if it cannot be read. Only the paths of a listing lead through no link.
    pub fn content(&self, path: &Path, listing: &Listing) -> Option<Content> {
        let file = match listing.entries.get(path) {
            Some(_stamp) => layout::changes(&self.home).join(path),
            None => {
                let root = self.root.canonicalize().ok()?;
                let folder = root.join(path.parent()?);
                if folder.canonicalize().ok().as_ref() != Some(&folder) {
                    return Some(Content::Nothing);
                }
                root.join(path)
            }
        };
        let Ok(about) = file.symlink_metadata() else { return Some(Content::Nothing) };
        match listing.entries.get(path) {
            Some(stamp) if about.is_dir() => stamp.is_deletion.then_some(Content::Emptied),
            _ if about.is_file() || about.is_dir() || about.is_symlink() => {
                hash_entry(&file).ok().map(|(kind, hash)| Content::Entry(kind, hash))
            }
            _ => Some(Content::Nothing),
        }
    }

    /// Returns the highest folder that the program has created above a file, or that the image has
    /// left empty for it, or else its own. It is the file itself if that lies directly in `/`.
    pub fn volume_for<'a>(&self, file: &'a Path) -> &'a Path {
        let folder = file.parent().filter(|folder| folder.file_name().is_some()).unwrap_or(file);
        let is_placeholder =
            |entry: DirEntry| entry.file_name().as_encoded_bytes().starts_with(b".");
        let is_unused = |ancestor: &&Path| match fs::read_dir(self.root.join(ancestor)) {
            // Every image has an empty `/srv`.
            Ok(entries) => ancestor.iter().count() > 1 && entries.flatten().all(is_placeholder),
            Err(_missing) => true,
        };
        folder.ancestors().take_while(is_unused).last().unwrap_or(folder)
    }
}

/// Whether a folder of an overlay hides the image's files at its path.
pub(super) fn is_opaque(folder: &Path) -> bool {
    let read = |folder: &Path| lgetxattr(folder, "user.overlay.opaque", &mut [0_u8; 1][..]);
    short(folder).is_ok_and(|folder| read(&folder).is_ok())
}

pub(super) fn is_ignored(path: &Path, file: &Metadata) -> bool {
    let kind = file.file_type();
    let name = path.file_name().unwrap_or_default();
    let lower = name.to_string_lossy().to_lowercase();
    // A database numbers its journals.
    let is_log = |stem: &str| !stem.ends_with(|last: char| last.is_ascii_digit());
    let is_passing = if kind.is_dir() || kind.is_char_device() && !lower.contains('.') {
        IGNORED_NAMES.contains(&lower.as_str())
    } else {
        lower.strip_suffix(".log").is_some_and(is_log) || has_pid_name(path)
    };
    is_passing
        || kind.is_socket()
        || kind.is_fifo()
        || is_cache(name)
        || IGNORED.iter().any(|ignored| path == Path::new(ignored))
}

/// s6 and runit keep a service's status beside a named pipe.
fn is_supervisors(folder: &Path) -> bool {
    folder.join("control").symlink_metadata().is_ok_and(|found| found.file_type().is_fifo())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_has_data_and_journals_but_no_caches_or_logs() {
        let home = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("srv")).unwrap();
        fs::write(root.path().join("srv/same"), "a").unwrap();
        let counted = ["data.json", "srv/db/000003.log", "srv/same", "srv/tmp"];
        let others = ["app/Cache/a", "srv/app.log", "srv/app.pid", "srv/gone/a", "var/log/b"];
        for name in counted.iter().chain(&others) {
            let path = layout::changes(home.path()).join(name);
            fs::create_dir_all(path.parent().unwrap()).and_then(|()| fs::write(path, "a")).unwrap();
        }
        let overlay = Overlay::new(home.path(), root.path(), "db");
        let listing = overlay.list(&|name| name == "db=srv/gone");
        assert!(listing.entries.keys().eq(counted.map(Path::new)) && listing.has_discarded);
        let volumes = counted.map(|name| overlay.volume_for(Path::new(name)));
        assert_eq!(volumes, ["data.json", "srv/db", "srv", "srv"].map(Path::new));
        fs::create_dir_all(root.path().join("rails/storage/.keep")).unwrap();
        assert_eq!(
            overlay.volume_for(Path::new("rails/storage/a/b/c")),
            Path::new("rails/storage")
        );
        let is_as_in_image = |name| {
            let content = |listing| overlay.content(Path::new(name), listing).unwrap();
            let of_image = Listing::default();
            content(&listing) == overlay.content(Path::new(name), &of_image).unwrap()
        };
        assert_eq!(counted.map(is_as_in_image), [false, false, true, false]);
    }
}
