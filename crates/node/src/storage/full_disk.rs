//! Retries writes while the disk is full or read-only, or the process lacks file descriptors.
//!
//! Meanwhile no effect is released and nothing is lost: each retry first truncates what the
//! previous attempt left unfinished.

use crate::status::disk_watch::DiskWatch;
use quorate_ledger::{DiskError, LogError, WalError};
use std::{thread, time::Duration};
use tracing::{info, warn};

/// The pause between two attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// An error that a full disk may have caused.
pub(crate) trait DiskFailure {
    /// Returns the disk's error, if that is the only cause.
    fn disk_error(&self) -> Option<&DiskError>;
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

/// Retries `write` while it fails with a transient disk error.
pub(crate) fn retry_while_full<E: DiskFailure>(
    disk: &DiskWatch,
    mut write: impl FnMut() -> Result<(), E>,
) -> Result<(), E> {
    loop {
        let result = disk.time(&mut write);
        let error = result.as_ref().err().and_then(DiskFailure::disk_error);
        let Some(full) = error.filter(|error| error.is_transient()) else {
            if disk.set_full(false) && result.is_ok() {
                info!("the disk takes writes again");
            }
            return result;
        };
        if !disk.set_full(true) {
            warn!(error = %full, code = full.code(), "nothing can be written; waiting");
        }
        thread::sleep(PAUSE);
    }
}
