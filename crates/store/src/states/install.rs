//! Fills a program's folder for a start, from its version and from a kept state.
//!
//! The files of the previous version that the program never changed are removed. Then the new
//! version's files are added, but they never replace a file that the program wrote.

use super::{
    folder::{self, FolderIndex, install::normalise},
    retire::lock_folder,
};
use crate::{
    files::{self, copy_all, copy_entry, is_same, list_files},
    versions::linked,
};
use quorate_system::{entries, files::short};
use quorate_version::{DumpRules, FilesError, OneOff, Profile, Version, layout};
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::SystemTime,
};

/// Recreates a program's folder, and gives its files this modification time.
pub fn create_folder(
    home: &Path,
    (version, inherits): (&Version, Option<&InheritedFiles>),
    time: Option<SystemTime>,
) -> Result<(), FilesError> {
    let rules = version.profile();
    let files = version.files.as_deref();
    if let Some(files) = files
        && rules.contained
    {
        linked::relink(files).map_err(FilesError::at(files))?;
    }
    if let Some((inherits, files)) = inherits.zip(files) {
        return inherits.install(home, files, time, rules);
    }
    files::recreate(home, files, time)?;
    if rules.behaviour().preserves_folder {
        folder::normalise(home, None, time, rules.behaviour()).map_err(FilesError::at(home))?;
    }
    Ok(())
}

impl InheritedFiles {
    /// Recreates a program's folder with the kept files and the new version's files.
    /// The state follows the rules of its writer, and `rules` are those of the new version.
    pub(crate) fn install(
        &self,
        home: &Path,
        new_files: &Path,
        time: Option<SystemTime>,
        rules: &Profile,
    ) -> Result<(), FilesError> {
        let _lock = lock_folder(&self.kept)?;
        let spare = layout::spare(home);
        files::keep_as_spare(home)?;
        files::recreate(home, None, time)?;
        if let Some(stored) = &self.spare {
            // This fails if the program has its own spare, or if the store has none.
            let _ = fs::rename(stored, &spare);
        }
        let filled = self.fill(home, new_files, time, rules);
        if filled.is_err() {
            // A part of a copy must not keep a full disk full.
            let _ = files::recreate(home, None, time);
        }
        filled.and(entries::remove_written(&spare).map_err(FilesError::at(&spare)))
    }

    fn fill(
        &self,
        home: &Path,
        new_files: &Path,
        time: Option<SystemTime>,
        rules: &Profile,
    ) -> Result<(), FilesError> {
        if let Some(index) = FolderIndex::read(&self.kept).map_err(FilesError::at(&self.kept))? {
            return index
                .install(&self.kept, (new_files, rules.behaviour()), home, time)
                .map_err(FilesError::at(home));
        }
        self.install_without_index(home, new_files, time)?;
        if rules.behaviour().preserves_folder {
            normalise(home, Some(new_files), time, rules.behaviour())
                .map_err(FilesError::at(home))?;
        }
        Ok(())
    }

    /// This revives deleted files and resets all times. Older logs need that for their replay.
    fn install_without_index(
        &self,
        home: &Path,
        new_files: &Path,
        time: Option<SystemTime>,
    ) -> Result<(), FilesError> {
        let work = layout::work(home);
        let to_error = FilesError::at(home);
        let Some(shipped) = &self.shipped else { return files::copy(new_files, &work, time) };
        copy_all(&self.kept.join("work"), &work).map_err(&to_error)?;
        copy_all(&self.kept.join("home"), &layout::user_home(home)).map_err(&to_error)?;
        // A fetched state has no unchanged shipped files, and their version may be missing here.
        let shipped_paths =
            if shipped.exists() { list_files(shipped).map_err(&to_error)? } else { Vec::new() };
        for path in shipped_paths {
            if is_same(&shipped.join(&path), &work.join(&path)).map_err(&to_error)? {
                fs::remove_file(work.join(&path)).map_err(&to_error)?;
            }
        }
        for path in list_files(new_files).map_err(&to_error)? {
            let from = new_files.join(&path);
            let to = work.join(&path);
            if to.symlink_metadata().is_err() {
                to.parent().map_or(Ok(()), fs::create_dir_all).map_err(&to_error)?;
                copy_entry(&from, &to).map_err(&to_error)?;
            }
        }
        time.map_or(Ok(()), |time| set_all_times(&work, time).map_err(&to_error))
    }
}

/// Gives everything below a folder the same modification time, as a fresh copy has. The times at
/// which the program wrote files differ between replicas, and would show in responses.
fn set_all_times(folder: &Path, time: SystemTime) -> io::Result<()> {
    let mut folders = vec![folder.to_owned()];
    let mut visited = Vec::new();
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(short(&folder)?)? {
            let entry = entry?;
            let path = folder.join(entry.file_name());
            let kind = entry.file_type()?;
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() && !layout::is_python(&path) {
                // A file that the program has made inaccessible cannot show in a response.
                let _ = entries::set_time(&path, time);
            }
        }
        visited.push(folder);
    }
    visited.iter().try_for_each(|folder| entries::set_time(folder, time))
}

/// The files that a program inherits from its earlier runs.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InheritedFiles {
    /// The folder of the kept state.
    pub kept: PathBuf,
    /// The files that were shipped with the previous version, or `None` if no files were kept.
    pub shipped: Option<PathBuf>,
    /// The outdated folder in the store that the start may use up.
    pub(crate) spare: Option<PathBuf>,
    /// If the files are a dump, the scripts that load it.
    pub loaders: Option<DumpRules>,
    /// The version's command, unless the files show its effect already.
    pub once: Option<OneOff>,
}
