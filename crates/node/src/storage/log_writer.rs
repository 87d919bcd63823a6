//! Shares the log of entries between the threads that append to it, sync it and prune it.

use quorate_ledger::{FileDisk, Log, LogError};
use quorate_system::locked;
use std::sync::{Mutex, MutexGuard};

/// The log of entries. Only one thread at a time syncs, prunes or truncates it.
pub(crate) struct LogWriter {
    log: Mutex<Log<FileDisk>>,
    syncing: Mutex<()>,
}

impl LogWriter {
    pub(crate) fn new(log: Log<FileDisk>) -> Self {
        Self { log: Mutex::new(log), syncing: Mutex::new(()) }
    }

    /// Makes everything appended before the call durable, while other threads keep appending.
    pub(crate) fn sync(&self) -> Result<(), LogError> {
        let _syncing = locked(&self.syncing);
        let point = self.lock().sync_point();
        point.sync()
    }

    /// Syncs the log, unless it is durable already.
    pub(crate) fn write_back(&self) -> Result<(), LogError> {
        let is_synced = self.lock().is_synced();
        if is_synced { Ok(()) } else { self.sync() }
    }

    /// Drops the exchanges before the newest seal within `size`, and returns that position.
    pub(crate) fn prune(&self, size: u64) -> Result<u64, LogError> {
        let _syncing = locked(&self.syncing);
        let point = self.lock().prune_point();
        point.prune(size)
    }

    /// Frees some disk space of pruned exchanges. Returns whether more is left to free.
    pub(crate) fn free(&self) -> Result<bool, LogError> {
        let _syncing = locked(&self.syncing);
        let reclaimer = self.lock().reclaimer();
        reclaimer.free()
    }

    /// Truncates the log while no other thread syncs it.
    pub(crate) fn truncate(&self, size: u64) -> Result<(), LogError> {
        let _syncing = locked(&self.syncing);
        self.lock().truncate_to(size)
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Log<FileDisk>> {
        locked(&self.log)
    }
}
