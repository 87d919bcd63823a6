//! Stores a repeated response body once.
//!
//! A payload in `log-exchanges` begins with 0 or 1, unless it is a **reference**. That is the byte
//! 2, a [`StoredBody`], and the usual payload without its body. A reference points back to a whole
//! body, at most [`WINDOW`] entries earlier. The body precedes it in one file, so it is durable
//! whenever the reference is. Pruning spares a body for exactly as long as a kept entry has it.
//!
//! # Format
//!
//! A replica with a program stores a response body of 512 bytes or more once for 16,384 entries. A
//! later frame of `log-exchanges` then holds the byte 2, the body's offset (8 bytes), length (4)
//! and CRC-32 (4), and the usual payload with an empty body. The writer compares the bytes first.
//! Peers, audits and archives get whole items.
//!
//! Pruning frees the space around such a body, and frees the body once no kept entry has it. 0.8.0
//! would destroy it, so the mark has version 5 before the first reference is written. Its flags
//! then say whether the log is pruned (1), and keeps fewer certificates (2).

use super::{
    EXCHANGE_BYTES_MAX, EXCHANGE_ENDS, EXCHANGES, Log, LogError, LogReader,
    reader::{corrupt, record_range},
};
use crate::{
    disk::{Disk, read_array, read_exactly},
    format::{FRAME_BYTES, u32_at},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Exchange, Index, LogItem, Opening, Response, Wire};
use std::{
    collections::{BTreeMap, VecDeque},
    ops::Range,
    sync::atomic::Ordering,
};

const REFERENCE: u8 = 2;

/// A body is compared in parts that fit the processor's cache.
const COMPARED_BYTES: usize = 128 << 10;

/// Stored logs rely on this distance, so it may never shrink.
pub(super) const WINDOW: u64 = 16_384;

/// Which bodies a log stores once.
#[derive(Clone, Copy, Debug)]
pub struct Repeats {
    /// The least length of such a body.
    pub bytes_min: usize,
    /// For so many entries after its own, a body is not stored again. At most the default counts.
    pub window: u64,
}

impl Default for Repeats {
    fn default() -> Self {
        Self { bytes_min: 512, window: WINDOW }
    }
}

/// A whole body in `log-exchanges`. Stored as Borsh, so the field order is fixed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug)]
pub(super) struct StoredBody {
    offset: u64,
    key: BodyKey,
}

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct BodyKey {
    length: u32,
    crc: u32,
}

impl BodyKey {
    fn of(body: &[u8]) -> Self {
        Self { length: u32::try_from(body.len()).unwrap_or(u32::MAX), crc: crc32fast::hash(body) }
    }
}

impl StoredBody {
    /// Splits a payload into the body to which it refers, if any, and the usual payload.
    pub(super) fn split(payload: &[u8]) -> (Option<Self>, &[u8]) {
        let Some(mut rest) = payload.strip_prefix(&[REFERENCE]) else { return (None, payload) };
        Self::deserialize(&mut rest).map_or((None, payload), |body| (Some(body), rest))
    }

    pub(super) fn range(self) -> Range<u64> {
        self.offset..self.offset.saturating_add(self.key.length.into())
    }

    /// Returns `None` if the file no longer has this body.
    pub(super) fn read(self, disk: &impl Disk) -> Result<Option<Vec<u8>>, LogError> {
        let length = (self.key.length as usize).min(EXCHANGE_BYTES_MAX);
        let body = read_exactly(disk, EXCHANGES, self.offset, length)?;
        Ok(body.filter(|body| BodyKey::of(body) == self.key))
    }
}

/// Appends the payload of an exchange's frame. That cannot fail; see `Wire::to_wire`.
pub(super) fn encode(item: &LogItem, stored: Option<StoredBody>, out: &mut Vec<u8>) {
    let _ = match stored.zip(item.exchange.as_ref()) {
        Some((stored, Exchange { request, response })) => {
            let response = Response { body: Vec::new().into(), ..response.clone() };
            let rest = Some(Exchange { request: request.clone(), response });
            (REFERENCE, stored, rest, item.opening).serialize(out)
        }
        None => (&item.exchange, item.opening).serialize(out),
    };
}

/// Whether a payload has an exchange, and that has its own body.
pub(super) fn is_whole(payload: &[u8]) -> bool {
    payload.first() == Some(&1)
}

/// Decodes the payload of an exchange's frame.
pub(super) fn decode(
    disk: &impl Disk,
    index: u64,
    entry: &str,
    payload: &[u8],
) -> Result<LogItem, LogError> {
    let (stored, payload) = StoredBody::split(payload);
    let (mut exchange, opening) =
        <(Option<Exchange>, Option<Opening>)>::from_wire(payload, EXCHANGE_BYTES_MAX)
            .map_err(|_| corrupt(EXCHANGES, index, "the exchange cannot be decoded"))?;
    if let Some((stored, exchange)) = stored.zip(exchange.as_mut()) {
        let damaged = || corrupt(EXCHANGES, index, "the earlier copy of its body is damaged");
        exchange.response.body = stored.read(disk)?.ok_or_else(damaged)?.into();
    }
    Ok(LogItem { entry: entry.to_owned(), exchange, opening })
}

