//! The log: entries as a Merkle tree in C2SP tiles, their exchanges, and certificates.
//!
//! # Files
//!
//! No file is synced on the request path. New records are only ever appended.
//!
//! | file | holds |
//! |---|---|
//! | `log-entries` | header; each entry's length (2 bytes, big-endian) and text, which form C2SP entry bundles |
//! | `log-exchanges` | header; one frame per entry, with its optional exchange and its slot's optional `Opening`; the checksum also covers the entry |
//! | `log-certificates` | header; frames with stable certificates, by ascending size |
//! | `log-pruned` | header; a frame with the first entry whose exchange is kept; exists only after pruning |
//! | `log-seals` | header; frames with the seals that let peers continue after the pruned prefix |
//! | `log-mark` | header; a frame that says how much of the other files is durable; replaced by renaming |
//! | `log-tiles-L` | 32-byte roots of complete subtrees of 256^L leaves, which form the tiles of level L |
//! | `log-entries-ends`, `log-exchanges-ends` | 8 bytes per entry: the end offset of its record |
//! | `log-certificates-index` | 24 bytes per certificate: size, slot, and the end offset of its frame |
//!
//! The files in the last three rows are *derived*: opening the log rebuilds them if they are
//! missing or short. The *primary* files hold the entries, exchanges and certificates.
//!
//! # Opening
//!
//! Everything up to the mark is durable. A shorter primary file is an error (`corrupt-log`), and
//! the hashes must lead to the root in the mark. After the mark, a power loss may have left
//! anything. Opening reads entries and exchanges up to the first wrong checksum, and truncates all
//! files there. It also rewrites that tail, because a failed fsync may have left it only in memory.
//! The replica executes the missing entries again from the write-ahead log. So **call [`Log::sync`]
//! before saving a snapshot, and rotate the write-ahead log only below that snapshot**.
//!
//! Reads detect bit rot in the durable part: they check an entry against its leaf hash, an exchange
//! against its checksum, and a full tile against its parent. Data that fails is never served.
//! [`LogReader::verify`] checks everything.
//!
//! # Repeated bodies
//!
//! See the module `bodies`. Readers always get whole items.
//!
//! # Pruning
//!
//! See the module `prune`. Reading a pruned item returns its entry without the exchange.

mod bodies;
mod mark;
mod prune;
mod reader;
mod recover;
mod tip;

pub use bodies::Repeats;
pub use prune::{PrunePoint, Seal, SpaceReclaimer};
pub use reader::{LogItems, LogReader, first_match};

use crate::{
    disk::{Disk, DiskError, replace_atomically, truncate_file},
    format::{FRAME_BYTES, FileKind, HEADER_BYTES, Header, HeaderError, Owner, push_frame},
    tile::TILE_LEVELS,
};
use bodies::{KnownBodies, NextFrame};
use mark::SyncMark;
use quorate_proof::tree::Frontier;
use quorate_types::{
    Digest, LogItem, Slot, StableCertificate, Wire,
    bug::{Bug, seeded},
};
use reader::Shared;
use std::sync::{
    Arc, RwLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};
use tip::{PendingWrites, Tip};

/// The maximum length of an entry. C2SP `tlog-tiles` stores the length in two bytes.
pub const ENTRY_BYTES_MAX: usize = 65_535;
/// The maximum length of an exchange or certificate in wire format.
pub const EXCHANGE_BYTES_MAX: usize = 65 << 20;

const ENTRIES: &str = "log-entries";
const ENTRY_ENDS: &str = "log-entries-ends";
pub(crate) const EXCHANGES: &str = "log-exchanges";
const EXCHANGE_ENDS: &str = "log-exchanges-ends";
const CERTIFICATES: &str = "log-certificates";
const CERTIFICATE_INDEX: &str = "log-certificates-index";
const MARK: &str = "log-mark";
const TILES: [&str; TILE_LEVELS as usize] = [
    "log-tiles-0",
    "log-tiles-1",
    "log-tiles-2",
    "log-tiles-3",
    "log-tiles-4",
    "log-tiles-5",
    "log-tiles-6",
    "log-tiles-7",
];
/// The length of one end offset in the `-ends` files.
const END_BYTES: u64 = 8;
const INDEX_ROW_BYTES: u64 = 24;
const HASH_BYTES: u64 = Digest::SIZE as u64;

