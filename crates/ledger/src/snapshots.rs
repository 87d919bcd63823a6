//! Snapshots: the replicated state at a stable slot, as a manifest and chunks.
//!
//! A snapshot is one file `snapshot-NNNNNNNNNNNNNNNN` (the slot, in hex). It holds a header, one
//! frame each for the manifest and the chunks, and an end frame with their count, which reveals an
//! incomplete file. It is written under a temporary name, synced, and renamed, so an interrupted
//! save never looks like a snapshot. The two newest are kept, in case one suffers bit rot.

use crate::{
    buffered_reader::BufferedReader,
    disk::{Disk, DiskError, numbered_files, read_exactly, truncate_file},
    format::{
        FRAME_BYTES, FileKind, HEADER_BYTES, Header, HeaderError, Owner, frame_payload, push_frame,
        u64_at,
    },
};
use quorate_types::Slot;
use std::collections::BTreeSet;

/// The maximum length of a manifest or chunk.
pub const CHUNK_BYTES_MAX: usize = 1 << 30;
/// The maximum number of chunks in a snapshot.
pub const CHUNKS_MAX: usize = 65_536;

const NAME_PREFIX: &str = "snapshot-";
const TEMPORARY: &str = "snapshot.new";
const SNAPSHOTS_KEPT: usize = 2;

/// Frames are buffered until they reach this size.
const WRITE_BYTES: usize = 1 << 16;

/// Written frames are synced when they reach this size. A large sync would block the write-ahead
/// log, and so delay requests.
const SYNC_BYTES: usize = 256 << 10;

/// The checksum contexts, which distinguish a chunk from the end frame.
const CHUNK: &[u8] = b"chunk";
const END: &[u8] = b"end";

/// An error in saving or reading a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// A disk operation failed. A full or read-only disk leaves older snapshots unchanged.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// An fsync failed. The process must exit.
    #[error("the snapshot could not be made durable ({reason})")]
    FsyncFailed {
        /// The disk's error message.
        reason: String,
    },
    /// The folder belongs to another chain or another replica.
    #[error("{file} belongs to {found}, not to {expected}")]
    Foreign {
        /// The file.
        file: String,
        /// The owner in its header.
        found: Owner,
        /// The expected owner.
        expected: Owner,
    },
    /// Another version of Quorate wrote the file.
    #[error("{file} has format version {version}, which this version of Quorate does not know")]
    Version {
        /// The file.
        file: String,
        /// Its version.
        version: u16,
    },
    /// A chunk was damaged after [`Snapshots::newest`] checked the file.
    #[error("{file} is damaged: {reason}")]
    Corrupt {
        /// The file.
        file: String,
        /// A description of the damage.
        reason: &'static str,
    },
    /// There are more than [`CHUNKS_MAX`] chunks, or one exceeds [`CHUNK_BYTES_MAX`].
    #[error("the snapshot has too many chunks, or a chunk that is too large")]
    TooLarge,
}

impl SnapshotError {
    /// Returns the stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Disk(error) => error.code(),
            Self::FsyncFailed { .. } => "fsync-failed",
            Self::Foreign { .. } => "foreign-data",
            Self::Version { .. } => "unknown-format",
            Self::Corrupt { .. } => "corrupt-snapshot",
            Self::TooLarge => "snapshot-too-large",
        }
    }

    /// Returns whether the process must exit. After a full or read-only disk, the replica saves
    /// again at a later slot. A damaged chunk is just not served.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        match self {
            Self::FsyncFailed { .. } | Self::Foreign { .. } | Self::Version { .. } => true,
            Self::Disk(error) => matches!(error, DiskError::Io { .. }),
            Self::Corrupt { .. } | Self::TooLarge => false,
        }
    }
}

/// A snapshot file that was skipped because it is damaged.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SnapshotWarning {
    /// The file.
    pub file: String,
    /// A description of the damage.
    pub reason: &'static str,
}

/// The snapshots of one replica.
#[derive(Clone, Debug)]
pub struct Snapshots<D> {
    disk: D,
    owner: Owner,
    /// The slots of damaged snapshots, which the next save removes.
    damaged: BTreeSet<u64>,
}

/// The result of [`Snapshots::newest`].
#[derive(Debug)]
pub struct LoadedSnapshot<D> {
    /// The newest intact snapshot, if there is one.
    pub snapshot: Option<Snapshot<D>>,
    /// The newer snapshots that are damaged.
    pub warnings: Vec<SnapshotWarning>,
}

/// The write state of a snapshot that is being saved.
struct WriteBuffer {
    /// The frames that are not written yet.
    frames: Vec<u8>,
    /// The number of bytes written since the last sync.
    unsynced: usize,
}

impl<D: Disk> Snapshots<D> {
    /// Creates a handle to the snapshots in a folder, without reading them.
    #[must_use]
    pub fn new(disk: D, owner: Owner) -> Self {
        Self { disk, owner, damaged: BTreeSet::new() }
    }

