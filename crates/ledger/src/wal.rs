//! The write-ahead log, which makes a replica's votes durable before it sends them.
//!
//! # Files
//!
//! The log consists of segments `wal-NNNNNNNNNNNNNNNN` (hex, from 1). Each has a file header
//! (chain, replica, number, whether the log is complete), followed by records:
//!
//! | bytes | field |
//! |---|---|
//! | 4 | length of the payload |
//! | 4 | CRC-32 of the payload |
//! | 1 + 8 | whether it has a slot, and the slot |
//! | 8 | the segment's durable length when the record was written |
//! | 4 | CRC-32 of segment number, offset and the 25 bytes above |
//! | | payload |
//!
//! # Torn tails and corruption
//!
//! Records are written in groups, with one write and one `fdatasync` per group. A power loss may
//! keep any subset of an unsynced group's sectors. So a bad record is normally a *torn tail*, and
//! is truncated. But if it is in an older segment, or the durable length in a later valid record
//! covers it, then durable votes are damaged. That cannot be masked, so opening fails with
//! `corrupt-log` (rule `stop-and-explain`). Damage to only the last group looks like a torn tail,
//! and counts as one of the f faults that the protocol tolerates.
//!
//! # A lost disk
//!
//! `init` writes an empty log ([`Wal::create`]). If [`Wal::open`] finds no log, the disk was lost
//! and earlier votes are unknown (rule `rejoin-before-voting`). It then starts a log that is marked
//! as incomplete, across restarts, until [`Wal::mark_rejoined`].
//!
//! # Disk errors
//!
//! A failed fsync is fatal, because a retry may report lost bytes as durable. The log then refuses
//! all operations, and the process must exit ([`WalError::is_fatal`]). The next process may still
//! read those bytes from the page cache, so [`Wal::open`] rewrites the newest segment.
//!
//! A write to a full disk is not fatal. The group stays in memory, and [`Wal::sync`] may be called
//! again when there is space. It first removes the bytes that the failed write left.

use crate::{
    disk::{Disk, DiskError, numbered_files, read_exactly, replace_atomically, truncate_file},
    format::{FileKind, HEADER_BYTES, Header, HeaderError, Owner, u32_at, u64_at},
};
use quorate_types::{
    Slot,
    bug::{Bug, seeded},
};
use std::collections::VecDeque;

/// The maximum length of a record's payload.
pub const RECORD_BYTES_MAX: usize = 96 << 20;

const RECORD_HEADER_BYTES: usize = 29;
const NAME_PREFIX: &str = "wal-";
const TEMPORARY: &str = "wal.new";
/// Header flag: the log lacks votes that the replica may have sent before it lost its disk.
const INCOMPLETE: u8 = 1;

/// One record, as it was appended.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct WalRecord {
    /// The slot that the record belongs to, if any.
    pub slot: Option<Slot>,
    /// The payload.
    pub bytes: Vec<u8>,
}

/// An error of the write-ahead log.
#[derive(Debug, thiserror::Error)]
pub enum WalError {
    /// A disk operation failed. A full or read-only disk leaves the log usable.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// This fsync or an earlier one failed. The process must exit and never retry.
    #[error("{file} could not be made durable, so the replica must stop voting ({reason})")]
    FsyncFailed {
        /// The segment.
        file: String,
        /// The disk's error message.
        reason: String,
    },
    /// The folder belongs to another chain or another replica.
    #[error("{file} belongs to {found}, not to {expected}")]
    Foreign {
        /// The segment.
        file: String,
        /// The owner in its header.
        found: Owner,
        /// The expected owner.
        expected: Owner,
    },
    /// Another version of Quorate wrote the file.
    #[error("{file} has format version {version}, which this version of Quorate does not know")]
    Version {
        /// The segment.
        file: String,
        /// Its version.
        version: u16,
    },
    /// Durable records are damaged or missing. The replica must not vote (rule `stop-and-explain`).
    #[error("{file} is damaged at byte {offset}: {reason}")]
    Corrupt {
        /// The segment.
        file: String,
        /// The offset of the damage.
        offset: u64,
        /// A description of the damage.
        reason: &'static str,
    },
    /// A record exceeds [`RECORD_BYTES_MAX`].
    #[error("a record has {bytes} bytes; at most {RECORD_BYTES_MAX} are allowed")]
    TooLarge {
        /// Its length.
        bytes: usize,
    },
    /// [`Wal::create`] found an existing log, and never overwrites one.
    #[error("a write-ahead log already exists")]
    Exists,
}

