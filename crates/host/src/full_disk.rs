//! Keeps the errors that a full disk causes out of the log.
//!
//! Equal disks fill up together, so the instances would agree on such an error. But no replay could
//! repeat it once there is room.

use crate::state_loss::StateLoss;
use quorate_types::Index;
use std::path::Path;

/// A disk with less room counts as full, because a program may have undone its failed write.
const FREE_BYTES_MIN: u64 = 16 << 20;

/// Returns `None` if the file system does not tell.
pub(crate) fn free_bytes(folder: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok().filter(|disk| disk.f_blocks > 0)?;
    Some(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Discards a server error that a program gave on a full disk.
pub(crate) fn check_answer(
    index: Index,
    status: u16,
    free: impl FnOnce() -> Option<u64>,
) -> Result<(), StateLoss> {
    if status >= 500 && free().is_some_and(|bytes| bytes < FREE_BYTES_MIN) {
        return Err(StateLoss::DiskFull(index));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_error_on_a_full_disk_is_discarded() {
        assert_eq!(check_answer(Index(1), 500, || Some(70_000)).unwrap_err().code(), "disk-full");
        for (status, free) in
            [(200, Some(0)), (404, Some(0)), (500, Some(FREE_BYTES_MIN)), (500, None)]
        {
            assert!(check_answer(Index(1), status, || free).is_ok());
        }
    }
}