/// An error of the Merkle log.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// A disk operation failed. A full or read-only disk leaves the log unchanged.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// This fsync or an earlier one failed. The process must exit and never retry.
    #[error("the log could not be made durable ({reason})")]
    FsyncFailed {
        /// The disk's error message.
        reason: String,
    },
    /// The folder belongs to another chain or another replica.
    #[error("{file} belongs to {found}, not to {expected}")]
    Foreign {
        /// The file.
        file: &'static str,
        /// The owner in its header.
        found: Owner,
        /// The expected owner.
        expected: Owner,
    },
    /// Another version of Quorate wrote the file.
    #[error("{file} has format version {version}, which this version of Quorate does not know")]
    Version {
        /// The file.
        file: &'static str,
        /// Its version.
        version: u16,
    },
    /// Durable data is damaged or missing (rule `stop-and-explain`).
    #[error("{file} is damaged at record {record}: {reason}")]
    Corrupt {
        /// The file.
        file: &'static str,
        /// The index of the entry, of the certificate, or of the tile's first hash.
        record: u64,
        /// A description of the damage.
        reason: &'static str,
    },
    /// The entry is empty or exceeds [`ENTRY_BYTES_MAX`], or the exchange exceeds
    /// [`EXCHANGE_BYTES_MAX`].
    #[error("an item of {bytes} bytes cannot be stored in the log")]
    Item {
        /// The length of the part that is too long; for an empty entry, that of the exchange.
        bytes: usize,
    },
}

impl LogError {
    /// Returns the stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Disk(error) => error.code(),
            Self::FsyncFailed { .. } => "fsync-failed",
            Self::Foreign { .. } => "foreign-data",
            Self::Version { .. } => "unknown-format",
            Self::Corrupt { .. } => "corrupt-log",
            Self::Item { .. } => "item-too-large",
        }
    }

    /// Returns whether the process must exit. Only a transient disk error and a refused item leave
    /// the log unchanged.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        match self {
            Self::Disk(error) => !error.is_transient(),
            Self::Item { .. } => false,
            _ => true,
        }
    }

    fn from_header_error(error: HeaderError, file: &'static str, expected: Owner) -> Self {
        match error {
            HeaderError::Damaged => {
                Self::Corrupt { file, record: 0, reason: "the header is damaged" }
            }
            HeaderError::Version(version) => Self::Version { file, version },
            HeaderError::Foreign(found) => Self::Foreign { file, found, expected },
        }
    }
}

/// The writing side of a replica's log. [`LogReader`] is the reading side.
#[derive(Debug)]
pub struct Log<D> {
    shared: Arc<Shared<D>>,
    tip: Tip,
    bodies: KnownBodies,
    certificates: CertificateTip,
    /// The log size in the newest durable mark.
    durable_size: Arc<AtomicU64>,
    /// Whether a failed write may have left extra bytes at the ends of the files.
    needs_trim: bool,
}

/// The number of stored certificates, and the end offset, head size and slot of the newest one.
#[derive(Clone, Copy, Debug)]
struct CertificateTip {
    count: u64,
    end: u64,
    size: u64,
    slot: Slot,
}

/// The result of [`Log::open`].
#[derive(Debug)]
pub struct OpenedLog<D> {
    /// The log, ready for appends.
    pub log: Log<D>,
    /// The number of bytes removed from torn tails; 0 after a clean shutdown.
    pub truncated_bytes: u64,
    /// Whether derived files were rebuilt from the first entry.
    pub rebuilt: bool,
}

impl<D: Disk> Log<D> {
    /// Opens the log, or creates an empty one. Truncates torn tails and rebuilds derived files.
    pub fn open(disk: D, owner: Owner) -> Result<OpenedLog<D>, LogError> {
        recover::open(disk, owner)
    }

