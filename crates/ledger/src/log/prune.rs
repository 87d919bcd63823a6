//! What the log no longer keeps: the exchanges from the first one on.
//!
//! Entries and hashes stay, and of the certificates before that place one of 64: a later
//! head proves an earlier entry, and with them every proof stands. First `log-pruned` says from
//! which entry on exchanges are kept; then the mark gets a version that older builds refuse; then
//! the room is given back, a part at a time, and the files keep their lengths. After a crash at
//! any moment the log is whole, and at worst some room is still to be given back.
//!
//! Who is sent entries without their exchanges cannot add up the clients' signatures, and needs
//! them to check what follows. So the log keeps **seals**: for some sizes what the signatures came
//! to there. It is pruned at seals alone.

use super::{
    CERTIFICATES, EXCHANGES, Log, LogError, SyncPoint,
    reader::{Shared, corrupt, read_index_row, record_ends},
};
use crate::{
    disk::{Disk, DiskError, read_exactly, replace_atomically, truncate_file},
    format::{
        FRAME_BYTES, FileKind, HEADER_BYTES, Header, HeaderError, Owner, frame_payload, push_frame,
        u64_at,
    },
};
use quorate_types::{Digest, Index, LogItem, Opening, Wire};
use std::sync::{Arc, PoisonError, atomic::Ordering};

const PRUNED: &str = "log-pruned";
const PRUNED_TEMPORARY: &str = "log-pruned.new";
pub(super) const SEALS: &str = "log-seals";

/// The longest payload of `log-pruned`.
const PRUNED_BYTES_MAX: usize = 256;
const SEAL_BYTES: usize = 8 + Digest::SIZE;

/// How much room is given back at once: the file system holds up who appends meanwhile.
const FREE_STEP_BYTES: u64 = 64 << 20;
const FREE_STEP_GROUPS: u64 = 256;

/// Of so many certificates the last one stays.
const CERTIFICATE_GROUP: u64 = 64;

/// What the clients' signatures of the first `size` entries come to.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Seal {
    /// How many entries: the end of a slot.
    pub size: u64,
    /// The running hash, which this crate does not look into.
    pub signatures: Digest,
}

/// From where on exchanges are kept.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(super) struct PrunedPrefix {
    /// The first entry whose exchange is.
    pub(super) below: u64,
    /// Where its record begins.
    pub(super) start: u64,
    /// What opens the slot before it.
    pub(super) opening: Option<Opening>,
    /// The number of the first certificate from which on all are kept.
    pub(super) certificates: u64,
}

impl PrunedPrefix {
    /// The first certificate that is kept from this one on.
    pub(super) fn kept_from(&self, number: u64) -> u64 {
        if number < self.certificates {
            (number | (CERTIFICATE_GROUP - 1)).min(self.certificates)
        } else {
            number
        }
    }

    /// The last certificate that is kept up to this one.
    pub(super) fn kept_up_to(&self, number: u64) -> Option<u64> {
        match self.kept_from(number) == number {
            true => Some(number),
            false => (number & !(CERTIFICATE_GROUP - 1)).checked_sub(1),
        }
    }

    /// The item of an entry whose exchange is not kept.
    pub(super) fn item(&self, index: u64, entry: String) -> LogItem {
        let opening = self.opening.filter(|_| index + 1 == self.below);
        LogItem { entry, exchange: None, opening }
    }

    /// Puts this in the place of what was, atomically and durably.
    pub(super) fn write<D: Disk>(&self, shared: &Shared<D>) -> Result<(), LogError> {
        let mut bytes = Header::new(FileKind::Pruned, shared.owner).to_bytes().to_vec();
        let payload = (self.below, self.start, self.opening, self.certificates).to_wire();
        push_frame(&mut bytes, 0, b"pruned", &payload);
        replace_atomically(&shared.disk, PRUNED_TEMPORARY, PRUNED, &bytes, |error| {
            shared.record_fsync_failure(&error)
        })?;
        shared.set_pruned(*self);
        Ok(())
    }

