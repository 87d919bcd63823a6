//! The folder `DATA/versions/`, which versions, their roots and kept states share.
//!
//! ```text
//! unfinished-NAME   something that is being written or removed; the next start removes it
//! damaged-NAME      a version, a root or a state that no longer has its hash
//! ```
//!
//! Damaged files may be the last copy of something, so only operators delete them.

use crate::files::{remove, sync_all};
use quorate_system::{
    entries,
    files::{ignore_not_found, make_folder, rename, sync_parent},
    locked,
    warning::ProgramWarning,
};
use quorate_version::FilesError;
use rustix::{
    fs::{CWD, RenameFlags, renameat_with},
    io::Errno,
};
use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Instant,
};
use tracing::{info, warn};

/// The prefix of files and folders that are still being written.
pub(crate) const UNFINISHED_PREFIX: &str = "unfinished-";

/// What [`quorate_system::files::write`] appends to a file's name until the file is whole.
const UNFINISHED_SUFFIX: &str = ".unfinished";

const DAMAGED_PREFIX: &str = "damaged-";

#[derive(Clone, Debug)]
pub(crate) struct StoreFolder(pub(crate) PathBuf);

impl StoreFolder {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = String> + use<> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().into_string().ok())
    }

    /// Returns an unused path, which the next start of the replica removes.
    pub(crate) fn unfinished_folder(&self) -> io::Result<PathBuf> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let folder = self.0.join(format!("{UNFINISHED_PREFIX}{}", NUMBER.fetch_add(1, Relaxed)));
        entries::remove_written(&folder).and(Ok(folder))
    }

    /// Removes a folder, if it exists, so that a kill leaves no part of it under its name.
    pub(crate) fn remove_at_once(&self, folder: &Path) -> io::Result<()> {
        let moved = self.unfinished_folder()?;
        ignore_not_found(fs::rename(folder, &moved)).and_then(|()| entries::remove_written(&moved))
    }

    /// Removes the partial versions and states that a crash left.
    pub(crate) fn remove_unfinished(&self) {
        let is_unfinished = |name: &String| {
            name.starts_with(UNFINISHED_PREFIX) || name.ends_with(UNFINISHED_SUFFIX)
        };
        for name in self.names().filter(is_unfinished) {
            let path = self.0.join(name);
            if let Err(error) = fs::remove_file(&path).or_else(|_| entries::remove_written(&path)) {
                warn!(?path, %error, code = "program-files", "a leftover was not deleted");
            }
        }
    }

    /// Creates a file or a folder under another name first, so that a crash leaves all or nothing.
    pub(crate) fn create_once(
        &self,
        path: &Path,
        create: impl FnOnce(&Path) -> Result<(), FilesError>,
    ) -> Result<(), FilesError> {
        static CREATING: Mutex<()> = Mutex::new(());
        // A restart must not wait for another root.
        let _alone = (!path.exists()).then(|| locked(&CREATING));
        if path.exists() {
            return Ok(());
        }
        let scratch = self.0.join(format!("{UNFINISHED_PREFIX}root"));
        let new = scratch.join("new");
        let to_error = FilesError::at(path);
        remove(&scratch)?;
        make_folder(&scratch).and(make_folder(&path.with_file_name(""))).map_err(&to_error)?;
        let began = Instant::now();
        let commit = |()| sync_all(&scratch).and_then(|()| rename(&new, path)).map_err(&to_error);
        create(&new).and_then(commit).and(remove(&scratch))?;
        info!(path = %path.display(), ms = began.elapsed().as_millis(), "stored for the program");
        Ok(())
    }

    /// Puts an unfinished folder in the place of another, which it removes.
    pub(crate) fn replace(&self, path: &Path, new: &Path) -> io::Result<()> {
        match renameat_with(CWD, new, CWD, path, RenameFlags::EXCHANGE) {
            Ok(()) => sync_parent(path).and_then(|()| entries::remove_written(new)),
            // On such a file system, a kill between two renames leaves neither folder.
            Err(Errno::INVAL | Errno::NOSYS) => {
                let old = self.unfinished_folder()?;
                rename(path, &old)?;
                rename(new, path)?;
                entries::remove_written(&old)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Moves a file or a folder of the store to a name that nothing uses.
    pub(crate) fn set_aside(&self, path: &Path, code: &str) -> Result<(), FilesError> {
        let name = format!("{DAMAGED_PREFIX}{}", path.file_name().unwrap_or_default().display());
        let mut aside = self.0.join(&name);
        let mut number = 1;
        while aside.exists() {
            number += 1;
            aside = self.0.join(format!("{name}-{number}"));
        }
        rename(path, &aside).map_err(FilesError::at(path))?;
        warn!(code, moved_to = %aside.display(), "stored files do not match their hash");
        Ok(())
    }

    /// Returns the former names of what lies aside.
    pub(crate) fn damaged_names(&self) -> impl Iterator<Item = String> + use<> {
        self.names().filter_map(|name| Some(name.strip_prefix(DAMAGED_PREFIX)?.to_owned()))
    }
}

/// Returns the warning for one kind of files that lie aside.
pub(crate) fn damage_warning(code: &str, kind: &str) -> ProgramWarning {
    let reason = format!(
        "a stored {kind} was damaged; check the disk, and delete versions/{DAMAGED_PREFIX}* in the \
         data folder once the instance is in step"
    );
    ProgramWarning { code: code.to_owned(), reason }
}

/// Returns whether a comparison with a hash shows damage. A lack of memory or of descriptors does
/// not.
pub(crate) fn shows_damage(matches: io::Result<bool>) -> bool {
    match matches {
        Ok(matches) => !matches,
        Err(error) => error.raw_os_error().is_none_or(|number| {
            [libc::ENOENT, libc::ENOTDIR, libc::EISDIR, libc::EIO, libc::EBADMSG, libc::EUCLEAN]
                .contains(&number)
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_that_lacks_descriptors_has_no_damage() {
        assert!(!shows_damage(Err(io::Error::from_raw_os_error(libc::EMFILE))));
        assert!(shows_damage(Err(io::Error::from_raw_os_error(libc::EIO))));
    }
}