    /// Saves a snapshot atomically and durably, and removes all but the two newest.
    ///
    /// Call [`crate::Log::sync`] first, so that the log is never older than its snapshot.
    ///
    /// # Errors
    /// [`SnapshotError`]; older snapshots are kept.
    pub fn save(
        &mut self,
        slot: Slot,
        manifest: &[u8],
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), SnapshotError> {
        let saved = self.write(slot, manifest, chunks);
        if let Err(SnapshotError::Disk(DiskError::Full { .. })) = saved {
            // Free the space of the partial file, because the write-ahead log needs it.
            let _ = self.disk.truncate(TEMPORARY, 0);
        }
        saved
    }

    fn write(
        &mut self,
        slot: Slot,
        manifest: &[u8],
        chunks: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), SnapshotError> {
        truncate_file(&self.disk, TEMPORARY, 0)?;
        let header = Header { number: slot.0, ..Header::new(FileKind::Snapshot, self.owner) };
        // Small frames are written together.
        let mut buffer = WriteBuffer { frames: Vec::with_capacity(WRITE_BYTES / 4), unsynced: 0 };
        buffer.frames.extend_from_slice(&header.to_bytes());
        self.append(&mut buffer, 0, CHUNK, manifest)?;
        let mut frames = 1_u64;
        for chunk in chunks {
            if frames > CHUNKS_MAX as u64 {
                return Err(SnapshotError::TooLarge);
            }
            self.append(&mut buffer, frames, CHUNK, chunk.as_ref())?;
            frames += 1;
        }
        self.append(&mut buffer, frames, END, &frames.to_le_bytes())?;
        self.disk.append(TEMPORARY, &buffer.frames)?;
        self.sync(TEMPORARY)?;
        let file = file_name(slot.0);
        self.disk.rename(TEMPORARY, &file)?;
        self.sync(&file)?;
        self.damaged.remove(&slot.0);
        self.remove_old()
    }

    fn sync(&self, file: &str) -> Result<(), SnapshotError> {
        self.disk
            .sync(file)
            .map_err(|error| SnapshotError::FsyncFailed { reason: error.to_string() })
    }

    /// Buffers a frame, and writes and syncs at [`WRITE_BYTES`] and [`SYNC_BYTES`].
    fn append(
        &self,
        buffer: &mut WriteBuffer,
        position: u64,
        context: &[u8],
        payload: &[u8],
    ) -> Result<(), SnapshotError> {
        if payload.len() > CHUNK_BYTES_MAX {
            return Err(SnapshotError::TooLarge);
        }
        push_frame(&mut buffer.frames, position, context, payload);
        if buffer.frames.len() < WRITE_BYTES {
            return Ok(());
        }
        for portion in buffer.frames.chunks(SYNC_BYTES) {
            self.disk.append(TEMPORARY, portion)?;
            buffer.unsynced += portion.len();
            if buffer.unsynced >= SYNC_BYTES {
                self.sync(TEMPORARY)?;
                buffer.unsynced = 0;
            }
        }
        buffer.frames.clear();
        Ok(())
    }

    fn remove_old(&self) -> Result<(), SnapshotError> {
        let mut kept = 0;
        for slot in self.slots()? {
            if kept < SNAPSHOTS_KEPT && !self.damaged.contains(&slot) {
                kept += 1;
            } else {
                self.disk.remove(&file_name(slot))?;
            }
        }
        Ok(())
    }

    /// Returns the slots of all snapshot files, newest first.
    fn slots(&self) -> Result<Vec<u64>, DiskError> {
        let files = numbered_files(&self.disk, NAME_PREFIX)?;
        Ok(files.into_iter().rev().map(|(slot, _)| slot).collect())
    }

    /// Finds the newest intact snapshot.
    ///
    /// # Errors
    /// [`SnapshotError::Foreign`], [`SnapshotError::Version`], [`SnapshotError::Disk`]. A damaged
    /// snapshot is not an error: it is skipped with a warning.
    pub fn newest(&mut self) -> Result<LoadedSnapshot<D>, SnapshotError> {
        let mut warnings = Vec::new();
        for slot in self.slots()? {
            match Snapshot::open(&self.disk, self.owner, slot) {
                Ok(snapshot) => return Ok(LoadedSnapshot { snapshot: Some(snapshot), warnings }),
                Err(SnapshotError::Corrupt { file, reason }) => {
                    self.damaged.insert(slot);
                    warnings.push(SnapshotWarning { file, reason });
                }
                Err(error) => return Err(error),
            }
        }
        Ok(LoadedSnapshot { snapshot: None, warnings })
    }
}

