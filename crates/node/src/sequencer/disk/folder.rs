//! The folder of the write-ahead log, whose syncs can be deferred until after the answer.

use quorate_ledger::{Disk, DiskError, FileDisk};
use quorate_system::locked;
use std::{
    collections::BTreeSet,
    fs::File,
    path::Path,
    sync::{Arc, Mutex},
    thread,
};

#[derive(Clone)]
pub(super) struct Folder {
    files: FileDisk,
    /// `None` if syncs are not deferred.
    deferred: Option<Arc<Deferred>>,
}

#[derive(Default)]
struct Deferred {
    /// The files that still need a sync.
    files: Mutex<BTreeSet<String>>,
    /// Held during the syncs, so that a second caller returns only after they are done.
    syncing: Mutex<()>,
}

impl Folder {
    pub(super) fn open(path: &Path, synced: bool) -> Result<Self, DiskError> {
        Ok(Self { files: FileDisk::open(path)?, deferred: (!synced).then(Arc::default) })
    }

    pub(super) fn path(&self) -> &Path {
        self.files.path()
    }

    /// Performs all syncs that were deferred before the call.
    pub(super) fn sync_deferred(&self) -> Result<(), DiskError> {
        let Some(deferred) = &self.deferred else { return Ok(()) };
        let _syncing = locked(&deferred.syncing);
        let files = std::mem::take(&mut *locked(&deferred.files));
        files.iter().try_for_each(|file| self.files.sync(file))
    }
}

/// A file is replaced or removed only when everything before is durable. So a power failure loses
/// the newest records at most, and never the log's structure.
impl Disk for Folder {
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
        self.files.append(file, bytes)
    }

    fn sync(&self, file: &str) -> Result<(), DiskError> {
        let Some(deferred) = &self.deferred else { return self.files.sync(file) };
        locked(&deferred.files).insert(file.to_owned());
        Ok(())
    }

    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError> {
        self.files.read(file, offset, out)
    }

    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError> {
        self.files.truncate(file, length)
    }

    fn punch_hole(&self, file: &str, from: u64, to: u64) -> Result<(), DiskError> {
        self.files.punch_hole(file, from, to)
    }

    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        self.files.list()
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.sync_deferred()?;
        self.files.rename(from, to)
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        self.sync_deferred()?;
        // Freeing a large file takes long, and answers wait for this thread. That work happens when
        // the last handle is closed, so another thread closes it.
        let handle = File::open(self.path().join(file));
        self.files.remove(file)?;
        // If no thread can be started, the handle is closed here.
        let _ = thread::Builder::new().name("remove".into()).spawn(move || drop(handle));
        Ok(())
    }
}
