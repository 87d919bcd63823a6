//! Archives, which keep pruned ranges of the log in self-verifying files.
//!
//! A file `log-FIRST-END.archive` holds the entries `FIRST..END` with their exchanges. After the
//! header come a frame with the [`Frontier`] before FIRST and the certificate for size END, one
//! frame per item, and a frame with the item count. Verifying it needs no other file, because the
//! frontier and the entries lead to a head that a quorum signed.
//!
//! A file is written under a temporary name, synced, and renamed. Copying, moving or removing one
//! file does not affect the others.

use crate::{
    buffered_reader::BufferedReader,
    disk::{Disk, DiskError, truncate_file},
    format::{
        FRAME_BYTES, FileKind, HEADER_BYTES, Header, HeaderError, Owner, frame_payload, push_frame,
    },
    log::{ENTRY_BYTES_MAX, EXCHANGE_BYTES_MAX, LogError, LogReader},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::{EpochKind, Frontier, PolicyChain, Strict, epochs::SavedProofError, leaf_hash};
use quorate_types::{Chain, Index, LogItem, ReplicaId, StableCertificate, Wire};
use std::fmt;

/// A file ends at the first certified head after its exchanges reach this size.
const PART_BYTES: u64 = 64 << 20;

/// Frames are written and synced in pieces of this size, because a large sync blocks other writers.
const WRITE_BYTES: usize = 1 << 20;

const DESCRIPTION_BYTES_MAX: usize = 1 << 20;
const ITEM_BYTES_MAX: usize = EXCHANGE_BYTES_MAX + ENTRY_BYTES_MAX + 64;

const NAME_PREFIX: &str = "log-";
const NAME_SUFFIX: &str = ".archive";

/// The checksum contexts, which distinguish the kinds of frame.
const DESCRIPTION: &[u8] = b"archive";
const ITEM: &[u8] = b"item";
const COUNT: &[u8] = b"count";

/// The range of entries in one archive file, according to the file's name.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ArchivePart {
    /// The first entry.
    pub first: u64,
    /// The entry after the last.
    pub end: u64,
}

impl ArchivePart {
    /// Parses a file name. Returns `None` unless it names an archive file.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        let (first, end) =
            name.strip_prefix(NAME_PREFIX)?.strip_suffix(NAME_SUFFIX)?.split_once('-')?;
        let part = Self { first: first.parse().ok()?, end: end.parse().ok()? };
        (part.first < part.end && part.to_string() == name).then_some(part)
    }
}

impl fmt::Display for ArchivePart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{NAME_PREFIX}{:012}-{:012}{NAME_SUFFIX}", self.first, self.end)
    }
}

/// An error in writing or reading an archive.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// An operation on the archive's disk failed. Earlier files are unaffected.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// A file has changed since it was written.
    #[error("{file} is damaged: {reason}")]
    Damaged {
        /// The file.
        file: String,
        /// A description of the damage.
        reason: String,
    },
    /// A file belongs to another chain.
    #[error("{file} belongs to chain {found}, not to {expected}")]
    Foreign {
        /// The file.
        file: String,
        /// Its chain.
        found: Chain,
        /// The expected chain.
        expected: Chain,
    },
    /// Another version of Quorate wrote the file.
    #[error("{file} has format version {version}, which this version of Quorate does not know")]
    Version {
        /// The file.
        file: String,
        /// Its version.
        version: u16,
    },
    /// A file's certificate is invalid, or does not match its entries.
    #[error("{file} is not certified by a quorum: {reason}")]
    NotCertified {
        /// The file.
        file: String,
        /// The check that failed.
        reason: String,
    },
    /// The keys of an epoch have certified a file after that epoch's end.
    #[error("{file}: {source}")]
    Ended {
        /// The file.
        file: String,
        /// The end.
        source: SavedProofError,
    },
    /// The archive has a gap.
    #[error("no file holds the entries from {first} to {last}")]
    Missing {
        /// The first missing entry.
        first: u64,
        /// The last missing entry.
        last: u64,
    },
}