/// A snapshot that was checked when it was opened. Its chunks are read on demand.
#[derive(Clone, Debug)]
pub struct Snapshot<D> {
    disk: D,
    slot: Slot,
    file: String,
    manifest: Vec<u8>,
    /// The offset of each chunk's frame, and of the end frame.
    starts: Vec<u64>,
}

impl<D: Disk> Snapshot<D> {
    /// Returns the last slot that the state includes.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// Returns the manifest.
    #[must_use]
    pub fn manifest(&self) -> &[u8] {
        &self.manifest
    }

    /// Returns the number of chunks.
    #[must_use]
    pub fn chunks(&self) -> usize {
        self.starts.len() - 1
    }

    /// Reads chunk `n`. Returns `None` if there is no such chunk.
    ///
    /// # Errors
    /// [`SnapshotError::Corrupt`] if it is damaged. [`SnapshotError::Disk`] if the read fails, for
    /// example because a newer snapshot has replaced this one.
    pub fn chunk(&self, n: usize) -> Result<Option<Vec<u8>>, SnapshotError> {
        if n >= self.chunks() {
            return Ok(None);
        }
        let length = usize::try_from(self.starts[n + 1] - self.starts[n]).unwrap_or(usize::MAX);
        let frame = read_exactly(&self.disk, &self.file, self.starts[n], length)?;
        let chunk = frame.as_deref().and_then(|frame| frame_payload(frame, n as u64 + 1, CHUNK));
        chunk.map(|chunk| Some(chunk.to_vec())).ok_or_else(|| self.damaged())
    }

    /// Reads all chunks in order, in fewer reads than [`Self::chunk`] needs.
    ///
    /// # Errors
    /// As [`Self::chunk`].
    pub fn all_chunks(&self) -> Result<Vec<Vec<u8>>, SnapshotError> {
        self.with_chunks(|chunks| chunks.collect())
    }

    /// Lets `consume` read the chunks in order, so that only one is in memory.
    ///
    /// # Errors
    /// As [`Self::chunk`]. Then the chunks have ended early.
    pub fn with_chunks<T>(
        &self,
        consume: impl FnOnce(&mut dyn Iterator<Item = Vec<u8>>) -> T,
    ) -> Result<T, SnapshotError> {
        let first = self.starts.first().copied().unwrap_or(0);
        let mut reader = BufferedReader::new(&self.disk, &self.file, first);
        let mut failure = None;
        let mut read = |position| {
            let chunk = reader.take_payload(position, CHUNK, CHUNK_BYTES_MAX)?;
            chunk.map(<[u8]>::to_vec).ok_or_else(|| self.damaged())
        };
        let chunks = (1..=self.chunks() as u64)
            .map_while(|position| read(position).map_err(|error| failure = Some(error)).ok());
        let result = consume(&mut chunks.fuse());
        failure.map_or(Ok(result), Err)
    }

    fn damaged(&self) -> SnapshotError {
        SnapshotError::Corrupt { file: self.file.clone(), reason: "a chunk is damaged" }
    }

    /// Checks the whole file, without keeping it in memory.
    fn open(disk: &D, owner: Owner, slot: u64) -> Result<Self, SnapshotError> {
        let file = file_name(slot);
        let corrupt = |reason| SnapshotError::Corrupt { file: file.clone(), reason };
        match Header::read(disk, &file, FileKind::Snapshot, owner)? {
            Ok(header) if header.number == slot => {}
            Ok(_) => return Err(corrupt("the header names another slot")),
            Err(HeaderError::Damaged) => return Err(corrupt("the header is damaged")),
            Err(HeaderError::Version(version)) => {
                return Err(SnapshotError::Version { file, version });
            }
            Err(HeaderError::Foreign(found)) => {
                return Err(SnapshotError::Foreign { file, found, expected: owner });
            }
        }
        let mut start = HEADER_BYTES as u64;
        let mut reader = BufferedReader::new(disk, &file, start);
        let manifest = reader
            .take_payload(0, CHUNK, CHUNK_BYTES_MAX)?
            .ok_or_else(|| corrupt("the manifest is damaged"))?
            .to_vec();
        start += (FRAME_BYTES + manifest.len()) as u64;
        let mut starts = vec![start];
        while let Some(chunk) = reader.take_payload(starts.len() as u64, CHUNK, CHUNK_BYTES_MAX)? {
            start += (FRAME_BYTES + chunk.len()) as u64;
            starts.push(start);
        }
        let frames = starts.len() as u64;
        let end = reader.take_payload(frames, END, CHUNK_BYTES_MAX)?;
        if end.is_none_or(|end| end.len() != 8 || u64_at(end, 0) != frames) {
            return Err(corrupt("a chunk is damaged or missing"));
        }
        Ok(Self { disk: disk.clone(), slot: Slot(slot), file, manifest, starts })
    }
}

fn file_name(slot: u64) -> String {
    format!("{NAME_PREFIX}{slot:016x}")
}
