//! Creates and opens a replica's data folder. It holds `wal/`, `log/` and `snapshots/`, and `copy/`
//! for the saved states of the service instance.

use crate::config::Config;
use quorate_ledger::{Disk as _, DiskError, FileDisk, Wal, WalError};
use quorate_system::files::Staging;
use std::path::Path;

/// The label under which a restore stages its folders.
pub const RESTORE_LABEL: &str = "restore";

/// The subfolders that every replica has, each opened as a disk.
#[derive(Clone, Debug)]
pub struct DataFolder {
    /// The write-ahead log.
    pub wal: FileDisk,
    /// The log of entries, exchanges and certificates.
    pub log: FileDisk,
    /// The snapshots of the replicated state.
    pub snapshots: FileDisk,
}

impl DataFolder {
    /// Creates the data folder of a replica that has never voted, with an empty vote log. Only
    /// `init` may call this.
    ///
    /// # Errors
    /// [`WalError`], including [`WalError::Exists`].
    pub fn create(config: &Config) -> Result<(), WalError> {
        let folder = Self::open_at(&config.data())?;
        Wal::create(folder.wal, config.owner()).map(drop)
    }

    /// Opens the data folder and checks that it is writable, so that a problem shows before the
    /// first vote.
    ///
    /// # Errors
    /// [`DiskError`], for example if the disk is full or read-only.
    pub fn open(config: &Config) -> Result<Self, DiskError> {
        // Leftovers of a killed restore only waste space, so failing to remove them is not fatal.
        let _ = Staging::recover(&config.data(), RESTORE_LABEL);
        config
            .program()
            .iter()
            .for_each(|plan| quorate_store::files::reserve::make_room(&plan.home));
        let folder = Self::open_at(&config.data())?;
        for disk in [&folder.wal, &folder.log, &folder.snapshots] {
            check_writable(disk)?;
        }
        Ok(folder)
    }

    /// Opens the folder for the service instance's snapshots, inside the data folder `path`.
    pub fn open_instance_snapshots(path: &Path) -> Result<FileDisk, DiskError> {
        FileDisk::open(path.join("copy"))
    }

    /// Opens only `wal/`.
    pub fn open_wal(path: &Path) -> Result<FileDisk, DiskError> {
        FileDisk::open(path.join("wal"))
    }

    fn open_at(path: &Path) -> Result<Self, DiskError> {
        let (log, snapshots) = Self::open_without_wal(path)?;
        Ok(Self { wal: Self::open_wal(path)?, log, snapshots })
    }

    /// Opens only `log/` and `snapshots/`. A replica that finds no `wal/` knows that it has lost
    /// its disk.
    pub fn open_without_wal(path: &Path) -> Result<(FileDisk, FileDisk), DiskError> {
        Ok((FileDisk::open(path.join("log"))?, FileDisk::open(path.join("snapshots"))?))
    }
}

fn check_writable(disk: &FileDisk) -> Result<(), DiskError> {
    const NAME: &str = "probe";
    // A full file system may accept one byte, but it refuses a whole page.
    let written = disk.append(NAME, &[0; 4096]).and_then(|()| disk.sync(NAME));
    match disk.remove(NAME) {
        Ok(()) | Err(DiskError::Missing { .. }) => written,
        Err(error) => written.and(Err(error)),
    }
}
