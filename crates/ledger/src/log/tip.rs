//! The end of the log, and the bytes that a new item adds to each file.

use super::{
    END_BYTES, ENTRIES, ENTRY_ENDS, EXCHANGE_ENDS, EXCHANGES, HASH_BYTES, LogError, TILES, reader,
};
use crate::{
    disk::{Disk, DiskError, truncate_file},
    format::{HEADER_BYTES, write_frame},
    tile::{TILE_LEVELS, TILE_WIDTH, hashes_in_level, subtree_root},
};
use quorate_proof::tree::{Frontier, leaf_hash};
use quorate_types::{Digest, LogItem};

/// The end of the log: all the state that is needed to append the next entry.
#[derive(Clone, Debug, Default)]
pub(super) struct Tip {
    pub(super) frontier: Frontier,
    /// For each level, the hashes of its partial tile (fewer than 256).
    tails: [Vec<Digest>; TILE_LEVELS as usize],
    pub(super) entries_end: u64,
    pub(super) exchanges_end: u64,
}

/// The state that a [`Tip`] rolls back to if a write fails.
#[derive(Debug)]
pub(super) struct SavedTip {
    frontier: Frontier,
    /// The number of hashes in the tail of level 0.
    leaf_count: usize,
    /// A copy of all tails, needed only if the write fills a tile and so changes other levels.
    tails: Option<[Vec<Digest>; TILE_LEVELS as usize]>,
    entries_end: u64,
    exchanges_end: u64,
}

/// Bytes to append to each file.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    pub(super) entries: Vec<u8>,
    pub(super) exchanges: Vec<u8>,
    entry_ends: Vec<u8>,
    exchange_ends: Vec<u8>,
    tiles: [Vec<u8>; TILE_LEVELS as usize],
}

impl Tip {
    /// Returns the tip of an empty log, whose primary files hold only their headers.
    pub(super) fn empty() -> Self {
        let end = HEADER_BYTES as u64;
        Self { entries_end: end, exchanges_end: end, ..Self::default() }
    }

    /// Loads the tip of a log of `size` entries from the derived files.
    pub(super) fn load<D: Disk>(
        disk: &D,
        size: u64,
        entries_end: u64,
        exchanges_end: u64,
    ) -> Result<Self, LogError> {
        let mut tails: [Vec<Digest>; TILE_LEVELS as usize] = Default::default();
        for (level, tail) in (0..).zip(&mut tails) {
            let hashes = hashes_in_level(size, level);
            let partial = hashes % TILE_WIDTH;
            *tail = reader::read_hashes(disk, level, hashes - partial, partial)?;
        }
        let peaks = reader::subtree_roots(disk, 0, size)?;
        let frontier = Frontier::from_peaks(size, peaks).unwrap_or_default();
        Ok(Self { frontier, tails, entries_end, exchanges_end })
    }

    /// Saves the state for a rollback, before `items` items are pushed.
    pub(super) fn save(&self, items: usize) -> SavedTip {
        let leaf_count = self.tails[0].len();
        let fills_tile = leaf_count.saturating_add(items) as u64 >= TILE_WIDTH;
        SavedTip {
            frontier: self.frontier.clone(),
            leaf_count,
            tails: fills_tile.then(|| self.tails.clone()),
            entries_end: self.entries_end,
            exchanges_end: self.exchanges_end,
        }
    }

    /// Undoes all pushes since [`Self::save`].
    pub(super) fn restore(&mut self, saved: SavedTip) {
        match saved.tails {
            Some(tails) => self.tails = tails,
            None => self.tails[0].truncate(saved.leaf_count),
        }
        self.frontier = saved.frontier;
        self.entries_end = saved.entries_end;
        self.exchanges_end = saved.exchanges_end;
    }

    /// Adds one item. `push_exchange` appends the payload of its frame in the exchanges file.
    pub(super) fn push(
        &mut self,
        entry: &[u8],
        push_exchange: impl FnOnce(&mut Vec<u8>),
        pending: &mut PendingWrites,
    ) {
        let index = self.frontier.size();
        let frame_start = pending.exchanges.len();
        write_frame(&mut pending.exchanges, index, entry, push_exchange);
        self.exchanges_end += (pending.exchanges.len() - frame_start) as u64;
        self.push_entry(entry, pending);
    }