impl WalError {
    /// Returns the stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Disk(error) => error.code(),
            Self::FsyncFailed { .. } => "fsync-failed",
            Self::Foreign { .. } => "foreign-data",
            Self::Version { .. } => "unknown-format",
            Self::Corrupt { .. } => "corrupt-log",
            Self::TooLarge { .. } => "record-too-large",
            Self::Exists => "log-exists",
        }
    }

    /// Returns whether the process must exit. Only a transient disk error and a refused call leave
    /// the log unchanged.
    #[must_use]
    pub fn is_fatal(&self) -> bool {
        match self {
            Self::Disk(error) => !error.is_transient(),
            Self::TooLarge { .. } | Self::Exists => false,
            _ => true,
        }
    }
}

/// The write-ahead log of one replica.
#[derive(Debug)]
pub struct Wal<D> {
    disk: D,
    owner: Owner,
    is_complete: bool,
    /// The segments before the active one, oldest first.
    closed: VecDeque<Segment>,
    active: Segment,
    /// The active segment's file name, cached because every group needs it.
    file: String,
    /// The durable length of the active segment.
    durable: u64,
    /// Whether a failed write may have left part of the group after the durable bytes.
    needs_trim: bool,
    group: Vec<u8>,
    fsync_failure: Option<String>,
}

/// The facts about a segment that rotation needs.
#[derive(Clone, Copy, Debug)]
struct Segment {
    number: u64,
    highest_slot: Option<Slot>,
    lowest_slot: Option<Slot>,
    has_slotless: bool,
    /// The `below` argument of the rotation that closed the segment.
    closed_at: Option<Slot>,
}

impl Segment {
    fn new(number: u64) -> Self {
        Self { number, highest_slot: None, lowest_slot: None, has_slotless: false, closed_at: None }
    }

    fn track_slot(&mut self, slot: Option<Slot>) {
        self.highest_slot = self.highest_slot.max(slot);
        self.lowest_slot = self.lowest_slot.into_iter().chain(slot).min();
        self.has_slotless |= slot.is_none();
    }

    fn file(&self) -> String {
        format!("{NAME_PREFIX}{:016x}", self.number)
    }
}

/// The result of [`Wal::open`].
#[derive(Debug)]
pub struct RecoveredWal<D> {
    /// The log, ready for appends.
    pub wal: Wal<D>,
    /// All records that rotation has not dropped, oldest first. All of them are durable.
    pub records: Vec<WalRecord>,
    /// False if the log may lack votes that the replica sent: it lost its disk and has not rejoined
    /// yet (rule `rejoin-before-voting`).
    pub is_complete: bool,
    /// The number of bytes removed from a torn tail; 0 after a clean shutdown.
    pub truncated_bytes: u64,
}

impl<D: Disk> Wal<D> {
    /// Creates the empty log of a replica that has never voted. Only `init` may call this.
    ///
    /// # Errors
    /// [`WalError::Exists`], [`WalError::Disk`], [`WalError::FsyncFailed`].
    pub fn create(disk: D, owner: Owner) -> Result<Self, WalError> {
        if !numbered_files(&disk, NAME_PREFIX)?.is_empty() {
            return Err(WalError::Exists);
        }
        Self::start(disk, owner, true)
    }

