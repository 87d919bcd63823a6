//! Waits for room on a disk that is full, for one that is read-only to be writable again, or for a
//! file descriptor.
//!
//! Nothing leaves meanwhile and nothing is lost: every write that is tried again begins by cutting
//! off what the one before left unfinished.

use quorate_ledger::{DiskError, LogError, WalError};
use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    thread,
    time::Duration,
};
use tracing::{info, warn};

/// How long a full disk is left alone before the next attempt.
const PAUSE: Duration = Duration::from_secs(1);

/// An error that may be one of a disk without room.
pub(crate) trait DiskFailure {
    /// The disk's own error, if that is all there is to it.
    fn disk_error(&self) -> Option<&DiskError>;

    /// The disk's error, if what was asked may be asked again.
    fn transient(&self) -> Option<&DiskError> {
        self.disk_error().filter(|error| error.is_passing())
    }
}

impl DiskFailure for WalError {
    fn disk_error(&self) -> Option<&DiskError> {
        if let Self::Disk(error) = self { Some(error) } else { None }
    }
}

impl DiskFailure for LogError {
    fn disk_error(&self) -> Option<&DiskError> {
        if let Self::Disk(error) = self { Some(error) } else { None }
    }
}

/// Tries again for as long as the disk is only full or read-only. `stuck` is 1 meanwhile.
pub(crate) fn retry_while_full<E: DiskFailure>(
    stuck: &AtomicU64,
    mut write: impl FnMut() -> Result<(), E>,
) -> Result<(), E> {
    loop {
        let result = write();
        let Some(full) = result.as_ref().err().and_then(DiskFailure::transient) else {
            if stuck.swap(0, Relaxed) == 1 && result.is_ok() {
                info!("the disk takes writes again");
            }
            return result;
        };
        if stuck.swap(1, Relaxed) == 0 {
            warn!(error = %full, code = full.code(), "nothing can be written; waiting");
        }
        thread::sleep(PAUSE);
    }
}
