//! Stores the versions of the program, by their hashes.
//!
//! ```text
//! DATA/versions/VERSION/line     the version's command line
//! DATA/versions/VERSION/files/   its files, as they were accepted
//! DATA/versions/VERSION/files.linked/   under the rule `contained`: what they link to
//! DATA/versions/VERSION/ready    its readiness settings, if its deployment had any
//! DATA/versions/VERSION/notices  what the tracer has noticed about it
//! DATA/versions/VERSION/stopped-cleanly   it has saved here without an error
//! DATA/versions/VERSION/system, system-changed   the machine's files that it uses
//! DATA/versions/VERSION/files-hash   of the first version: the hash without the command line
//! DATA/versions/first            the version that `quorate.toml` names
//! DATA/versions/ready            the peers' default readiness, if `quorate.toml` names no version
//! DATA/versions/first-fixed      there has been another version, which is deleted now
//! ```
//!
//! A version stays while a request may have to be replayed by it (`unused`). Only the first one is
//! replaced, while there has been no other version and there is no kept state.
//!
//! # A version's name
//!
//! A version's name is the SHA-256 of the Borsh encoding of
//! `("quorate-program/1", command line, files)`. `files` lists (path, kind, SHA-256) for each file
//! and link, sorted by path.
//!
//! - The kind is `f` for a file, `x` for an executable and `l` for a link.
//! - A link's hash covers its target, or nothing if the target is absolute.
//! - `node_modules`, `.git`, Python's virtual environments and relative links that leave the folder
//!   count as links with an absolute target.
//! - Folders named `__pycache__` are left out.
//!
//! In an instance's folder, these files start with mode 0644 or 0755, and the umask is 022. The
//! first version's vendored copies follow `copy.files` at each start, until a checkpoint or another
//! version is stored.
//!
//! With folder preservation (`docs/reference/programs.md`), `files` also lists folders, with the
//! kind `d` and a hash of zeros.
//!
//! With vendoring (`docs/reference/files.md`), it also lists the files and relative links in
//! `node_modules`. It omits paths with a name that begins with `.bin`, `.cache`, `.modules.yaml`,
//! `.package-lock.json`, `.pnpm-workspace-state` or `.yarn-`.

mod again;
mod backup;
pub(crate) mod bundles;
mod commands;
mod damage;
pub(crate) mod dump_scripts;
pub(crate) mod first;
pub mod image;
pub(crate) mod inputs;
pub mod linked;
mod one_off;
pub(crate) mod pieces;
mod replaced_roots;
mod rollback;
pub(crate) mod rules;
mod stored_roots;
pub(crate) mod system_record;
#[cfg(test)]
pub(crate) mod tests;
mod untrusted;
mod unused;
pub(crate) mod variables;

pub use first::{UNKNOWN_FIRST, VersionHashes};
pub use image::{
    ImageStart,
    carried::{CarriedFiles, WorkerFiles},
    changes::{Content, FileTime, Listing, Overlay},
    further::{FurtherStart, UsedFolders},
    mounted_times::MountedTimes,
    own_files::OwnFile,
    service::ServiceStart,
    shipped::check_files_of_image,
};
pub use inputs::PreparedInputs;
pub use pieces::{IncomingPiece, OpenPiece};
pub use rules::Hints;
pub use stored_roots::StoredRoots;
pub use system_record::{RECORD_FILE, Sighting, SystemRecord};
pub use unused::StoreLock;

use super::{files::copy_files, store_folder::StoreFolder};
use crate::files::{hash_entry, list_entries, remove, sync_all};
use linked::LinkedFiles;
use quorate_proof::sha256;
use quorate_system::files::{make_folder, rename, write};
use quorate_types::Digest;
use quorate_version::{FilesError, Profile, Readiness, Version};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

/// The file with a version's own `ready_output` and `start_wait_ms`.
const READY_FILE: &str = "ready";

/// The file with what the tracer has noticed about a version.
pub const NOTICES_FILE: &str = "notices";

/// The file that shows whether the originals of `files.linked` have changed.
const STAMP_FILE: &str = "stamp";

/// The file that names the version of the configuration.
const FIRST_FILE: &str = "first";

/// A replica's versions of the program. This handle can delete none of the program's data.
#[derive(Clone, Debug)]
pub struct ProgramVersions {
    pub(crate) store: StoreFolder,
}

impl ProgramVersions {
    /// Stores a copy of a version. Returns its digest, and whether it is new.
    pub fn add(&self, command: &str, files: Option<&Path>) -> Result<(Digest, bool), FilesError> {
        self.add_as(files, Unhashed::Keep, |_| parse(command.to_owned()))
    }