    /// Opens the log, checks every record, truncates a torn tail, and makes the rest durable.
    ///
    /// # Errors
    /// [`WalError`] if the disk fails, or the log is corrupt, foreign or in an unknown format.
    pub fn open(disk: D, owner: Owner) -> Result<RecoveredWal<D>, WalError> {
        let mut segments = numbered_files(&disk, NAME_PREFIX)?;
        remove_unfinished_segment(&disk, owner, &mut segments)?;
        let Some(&(newest, _)) = segments.last() else {
            let is_complete = seeded(Bug::LostDiskUnnoticed);
            let wal = Self::start(disk, owner, is_complete)?;
            return Ok(RecoveredWal { wal, records: Vec::new(), is_complete, truncated_bytes: 0 });
        };
        let mut records = Vec::new();
        let mut closed = VecDeque::new();
        let mut is_complete = false;
        let mut durable = 0;
        let mut truncated_bytes = 0;
        let mut oldest = 0;
        let mut newest_bytes = Vec::new();
        for (number, length) in segments {
            let mut segment = Segment::new(number);
            let file = segment.file();
            let bytes = read_exactly(&disk, &file, 0, usize::try_from(length).unwrap_or(0))?
                .unwrap_or_default();
            disk.close(&file);
            let header = parse_header(&bytes, &file, owner, number)?;
            if closed.back().is_some_and(|previous| !follows(previous, durable, &header)) {
                let reason = "the segment before this one is missing or too short";
                return Err(WalError::Corrupt { file, offset: 0, reason });
            }
            is_complete = header.flags & INCOMPLETE == 0;
            oldest = header.oldest_needed;
            let valid_end = scan(&bytes, &mut segment, &mut records);
            if valid_end < bytes.len() {
                // A new segment starts only after the previous one is durable.
                if number != newest || was_durable(&bytes, number, valid_end) {
                    let reason = "a durable record is damaged";
                    return Err(WalError::Corrupt { file, offset: valid_end as u64, reason });
                }
                truncated_bytes = (bytes.len() - valid_end) as u64;
            }
            if number == newest {
                newest_bytes = bytes;
                newest_bytes.truncate(valid_end);
            }
            durable = valid_end as u64;
            closed.push_back(segment);
        }
        if closed.front().is_some_and(|first| first.number > oldest) {
            let file = Segment::new(oldest).file();
            let reason = "the segment is missing";
            return Err(WalError::Corrupt { file, offset: 0, reason });
        }
        let active = closed.pop_back().unwrap_or(Segment::new(newest));
        let file = active.file();
        let wal =
            Self { is_complete, closed, active, file, durable, ..Self::uninitialized(disk, owner) };
        wal.rewrite_active_segment(&newest_bytes)?;
        Ok(RecoveredWal { wal, records, is_complete, truncated_bytes })
    }

    /// Replaces the active segment with a durable copy.
    ///
    /// The bytes may exist only in the page cache, because a killed process did not sync them or
    /// its sync failed. The replica is about to act on them, so they must be durable. Syncing is
    /// not enough: after a failed fsync, the kernel treats unwritten pages as clean.
    fn rewrite_active_segment(&self, bytes: &[u8]) -> Result<(), WalError> {
        let sync_error = |error: DiskError| WalError::FsyncFailed {
            file: self.file.clone(),
            reason: error.to_string(),
        };
        replace_atomically(&self.disk, TEMPORARY, &self.file, bytes, sync_error)
    }

    fn start(disk: D, owner: Owner, is_complete: bool) -> Result<Self, WalError> {
        let mut wal = Self { is_complete, ..Self::uninitialized(disk, owner) };
        wal.begin_segment(1)?;
        Ok(wal)
    }

    fn uninitialized(disk: D, owner: Owner) -> Self {
        Self {
            disk,
            owner,
            is_complete: false,
            closed: VecDeque::new(),
            active: Segment::new(0),
            file: String::new(),
            durable: 0,
            needs_trim: false,
            group: Vec::new(),
            fsync_failure: None,
        }
    }

    /// Adds a record to the group that the next [`Self::sync`] makes durable.
    ///
    /// # Errors
    /// [`WalError::TooLarge`], [`WalError::FsyncFailed`] if an earlier fsync failed.
    pub fn append(&mut self, slot: Option<Slot>, payload: &[u8]) -> Result<(), WalError> {
        self.check_not_failed()?;
        let length = match u32::try_from(payload.len()) {
            Ok(length) if payload.len() <= RECORD_BYTES_MAX => length,
            _ => return Err(WalError::TooLarge { bytes: payload.len() }),
        };
        let offset = self.durable + self.group.len() as u64;
        let mut header = [0; RECORD_HEADER_BYTES];
        header[..4].copy_from_slice(&length.to_le_bytes());
        header[4..8].copy_from_slice(&crc32fast::hash(payload).to_le_bytes());
        header[8] = u8::from(slot.is_some());
        header[9..17].copy_from_slice(&slot.map_or(0, |slot| slot.0).to_le_bytes());
        header[17..25].copy_from_slice(&self.durable.to_le_bytes());
        let crc = header_crc(self.active.number, offset, &header[..25]);
        header[25..].copy_from_slice(&crc.to_le_bytes());
        self.group.extend_from_slice(&header);
        self.group.extend_from_slice(payload);
        self.active.track_slot(slot);
        Ok(())
    }

