//! Holds the files of a rehearsal, apart from the store. It only reads the replica's own.
//!
//! ```text
//! DATA/rehearsal/         the scratch instance's private folder
//! DATA/rehearsal-state/   what it has saved
//! DATA/rehearsal-dump/    the dump of that
//! ```
//!
//! Nothing here is made durable, and the next start of the replica removes all of it.

use super::{
    KeptStates,
    dumps::is_pending,
    install::InheritedFiles,
    manifest::{Form, Manifest},
    retire::{FolderLock, lock_folder},
    start::{KeptState, StartPoint},
};
use crate::{files, store::Store, versions::image::adopted::AdoptedFolder};
use quorate_system::entries;
use quorate_types::{Digest, Index, UnixMillis, Wire as _};
use quorate_version::{DumpRules, FilesError, Profile, layout::ROOTS};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The files of one rehearsal.
pub struct ScratchFiles {
    states: KeptStates,
    /// The rehearsal's private folder.
    pub home: PathBuf,
    /// Where the replica's instance has started.
    pub last: StartPoint,
    /// Keeps the replica from reusing the last state's files, if it gets a newer one meanwhile.
    _locks: Vec<FolderLock>,
    /// The point after the switch, with the running version.
    saved: StartPoint,
    /// The scripts that have dumped it.
    loaders: Option<DumpRules>,
}

fn home_beside(home: &Path) -> PathBuf {
    home.with_file_name("rehearsal")
}

fn saved_beside(home: &Path) -> PathBuf {
    home.with_file_name("rehearsal-state")
}

fn dump_beside(home: &Path) -> PathBuf {
    home.with_file_name("rehearsal-dump")
}

/// A program may have locked its folders.
fn remove(folder: &Path) -> Result<(), FilesError> {
    entries::remove_written(folder).map_err(FilesError::at(folder))
}

impl ScratchFiles {
    /// Prepares a switch before the entry `next`, for an instance that has started at `last`.
    pub fn new(
        program_home: &Path,
        last: StartPoint,
        (next, time): (Index, UnixMillis),
    ) -> Result<Self, FilesError> {
        let home = home_beside(program_home);
        let states = Store::of_program(&home).states();
        let mut saved = StartPoint { next, time: Some(time), ..last.clone() };
        // Without a call, a switch drops such a dump, and carries its raw files over.
        if last.kept_folder().is_some_and(is_pending) {
            saved.kept = states.newest().map(|(manifest, folder)| KeptState::of(folder, &manifest));
        }
        let folders = [&last, &saved].into_iter().filter_map(StartPoint::kept_folder);
        Ok(Self {
            states,
            home,
            _locks: folders.map(lock_folder).collect::<Result<_, _>>()?,
            saved,
            loaders: None,
            last,
        })
    }

    /// Removes the files of any rehearsal, once its instance has exited.
    pub fn remove(program_home: &Path) -> Result<(), FilesError> {
        let home = home_beside(program_home);
        // A full disk may keep this from waiting, and needs the removal most.
        let waited = if home.exists() { files::wait_for_previous(&home) } else { Ok(()) };
        remove(&saved_beside(&home)).and(remove(&dump_beside(&home))).and(remove(&home)).and(waited)
    }

    /// Returns the point at which a version starts after the switch.
    pub fn saved(&self, version: Digest) -> StartPoint {
        self.saved.with_version(version)
    }

    /// Returns the version that has written the saved files, if the switch to `new` dumps them, and
    /// the rules with the scripts for that.
    pub fn due_for(&self, new: Digest, asks_dump: bool) -> Option<(Digest, Profile)> {
        let mut next = StartPoint { version: new, ..self.saved.clone() };
        let kept = next.kept.as_mut()?;
        if asks_dump && kept.form == Form::Files {
            kept.form = Form::Due;
        }
        self.states.due_at(&next)
    }

    /// Keeps what these scripts have made of the saved files, in their place.
    pub fn keep_dump(&mut self, scripts: Option<DumpRules>) -> Result<(), FilesError> {
        let home = &self.home;
        let folder = dump_beside(home);
        let to_error = FilesError::at(&folder);
        remove(&folder)?;
        let manifest = self.states.move_dump(home, &folder, &self.saved).map_err(&to_error)?;
        fs::write(folder.join("note"), manifest.to_wire()).map_err(&to_error)?;
        self.saved.kept = Some(KeptState::of(folder, &manifest));
        self.loaders = scripts;
        remove(&saved_beside(home))
    }

    /// Returns the point after the switch, but without any data.
    pub fn empty(&self, version: Digest) -> StartPoint {
        StartPoint { kept: None, ..self.saved(version) }
    }

    /// Returns what a start inherits. It leaves the replica's spare folder alone.
    pub fn inherited(&self, start: &StartPoint) -> Option<InheritedFiles> {
        let inherits = self.states.inherited(start)?;
        let own_loaders = if start.kept == self.saved.kept { self.loaders.clone() } else { None };
        Some(InheritedFiles { spare: None, loaders: own_loaders.or(inherits.loaders), ..inherits })
    }

    /// Keeps the files of the instance, which has started from the last state and has exited.
    /// Returns the folders that the version `new` adopts.
    pub fn keep(&mut self, new: &Digest) -> Result<Vec<AdoptedFolder>, FilesError> {
        let home = &self.home;
        let folder = saved_beside(home);
        let to_error = FilesError::at(&folder);
        files::wait_for_previous(home)?;
        let StartPoint { next, version, time, .. } = self.saved;
        let time = time.unwrap_or_default();
        let adopted = self.states.versions().adopt_files(home, [&version, new], time)?;
        remove(&folder)?;
        fs::create_dir(&folder).map_err(&to_error)?;
        for root in ROOTS {
            fs::rename(home.join(root), folder.join(root)).map_err(&to_error)?;
        }
        self.states.write_index(home, &folder, &self.last).map_err(&to_error)?;
        let manifest = Manifest { next, time, version, shipped: Some(version), form: Form::Files };
        fs::write(folder.join("note"), manifest.to_wire()).map_err(&to_error)?;
        self.saved.kept = Some(KeptState::of(folder, &manifest));
        Ok(adopted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;
    use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

    #[test]
    fn a_folder_that_the_program_has_locked_is_removed_too() {
        let fixture = Fixture::new(&[]);
        let plan = fixture.plan.clone();
        let folders = [home_beside(&plan.home), saved_beside(&plan.home)];
        for folder in &folders {
            fs::create_dir_all(folder.join("locked/inner")).unwrap();
            fs::set_permissions(folder.join("locked"), Permissions::from_mode(0o644)).unwrap();
        }
        ScratchFiles::remove(&plan.home).unwrap();
        assert!(!folders.iter().any(|folder| folder.exists()));
    }
}
