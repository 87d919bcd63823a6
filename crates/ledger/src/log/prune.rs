//! Pruning, which drops the exchanges of a prefix of the log.
//!
//! The prefix keeps its entries, its hashes and one of every 512 certificates. A later head proves
//! an earlier entry, so every entry can still be proven. Pruning has three steps. First,
//! `log-pruned` records the first entry whose exchange is kept. Then the mark gets a format version
//! that older builds refuse. Finally the space is freed piece by piece; files keep their lengths. A
//! crash at any point leaves the log intact, at worst with some space not yet freed.
//!
//! A peer that receives entries without exchanges cannot compute the running hash of the clients'
//! signatures, but needs it to verify later entries. So the log keeps **seals**, which record that
//! hash at some sizes, and is pruned only at a seal.

use super::{
    CERTIFICATES, EXCHANGES, Log, LogError, LogReader, SyncPoint,
    bodies::WINDOW,
    read_optional_header,
    reader::{Shared, certificate_start, corrupt, read_index_row, record_ends},
};
use crate::{
    disk::{Disk, DiskError, read_exactly, truncate_file},
    format::{
        FRAME_BYTES, FileKind, HEADER_BYTES, Header, HeaderError, Owner, frame_payload, push_frame,
    },
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Index, LogItem, Opening, Wire};
use std::{
    ops::Range,
    sync::{
        Arc, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

const PRUNED: &str = "log-pruned";
const PRUNED_TEMPORARY: &str = "log-pruned.new";
pub(super) const SEALS: &str = "log-seals";
const SEALS_TEMPORARY: &str = "log-seals.new";

const PRUNED_BYTES_MAX: usize = 256;
const SEAL_BYTES: usize = 8 + Digest::SIZE;

/// The most that one step frees, because the file system blocks appends meanwhile.
const FREE_STEP_BYTES: u64 = 64 << 20;
const FREE_STEP_GROUPS: u64 = 256;

/// Pruning keeps the last certificate of each group of this size.
const CERTIFICATE_GROUP: u64 = 64;

/// Each kept certificate occupies a whole block. So such groups merge once this many are pruned.
const WIDE_GROUP: u64 = 512;

/// The running hash of the clients' signatures in the first `size` entries. Stored as Borsh.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Seal {
    /// The number of entries. It is always the end of a slot.
    pub size: u64,
    /// The running hash, which is opaque to this crate.
    pub signatures: Digest,
}

/// The end of the log's pruned prefix. Stored as Borsh, so the field order is fixed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct PrunedPrefix {
    /// The first entry whose exchange is kept.
    pub(super) below: u64,
    /// The offset of that exchange's record.
    pub(super) start: u64,
    /// The `Opening` of the last pruned slot.
    pub(super) opening: Option<Opening>,
    /// All certificates from this number on are kept.
    pub(super) certificates: u64,
}

impl PrunedPrefix {
    pub(super) fn wide_groups(&self) -> u64 {
        self.certificates / WIDE_GROUP
    }

    fn group_size(&self, number: u64) -> u64 {
        if number / WIDE_GROUP < self.wide_groups() { WIDE_GROUP } else { CERTIFICATE_GROUP }
    }

    /// Returns the number of the first kept certificate at or after `number`.
    pub(super) fn kept_from(&self, number: u64) -> u64 {
        if number < self.certificates {
            (number | (self.group_size(number) - 1)).min(self.certificates)
        } else {
            number
        }
    }

    /// Returns the number of the last kept certificate at or before `number`.
    pub(super) fn kept_up_to(&self, number: u64) -> Option<u64> {
        match self.kept_from(number) == number {
            true => Some(number),
            false => (number & !(self.group_size(number) - 1)).checked_sub(1),
        }
    }

    /// Builds the item for an entry whose exchange was pruned.
    pub(super) fn item(&self, index: u64, entry: String) -> LogItem {
        let opening = if index + 1 == self.below { self.opening } else { None };
        LogItem { entry, exchange: None, opening }
    }

