//! The reasons why a process stops, with production's error codes.

use quorate_ledger::{DiskError, LogError, SnapshotError, WalError};

/// Why a process stopped by itself, or did not start.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Halt {
    /// The stable error code.
    pub(crate) code: &'static str,
    pub(crate) reason: String,
}

impl Halt {
    pub(crate) fn new(code: &'static str, reason: impl ToString) -> Self {
        Self { code, reason: reason.to_string() }
    }

    /// Returns whether the disk reported an I/O error, rather than holding invalid data.
    pub(crate) fn is_disk_error(&self) -> bool {
        ["fsync-failed", "disk-failed", "disk-full", "read-only"].contains(&self.code)
    }
}

impl std::fmt::Display for Halt {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({})", self.reason, self.code)
    }
}

/// Why a disk operation did not complete.
pub(crate) enum StorageFailure {
    /// The disk is full or read-only. The operation may be retried.
    NoSpace,
    /// The process must stop.
    Fatal(Halt),
    /// The process reached its crash point.
    Dies,
}

impl StorageFailure {
    fn of(code: &'static str, error: &impl ToString, disk: Option<&DiskError>) -> Self {
        match disk {
            Some(error) if error.is_transient() => Self::NoSpace,
            _ => Self::Fatal(Halt::new(code, error.to_string())),
        }
    }
}

impl From<WalError> for StorageFailure {
    fn from(error: WalError) -> Self {
        let disk = if let WalError::Disk(disk) = &error { Some(disk) } else { None };
        Self::of(error.code(), &error, disk)
    }
}

impl From<LogError> for StorageFailure {
    fn from(error: LogError) -> Self {
        let disk = if let LogError::Disk(disk) = &error { Some(disk) } else { None };
        Self::of(error.code(), &error, disk)
    }
}

impl From<SnapshotError> for StorageFailure {
    fn from(error: SnapshotError) -> Self {
        match error.is_fatal() {
            true => Self::Fatal(Halt::new(error.code(), error)),
            false => Self::NoSpace,
        }
    }
}