impl ArchiveError {
    /// Returns the stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Log(error) => error.code(),
            Self::Disk(error) => error.code(),
            Self::Damaged { .. } => "archive-damaged",
            Self::Foreign { .. } => "archive-foreign",
            Self::Version { .. } => "unknown-format",
            Self::NotCertified { .. } => "archive-not-certified",
            Self::Ended { source, .. } => source.code(),
            Self::Missing { .. } => "archive-incomplete",
        }
    }
}

/// The payload of a file's first frame.
#[derive(BorshDeserialize, BorshSerialize, Debug)]
struct Description {
    start_frontier: Frontier,
    certificate: StableCertificate,
}

/// Lists the files of an archive, sorted by their first entry.
pub fn parts<D: Disk>(disk: &D) -> Result<Vec<ArchivePart>, DiskError> {
    let mut parts: Vec<ArchivePart> =
        disk.list()?.iter().filter_map(|(name, _)| ArchivePart::parse(name)).collect();
    parts.sort_unstable();
    Ok(parts)
}

/// Selects files that together cover all entries of an archive, in order, or reports a gap. Files
/// may overlap if several replicas wrote them.
pub fn covering_parts(parts: &[ArchivePart]) -> Result<Vec<ArchivePart>, ArchiveError> {
    let mut chosen: Vec<ArchivePart> = Vec::new();
    let mut next = parts.iter().map(|part| part.first).min().unwrap_or(0);
    let end = parts.iter().map(|part| part.end).max().unwrap_or(0);
    while next < end {
        let candidates = parts.iter().filter(|part| part.first <= next && part.end > next);
        let Some(part) = candidates.max_by_key(|part| part.end) else {
            let following = parts.iter().map(|part| part.first).filter(|first| *first > next);
            let last = following.min().unwrap_or(end) - 1;
            return Err(ArchiveError::Missing { first: next, last });
        };
        chosen.push(*part);
        next = part.end;
    }
    Ok(chosen)
}

/// Returns how far the file that begins at `first` may reach. It ends at a split, because a half's
/// head proves no request of the other half's tenants.
#[must_use]
pub fn size_max(policies: &PolicyChain, first: u64, wanted: u64) -> u64 {
    let splits = policies.proofs().filter(|proof| proof.next.kind == EpochKind::Split);
    splits
        .map(|proof| proof.certificate.head.size)
        .filter(|size| *size > first)
        .fold(wanted, u64::min)
}

/// Writes one file with the log from `first` up to a certified head of at most `size_max` entries.
/// Returns `None` if there is no such head after `first`. `writer` names the temporary file, so
/// concurrent writers to one folder need different values.
///
/// # Errors
/// [`ArchiveError::Log`], [`ArchiveError::Disk`]; the temporary file is then removed.
pub fn write<S: Disk, T: Disk>(
    log: &LogReader<S>,
    first: u64,
    size_max: u64,
    to: &T,
    writer: &str,
) -> Result<Option<ArchivePart>, ArchiveError> {
    let Some(certificate) = end_certificate(log, first, size_max)? else { return Ok(None) };
    let part = ArchivePart { first, end: certificate.head.size };
    let temporary = format!("{writer}.new");
    let written = write_items(log, part, certificate, to, &temporary);
    let result = written.and_then(|()| {
        to.rename(&temporary, &part.to_string())?;
        Ok(to.sync(&part.to_string())?)
    });
    if result.is_err() {
        // Free the space, in case the disk is full.
        let _ = to.remove(&temporary);
    }
    result.map(|()| Some(part))
}

/// Returns the certificate that ends the file that starts at `first`.
fn end_certificate<D: Disk>(
    log: &LogReader<D>,
    first: u64,
    size_max: u64,
) -> Result<Option<StableCertificate>, LogError> {
    let Some(newest) = log.certificate_up_to(size_max)?.filter(|it| it.head.size > first) else {
        return Ok(None);
    };
    let full = log.index_reaching_restored_bytes(Index(first), PART_BYTES)?;
    let earlier = log.certificate_covering(full)?.filter(|it| it.head.size < newest.head.size);
    Ok(Some(earlier.unwrap_or(newest)))
}

