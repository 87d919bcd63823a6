//! Keeps one outdated folder in the store, whose files the next start reuses.

use crate::store_folder::StoreFolder;
use quorate_system::entries;
use quorate_types::Index;
use quorate_version::{FilesError, layout};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// The file in the spare that names the entry before which its files were kept.
const ENTRY_FILE: &str = "entry";

pub(super) struct StoreSpare<'a> {
    store: &'a StoreFolder,
    path: PathBuf,
}

impl<'a> StoreSpare<'a> {
    pub(super) fn of(store: &'a StoreFolder) -> Self {
        Self::at(store, layout::spare(store.path()))
    }

    /// Returns another folder that is replaced and erased in the same way.
    pub(super) fn at(store: &'a StoreFolder, path: PathBuf) -> Self {
        Self { store, path }
    }

    /// Takes over an unfinished folder of the store, and removes the previous spare.
    pub(super) fn replace(&self, folder: &Path) -> io::Result<()> {
        if fs::rename(folder, &self.path).is_err() {
            // If this fails too, the older spare stays.
            let _ = renameat_with(CWD, folder, CWD, &self.path, RenameFlags::EXCHANGE);
        }
        entries::remove_written(folder)
    }

    /// Like [`Self::replace`], with what was the state before this entry.
    pub(super) fn replace_with_state(&self, folder: &Path, entry: Index) -> io::Result<()> {
        // A spare without its entry is only erased sooner.
        let _ = fs::write(folder.join(ENTRY_FILE), entry.to_string());
        self.replace(folder)
    }

    /// Removes the spare, unless it is known to be a state after this entry.
    pub(super) fn erase_until(&self, entry: Index) -> Result<(), FilesError> {
        let noted = fs::read_to_string(self.path.join(ENTRY_FILE)).unwrap_or_default();
        if Index(noted.parse().unwrap_or(0)) > entry {
            return Ok(());
        }
        // A start must not take a spare that is half removed.
        self.store.remove_at_once(&self.path).map_err(FilesError::at(&self.path))
    }
}
