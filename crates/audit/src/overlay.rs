//! A disk that reads from a folder, and never modifies it.
//!
//! Opening a log truncates torn tails and rebuilds derived files. An audit must not do that on
//! disk, least of all under a running replica. So each file keeps the length that it had when the
//! overlay was created, and all writes stay in memory.

use quorate_ledger::{Disk, DiskError, DiskKey, Encrypted, FileDisk, Owner};
use quorate_node::backup::Folders;
use quorate_system::locked;
use std::{
    collections::BTreeMap,
    io,
    path::Path,
    sync::{Arc, Mutex},
};

/// An underlying folder, plus the writes that are kept in memory.
#[derive(Clone, Debug)]
pub struct Overlay {
    base: Encrypted<FileDisk>,
    files: Arc<Mutex<BTreeMap<String, OverlayFile>>>,
}

/// A prefix of an underlying file, followed by bytes in memory.
#[derive(Clone, Debug, Default)]
struct OverlayFile {
    /// The name of the underlying file.
    name: String,
    base_length: u64,
    tail: Vec<u8>,
}

impl Overlay {
    /// Creates an overlay in which the folder's files keep their current lengths.
    pub(crate) fn new(base: FileDisk) -> Result<Self, DiskError> {
        Self::with_key(base, None)
    }

    /// Likewise, for a folder of a backup that may be encrypted.
    pub(crate) fn with_key(base: FileDisk, key: Option<DiskKey>) -> Result<Self, DiskError> {
        let base = Encrypted::new(base, key);
        let mut files = BTreeMap::new();
        for (name, base_length) in base.list()? {
            files.insert(name.clone(), OverlayFile { name, base_length, tail: Vec::new() });
        }
        Ok(Self { base, files: Arc::new(Mutex::new(files)) })
    }
}

fn missing(operation: &'static str, file: &str) -> DiskError {
    DiskError::from_io(operation, file, io::ErrorKind::NotFound.into())
}

impl Disk for Overlay {
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
        locked(&self.files).entry(file.to_owned()).or_default().tail.extend_from_slice(bytes);
        Ok(())
    }

    fn sync(&self, _file: &str) -> Result<(), DiskError> {
        Ok(())
    }

    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError> {
        let look_up = || {
            let files = locked(&self.files);
            let OverlayFile { name, base_length, tail } = files.get(file)?;
            let in_tail = |at: u64| usize::try_from(at.saturating_sub(*base_length)).ok();
            let (start, end) = (in_tail(offset)?, in_tail(offset + out.len() as u64)?);
            let part = tail.get(start.min(tail.len())..end.min(tail.len()));
            Some((name.clone(), *base_length, part.unwrap_or_default().to_vec()))
        };
        let (name, base_length, from_tail) = look_up().ok_or_else(|| missing("read", file))?;
        let base_bytes = usize::try_from(base_length.saturating_sub(offset)).unwrap_or(usize::MAX);
        let base_bytes = base_bytes.min(out.len());
        let mut read = 0;
        if let Some(part) = out.get_mut(..base_bytes).filter(|part| !part.is_empty()) {
            read = self.base.read(&name, offset, part)?;
            if read < base_bytes {
                return Ok(read);
            }
        }
        let rest = out.get_mut(read..).unwrap_or_default();
        let length = rest.len().min(from_tail.len());
        rest[..length].copy_from_slice(&from_tail[..length]);
        Ok(read + length)
    }

    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError> {
        let mut files = locked(&self.files);
        let file = files.get_mut(file).ok_or_else(|| missing("truncate", file))?;
        let tail = usize::try_from(length.saturating_sub(file.base_length)).unwrap_or(usize::MAX);
        file.tail.truncate(tail);
        file.base_length = file.base_length.min(length);
        Ok(())
    }

    /// Does nothing, because the overlay uses no disk space.
    fn punch_hole(&self, _file: &str, _from: u64, _to: u64) -> Result<(), DiskError> {
        Ok(())
    }

    fn list(&self) -> Result<Vec<(String, u64)>, DiskError> {
        let length = |file: &OverlayFile| file.base_length + file.tail.len() as u64;
        Ok(locked(&self.files).iter().map(|(name, file)| (name.clone(), length(file))).collect())
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        let mut files = locked(&self.files);
        let file = files.remove(from).ok_or_else(|| missing("rename", from))?;
        files.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, file: &str) -> Result<(), DiskError> {
        locked(&self.files).remove(file).map(drop).ok_or_else(|| missing("remove", file))
    }
}

/// Opens the log and the snapshots of a data folder without changing them.
pub fn open_read_only(dir: &Path, owner: Owner) -> Result<Folders<Overlay>, DiskError> {
    open_backup(dir, owner, None)
}

/// Likewise, for a backup with this key.
pub fn open_backup(
    dir: &Path,
    owner: Owner,
    key: Option<DiskKey>,
) -> Result<Folders<Overlay>, DiskError> {
    let open = |name: &str| {
        let path = dir.join(name);
        if !path.is_dir() {
            let missing = std::io::ErrorKind::NotFound.into();
            return Err(DiskError::from_io("read", &path.display().to_string(), missing));
        }
        Overlay::with_key(FileDisk::open(path)?, key)
    };
    Ok(Folders { log: open("log")?, snapshots: open("snapshots")?, owner })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(disk: &Overlay, file: &str) -> Vec<u8> {
        let mut out = vec![0; 64];
        let read = disk.read(file, 0, &mut out).unwrap();
        out.truncate(read);
        out
    }

    #[test]
    fn writes_can_be_read_back_but_never_reach_the_folder() {
        let dir = tempfile::tempdir().unwrap();
        let base = FileDisk::open(dir.path()).unwrap();
        base.append("a", b"hello").unwrap();
        let disk = Overlay::new(base).unwrap();
        disk.truncate("a", 4).unwrap();
        disk.append("a", b"! and more").unwrap();
        disk.append("b", b"new").unwrap();
        assert_eq!(read(&disk, "a"), b"hell! and more");
        let mut part = [0; 4];
        assert_eq!(disk.read("a", 3, &mut part).unwrap(), 4);
        assert_eq!(&part, b"l! a");
        assert_eq!(disk.read("a", 12, &mut part).unwrap(), 2);
        assert_eq!(disk.read("a", 99, &mut part).unwrap(), 0);
        disk.truncate("a", 5).unwrap();
        disk.rename("a", "c").unwrap();
        assert_eq!(read(&disk, "c"), b"hell!");
        assert_eq!(disk.list().unwrap(), [("b".to_owned(), 3), ("c".to_owned(), 5)]);
        disk.remove("b").unwrap();
        assert!(matches!(disk.remove("b"), Err(DiskError::Missing { .. })));
        assert_eq!(std::fs::read(dir.path().join("a")).unwrap(), b"hello");
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[test]
    fn a_file_keeps_its_length_when_the_underlying_file_grows() {
        let dir = tempfile::tempdir().unwrap();
        let base = FileDisk::open(dir.path()).unwrap();
        base.append("a", b"one").unwrap();
        let disk = Overlay::new(base.clone()).unwrap();
        base.append("a", b"two").unwrap();
        assert_eq!(read(&disk, "a"), b"one");
    }
}