fn write_items<S: Disk, T: Disk>(
    log: &LogReader<S>,
    part: ArchivePart,
    certificate: StableCertificate,
    to: &T,
    file: &str,
) -> Result<(), ArchiveError> {
    truncate_file(to, file, 0)?;
    let owner = Owner { chain: log.owner().chain, replica: ReplicaId(0) };
    let header = Header { number: part.first, ..Header::new(FileKind::Archive, owner) };
    let mut bytes = header.to_bytes().to_vec();
    let start_frontier = log.frontier(part.first)?;
    let description = Description { start_frontier, certificate }.to_wire();
    push_frame(&mut bytes, part.first, DESCRIPTION, &description);
    let mut items = log.items(Index(part.first))?;
    for index in part.first..part.end {
        let too_short = || LogError::Corrupt {
            file: "log-entries",
            record: index,
            reason: "the log ends before its certified head",
        };
        let item = items.next().ok_or_else(too_short)??;
        push_frame(&mut bytes, index, ITEM, &item.to_wire());
        if bytes.len() >= WRITE_BYTES {
            to.append(file, &bytes)?;
            to.sync(file)?;
            bytes.clear();
        }
    }
    push_frame(&mut bytes, part.end, COUNT, &(part.end - part.first).to_le_bytes());
    to.append(file, &bytes)?;
    Ok(to.sync(file)?)
}

/// An archive file that is open for reading.
#[derive(Debug)]
pub struct ArchiveReader<D> {
    disk: D,
    part: ArchivePart,
    file: String,
    /// The offset of the first item.
    offset: u64,
    description: Description,
}

impl<D: Disk> ArchiveReader<D> {
    /// Opens a file, and verifies that a quorum certified its end.
    pub fn open(disk: D, part: ArchivePart, policies: &PolicyChain) -> Result<Self, ArchiveError> {
        let verify = |end: &StableCertificate| policies.verify_stored(&Strict, end).map(drop);
        Self::open_with(disk, part, policies.first().origin().chain, verify)
    }

    /// Like [`Self::open`], but checks the certificate with `verify`.
    pub fn open_with(
        disk: D,
        part: ArchivePart,
        expected: Chain,
        verify: impl FnOnce(&StableCertificate) -> Result<(), SavedProofError>,
    ) -> Result<Self, ArchiveError> {
        let file = part.to_string();
        let damaged =
            |reason: &str| ArchiveError::Damaged { file: file.clone(), reason: reason.to_owned() };
        let owner = Owner { chain: expected, replica: ReplicaId(0) };
        match Header::read(&disk, &file, FileKind::Archive, owner)? {
            Ok(header) if header.number == part.first => {}
            Ok(_) => return Err(damaged("its name does not match its entries")),
            Err(HeaderError::Damaged) => return Err(damaged("its header is damaged")),
            Err(HeaderError::Version(version)) => {
                return Err(ArchiveError::Version { file, version });
            }
            Err(HeaderError::Foreign(Owner { chain: found, .. })) => {
                return Err(ArchiveError::Foreign { file, found, expected });
            }
        }
        let start = HEADER_BYTES as u64;
        let mut reader = BufferedReader::new(&disk, &file, start);
        let payload = reader.take_payload(part.first, DESCRIPTION, DESCRIPTION_BYTES_MAX)?;
        let description: Description = payload
            .and_then(|bytes| Wire::from_wire(bytes, DESCRIPTION_BYTES_MAX).ok())
            .ok_or_else(|| damaged("its description is damaged"))?;
        let offset = start + FRAME_BYTES as u64 + description.to_wire().len() as u64;
        let Description { start_frontier, certificate } = &description;
        if (start_frontier.size(), certificate.head.size) != (part.first, part.end) {
            return Err(damaged("its name does not match its entries"));
        }
        match verify(certificate) {
            Ok(()) => Ok(Self { disk, part, file, offset, description }),
            Err(source @ SavedProofError::Ended(_)) => Err(ArchiveError::Ended { file, source }),
            Err(error) => {
                let reason = format!("{error}; with groups, each group needs its own folder");
                Err(ArchiveError::NotCertified { file, reason })
            }
        }
    }