    /// Returns the lowest slot of which the files still hold a record.
    #[must_use]
    pub fn lowest_slot(&self) -> Option<Slot> {
        self.closed.iter().chain([&self.active]).filter_map(|segment| segment.lowest_slot).min()
    }

    /// Returns whether any appended records still need a [`Self::sync`].
    #[must_use]
    pub fn has_unsynced(&self) -> bool {
        !self.group.is_empty()
    }

    /// Makes all appended records durable with one write and one `fdatasync`, if there are any.
    ///
    /// # Errors
    /// [`WalError::Disk`] if the write failed: the group is not durable, and the call may be
    /// repeated if the disk is full or read-only. [`WalError::FsyncFailed`] is fatal.
    pub fn sync(&mut self) -> Result<(), WalError> {
        self.check_not_failed()?;
        if self.group.is_empty() {
            return Ok(());
        }
        if self.needs_trim {
            self.disk.truncate(&self.file, self.durable)?;
        }
        self.needs_trim = true;
        self.disk.append(&self.file, &self.group)?;
        self.needs_trim = false;
        self.fsync()?;
        self.durable += self.group.len() as u64;
        self.group.clear();
        Ok(())
    }

    /// Starts a new segment, and removes old segments up to the first one that is still needed.
    ///
    /// A segment is obsolete when all its slots are `< below` and its slotless records, if any, are
    /// superseded. They are superseded if an earlier rotation with a lower `below` closed the
    /// segment, and a later segment has slotless records. Engines persist their slotless records
    /// again right after each `Effect::Forget`. So the newest ones are kept if the caller rotates
    /// either in effect order at the `Forget` (possibly with the lower slot of the replica's
    /// snapshot), or later with the newest slot.
    ///
    /// # Errors
    /// As [`Self::sync`]. If the next segment cannot be started, the log keeps using the old one.
    pub fn rotate(&mut self, below: Slot) -> Result<(), WalError> {
        self.sync()?;
        let mut closed = self.closed.clone();
        closed.push_back(self.active);
        // For a segment found by `open`, it is unknown whether its slotless records were written
        // again. So it counts as closed by this rotation.
        for segment in &mut closed {
            segment.closed_at.get_or_insert(below);
        }
        let newest_slotless = closed.iter().rev().find(|s| s.has_slotless).map_or(0, |s| s.number);
        let superseded = |segment: &&Segment| {
            let slotless_superseded = !segment.has_slotless
                || (segment.closed_at < Some(below) && segment.number < newest_slotless);
            slotless_superseded && segment.highest_slot < Some(below)
        };
        let obsolete = closed.iter().take_while(superseded).count();
        let oldest = closed.get(obsolete).map_or(self.active.number + 1, |segment| segment.number);
        self.begin_segment(oldest)?;
        self.closed = closed;
        for _ in 0..obsolete {
            if let Some(segment) = self.closed.front() {
                self.disk.remove(&segment.file())?;
            }
            self.closed.pop_front();
        }
        Ok(())
    }

    /// Records that the replica has rejoined, so the log now holds every vote that binds it (rule
    /// `rejoin-before-voting`).
    ///
    /// The change is durable on return, and [`Self::open`] then reports the log as complete.
    ///
    /// # Errors
    /// As [`Self::sync`].
    pub fn mark_rejoined(&mut self) -> Result<(), WalError> {
        if self.is_complete {
            return Ok(());
        }
        self.sync()?;
        self.is_complete = true;
        let closing = self.active;
        let oldest = self.closed.front().map_or(closing.number, |segment| segment.number);
        if let Err(error) = self.begin_segment(oldest) {
            self.is_complete = false;
            return Err(error);
        }
        self.closed.push_back(closing);
        Ok(())
    }

    fn begin_segment(&mut self, oldest: u64) -> Result<(), WalError> {
        self.check_not_failed()?;
        let segment = Segment::new(self.active.number + 1);
        let file = segment.file();
        let flags = if self.is_complete { 0 } else { INCOMPLETE };
        let header = Header {
            flags,
            number: segment.number,
            oldest_needed: oldest,
            previous_length: self.durable,
            ..Header::new(FileKind::Wal, self.owner)
        };
        // An earlier attempt may have left a part of the header.
        truncate_file(&self.disk, &file, 0)?;
        self.disk.append(&file, &header.to_bytes())?;
        self.disk.close(&self.file);
        self.active = segment;
        self.file = file;
        self.durable = HEADER_BYTES as u64;
        self.fsync()
    }