    /// Returns the number of entries.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.tip.frontier.size()
    }

    /// Returns the frontier at [`Self::size`].
    #[must_use]
    pub fn frontier(&self) -> &Frontier {
        &self.tip.frontier
    }

    /// Returns a read handle, which any number of threads may use.
    #[must_use]
    pub fn reader(&self) -> LogReader<D> {
        LogReader(Arc::clone(&self.shared))
    }

    /// Returns a handle that frees the disk space of pruned data. Take a new one after each prune,
    /// because an append that ran beside it may refer to a pruned body.
    #[must_use]
    pub fn reclaimer(&self) -> SpaceReclaimer<D> {
        SpaceReclaimer(Arc::clone(&self.shared))
    }

    /// Appends all items or none, and makes them visible to readers.
    ///
    /// On return, the operating system has the bytes. They survive a crash of the process, but
    /// survive a power loss only after the next [`Self::sync`].
    ///
    /// # Errors
    /// [`LogError::Item`], [`LogError::Disk`]; nothing was appended.
    pub fn append(&mut self, items: &[LogItem]) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        self.trim_files()?;
        let saved = self.tip.save(items.len());
        let result = self.write_items(items);
        match result {
            Ok(()) => self.publish(),
            Err(_) => {
                self.tip.restore(saved);
                self.bodies.forget();
            }
        }
        result
    }

    fn write_items(&mut self, items: &[LogItem]) -> Result<(), LogError> {
        let mut pending = PendingWrites::with_room_for(items);
        let pruned_below = self.shared.pruned().below;
        for item in items {
            let next = NextFrame {
                disk: &self.shared.disk,
                index: self.size(),
                offset: self.tip.exchanges_end,
                pending: &pending.exchanges,
                pruned_below,
            };
            let entry = item.entry.as_bytes();
            if !(1..=ENTRY_BYTES_MAX).contains(&entry.len()) {
                return Err(LogError::Item { bytes: entry.len() });
            }
            let stored = self.bodies.find_or_note(item, &next);
            let start = pending.exchanges.len() + FRAME_BYTES;
            self.tip.push(entry, |out| bodies::encode(item, stored, out), &mut pending);
            let bytes = pending.exchanges.len() - start;
            if bytes > EXCHANGE_BYTES_MAX {
                return Err(LogError::Item { bytes });
            }
        }
        self.needs_trim = true;
        pending.write(&self.shared.disk)?;
        self.needs_trim = false;
        Ok(())
    }

    /// Stores a certificate if it is newer than all stored ones, and returns whether it was.
    ///
    /// The certificate may be ahead of the log. The caller must have verified it.
    pub fn put_certificate(&mut self, certificate: &StableCertificate) -> Result<bool, LogError> {
        self.shared.check_not_failed()?;
        let previous = self.certificates;
        let size = certificate.head.size;
        let slot = certificate.slot();
        if previous.count > 0 && (size <= previous.size || slot <= previous.slot) {
            return Ok(false);
        }
        let bytes = certificate.to_wire();
        if bytes.len() > EXCHANGE_BYTES_MAX {
            return Err(LogError::Item { bytes: bytes.len() });
        }
        let mut frame = Vec::new();
        push_frame(&mut frame, previous.count, b"", &bytes);
        let end = previous.end + frame.len() as u64;
        let row = [size, slot.0, end].map(u64::to_le_bytes).concat();
        self.trim_files()?;
        self.needs_trim = true;
        self.shared.disk.append(CERTIFICATES, &frame)?;
        self.shared.disk.append(CERTIFICATE_INDEX, &row)?;
        self.needs_trim = false;
        self.certificates = CertificateTip { count: previous.count + 1, end, size, slot };
        self.publish();
        Ok(true)
    }

    /// Makes everything durable, and writes a mark from which the next [`Self::open`] scans.
    ///
    /// This takes several fsyncs, so call it before a snapshot and not on the request path.
    ///
    /// # Errors
    /// [`LogError::FsyncFailed`], which is fatal; [`LogError::Disk`] if the mark was not written.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.trim_files()?;
        self.sync_point().sync()
    }

    /// Returns whether all entries are durable.
    #[must_use]
    pub fn is_synced(&self) -> bool {
        self.durable_size.load(Ordering::Acquire) == self.size()
    }

    /// Stores the policy chain beside the log, durably.
    ///
    /// # Errors
    /// If the disk fails.
    pub fn put_policies(&mut self, chain: &quorate_proof::PolicyChain) -> Result<(), LogError> {
        crate::policies::write(&self.shared.disk, chain)
    }

    /// Captures the log's current end, so that another thread can sync it while appends continue.
    /// Use only one sync point at a time, and do not call [`Self::truncate_to`] meanwhile.
    #[must_use]
    pub fn sync_point(&self) -> SyncPoint<D> {
        SyncPoint {
            shared: Arc::clone(&self.shared),
            durable_size: Arc::clone(&self.durable_size),
            mark: SyncMark {
                size: self.size(),
                entries_end: self.tip.entries_end,
                exchanges_end: self.tip.exchanges_end,
                certificates: self.certificates.count,
                certificates_end: self.certificates.end,
                root: self.tip.frontier.root(),
            },
        }
    }

    /// Truncates the log to its first `size` entries, if it is longer. Certificates are kept.
    ///
    /// Concurrent readers of the removed entries may report them as damaged.
    ///
    /// # Errors
    /// [`LogError`]; the log must then be reopened.
    pub fn truncate_to(&mut self, size: u64) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        if size >= self.size() {
            return Ok(());
        }
        self.trim_files()?;
        let reader = self.reader();
        let (entries_end, exchanges_end) = reader::record_ends(&self.shared.disk, size)?;
        if size < self.durable_size.load(Ordering::Acquire) {
            // Write the mark before truncating: a crash in between only leaves a longer log.
            let root = reader.root(size)?.unwrap_or(Digest::ZERO);
            let mark =
                SyncMark { size, entries_end, exchanges_end, root, ..self.sync_point().mark };
            SyncPoint { mark, ..self.sync_point() }.sync()?;
        }
        self.shared.size.store(size, Ordering::Release);
        self.bodies.forget();
        self.tip = Tip::load(&self.shared.disk, size, entries_end, exchanges_end)?;
        self.needs_trim = true;
        self.trim_files()?;
        self.shared.truncate_pruned(size)
    }

    /// Removes any bytes after the log's end from all files.
    fn trim_files(&mut self) -> Result<(), LogError> {
        if !self.needs_trim {
            return Ok(());
        }
        let disk = &self.shared.disk;
        self.tip.truncate_files(disk)?;
        truncate_file(disk, CERTIFICATES, self.certificates.end)?;
        truncate_file(disk, CERTIFICATE_INDEX, self.certificates.count * INDEX_ROW_BYTES)?;
        self.needs_trim = false;
        Ok(())
    }

    fn publish(&self) {
        self.shared.size.store(self.size(), Ordering::Release);
        self.shared.certificates.store(self.certificates.count, Ordering::Release);
    }
}

