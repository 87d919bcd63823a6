//! Measures the size of a replica's data folder, and the free space on its disk.

use quorate_system::locked;
use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Mutex,
    time::{Duration, Instant},
};

/// How long a measurement is reused, because it visits every file.
const CACHE_TIME: Duration = Duration::from_secs(10);

/// After this many files no further folder is entered. A replica never creates as many.
const FILES_MAX: usize = 100_000;

/// Measures a data folder, and caches the result.
#[derive(Debug)]
pub(crate) struct DiskUse {
    folder: PathBuf,
    cached: Mutex<Option<(Instant, DiskBytes)>>,
}

/// A measurement of the disk.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) struct DiskBytes {
    /// The bytes that the data takes.
    pub(crate) used: u64,
    /// The bytes that the replica may still write.
    pub(crate) free: u64,
}

impl DiskUse {
    pub(crate) fn of(folder: PathBuf) -> Self {
        Self { folder, cached: Mutex::default() }
    }

    /// Returns a recent measurement. Unreadable files count as empty.
    pub(crate) fn bytes(&self) -> DiskBytes {
        let mut cached = locked(&self.cached);
        if let Some((at, bytes)) = *cached
            && at.elapsed() < CACHE_TIME
        {
            return bytes;
        }
        let disk = rustix::fs::statvfs(&self.folder);
        let free = disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let bytes = DiskBytes { used: used(&self.folder), free };
        *cached = Some((Instant::now(), bytes));
        bytes
    }
}

fn used(folder: &Path) -> u64 {
    let (mut folders, mut seen, mut bytes) = (vec![folder.to_owned()], 0_usize, 0_u64);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            seen += 1;
            if metadata.is_dir() && seen < FILES_MAX {
                folders.push(entry.path());
            }
            // `blocks` counts units of 512 bytes on every file system.
            bytes = bytes.saturating_add(metadata.blocks().saturating_mul(512));
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_in_folders_are_counted() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("log")).unwrap();
        fs::write(folder.path().join("log/0"), vec![7; 100_000]).unwrap();
        let bytes = DiskUse::of(folder.path().to_owned()).bytes();
        assert!((100_000..200_000).contains(&bytes.used), "{bytes:?}");
        assert!(bytes.free > 0);
        assert_eq!(DiskUse::of("/nonexistent".into()).bytes(), DiskBytes::default());
    }
}