    /// Like [`Self::add`], with the version that `choose` returns for the copied files.
    fn add_as(
        &self,
        files: Option<&Path>,
        unhashed: Unhashed,
        choose: impl FnOnce(&Path) -> io::Result<Version>,
    ) -> Result<(Digest, bool), FilesError> {
        let unfinished = self.store.unfinished_folder().map_err(FilesError::at(self.path()))?;
        let added = self.add_via(&unfinished, choose, files, unhashed);
        remove(&unfinished)?;
        added
    }

    fn add_via(
        &self,
        unfinished: &Path,
        choose: impl FnOnce(&Path) -> io::Result<Version>,
        files: Option<&Path>,
        unhashed: Unhashed,
    ) -> Result<(Digest, bool), FilesError> {
        let copy = unfinished.join("files");

        make_folder(&copy).map_err(FilesError::at(&copy))?;
        if let Some(files) = files {
            copy_files(files, &copy)?;
        }
        let file = unfinished.join("line");
        let to_error = FilesError::at(unfinished);
        let chosen = &choose(&copy).map_err(&to_error)?;
        let rules = chosen.profile();
        if rules.image.is_some() {
            check_files_of_image(&copy, rules.has_further_folder())?;
        }
        fs::write(&file, chosen.text()).map_err(&to_error)?;
        let from = files.unwrap_or(&copy);
        let version = version_digest(chosen, &copy, from).map_err(&to_error)?;
        let to = self.folder(&version);
        if rules.contained && (unhashed == Unhashed::Refresh || !to.exists()) {
            contain(chosen, &copy, from, (&to, version)).map_err(FilesError::at(from))?;
        }
        if to.exists() {
            let stored = to.join("files");
            linked::relink(&stored)
                .and_then(|()| linked::repair(&stored, &copy))
                .and_then(|()| self.unmark_unused(&version))
                .map_err(&to_error)?;
            return Ok((version, false));
        }
        sync_all(unfinished).map_err(&to_error)?;
        Ok((version, self.commit(unfinished, &version).map_err(&to_error)?))
    }

    /// Gives a durable folder its version's name. Returns `false` if an operator or a fetch has
    /// stored that version meanwhile.
    fn commit(&self, unfinished: &Path, version: &Digest) -> io::Result<bool> {
        match rename(unfinished, &self.folder(version)) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(false),
            renamed => renamed.and(Ok(true)),
        }
    }

    /// Copies a version that this store lacks from another store, if that has it. The readiness
    /// settings are copied in any case, because an operator may have corrected them there.
    pub fn copy_version(&self, source: &Self, version: &Digest) -> Result<(), FilesError> {
        let folder = source.folder(version);
        if !self.contains(version) && source.contains(version) {
            let stored = source.get(version)?;
            if self.add(stored.text(), stored.files.as_deref())?.0 != *version {
                let changed = io::Error::other("the version's files changed after its deployment");
                return Err(FilesError::at(&folder)(changed));
            }
        }
        self.copy_inputs(source, version)?;
        let (output, wait_ms) = source.stored_readiness(version);
        if (output.clone(), wait_ms) == self.stored_readiness(version) {
            return Ok(());
        }
        self.set_readiness(version, output, wait_ms)
    }

    /// Stores a version's readiness settings, which override the configuration. A setting that is
    /// `None` keeps its stored value.
    pub fn set_readiness(
        &self,
        version: &Digest,
        output: Option<String>,
        wait_ms: Option<u64>,
    ) -> Result<(), FilesError> {
        if output.is_none() && wait_ms.is_none() {
            return Ok(());
        }
        let path = self.folder(version).join(READY_FILE);
        let stored = self.stored_readiness(version);
        let bytes = serde_json::json!([output.or(stored.0), wait_ms.or(stored.1)]).to_string();
        write(&path, bytes).map_err(FilesError::at(&path))
    }

    fn stored_readiness(&self, version: &Digest) -> (Option<String>, Option<u64>) {
        read_readiness(&self.folder(version))
    }

    /// Adds what a member's peers have configured, if it has joined without the first version.
    fn default_readiness(&self, configured: &Readiness) -> Readiness {
        let (output, wait_ms) = read_readiness(self.path());
        Readiness {
            output: configured.output.clone().or(output),
            wait: configured.wait.max(Duration::from_millis(wait_ms.unwrap_or(0))),
        }
    }

    /// Returns a version's own readiness, as far as it has one.
    pub fn readiness(&self, version: &Digest, configured: &Readiness) -> Readiness {
        let (output, wait_ms) = self.stored_readiness(version);
        let default = self.default_readiness(configured);
        Readiness {
            output: output.or(default.output),
            wait: wait_ms.map_or(default.wait, Duration::from_millis),
        }
    }

    /// Reads a stored version. One of a later release gives an error, but is not damaged.
    pub fn get(&self, version: &Digest) -> Result<Version, FilesError> {
        let folder = self.folder(version);
        read_version(&folder).map_err(FilesError::at(&folder))
    }

    /// Whether a version is stored.
    pub fn contains(&self, version: &Digest) -> bool {
        self.folder(version).exists()
    }

    /// Returns a stored version, if all its inputs are stored too.
    pub fn complete_version(&self, version: &Digest) -> Option<Version> {
        self.is_complete(version).then(|| self.get(version).ok())?
    }

    /// Returns an unused path on the store's file system. The replica's next start removes it.
    pub fn scratch_folder(&self) -> io::Result<PathBuf> {
        self.store.unfinished_folder()
    }

    /// Returns a version's folder.
    pub fn folder(&self, version: &Digest) -> PathBuf {
        self.path().join(version.to_string())
    }
}