    /// What the folder says; `None` where it says nothing that can be read.
    pub(super) fn read<D: Disk>(disk: &D, owner: Owner) -> Result<Option<Self>, LogError> {
        let header = match Header::read(disk, PRUNED, FileKind::Pruned, owner) {
            Err(DiskError::Missing { .. }) => return Ok(None),
            header => header?,
        };
        match header {
            Ok(_) => {}
            Err(HeaderError::Damaged) => return Ok(None),
            Err(error) => return Err(LogError::from_header_error(error, PRUNED, owner)),
        }
        let mut frame = vec![0; FRAME_BYTES + PRUNED_BYTES_MAX];
        let read = disk.read(PRUNED, HEADER_BYTES as u64, &mut frame)?;
        frame.truncate(read);
        let payload = frame_payload(&frame, 0, b"pruned");
        let parts = payload
            .and_then(|payload| <(u64, u64, Option<Opening>, u64)>::from_wire(payload, read).ok());
        Ok(parts.map(|(below, start, opening, certificates)| Self {
            below,
            start,
            opening,
            certificates,
        }))
    }
}

impl<D> Shared<D> {
    pub(super) fn pruned(&self) -> PrunedPrefix {
        *self.pruned.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_pruned(&self, pruned: PrunedPrefix) {
        *self.pruned.write().unwrap_or_else(PoisonError::into_inner) = pruned;
    }

    pub(super) fn seals(&self) -> std::sync::RwLockReadGuard<'_, Vec<Seal>> {
        self.seals.read().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<D: Disk> Shared<D> {
    /// After the log was cut to `size`: nothing behind it counts as pruned, or has a seal.
    pub(super) fn truncate_pruned(&self, size: u64) -> Result<(), LogError> {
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

    /// Reads the seals, as far as they are whole, and cuts what follows.
    pub(super) fn load_seals(&self, size: u64) -> Result<(), LogError> {
        let header = match Header::read(&self.disk, SEALS, FileKind::Seals, self.owner) {
            Err(DiskError::Missing { .. }) => return Ok(()),
            header => header?,
        };
        match header {
            Ok(_) => {}
            // They are a help to others, and come again.
            Err(HeaderError::Damaged) => return Ok(truncate_file(&self.disk, SEALS, 0)?),
            Err(error) => return Err(LogError::from_header_error(error, SEALS, self.owner)),
        }
        let mut seals: Vec<Seal> = Vec::new();
        let length = FRAME_BYTES + SEAL_BYTES;
        while let Some(frame) = read_exactly(&self.disk, SEALS, seals_end(seals.len()), length)? {
            let seal = frame_payload(&frame, seals.len() as u64, b"seal").and_then(|payload| {
                let signatures = Digest(payload.get(8..)?.try_into().ok()?);
                Some(Seal { size: u64_at(payload, 0), signatures })
            });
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

/// Where so many seals end in their file.
fn seals_end(count: usize) -> u64 {
    (HEADER_BYTES + count * (FRAME_BYTES + SEAL_BYTES)) as u64
}

impl<D: Disk> Log<D> {
    /// Keeps a seal that is behind all others; any other one is ignored.
    ///
    /// # Errors
    /// [`LogError::Disk`].
    pub fn put_seal(&mut self, seal: Seal) -> Result<(), LogError> {
        self.check_not_failed()?;
        let shared = &self.shared;
        let mut seals = shared.seals.write().unwrap_or_else(PoisonError::into_inner);
        if seal.size > self.size() || seals.last().is_some_and(|last| last.size >= seal.size) {
            return Ok(());
        }
        let end = seals_end(seals.len());
        // What an append left that failed.
        truncate_file(&shared.disk, SEALS, if seals.is_empty() { 0 } else { end })?;
        let mut bytes = Vec::new();
        if seals.is_empty() {
            bytes.extend_from_slice(&Header::new(FileKind::Seals, shared.owner).to_bytes());
        }
        let payload = [&seal.size.to_le_bytes()[..], &seal.signatures.0].concat();
        push_frame(&mut bytes, seals.len() as u64, b"seal", &payload);
        shared.disk.append(SEALS, &bytes)?;
        seals.push(seal);
        Ok(())
    }

    /// What [`PrunePoint::prune`] needs of this moment. As for [`Self::sync_point`], nobody else syncs
    /// or cuts the log meanwhile.
    #[must_use]
    pub fn pruning(&self) -> PrunePoint<D> {
        PrunePoint(self.sync_point())
    }
}

/// Prunes the log without holding up whoever appends.
#[derive(Debug)]
pub struct PrunePoint<D>(SyncPoint<D>);

impl<D: Disk> PrunePoint<D> {
    /// Keeps exchanges from the newest seal on that is not behind `size`, and tells where that is.
    /// What was pruned before stays so. [`SpaceReclaimer::free`] then gives the room back.
    ///
    /// # Errors
    /// As [`Log::sync`].
    pub fn prune(self, size: u64) -> Result<u64, LogError> {
        let shared = Arc::clone(&self.0.shared);
        shared.check_not_failed()?;
        let previous = shared.pruned();
        let size_max = size.min(self.0.durable_size.load(Ordering::Acquire));
        let below =
            super::LogReader(Arc::clone(&shared)).seal_up_to(size_max).map(|seal| seal.size);
        let Some(below) = below.filter(|below| *below > previous.below) else {
            return Ok(previous.below);
        };
        let reader = super::LogReader(Arc::clone(&shared));
        let opening = reader.item(Index(below - 1))?.and_then(|last| last.opening);
        let certificates = reader.certificates_before(below)?;
        let (_, start) = record_ends(&shared.disk, below)?;
        PrunedPrefix { below, start, opening, certificates }.write(&shared)?;
        // From here on the mark says that exchanges may be missing, and their room may be freed.
        self.0.sync()?;
        Ok(below)
    }
}

/// Gives back the room of what was pruned.
#[derive(Clone, Debug)]
pub struct SpaceReclaimer<D>(pub(super) Arc<Shared<D>>);

impl<D: Disk> SpaceReclaimer<D> {
    /// Gives some of it back; `true` while more is left. Nobody cuts the log meanwhile.
    ///
    /// # Errors
    /// [`LogError::Disk`]: the file system cannot, or the disk failed. Nothing is lost.
    pub fn free(&self) -> Result<bool, LogError> {
        let shared = &self.0;
        let (from, end) =
            (shared.freed.load(Ordering::Acquire), shared.freeable.load(Ordering::Acquire));
        let to = end.min(from.saturating_add(FREE_STEP_BYTES));
        if from >= to {
            return self.free_certificates(end > 0);
        }
        shared.disk.free(EXCHANGES, from, to)?;
        shared.freed.store(to, Ordering::Release);
        Ok(true)
    }

    /// The same for certificates: all but the last one of each group.
    fn free_certificates(&self, allowed: bool) -> Result<bool, LogError> {
        let (disk, freed) = (&self.0.disk, &self.0.freed_groups);
        let (first, end) =
            (freed.load(Ordering::Acquire), self.0.pruned().certificates / CERTIFICATE_GROUP);
        let last = end.min(first.saturating_add(FREE_STEP_GROUPS));
        if !allowed || first >= last {
            return Ok(false);
        }
        for group in first..last {
            let from = match (group * CERTIFICATE_GROUP).checked_sub(1) {
                None => HEADER_BYTES as u64,
                Some(previous) => read_index_row(disk, previous)?.end,
            };
            let to = read_index_row(disk, (group + 1) * CERTIFICATE_GROUP - 2)?.end;
            disk.free(CERTIFICATES, from, to)?;
            freed.store(group + 1, Ordering::Release);
        }
        Ok(last < end)
    }
}

/// The pruned part that a folder's log begins with.
///
/// `is_marked` is whether the mark says that exchanges may be missing, `size` up to where it
/// vouches for the log, if there is one.
pub(super) fn open<D: Disk>(
    shared: &Shared<D>,
    mark_says_pruned: bool,
    size: Option<u64>,
    exchanges_end: u64,
) -> Result<(), LogError> {
    let found = PrunedPrefix::read(&shared.disk, shared.owner)?;
    let Some(pruned) = found else {
        return match mark_says_pruned {
            true => Err(corrupt(PRUNED, 0, "it does not say from where on exchanges are kept")),
            false => Ok(()),
        };
    };
    if size.is_some_and(|size| size < pruned.below) {
        // The log was being cut further than it was pruned.
        let below = size.unwrap_or(0);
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