    /// Replaces `log-pruned` atomically and durably, then publishes this value to readers.
    pub(super) fn write<D: Disk>(&self, shared: &Shared<D>) -> Result<(), LogError> {
        let mut bytes = Header::new(FileKind::Pruned, shared.owner).to_bytes().to_vec();
        push_frame(&mut bytes, 0, b"pruned", &self.to_wire());
        shared.replace_file(PRUNED_TEMPORARY, PRUNED, &bytes)?;
        shared.set_pruned(*self);
        Ok(())
    }

    /// Reads `log-pruned`. Returns `None` if it is missing or damaged.
    pub(super) fn read<D: Disk>(disk: &D, owner: Owner) -> Result<Option<Self>, LogError> {
        if read_optional_header(disk, PRUNED, FileKind::Pruned, owner)?.is_none() {
            return Ok(None);
        }
        let mut frame = vec![0; FRAME_BYTES + PRUNED_BYTES_MAX];
        let read = disk.read(PRUNED, HEADER_BYTES as u64, &mut frame)?;
        frame.truncate(read);
        let payload = frame_payload(&frame, 0, b"pruned");
        Ok(payload.and_then(|payload| Self::from_wire(payload, read).ok()))
    }
}

impl<D> Shared<D> {
    pub(super) fn pruned(&self) -> PrunedPrefix {
        *self.pruned.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_pruned(&self, pruned: PrunedPrefix) {
        *self.pruned.write().unwrap_or_else(PoisonError::into_inner) = pruned;
        self.reconsider_spared();
    }

    /// Lets freeing begin again at the first spared body, after references have gone.
    fn reconsider_spared(&self) {
        self.freed.fetch_min(self.first_spared.swap(u64::MAX, Ordering::AcqRel), Ordering::AcqRel);
    }

    pub(super) fn seals(&self) -> std::sync::RwLockReadGuard<'_, Vec<Seal>> {
        self.seals.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Disk> Shared<D> {
    /// Limits the pruned prefix and the seals to `size`, after the log was truncated there.
    pub(super) fn truncate_pruned(&self, size: u64) -> Result<(), LogError> {
        self.reconsider_spared();
        self.truncate_seals(size)?;
        let pruned = self.pruned();
        if pruned.below <= size {
            return Ok(());
        }
        let (_, start) = record_ends(&self.disk, size)?;
        self.freed.fetch_min(start, Ordering::AcqRel);
        self.freeable.fetch_min(start, Ordering::AcqRel);
        PrunedPrefix { below: size, start, opening: None, ..pruned }.write(self)
    }

    fn truncate_seals(&self, size: u64) -> Result<(), LogError> {
        let mut seals = self.seals.write().unwrap_or_else(PoisonError::into_inner);
        let kept = seals.partition_point(|seal| seal.size <= size);
        if kept < seals.len() {
            truncate_file(&self.disk, SEALS, seals_end(kept))?;
            seals.truncate(kept);
        }
        Ok(())
    }

    /// Loads the seals up to the first invalid one, and truncates the file there.
    pub(super) fn load_seals(&self, size: u64) -> Result<(), LogError> {
        match Header::read(&self.disk, SEALS, FileKind::Seals, self.owner) {
            Err(DiskError::Missing { .. }) => return Ok(()),
            // Only peers need the seals, and new ones will be written.
            Ok(Err(HeaderError::Damaged)) => return Ok(truncate_file(&self.disk, SEALS, 0)?),
            read => read?.map_err(|error| LogError::from_header_error(error, SEALS, self.owner))?,
        };
        let mut seals: Vec<Seal> = Vec::new();
        let length = FRAME_BYTES + SEAL_BYTES;
        while let Some(frame) = read_exactly(&self.disk, SEALS, seals_end(seals.len()), length)? {
            let payload = frame_payload(&frame, seals.len() as u64, b"seal");
            let seal = payload.and_then(|payload| Seal::from_wire(payload, SEAL_BYTES).ok());
            match seal.filter(|seal| seals.last().is_none_or(|last| last.size < seal.size)) {
                Some(seal) => seals.push(seal),
                None => break,
            }
        }
        truncate_file(&self.disk, SEALS, seals_end(seals.len()))?;
        *self.seals.write().unwrap_or_else(PoisonError::into_inner) = seals;
        self.truncate_seals(size)
    }
}

/// Returns the end offset of the first `count` seals.
fn seals_end(count: usize) -> u64 {
    (HEADER_BYTES + count * (FRAME_BYTES + SEAL_BYTES)) as u64
}

impl<D: Disk> Log<D> {
    /// Stores a seal. Ignores it unless it is within the log and newer than all stored seals.
    pub fn put_seal(&mut self, seal: Seal) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        let shared = &self.shared;
        let mut seals = shared.seals.write().unwrap_or_else(PoisonError::into_inner);
        if seal.size > self.size() || seals.last().is_some_and(|last| last.size >= seal.size) {
            return Ok(());
        }
        let end = seals_end(seals.len());
        // Remove any bytes that a failed append left.
        truncate_file(&shared.disk, SEALS, if seals.is_empty() { 0 } else { end })?;
        let mut bytes = Vec::new();
        if seals.is_empty() {
            bytes.extend_from_slice(&Header::new(FileKind::Seals, shared.owner).to_bytes());
        }
        push_frame(&mut bytes, seals.len() as u64, b"seal", &seal.to_wire());
        shared.disk.append(SEALS, &bytes)?;
        seals.push(seal);
        Ok(())
    }

    /// Like [`Self::put_seal`], but also before stored seals. It rewrites all of them.
    pub fn insert_seal(&mut self, seal: Seal) -> Result<(), LogError> {
        self.shared.check_not_failed()?;
        let mut seals = self.shared.seals().clone();
        let Err(position) = seals.binary_search_by_key(&seal.size, |stored| stored.size) else {
            return Ok(());
        };
        if seal.size > self.size() {
            return Ok(());
        }
        seals.insert(position, seal);
        let mut bytes = Header::new(FileKind::Seals, self.shared.owner).to_bytes().to_vec();
        for (number, seal) in (0..).zip(&seals) {
            push_frame(&mut bytes, number, b"seal", &seal.to_wire());
        }
        self.shared.replace_file(SEALS_TEMPORARY, SEALS, &bytes)?;
        *self.shared.seals.write().unwrap_or_else(PoisonError::into_inner) = seals;
        Ok(())
    }

    /// Captures the log's current end for [`PrunePoint::prune`]. As with [`Self::sync_point`],
    /// nothing else may sync or truncate the log meanwhile.
    #[must_use]
    pub fn prune_point(&self) -> PrunePoint<D> {
        PrunePoint(self.sync_point())
    }
}

/// Prunes the log without blocking appends.
#[derive(Debug)]
pub struct PrunePoint<D>(SyncPoint<D>);

impl<D: Disk> PrunePoint<D> {
    /// Prunes up to the newest durable seal at or before `size`, and returns the first entry whose
    /// exchange is kept. That entry never moves back. [`SpaceReclaimer::free`] frees the space.
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn prune(self, size: u64) -> Result<u64, LogError> {
        let shared = Arc::clone(&self.0.shared);
        shared.check_not_failed()?;
        let previous = shared.pruned();
        let size_max = size.min(self.0.durable_size.load(Ordering::Acquire));
        let reader = LogReader(Arc::clone(&shared));
        let below = reader.seal_up_to(size_max).map(|seal| seal.size);
        let Some(below) = below.filter(|below| *below > previous.below) else {
            return Ok(previous.below);
        };
        let opening = reader.item(Index(below - 1))?.and_then(|last| last.opening);
        let certificates = reader.certificates_before(below)?;
        let (_, start) = record_ends(&shared.disk, below)?;
        PrunedPrefix { below, start, opening, certificates }.write(&shared)?;
        // The new mark says that the log is pruned. Only then may the space be freed.
        self.0.sync()?;
        Ok(below)
    }
}

/// Frees the disk space of pruned data.
#[derive(Clone, Debug)]
pub struct SpaceReclaimer<D>(pub(super) Arc<Shared<D>>);

impl<D: Disk> SpaceReclaimer<D> {
    /// Frees one piece, and returns whether more may be left. Do not truncate the log meanwhile.
    ///
    /// # Errors
    /// [`LogError::Disk`] if the disk failed or does not support holes, and [`LogError::Corrupt`]
    /// if it cannot tell which bodies are needed. No data is lost.
    pub fn free(&self) -> Result<bool, LogError> {
        let shared = &self.0;
        let from = shared.freed.load(Ordering::Acquire);
        let end = shared.freeable.load(Ordering::Acquire);
        let to = end.min(from.saturating_add(FREE_STEP_BYTES));
        if from >= to {
            let groups = if end > 0 { shared.pruned().certificates / CERTIFICATE_GROUP } else { 0 };
            let wide_groups = shared.freeable_wide_groups.load(Ordering::Acquire);
            return Ok(self.free_certificates(CERTIFICATE_GROUP, &shared.freed_groups, groups)?
                || self.free_certificates(WIDE_GROUP, &shared.freed_wide_groups, wide_groups)?);
        }
        let mut next = from;
        for body in self.needed_bodies()? {
            if body.end > next && body.start < to {
                shared.first_spared.fetch_min(body.start, Ordering::AcqRel);
                shared.disk.punch_hole(EXCHANGES, next, body.start.max(next))?;
                next = body.end;
            }
        }
        shared.disk.punch_hole(EXCHANGES, next, to.max(next))?;
        shared.freed.store(to, Ordering::Release);
        Ok(true)
    }