    /// Returns the certificate for the file's end.
    #[must_use]
    pub fn certificate(&self) -> &StableCertificate {
        &self.description.certificate
    }

    /// Returns the log's frontier before the file's first entry.
    #[must_use]
    pub fn start_frontier(&self) -> &Frontier {
        &self.description.start_frontier
    }

    /// Iterates over all items. They are known to match the certificate only after the iterator has
    /// ended without an error.
    #[must_use]
    pub fn items(&self) -> ArchiveItems<'_, D> {
        let reader = BufferedReader::new(&self.disk, &self.file, self.offset);
        let frontier = self.start_frontier().clone();
        ArchiveItems { archive: self, frontier, reader, finished: false }
    }
}

/// The iterator of [`ArchiveReader::items`].
pub struct ArchiveItems<'a, D> {
    archive: &'a ArchiveReader<D>,
    frontier: Frontier,
    reader: BufferedReader<'a, D>,
    finished: bool,
}

impl<D: Disk> ArchiveItems<'_, D> {
    /// Passes over the next item if it has an exchange whose stored bytes are not wanted. It checks
    /// only their checksum, and decodes nothing. Returns whether it has.
    pub fn skip_unless(
        &mut self,
        is_wanted: impl FnOnce(&[u8]) -> bool,
    ) -> Result<bool, ArchiveError> {
        let index = self.frontier.size();
        // Reading the item names any damage.
        let Some(frame) = self.reader.peek_frame(ITEM_BYTES_MAX)? else { return Ok(false) };
        if index >= self.archive.part.end || is_wanted(frame) {
            return Ok(false);
        }
        let parts = frame_payload(frame, index, ITEM).and_then(|payload| {
            let (length, rest) = payload.split_first_chunk()?;
            rest.split_at_checked(u32::from_le_bytes(*length) as usize)
        });
        let Some((entry, [1, ..])) = parts else { return Ok(false) };
        self.frontier.push(leaf_hash(entry));
        let length = frame.len();
        self.reader.take(length)?;
        Ok(true)
    }

    fn read(&mut self) -> Result<Option<LogItem>, ArchiveError> {
        let ArchiveReader { part, file, description, .. } = self.archive;
        let damaged = |reason: String| ArchiveError::Damaged { file: file.clone(), reason };
        let index = self.frontier.size();
        if index < part.end {
            let payload = self.reader.take_payload(index, ITEM, ITEM_BYTES_MAX)?;
            let item: LogItem = payload
                .and_then(|bytes| Wire::from_wire(bytes, ITEM_BYTES_MAX).ok())
                .ok_or_else(|| damaged(format!("entry {index} is damaged or missing")))?;
            self.frontier.push(leaf_hash(item.entry.as_bytes()));
            return Ok(Some(item));
        }
        let count = (part.end - part.first).to_le_bytes();
        if self.reader.take_payload(part.end, COUNT, count.len())? != Some(&count) {
            return Err(damaged("its end is missing".to_owned()));
        }
        if self.reader.peek(1)?.is_some() {
            return Err(damaged("it has extra bytes after its end".to_owned()));
        }
        if self.frontier.root() != description.certificate.head.root {
            let reason = "its entries do not lead to the certified head".to_owned();
            return Err(ArchiveError::NotCertified { file: file.clone(), reason });
        }
        Ok(None)
    }
}

impl<D: Disk> Iterator for ArchiveItems<'_, D> {
    type Item = Result<LogItem, ArchiveError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.finished {
            return None;
        }
        let item = self.read().transpose();
        self.finished = !matches!(item, Some(Ok(_)));
        item
    }
}
