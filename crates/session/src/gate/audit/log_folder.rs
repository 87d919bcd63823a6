//! The files of the audit log in the gate's folder.
//!
//! | name | holds |
//! |---|---|
//! | `audit.log` | the newest lines, and all that a start needs |
//! | `audit.log.N` | the log's Nth file, which the gate never opens again |
//! | `audit.next` | the next `audit.log`, until it is complete and the old one has its number |
//! | `audit.used` | nothing; it shows that `audit.log` must have lines |

use quorate_system::files::{ignore_not_found, rename, sync_parent};
use std::{
    fs::{self, File, TryLockError},
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

/// The name of the newest file in the gate's folder.
pub const AUDIT_LOG: &str = "audit.log";

const NEXT: &str = "audit.next";
const USED: &str = "audit.used";

/// A folder that this gate alone uses.
#[derive(Debug)]
pub(super) struct LogFolder {
    path: PathBuf,
    lock: File,
}

impl LogFolder {
    pub(super) fn lock(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), lock: lock(File::open(path)?)? })
    }

    /// Opens or creates the newest file, and completes a switch that a crash has interrupted.
    pub(super) fn open_newest(&self) -> io::Result<File> {
        let (newest, next) = (self.path.join(AUDIT_LOG), self.path.join(NEXT));
        if !newest.exists() {
            ignore_not_found(rename(&next, &newest))?;
        }
        ignore_not_found(fs::remove_file(&next))?;
        if !newest.exists() {
            self.check_unused()?;
        }
        let file = open(&newest)?;
        sync_parent(&newest)?;
        Ok(file)
    }

    /// Fails if the log has had lines.
    pub(super) fn check_unused(&self) -> io::Result<()> {
        if !self.path.join(USED).exists() {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "it is missing, empty or cut off, so a retry could take effect twice; put it back, and \
             archive only {AUDIT_LOG}.N; if it is lost, remove {USED}"
        )))
    }

    /// Records that the log has lines on the disk.
    pub(super) fn mark_used(&self) {
        if let Err(error) = File::create(self.path.join(USED)) {
            tracing::warn!(%error, "could not create {USED}");
        }
    }

    /// Returns the first number from this one that no file has. After a backup was restored, the
    /// folder may hold later files.
    pub(super) fn free_number(&self, mut number: u64) -> u64 {
        while self.numbered(number).symlink_metadata().is_ok() {
            number += 1;
        }
        number
    }

    /// Writes the next file. After a failure, nothing has changed.
    pub(super) fn prepare_next(&self, first_line: &[u8]) -> io::Result<File> {
        let next = self.path.join(NEXT);
        let prepare = || {
            ignore_not_found(fs::remove_file(&next))?;
            let mut file = open(&next)?;
            file.write_all(first_line)?;
            file.sync_all()?;
            sync_parent(&next)?;
            Ok(file)
        };
        prepare().inspect_err(|_| drop(fs::remove_file(&next)))
    }

    /// Whether this file still has the name of the newest.
    pub(super) fn is_newest(&self, file: &fs::Metadata) -> bool {
        let named = self.path.join(AUDIT_LOG).metadata();
        named.is_ok_and(|named| (named.dev(), named.ino()) == (file.dev(), file.ino()))
    }

    /// Gives the old file its number, and its name to the prepared one.
    pub(super) fn switch(&self, old: &File, number: u64) -> io::Result<()> {
        let newest = self.path.join(AUDIT_LOG);
        // An operator may have moved the old file, and put an empty one in its place.
        if self.is_newest(&old.metadata()?) {
            rename(&newest, &self.numbered(number))?;
        } else if !is_empty(&newest) {
            return Err(io::Error::other("another file has taken its place"));
        }
        rename(&self.path.join(NEXT), &newest)
    }

    fn numbered(&self, number: u64) -> PathBuf {
        self.path.join(format!("{AUDIT_LOG}.{number}"))
    }
}

impl Drop for LogFolder {
    fn drop(&mut self) {
        // A child process may share the descriptor until it executes its program.
        let _ = self.lock.unlock();
    }
}

fn is_empty(path: &Path) -> bool {
    match path.metadata() {
        Ok(file) => file.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Only the owner may read a file, because it holds every value in plain text. It is locked too,
/// because gates of release 0.6 and earlier do not lock the folder.
fn open(path: &Path) -> io::Result<File> {
    lock(File::options().append(true).create(true).mode(0o600).open(path)?)
}

fn lock(file: File) -> io::Result<File> {
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => {
            Err(io::Error::other("another gate uses it: use another --dir"))
        }
        _ => Ok(file),
    }
}