    /// Returns the bodies to which the first kept entries refer, by ascending offset. No later
    /// entry can refer to a pruned one.
    fn needed_bodies(&self) -> Result<Vec<Range<u64>>, LogError> {
        let reader = LogReader(Arc::clone(&self.0));
        let first = reader.pruned_below();
        let window = if reader.has_references() { WINDOW } else { 0 };
        let mut bodies = Vec::new();
        for index in first..reader.size().min(first + window) {
            bodies.extend(reader.reference(index)?.map(|body| body.range()));
        }
        bodies.sort_unstable_by_key(|body| body.start);
        Ok(bodies)
    }

    /// Frees all but the last certificate of some groups of this size, before the group `end`.
    fn free_certificates(&self, size: u64, freed: &AtomicU64, end: u64) -> Result<bool, LogError> {
        let disk = &self.0.disk;
        let first = freed.load(Ordering::Acquire);
        let last = end.min(first.saturating_add(FREE_STEP_GROUPS));
        for group in first..last {
            let from = certificate_start(disk, group * size)?;
            let to = read_index_row(disk, (group + 1) * size - 2)?.end;
            disk.punch_hole(CERTIFICATES, from, to)?;
            freed.store(group + 1, Ordering::Release);
        }
        Ok(last < end)
    }
}

/// Loads the pruned prefix when the log is opened.
///
/// `size` and `exchanges_end` come from the mark. `size` is `None` if there is no valid mark.
pub(super) fn open<D: Disk>(
    shared: &Shared<D>,
    mark_says_pruned: bool,
    size: Option<u64>,
    exchanges_end: u64,
) -> Result<(), LogError> {
    let Some(pruned) = PrunedPrefix::read(&shared.disk, shared.owner)? else {
        let reason = "the log is pruned, but this file is missing or invalid";
        return if mark_says_pruned { Err(corrupt(PRUNED, 0, reason)) } else { Ok(()) };
    };
    if let Some(below) = size.filter(|size| *size < pruned.below) {
        // A crash interrupted a truncation into the pruned prefix.
        let truncated = PrunedPrefix { below, start: exchanges_end, opening: None, ..pruned };
        truncated.write(shared)?;
    } else {
        shared.set_pruned(pruned);
    }
    if mark_says_pruned {
        shared.freeable.store(shared.pruned().start, Ordering::Release);
    }
    Ok(())
}
