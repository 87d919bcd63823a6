//! Measures the free space of a disk.

use std::path::Path;

/// An amount of disk space. A file system that does not tell has the largest values.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Room {
    /// The bytes.
    pub bytes: u64,
    /// The number of files.
    pub files: u64,
}

impl Room {
    /// The smallest margin on a disk of ordinary size.
    pub const MARGIN_MIN: Self = Self { bytes: 16 << 20, files: 64 };

    /// The room of a file system that does not tell.
    pub const UNKNOWN: Self = Self { bytes: u64::MAX, files: u64::MAX };

    /// Returns what is free on the disk of a path, which need not exist yet.
    pub fn of(path: &Path) -> Self {
        Self::free_and_total(path).0
    }

    /// Returns the free room of the file system with this path, and all its room.
    pub fn free_and_total(path: &Path) -> (Self, Self) {
        let mut free = Self::UNKNOWN;
        let mut total = Self::UNKNOWN;
        if let Some(disk) = path.ancestors().find_map(|path| rustix::fs::statvfs(path).ok()) {
            if disk.f_blocks > 0 {
                free.bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
                total.bytes = disk.f_blocks.saturating_mul(disk.f_frsize);
            }
            if disk.f_files > 0 {
                free.files = disk.f_favail;
                total.files = disk.f_files;
            }
        }
        (free, total)
    }

    /// Whether the disk of a path is so full that a write may have failed.
    pub fn is_exhausted(path: &Path) -> bool {
        let (free, total) = Self::free_and_total(path);
        free.is_below(Self::MARGIN_MIN.on_disk_of(total).map(|amount| amount / 8))
    }

    /// Returns this margin, but at most a tenth of a disk, so that a small one keeps serving.
    pub fn on_disk_of(self, total: Self) -> Self {
        let most = total.map(|amount| amount / 10);
        Self { bytes: self.bytes.min(most.bytes), files: self.files.min(most.files) }
    }

    /// Whether either number is too low.
    pub fn is_below(self, needed: Self) -> bool {
        self.bytes < needed.bytes || self.files < needed.files
    }

    /// Scales both numbers.
    pub fn map(self, scale: impl Fn(u64) -> u64) -> Self {
        Self { bytes: scale(self.bytes), files: scale(self.files) }
    }
}