    /// Adds an entry whose exchange was pruned. The first kept exchange starts at `next_offset`.
    pub(super) fn push_pruned(
        &mut self,
        entry: &[u8],
        next_offset: u64,
        pending: &mut PendingWrites,
    ) {
        self.exchanges_end = next_offset;
        self.push_entry(entry, pending);
    }

    fn push_entry(&mut self, entry: &[u8], pending: &mut PendingWrites) {
        // The caller has checked that the length fits.
        let length = u16::try_from(entry.len()).unwrap_or(u16::MAX);
        pending.entries.extend_from_slice(&length.to_be_bytes());
        pending.entries.extend_from_slice(entry);
        self.entries_end += 2 + entry.len() as u64;
        pending.entry_ends.extend_from_slice(&self.entries_end.to_le_bytes());
        pending.exchange_ends.extend_from_slice(&self.exchanges_end.to_le_bytes());

        let mut hash = leaf_hash(entry);
        self.frontier.push(hash);
        for (tail, bytes) in self.tails.iter_mut().zip(&mut pending.tiles) {
            bytes.extend_from_slice(&hash.0);
            tail.push(hash);
            if (tail.len() as u64) < TILE_WIDTH {
                break;
            }
            let Some(root) = subtree_root(tail) else { break };
            hash = root;
            tail.clear();
        }
    }

    /// Truncates the primary and derived files of entries and exchanges to this tip.
    pub(super) fn truncate_files<D: Disk>(&self, disk: &D) -> Result<(), DiskError> {
        truncate_file(disk, ENTRIES, self.entries_end)?;
        truncate_file(disk, EXCHANGES, self.exchanges_end)?;
        truncate_derived(disk, self.frontier.size())
    }
}

/// Truncates the derived files of entries and exchanges to a log of `size` entries.
pub(super) fn truncate_derived<D: Disk>(disk: &D, size: u64) -> Result<(), DiskError> {
    truncate_file(disk, ENTRY_ENDS, size * END_BYTES)?;
    truncate_file(disk, EXCHANGE_ENDS, size * END_BYTES)?;
    for (level, file) in (0..).zip(TILES) {
        truncate_file(disk, file, hashes_in_level(size, level) * HASH_BYTES)?;
    }
    Ok(())
}

impl PendingWrites {
    /// Reserves memory for these items, if their other parts have a typical size.
    pub(super) fn with_room_for(items: &[LogItem]) -> Self {
        let exchanges = items.iter().flat_map(|item| &item.exchange);
        let bytes: usize = exchanges.map(|it| it.request.bytes() + it.response.body.len()).sum();
        let items = items.len();
        let mut pending = Self {
            entries: Vec::with_capacity(items * 256),
            exchanges: Vec::with_capacity(items * 1024 + bytes),
            entry_ends: Vec::with_capacity(items * END_BYTES as usize),
            exchange_ends: Vec::with_capacity(items * END_BYTES as usize),
            ..Self::default()
        };
        pending.tiles[0].reserve(items * HASH_BYTES as usize);
        pending
    }

    /// Appends everything, the primary files first.
    pub(super) fn write<D: Disk>(&self, disk: &D) -> Result<(), DiskError> {
        append(disk, ENTRIES, &self.entries)?;
        append(disk, EXCHANGES, &self.exchanges)?;
        self.write_derived(disk)
    }

    /// Appends only to the derived files. Recovery uses this, because the primary files are intact.
    pub(super) fn write_derived<D: Disk>(&self, disk: &D) -> Result<(), DiskError> {
        append(disk, ENTRY_ENDS, &self.entry_ends)?;
        append(disk, EXCHANGE_ENDS, &self.exchange_ends)?;
        for (file, bytes) in TILES.into_iter().zip(&self.tiles) {
            append(disk, file, bytes)?;
        }
        Ok(())
    }
}

fn append<D: Disk>(disk: &D, file: &str, bytes: &[u8]) -> Result<(), DiskError> {
    if bytes.is_empty() { Ok(()) } else { disk.append(file, bytes) }
}
