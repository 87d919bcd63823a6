//! Measures the size of a replica's data folder, and the free space on its disk.

use quorate_system::locked;
use std::{
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

/// How long a measurement is reused, because it visits every file.
const CACHE_TIME: Duration = Duration::from_secs(10);

/// How long a caller waits for a measurement. The disk may never answer.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// After this many files no further folder is entered. A replica never creates as many.
const FILES_MAX: usize = 100_000;

/// Measures a data folder, and caches the result.
#[derive(Debug)]
pub(crate) struct DiskUse {
    folder: PathBuf,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Debug, Default)]
struct Cache {
    bytes: DiskBytes,
    measured_at: Option<Instant>,
    is_measuring: bool,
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
        Self { folder, cache: Arc::default() }
    }

    /// Returns a recent measurement, or the last one if the disk is slow. Unreadable files count as
    /// empty.
    pub(crate) fn bytes(&self) -> DiskBytes {
        self.measured_by(measure)
    }

    fn measured_by(&self, measure: impl FnOnce(&Path) -> DiskBytes + Send + 'static) -> DiskBytes {
        let mut cache = locked(&self.cache);
        if cache.is_measuring || cache.measured_at.is_some_and(|at| at.elapsed() < CACHE_TIME) {
            return cache.bytes;
        }
        let (folder, shared) = (self.folder.clone(), Arc::clone(&self.cache));
        let (done, is_done) = mpsc::channel();
        let started = thread::Builder::new().name("disk-use".into()).spawn(move || {
            let (bytes, measured_at) = (measure(&folder), Some(Instant::now()));
            *locked(&shared) = Cache { bytes, measured_at, is_measuring: false };
            let _ = done.send(());
        });
        cache.is_measuring = started.is_ok();
        drop(cache);
        let _ = is_done.recv_timeout(WAIT_MAX);
        locked(&self.cache).bytes
    }
}

fn measure(folder: &Path) -> DiskBytes {
    let disk = rustix::fs::statvfs(folder);
    let free = disk.map_or(0, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    DiskBytes { used: used(folder), free }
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
        let bytes = measure(folder.path());
        assert!((100_000..200_000).contains(&bytes.used), "{bytes:?}");
        assert!(bytes.free > 0);
        assert_eq!(DiskUse::of("/nonexistent".into()).bytes(), DiskBytes::default());
    }

    #[test]
    fn a_disk_that_does_not_answer_holds_up_only_one_thread() {
        let (disk_use, (answer, hangs)) = (DiskUse::of("/".into()), mpsc::channel());
        assert_eq!(disk_use.measured_by(move |_| hangs.recv().unwrap()), DiskBytes::default());
        disk_use.measured_by(|_| DiskBytes { used: 1, free: 1 });
        assert_eq!(disk_use.bytes(), DiskBytes::default());
        answer.send(DiskBytes::default()).unwrap();
    }
}
