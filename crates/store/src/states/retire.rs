//! Retires the folders of kept states that nothing needs any more. The last one becomes the spare.
//!
//! A folder is needed while it is the newest, while a state's layout names it, and while anybody
//! reads it. Readers hold a lock, because a backup runs in another process.

use super::{KeptStates, kept_layer, manifest::read_manifest, spare::StoreSpare};
use quorate_system::{
    entries,
    files::{ignore_not_found, rename},
};
use quorate_types::Index;
use quorate_version::FilesError;
use std::{
    fs::{self, File, TryLockError},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

/// A lock on the folder of a kept state.
#[derive(Debug)]
pub(super) struct FolderLock(File);

impl FolderLock {
    /// Keeps a committed folder from being retired.
    pub(super) fn shared(folder: &Path) -> io::Result<Self> {
        let lock = Self(File::open(folder)?);
        lock.0.lock_shared()?;
        if !lock.is_on(folder) || read_manifest(folder).is_none() {
            return Err(io::Error::other("another state has replaced this one"));
        }
        Ok(lock)
    }

    /// Returns `None` if the folder is in use or gone.
    fn exclusive(folder: &Path) -> Option<Self> {
        let lock = Self(File::open(folder).ok()?);
        let is_used = matches!(lock.0.try_lock(), Err(TryLockError::WouldBlock));
        (!is_used && lock.is_on(folder)).then_some(lock)
    }

    fn is_on(&self, folder: &Path) -> bool {
        matches!((self.0.metadata(), folder.metadata()), (Ok(a), Ok(b)) if a.ino() == b.ino())
    }
}

pub(super) fn lock_folder(folder: &Path) -> Result<FolderLock, FilesError> {
    FolderLock::shared(folder).map_err(FilesError::at(folder))
}

impl Drop for FolderLock {
    fn drop(&mut self) {
        // Closing is not enough while a starting child still shares the descriptor.
        let _ = self.0.unlock();
    }
}

impl KeptStates {
    /// Like [`Self::retire_unused`], and removes the folders that were never committed. So no
    /// switch may be in progress.
    pub(super) fn remove_older_states(&self) -> Result<(), FilesError> {
        // Without a committed state, such a folder may hold the only files of the program.
        if self.newest().is_none() {
            return Ok(());
        }
        self.forget_lost_states();
        for folder in self.all_kept() {
            if !folder.join("note").try_exists().map_err(FilesError::at(&folder))? {
                self.remove_kept(&folder)?;
            }
        }
        self.retire_unused()
    }

    /// Removes a folder that does not count, and any layout that still names it.
    pub(super) fn remove_kept(&self, folder: &Path) -> Result<(), FilesError> {
        let removed = self.forget_states_in(folder).and_then(|()| entries::remove_written(folder));
        removed.map_err(FilesError::at(folder))
    }

    pub(super) fn retire_unused(&self) -> Result<(), FilesError> {
        self.drop_doubted_files()?;
        let committed = |folder: std::path::PathBuf| Some((read_manifest(&folder)?.rank(), folder));
        let mut folders: Vec<_> = self.all_kept().filter_map(committed).collect();
        folders.sort();
        folders
            .iter()
            .try_for_each(|(_, folder)| self.retire(folder).map_err(FilesError::at(folder)))
    }

    fn retire(&self, folder: &Path) -> io::Result<()> {
        let Some(lock) = FolderLock::exclusive(folder) else { return Ok(()) };
        let Some(manifest) = read_manifest(folder) else { return Ok(()) };
        let mut needed: Vec<_> = self.states_in(folder)?.iter().map(|state| state.next).collect();
        let is_outranked = self.newest().is_some_and(|(newest, _)| newest.rank() > manifest.rank());
        if !needed.is_empty() || !is_outranked {
            needed.push(manifest.next);
            return kept_layer::remove_others(folder, &needed);
        }
        self.forget_states_in(folder)?;
        // This is durable before anybody patches the files.
        let retired = self.store.unfinished_folder()?;
        rename(folder, &retired)?;
        drop(lock);
        ignore_not_found(fs::remove_file(retired.join("note")))?;
        if self.is_raw(&manifest) {
            return self.retire_raw(&retired, &manifest);
        }
        self.spare().replace_with_state(&retired, manifest.next)
    }

    /// Removes the states before an entry, which the log can no longer continue, and a spare that
    /// is as old. They may hold rows that the program has deleted since.
    pub fn erase_before(&self, entry: Index) -> Result<(), FilesError> {
        // These may be older than every state.
        self.erase_unfinished_switches(entry)?;
        // A backup may have been reading raw files when their dump was committed.
        if self
            .all_kept()
            .filter_map(|folder| read_manifest(&folder))
            .any(|kept| self.is_raw(&kept))
        {
            self.retire_unused()?;
        }
        self.before_dump().erase_until(entry)?;
        self.spare().erase_until(entry)?;
        let states = self.offered();
        let kept = self.all_kept().filter_map(|folder| Some(read_manifest(&folder)?.next));
        if kept.chain(states.iter().map(|state| state.next)).all(|next| next > entry) {
            return Ok(());
        }
        states
            .iter()
            .filter(|state| state.next < entry)
            .try_for_each(|state| self.remove_state(state))?;
        // This covers a folder that a backup was reading at an earlier call.
        self.retire_unused()?;
        self.spare().erase_until(entry)
    }

    /// Makes a program's disposable folders the spare, if a start can use one. Otherwise it removes
    /// them.
    pub(super) fn recycle(&self, folder: &Path) -> io::Result<()> {
        let moved = self.store.unfinished_folder()?;
        if self.has_kept_state() && fs::rename(folder, &moved).is_ok() {
            self.spare().replace(&moved)
        } else {
            entries::remove_written(folder)
        }
    }

    pub(super) fn spare(&self) -> StoreSpare<'_> {
        StoreSpare::of(&self.store)
    }
}