    fn fsync(&mut self) -> Result<(), WalError> {
        if let Err(error) = self.disk.sync(&self.file) {
            self.fsync_failure = Some(error.to_string());
        }
        self.check_not_failed()
    }

    fn check_not_failed(&self) -> Result<(), WalError> {
        match &self.fsync_failure {
            None => Ok(()),
            Some(reason) => {
                Err(WalError::FsyncFailed { file: self.file.clone(), reason: reason.clone() })
            }
        }
    }
}

/// Removes the newest segment if a crash interrupted its creation. Records are written only after
/// the header is durable, so a file with only a damaged header never had any.
fn remove_unfinished_segment<D: Disk>(
    disk: &D,
    owner: Owner,
    segments: &mut Vec<(u64, u64)>,
) -> Result<(), WalError> {
    let Some(&(number, length)) = segments.last() else { return Ok(()) };
    let file = Segment::new(number).file();
    let unfinished = length <= HEADER_BYTES as u64
        && Header::read(disk, &file, FileKind::Wal, owner)? == Err(HeaderError::Damaged);
    if unfinished {
        disk.remove(&file)?;
        segments.pop();
    }
    Ok(())
}

fn parse_header(bytes: &[u8], file: &str, owner: Owner, number: u64) -> Result<Header, WalError> {
    let file = file.to_owned();
    let reason = match Header::parse(bytes, FileKind::Wal, owner) {
        Ok(header) if header.number == number => return Ok(header),
        Ok(_) => "the header names another segment",
        Err(HeaderError::Damaged) => "the header is damaged",
        Err(HeaderError::Version(version)) => return Err(WalError::Version { file, version }),
        Err(HeaderError::Foreign(found)) => {
            return Err(WalError::Foreign { file, found, expected: owner });
        }
    };
    Err(WalError::Corrupt { file, offset: 0, reason })
}

/// Returns whether `header` starts the successor of `previous`, which is `length` bytes long.
fn follows(previous: &Segment, length: u64, header: &Header) -> bool {
    header.number == previous.number + 1 && header.previous_length == length
}

fn header_crc(number: u64, offset: u64, header: &[u8]) -> u32 {
    let mut crc = crc32fast::Hasher::new();
    crc.update(&number.to_le_bytes());
    crc.update(&offset.to_le_bytes());
    crc.update(header);
    crc.finalize()
}

/// Returns the record header at `offset`, if it is valid there.
fn record_header(bytes: &[u8], number: u64, offset: usize) -> Option<&[u8]> {
    let header = bytes.get(offset..offset + RECORD_HEADER_BYTES)?;
    let slotless_is_zero = header[8] == 1 || (header[8] == 0 && u64_at(header, 9) == 0);
    let valid = slotless_is_zero
        && u32_at(header, 0) as usize <= RECORD_BYTES_MAX
        && u32_at(header, 25) == header_crc(number, offset as u64, &header[..25]);
    valid.then_some(header)
}

/// Collects the records before the first bad one, and returns their end offset.
fn scan(bytes: &[u8], segment: &mut Segment, records: &mut Vec<WalRecord>) -> usize {
    let mut offset = HEADER_BYTES;
    while let Some(header) = record_header(bytes, segment.number, offset) {
        let start = offset + RECORD_HEADER_BYTES;
        let end = start + u32_at(header, 0) as usize;
        let Some(payload) = bytes.get(start..end) else { break };
        if crc32fast::hash(payload) != u32_at(header, 4) {
            break;
        }
        let slot = (header[8] == 1).then(|| Slot(u64_at(header, 9)));
        segment.track_slot(slot);
        records.push(WalRecord { slot, bytes: payload.to_vec() });
        offset = end;
    }
    offset
}

/// Returns whether a later valid record header says that the byte at `bad_offset` was durable.
fn was_durable(bytes: &[u8], number: u64, bad_offset: usize) -> bool {
    (bad_offset + 1..bytes.len().saturating_sub(RECORD_HEADER_BYTES - 1)).any(|offset| {
        record_header(bytes, number, offset)
            .is_some_and(|header| u64_at(header, 17) > bad_offset as u64)
    })
}