/// A prefix of the log that can be made durable without blocking appends.
#[derive(Debug)]
pub struct SyncPoint<D> {
    shared: Arc<Shared<D>>,
    durable_size: Arc<AtomicU64>,
    mark: SyncMark,
}

impl<D: Disk> SyncPoint<D> {
    /// Returns the number of entries in the prefix.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.mark.size
    }

    /// Makes the prefix durable, and writes its mark.
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn sync(self) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        if seeded(Bug::LogSyncSkipped) {
            return Ok(());
        }
        let files = [ENTRIES, EXCHANGES, CERTIFICATES, ENTRY_ENDS, EXCHANGE_ENDS]
            .into_iter()
            .chain([CERTIFICATE_INDEX, prune::SEALS])
            .chain(TILES);
        for file in files {
            match self.shared.disk.sync(file) {
                // A derived file does not exist until its first write.
                Ok(()) | Err(DiskError::Missing { .. }) => {}
                Err(error) => return Err(self.shared.record_fsync_failure(&error)),
            }
        }
        let pruned = self.shared.pruned();
        self.mark.write(&self.shared)?;
        self.durable_size.store(self.mark.size, Ordering::Release);
        self.shared.freeable.store(pruned.start, Ordering::Release);
        self.shared.freeable_wide_groups.store(pruned.wide_groups(), Ordering::Release);
        Ok(())
    }
}

/// Returns the owner that a log's files name, if it is not `expected`.
pub fn other_owner(disk: &impl Disk, expected: Owner) -> Option<Owner> {
    match read_optional_header(disk, ENTRIES, FileKind::Entries, expected) {
        Err(LogError::Foreign { found, .. }) => Some(found),
        _ => None,
    }
}

impl<D: Disk> Shared<D> {
    fn new(disk: D, owner: Owner) -> Self {
        Self {
            disk,
            owner,
            size: AtomicU64::new(0),
            certificates: AtomicU64::new(0),
            pruned: RwLock::default(),
            seals: RwLock::default(),
            freed: AtomicU64::new(HEADER_BYTES as u64),
            freeable: AtomicU64::new(0),
            first_spared: AtomicU64::new(u64::MAX),
            has_references: AtomicBool::new(false),
            freed_groups: AtomicU64::new(0),
            freed_wide_groups: AtomicU64::new(0),
            freeable_wide_groups: AtomicU64::new(0),
            failed: AtomicBool::new(false),
        }
    }

    fn replace_file(&self, temporary: &str, file: &str, bytes: &[u8]) -> Result<(), LogError> {
        let sync_error = |error| self.record_fsync_failure(&error);
        replace_atomically(&self.disk, temporary, file, bytes, sync_error)
    }

    fn record_fsync_failure(&self, error: &DiskError) -> LogError {
        self.failed.store(true, Ordering::Release);
        LogError::FsyncFailed { reason: error.to_string() }
    }

    fn check_not_failed(&self) -> Result<(), LogError> {
        match self.failed.load(Ordering::Acquire) {
            true => Err(LogError::FsyncFailed { reason: "an earlier fsync failed".to_owned() }),
            false => Ok(()),
        }
    }
}

/// Reads a file's header. Returns `None` if the file is missing or its header is damaged.
fn read_optional_header(
    disk: &impl Disk,
    file: &'static str,
    kind: FileKind,
    owner: Owner,
) -> Result<Option<Header>, LogError> {
    match Header::read(disk, file, kind, owner) {
        Err(DiskError::Missing { .. }) | Ok(Err(HeaderError::Damaged)) => Ok(None),
        header => {
            header?.map(Some).map_err(|error| LogError::from_header_error(error, file, owner))
        }
    }
}
