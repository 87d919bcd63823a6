//! Storage in the file system.

use crate::disk::{Disk, DiskError};
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError, RwLock},
};

/// A folder of the file system.
///
/// Files are opened with `O_APPEND` and mode 0600, and stay open; the ledger keeps their number
/// small. [`Disk::sync`] calls `fdatasync`, and also syncs the folder if a name has changed since
/// the last sync.
#[derive(Clone, Debug)]
pub struct FileDisk(Arc<Folder>);

#[derive(Debug)]
struct Folder {
    path: PathBuf,
    /// Stays open, so that syncing the folder never fails for lack of a file descriptor.
    handle: File,
    writers: Handles,
    readers: Handles,
    /// Whether names changed since the folder was last synced. The lock is held during that sync,
    /// so that a concurrent sync cannot return before the folder is durable.
    names_changed: Mutex<bool>,
}

/// The open files, by name.
type Handles = RwLock<BTreeMap<String, Arc<File>>>;

impl FileDisk {
    /// Opens a folder. Creates it and its parents with mode 0700 if they do not exist.
    ///
    /// # Errors
    /// [`DiskError`] when it cannot be created or opened.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, DiskError> {
        let path = path.into();
        let name = path.display().to_string();
        if !path.is_dir() {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&path)
                .map_err(|error| DiskError::from_io("create", &name, error))?;
            sync_parents(&path).map_err(|error| DiskError::from_io("sync", &name, error))?;
        }
        let handle = File::open(&path).map_err(|error| DiskError::from_io("open", &name, error))?;
        Ok(Self(Arc::new(Folder {
            path,
            handle,
            writers: RwLock::default(),
            readers: RwLock::default(),
            // The first sync also covers names that an earlier process left unsynced.
            names_changed: Mutex::new(true),
        })))
    }

    /// Returns the folder's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.0.path
    }
}

/// Syncs a new folder and its parent, which makes it durable. Skips a parent that cannot be opened.
fn sync_parents(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()?;
    match path.parent().filter(|parent| !parent.as_os_str().is_empty()).map(File::open) {
        Some(Ok(parent)) => parent.sync_all(),
        _ => Ok(()),
    }
}

/// Returns a file's cached handle, or opens the file and caches its handle.
fn cached(
    handles: &Handles,
    file: &str,
    open: impl FnOnce() -> io::Result<File>,
) -> Result<Arc<File>, DiskError> {
    if let Some(handle) = handles.read().unwrap_or_else(PoisonError::into_inner).get(file) {
        return Ok(Arc::clone(handle));
    }
    let handle = Arc::new(open().map_err(|error| DiskError::from_io("open", file, error))?);
    handles.write().unwrap_or_else(PoisonError::into_inner).insert(file.into(), handle.clone());
    Ok(handle)
}

impl Folder {
    fn writer(&self, file: &str, create: bool) -> Result<Arc<File>, DiskError> {
        cached(&self.writers, file, || {
            let path = self.path.join(file);
            let mut options = OpenOptions::new();
            match options.read(true).append(true).mode(0o600).open(&path) {
                Err(error) if create && error.kind() == io::ErrorKind::NotFound => {
                    let created = options.create_new(true).open(&path);
                    self.mark_names_changed();
                    created
                }
                opened => opened,
            }
        })
    }

    /// Opens without write permission, so that a read-only file system can still be read.
    fn reader(&self, file: &str) -> Result<Arc<File>, DiskError> {
        cached(&self.readers, file, || File::open(self.path.join(file)))
    }

    fn close(&self, file: &str) {
        self.writers.write().unwrap_or_else(PoisonError::into_inner).remove(file);
        self.readers.write().unwrap_or_else(PoisonError::into_inner).remove(file);
    }

    fn mark_names_changed(&self) {
        *self.names_changed.lock().unwrap_or_else(PoisonError::into_inner) = true;
    }
}

impl Disk for FileDisk {
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let handle = self.0.writer(file, true)?;
        (&*handle).write_all(bytes).map_err(|error| DiskError::from_io("append", file, error))
    }

    fn sync(&self, file: &str) -> Result<(), DiskError> {
        let disk_error = |error| DiskError::from_io("sync", file, error);
        self.0.writer(file, false)?.sync_data().map_err(disk_error)?;
        let mut changed = self.0.names_changed.lock().unwrap_or_else(PoisonError::into_inner);
        if *changed {
            self.0.handle.sync_all().map_err(disk_error)?;
            *changed = false;
        }
        Ok(())
    }

    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError> {
        let handle = self.0.reader(file)?;
        let mut read = 0;
        while read < out.len() {
            match handle.read_at(&mut out[read..], offset + read as u64) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(DiskError::from_io("read", file, error)),
            }
        }
        Ok(read)
    }

    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError> {
        let disk_error = |error| DiskError::from_io("truncate", file, error);
        let handle = self.0.writer(file, false)?;
        if handle.metadata().map_err(disk_error)?.len() > length {
            handle.set_len(length).map_err(disk_error)?;
        }
        Ok(())
    }

    fn punch_hole(&self, file: &str, from: u64, to: u64) -> Result<(), DiskError> {
        if from >= to {
            return Ok(());
        }
        let handle = self.0.writer(file, false)?;
        let hole = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        fallocate(&*handle, hole, from, to - from)
            .map_err(|error| DiskError::from_io("free", file, error.into()))
    }

    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        let name = self.0.path.display().to_string();
        let disk_error = |error| DiskError::from_io("list", &name, error);
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.0.path).map_err(disk_error)? {
            let entry = entry.map_err(disk_error)?;
            let metadata = entry.metadata().map_err(disk_error)?;
            // The ledger's file names are all UTF-8.
            if metadata.is_file()
                && let Ok(file) = entry.file_name().into_string()
            {
                files.push((file, metadata.len()));
            }
        }
        files.sort();
        Ok(files)
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        fs::rename(self.0.path.join(from), self.0.path.join(to))
            .map_err(|error| DiskError::from_io("rename", from, error))?;
        self.0.close(from);
        self.0.close(to);
        self.0.mark_names_changed();
        Ok(())
    }

    fn close(&self, file: &str) {
        self.0.close(file);
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        fs::remove_file(self.0.path.join(file))
            .map_err(|error| DiskError::from_io("remove", file, error))?;
        self.0.close(file);
        self.0.mark_names_changed();
        Ok(())
    }
}
