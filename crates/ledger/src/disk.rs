//! The storage interface: named, append-only files.
//!
//! Four methods move bytes: append, sync, read and truncate. A segmented log and atomic snapshots
//! also need to manage names. [`Disk::list`] finds the files after a restart. [`Disk::rename`]
//! publishes a finished snapshot in one step, so that an interrupted save never looks like damage.
//! [`Disk::remove`] deletes obsolete files. Only [`Disk::punch_hole`] changes bytes in place.

use std::io;

/// `ENFILE` and `EMFILE`, which have no `io::ErrorKind`.
const DESCRIPTOR_LIMIT_ERRNOS: [i32; 2] = [23, 24];

/// A folder of append-only files.
///
/// # The contract
///
/// - A clone is another handle to the same folder. Reads may run concurrently with an append, and
///   see its bytes once it returns. Only one thread at a time appends to, truncates, renames or
///   removes a file.
/// - Only bytes that were in a file when [`Self::sync`] returned are sure to survive a power loss.
///   Later bytes may be lost, kept or torn: any subset of their sectors may be zero.
/// - Creations, renames and removals become durable, in order, with the next `sync` of any file.
/// - After a failed `sync`, the file's bytes are unknown, and a retry may succeed although they are
///   lost. The process must exit instead of retrying.
/// - A failed `append` may have written some of its bytes.
pub trait Disk: Clone + Send + Sync + 'static {
    /// Appends to a file, and creates it if it does not exist.
    ///
    /// # Errors
    /// [`DiskError::Full`], [`DiskError::ReadOnly`], [`DiskError::Io`].
    fn append(&self, file: &str, bytes: &[u8]) -> Result<(), DiskError>;

    /// Makes the file and all earlier name changes durable.
    ///
    /// # Errors
    /// [`DiskError`]. Never retry a failed sync.
    fn sync(&self, file: &str) -> Result<(), DiskError>;

    /// Reads from `offset` until `out` is full or the file ends. Returns the number of bytes read.
    ///
    /// # Errors
    /// [`DiskError::Missing`], [`DiskError::Io`].
    fn read(&self, file: &str, offset: u64, out: &mut [u8]) -> Result<usize, DiskError>;

    /// Truncates a file to `length` bytes. A shorter file is unchanged.
    fn truncate(&self, file: &str, length: u64) -> Result<(), DiskError>;

    /// Frees the space of the byte range `from..to`, which then reads as zeros. The file keeps its
    /// length.
    ///
    /// # Errors
    /// [`DiskError`]; [`DiskError::Io`] if the file system does not support holes.
    fn punch_hole(&self, file: &str, from: u64, to: u64) -> Result<(), DiskError>;

    /// Returns all files with their lengths in bytes, sorted by name.
    fn list(&self) -> Result<Vec<(String, u64)>, DiskError>;

    /// Renames a file atomically, replacing any file named `to`.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Releases what the disk holds for a synced file that will not be used soon.
    fn close(&self, _file: &str) {}

    /// Removes a file.
    fn remove(&self, file: &str) -> Result<(), DiskError>;
}

/// A failed storage operation.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The disk is full, or a quota is used up.
    #[error("cannot write {file}: no space left on the device")]
    Full {
        /// The file.
        file: String,
    },
    /// The file system is mounted read-only, or the file may not be written.
    #[error("cannot write {file}: the file system is read-only")]
    ReadOnly {
        /// The file.
        file: String,
    },
    /// The process or the system has reached its limit of open files.
    #[error("no file descriptor is left to open {file}")]
    OutOfDescriptors {
        /// The file.
        file: String,
    },
    /// There is no such file.
    #[error("{file} does not exist")]
    Missing {
        /// The file.
        file: String,
    },
    /// Any other error from the operating system.
    #[error("{operation} of {file} failed: {source}")]
    Io {
        /// The failed operation: `append`, `sync`, `read`, ...
        operation: &'static str,
        /// The file.
        file: String,
        /// The operating system's error.
        source: io::Error,
    },
}

impl DiskError {
    /// Returns the stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Full { .. } => "disk-full",
            Self::ReadOnly { .. } => "read-only",
            Self::OutOfDescriptors { .. } => "descriptors-none",
            Self::Missing { .. } => "file-missing",
            Self::Io { source, .. } if source.kind() == io::ErrorKind::PermissionDenied => {
                "file-denied"
            }
            Self::Io { .. } => "disk-failed",
        }
    }

    /// Returns whether a retry may succeed: once there is space, the disk is writable again, or
    /// other files are closed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Full { .. } | Self::ReadOnly { .. } | Self::OutOfDescriptors { .. })
    }

    /// Classifies an error from the operating system.
    #[must_use]
    pub fn from_io(operation: &'static str, file: &str, source: io::Error) -> Self {
        let file = file.to_owned();
        let errno = source.raw_os_error().unwrap_or(0);
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { file },
            io::ErrorKind::ReadOnlyFilesystem => Self::ReadOnly { file },
            io::ErrorKind::NotFound => Self::Missing { file },
            _ if DESCRIPTOR_LIMIT_ERRNOS.contains(&errno) => Self::OutOfDescriptors { file },
            _ => Self::Io { operation, file, source },
        }
    }
}

/// Reads exactly `N` bytes at `offset`. Returns `None` if the file is too short.
pub(crate) fn read_array<const N: usize>(
    disk: &impl Disk,
    file: &str,
    offset: u64,
) -> Result<Option<[u8; N]>, DiskError> {
    let mut bytes = [0; N];
    let read = disk.read(file, offset, &mut bytes)?;
    Ok((read == N).then_some(bytes))
}

/// Reads exactly `length` bytes at `offset`. Returns `None` if the file is too short.
pub(crate) fn read_exactly<D: Disk>(
    disk: &D,
    file: &str,
    offset: u64,
    length: usize,
) -> Result<Option<Vec<u8>>, DiskError> {
    let mut bytes = vec![0; length];
    let read = disk.read(file, offset, &mut bytes)?;
    Ok((read == length).then_some(bytes))
}

/// Truncates a file. Truncating a missing file to length 0 succeeds.
pub(crate) fn truncate_file<D: Disk>(disk: &D, file: &str, length: u64) -> Result<(), DiskError> {
    match disk.truncate(file, length) {
        Err(DiskError::Missing { .. }) if length == 0 => Ok(()),
        result => result,
    }
}

/// Replaces `file` with `bytes`, atomically and durably: a crash leaves the old or the new file.
/// The bytes go to `temporary` first. `sync_error` converts the error of a failed fsync.
pub(crate) fn replace_atomically<D: Disk, E: From<DiskError>>(
    disk: &D,
    temporary: &str,
    file: &str,
    bytes: &[u8],
    sync_error: impl Fn(DiskError) -> E,
) -> Result<(), E> {
    truncate_file(disk, temporary, 0)?;
    disk.append(temporary, bytes)?;
    disk.sync(temporary).map_err(&sync_error)?;
    disk.rename(temporary, file)?;
    disk.sync(file).map_err(sync_error)
}

/// Returns the number and length of each file named `prefix` plus 16 hex digits, lowest first.
pub(crate) fn numbered_files(disk: &impl Disk, prefix: &str) -> Result<Vec<(u64, u64)>, DiskError> {
    let parse = |(name, length): (String, u64)| {
        let digits = name.strip_prefix(prefix).filter(|digits| digits.len() == 16)?;
        Some((u64::from_str_radix(digits, 16).ok()?, length))
    };
    let mut files: Vec<_> = disk.list()?.into_iter().filter_map(parse).collect();
    files.sort_unstable();
    Ok(files)
}
