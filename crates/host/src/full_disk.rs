//! Keeps the errors that a full disk causes out of the log.
//!
//! Equal disks fill up together, so the instances would agree on such an error. But no replay could
//! repeat it once there is room. Likewise, a replay that fails on a full disk is no difference.

use crate::state_loss::StateLoss;
use quorate_types::Response;
use std::path::Path;

/// A disk with less room counts as full, because a program may have undone its failed write.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// The same holds for the number of files that can still be created.
const FREE_FILES_MIN: u64 = 64;

/// What a disk has left. A value is `None` if the file system does not tell.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Room {
    pub(crate) bytes: Option<u64>,
    files: Option<u64>,
}

impl Room {
    pub(crate) fn of(folder: &Path) -> Self {
        let Ok(disk) = rustix::fs::statvfs(folder) else { return Self::default() };
        let bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        Self {
            bytes: if disk.f_blocks > 0 { Some(bytes) } else { None },
            files: if disk.f_files > 0 { Some(disk.f_favail) } else { None },
        }
    }

    /// Blames the disk for a program's failure, if it is full.
    pub(crate) fn check(self) -> Result<(), StateLoss> {
        if self.bytes.is_some_and(|bytes| bytes < FREE_BYTES_MIN)
            || self.files.is_some_and(|files| files < FREE_FILES_MIN)
        {
            return Err(StateLoss::DiskFull);
        }
        Ok(())
    }
}

/// Whether a full disk could explain a response that nothing can be compared with yet.
pub(crate) fn is_server_error(answer: &Response) -> bool {
    answer.status >= 500
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_if_it_lacks_bytes_or_files() {
        let (bytes, files) = (Some(FREE_BYTES_MIN), Some(FREE_FILES_MIN));
        for full in [Room { bytes: Some(70_000), files }, Room { bytes, files: Some(1) }] {
            assert_eq!(full.check().unwrap_err().code(), "disk-full");
        }
        for room in [Room { bytes, files }, Room { bytes, files: None }, Room::default()] {
            assert!(room.check().is_ok());
        }
    }
}
