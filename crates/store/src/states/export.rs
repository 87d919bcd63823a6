//! The folder in which `quorate export` replays the log. It only reads the replica's own files.
//!
//! ```text
//! DATA/export/        a program's folder and a store, as in DATA
//! DATA/export.lock    locked while an export runs
//! ```
//!
//! It holds a whole database, so the replica and the next export remove it if it is unlocked.

use super::{KeptStates, retire::lock_folder};
use crate::{
    files::{self, copy_all},
    store::Store,
    store_folder::shows_damage,
};
use quorate_system::{entries, room::Room};
use quorate_version::{
    FilesError,
    layout::{self, ROOTS},
};
use std::{
    ffi::OsString,
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio::time::sleep;

/// An export has the state, and the program's copy of it. A dump may need a third.
const STATE_COPIES: u64 = 3;

/// This stays free, which is more than the replica's instance needs.
const SPARE_BYTES: u64 = 512 << 20;

const OVERLAYS: &str = ".overlays";

const ROOM_PERIOD: Duration = Duration::from_millis(100);

/// The locked folder. Dropping this removes it, so its program must have exited.
#[derive(Debug)]
pub struct ExportFolder {
    path: PathBuf,
    _lock: File,
}

impl ExportFolder {
    /// Returns the empty folder of the replica with this data folder, unless an export runs.
    pub fn lock(data: &Path) -> Result<Option<Self>, FilesError> {
        let path = data.join("export");
        let lock = || {
            let lock = File::create(path.with_extension("lock"))?;
            match lock.try_lock() {
                Err(TryLockError::WouldBlock) => return Ok(None),
                locked => locked?,
            }
            entries::remove_written(&path)?;
            Ok(Some(Self { path: path.clone(), _lock: lock }))
        };
        lock().map_err(FilesError::at(&path))
    }

    /// Removes what an export has left when it was killed.
    pub fn remove_leftover(data: &Path) -> Result<(), FilesError> {
        if data.join("export").exists() { Self::lock(data).map(drop) } else { Ok(()) }
    }

    /// Returns the private folder of the export's program.
    #[must_use]
    pub fn home(&self) -> PathBuf {
        self.path.join("program")
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        let (free, total) = Room::free_and_total(&self.path.with_extension("lock"));
        let left = Room { bytes: free.bytes.saturating_sub(bytes), ..free };
        !left.is_below(Room { bytes: SPARE_BYTES, ..Room::MARGIN_MIN }.on_disk_of(total))
    }

    /// Copies a replica's newest kept state, if it has one, and the versions that this names.
    pub fn copy_newest_state(&self, own: &KeptStates) -> Result<(), FilesError> {
        let Some((manifest, folder)) = own.newest() else { return Ok(()) };
        let _lock = lock_folder(&folder)?;
        if shows_damage(own.has_stored_hash(&manifest, &folder)) {
            let reason = "the checkpoint's files differ from their hash; start the replica, which \
                          repairs them, or export at another member";
            return Err(FilesError::at(&folder)(io::Error::other(reason)));
        }
        let roots = files::bytes_in(&own.versions().roots().path());
        if !self.has_room_for(files::bytes_in(&folder) * STATE_COPIES + roots) {
            return Err(FilesError::at(&self.path)(io::ErrorKind::StorageFull.into()));
        }
        let store = Store::of_program(&self.home()).states();
        let copy = store.path().join(folder.file_name().unwrap_or_default());
        copy_all(&folder, &copy).map_err(FilesError::at(&folder))?;
        // A switch without a call may have changed the manifest meanwhile.
        let manifest = store.newest().map_or(manifest, |(copied, _folder)| copied);
        let mut named = [manifest.version].into_iter().chain(manifest.shipped);
        named.try_for_each(|version| store.versions().copy_version(own.versions(), &version))
    }

    /// Waits until the export would take room that the replica needs.
    pub async fn wait_for_lack_of_room(&self) {
        while self.has_room_for(0) {
            sleep(ROOM_PERIOD).await;
        }
    }

    /// Copies the folders of its stopped program into another one, durably.
    /// What each image has written outside its volumes goes to `.overlays/NAME`.
    pub fn copy_files_to(&self, to: &Path) -> Result<(), FilesError> {
        let home = self.home();
        files::wait_for_previous(&home)?;
        super::owners::save(&home, &home).map_err(FilesError::at(&home))?;
        let roots = ROOTS.map(|root| (home.join(root), to.join(root)));
        let overlay_of = |(name, home): (OsString, PathBuf)| {
            (layout::changes(&home), to.join(OVERLAYS).join(name))
        };
        let overlays = self.images().into_iter().map(overlay_of);
        for (folder, copy) in
            roots.into_iter().chain(overlays.filter(|(folder, _)| folder.is_dir()))
        {
            entries::restore_folder_permissions(&folder);
            // A whiteout is a device, which no copy has.
            copy_all(&folder, &copy).map_err(FilesError::at(&folder))?;
        }
        files::sync_all(to).map_err(FilesError::at(to))
    }

    /// Returns the name and the private folder of each image that its program may have run.
    fn images(&self) -> Vec<(OsString, PathBuf)> {
        let home = self.home();
        let store = Store::of_program(&home).states();
        let newest = store.newest().map(|(manifest, _folder)| manifest.version);
        let version = newest.or(store.versions().stored_first());
        let rules = version.and_then(|version| store.versions().rules_of(&version));
        let name = rules.and_then(|rules| rules.image?.name).unwrap_or("program".to_owned());
        let further = fs::read_dir(layout::further(&home)).into_iter().flatten().flatten();
        let mut all = Vec::from_iter(further.map(|entry| (entry.file_name(), entry.path())));
        all.push((name.into(), home));
        all
    }
}

impl Drop for ExportFolder {
    fn drop(&mut self) {
        // The replica removes a leftover.
        let _ = entries::remove_written(&self.path);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_folder_that_no_export_uses_is_removed() {
        let data = tempfile::tempdir().unwrap();
        let running = ExportFolder::lock(data.path()).unwrap().unwrap();
        let home = running.home();
        std::fs::create_dir_all(&home).unwrap();
        ExportFolder::remove_leftover(data.path()).unwrap();
        assert!(home.exists() && ExportFolder::lock(data.path()).unwrap().is_none());
        running._lock.unlock().unwrap();
        ExportFolder::remove_leftover(data.path()).unwrap();
        assert!(!home.exists());
    }
}