/// The end of the log, at which a frame is about to be written.
pub(super) struct NextFrame<'a, D> {
    pub(super) disk: &'a D,
    pub(super) index: u64,
    pub(super) offset: u64,
    /// The bytes before `offset` that the file does not have yet.
    pub(super) pending: &'a [u8],
    pub(super) pruned_below: u64,
}

impl<D: Disk> NextFrame<'_, D> {
    /// Anybody can choose a body with a given checksum, so this compares the bytes.
    fn has(&self, offset: u64, body: &[u8]) -> bool {
        match offset.checked_sub(self.offset - self.pending.len() as u64) {
            Some(start) => usize::try_from(start)
                .is_ok_and(|start| self.pending.get(start..start + body.len()) == Some(body)),
            None => (offset..).step_by(COMPARED_BYTES).zip(body.chunks(COMPARED_BYTES)).all(
                |(offset, part)| {
                    read_exactly(self.disk, EXCHANGES, offset, part.len())
                        .is_ok_and(|stored| stored.is_some_and(|stored| stored == part))
                },
            ),
        }
    }
}

/// The whole bodies to which a new entry may refer.
#[derive(Debug, Default)]
pub(super) struct KnownBodies {
    /// `None` while the log has to store every body whole.
    repeats: Option<Repeats>,
    /// The entry and the offset of each key's newest body.
    places: BTreeMap<BodyKey, (u64, u64)>,
    by_entry: VecDeque<(u64, BodyKey)>,
}

impl KnownBodies {
    /// Must be called whenever bytes leave the end of the file, or never reach it.
    pub(super) fn forget(&mut self) {
        *self = Self { repeats: self.repeats, ..Self::default() };
    }

    /// Returns where the log has the body of an item's response. Otherwise it notes that the next
    /// frame will have it.
    pub(super) fn find_or_note(
        &mut self,
        item: &LogItem,
        next: &NextFrame<'_, impl Disk>,
    ) -> Option<StoredBody> {
        let repeats = self.repeats?;
        let body = &item.exchange.as_ref()?.response.body;
        if body.len() < repeats.bytes_min {
            return None;
        }
        self.expire(next.index.saturating_sub(repeats.window).max(next.pruned_below));
        let key = BodyKey::of(body);
        if let Some(&(_entry, offset)) = self.places.get(&key)
            && next.has(offset, body)
        {
            return Some(StoredBody { offset, key });
        }
        // The body is the last part of an exchange.
        let end = FRAME_BYTES + borsh::object_length(&item.exchange).ok()?;
        self.places.insert(key, (next.index, next.offset + (end - body.len()) as u64));
        self.by_entry.push_back((next.index, key));
        None
    }

    fn expire(&mut self, below: u64) {
        while let Some((entry, key)) = self.by_entry.front().copied().filter(|it| it.0 < below) {
            self.by_entry.pop_front();
            if self.places.get(&key).is_some_and(|(newest, _offset)| *newest == entry) {
                self.places.remove(&key);
            }
        }
    }
}

impl<D: Disk> Log<D> {
    /// Lets the log store a repeated body once. From then on 0.8.0 refuses it, because its pruning
    /// would destroy such bodies. Nothing else may sync the log meanwhile.
    ///
    /// # Errors
    /// As [`Self::sync`]. Bodies are then still stored whole.
    pub fn allow_references(&mut self, repeats: Repeats) -> Result<(), LogError> {
        self.shared.has_references.store(true, Ordering::Release);
        self.sync()?;
        self.bodies.repeats = Some(Repeats { window: repeats.window.min(WINDOW), ..repeats });
        Ok(())
    }
}

impl<D: Disk> LogReader<D> {
    /// Returns whether [`Log::allow_references`] was ever called for this log.
    #[must_use]
    pub fn has_references(&self) -> bool {
        self.0.has_references.load(Ordering::Acquire)
    }

    /// Like [`Self::index_reaching_bytes`], but it also stops once the bodies that are stored
    /// elsewhere add up to `bytes`. So the items before the result have at most twice as many.
    pub fn index_reaching_restored_bytes(
        &self,
        first: Index,
        bytes: u64,
    ) -> Result<Index, LogError> {
        let last = self.index_reaching_bytes(first, bytes)?;
        let mut restored = 0;
        for index in first.0.max(self.pruned_below())..last.0 {
            restored += self.reference(index)?.map_or(0, |body| u64::from(body.key.length));
            if restored >= bytes {
                return Ok(Index(index));
            }
        }
        Ok(last)
    }

    /// Returns the body to which a kept entry refers. It reads no frame that has a whole body.
    pub(super) fn reference(&self, index: u64) -> Result<Option<StoredBody>, LogError> {
        let disk = &self.0.disk;
        let (start, end) = record_range(disk, EXCHANGE_ENDS, index)?;
        let first = read_array::<{ FRAME_BYTES + 1 }>(disk, EXCHANGES, start)?
            .filter(|first| start + FRAME_BYTES as u64 + u64::from(u32_at(first, 0)) == end)
            .ok_or_else(|| corrupt(EXCHANGES, index, "its offsets are invalid"))?;
        if first[FRAME_BYTES] != REFERENCE {
            return Ok(None);
        }
        let entry = self.entry_bytes(index)?;
        self.with_payload(index, &entry, |payload| Ok(StoredBody::split(payload).0))
    }
}