fn read_readiness(folder: &Path) -> (Option<String>, Option<u64>) {
    let bytes = fs::read(folder.join(READY_FILE)).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// What happens to the unhashed parts of a version that is stored already.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Unhashed {
    /// They stay, because the version may be running, and its log must replay.
    Keep,
    /// They follow the configured folder, like the rest of a first version that is about to start.
    Refresh,
}

/// Adds what `copy`, a copy of the files `from`, links to. If the version is stored already and an
/// unhashed part has changed, as after a `pip install`, the stored version gets the new parts.
fn contain(
    chosen: &Version,
    copy: &Path,
    from: &Path,
    (stored, version): (&Path, Digest),
) -> io::Result<()> {
    let found = LinkedFiles::find(copy, from)?;
    let stamp = found.stamp();
    let new = linked::folder_of(copy);
    let old = linked::folder_of(&stored.join("files"));
    if fs::read(stored.join(STAMP_FILE)).is_ok_and(|it| it == stamp.0) {
        return Ok(());
    }
    found.write(copy)?;
    if version_digest(chosen, copy, copy)? != version {
        return Err(io::Error::other("the files changed while they were copied"));
    }
    // A part whose original is gone must not be lost.
    let is_whole = linked::outward_links(copy)?
        .iter()
        .all(|it| new.join(it).exists() || !old.join(it).exists());
    if stored.exists() && new.exists() && is_whole {
        make_folder(&old).and_then(|()| sync_all(&new))?;
        renameat_with(CWD, &new, CWD, &old, RenameFlags::EXCHANGE)?;
        return write(&stored.join(STAMP_FILE), stamp.0);
    }
    fs::write(copy.with_file_name(STAMP_FILE), stamp.0)
}

/// Hashes a version's command line, and `folder`, which is a copy of the files `from`. The targets
/// of absolute links differ between operators, and are not hashed.
fn version_digest(version: &Version, folder: &Path, from: &Path) -> io::Result<Digest> {
    hash_version(version.text(), &hash_files(version.profile(), folder, from)?)
}

/// The path, the kind and the hash of each entry of a version.
type HashedFiles = Vec<(Vec<u8>, u8, Digest)>;

fn hash_files(rules: &Profile, folder: &Path, from: &Path) -> io::Result<HashedFiles> {
    let mut listed = Vec::new();
    for path in list_entries(folder, rules.folder)? {
        let (kind, hash) = hash_entry(&folder.join(&path))?;
        listed.push((path.as_os_str().as_bytes().to_vec(), kind as u8, hash));
    }
    if rules.contained {
        for entry in LinkedFiles::find(folder, from)?.hashed() {
            let (path, (kind, hash)) = entry?;
            listed.push((path.as_os_str().as_bytes().to_vec(), kind as u8, hash));
        }
    }
    listed.sort();
    Ok(listed)
}

fn hash_version(command: &str, listed: &HashedFiles) -> io::Result<Digest> {
    borsh::to_vec(&("quorate-program/1", command, listed)).map(|bytes| sha256(&bytes))
}

/// Reads the version in a folder.
pub(crate) fn read_version(folder: &Path) -> io::Result<Version> {
    let mut version = parse(fs::read_to_string(folder.join("line"))?)?;
    version.files = Some(folder.join("files"));
    Ok(version)
}

fn parse(text: String) -> io::Result<Version> {
    Version::parse(text).map_err(io::Error::other)
}
