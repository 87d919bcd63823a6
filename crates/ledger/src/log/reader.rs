//! Reads the log from any thread, while another thread appends.

use super::{
    CERTIFICATE_INDEX, CERTIFICATES, END_BYTES, ENTRIES, ENTRY_BYTES_MAX, ENTRY_ENDS,
    EXCHANGE_BYTES_MAX, EXCHANGE_ENDS, EXCHANGES, HASH_BYTES, INDEX_ROW_BYTES, LogError, TILES,
    bodies,
    prune::{PrunedPrefix, Seal},
};
use crate::{
    buffered_reader::BufferedReader,
    disk::{Disk, DiskError, read_array, read_exactly},
    format::{FRAME_BYTES, HEADER_BYTES, Owner, frame_payload, u64_at},
    tile::{TILE_WIDTH, hashes_in_level, subtree_root},
};
use quorate_proof::tree::{Frontier, empty_root, leaf_hash, node_hash, root_from_path};
use quorate_types::{Digest, Exchange, Head, Index, LogItem, Slot, StableCertificate, Wire};
use std::sync::{
    Arc, RwLock,
    atomic::{AtomicBool, AtomicU64, Ordering},
};

/// The file name in an error about hashes whose level is unknown.
const ANY_TILES: &str = "log-tiles-*";

/// The state that the writer and the readers share.
#[derive(Debug)]
pub(super) struct Shared<D> {
    pub(super) disk: D,
    pub(super) owner: Owner,
    /// The number of entries that are complete in all files. The writer stores it after writing
    /// them, and a reader loads it before reading them.
    pub(super) size: AtomicU64,
    /// The number of certificates that are complete in both of their files.
    pub(super) certificates: AtomicU64,
    pub(super) pruned: RwLock<PrunedPrefix>,
    /// The seals, by ascending size.
    pub(super) seals: RwLock<Vec<Seal>>,
    /// The offsets up to which the exchanges file has been freed, and may be freed.
    pub(super) freed: AtomicU64,
    pub(super) freeable: AtomicU64,
    /// The offset of the first body that freeing has spared, or `u64::MAX`.
    pub(super) first_spared: AtomicU64,
    pub(super) has_references: AtomicBool,
    /// The number of certificate groups whose space has been freed.
    pub(super) freed_groups: AtomicU64,
    /// The wide groups that were freed, and those that a durable mark allows to be.
    pub(super) freed_wide_groups: AtomicU64,
    pub(super) freeable_wide_groups: AtomicU64,
    /// Whether an fsync failed.
    pub(super) failed: AtomicBool,
}

/// A handle for reading the log.
///
/// It is cheap to clone and caches nothing: a read is a few `pread`s, whose result is checked
/// before it is returned. A read beyond the log's current size returns `None`, not an error.
/// Every read fails with [`LogError::Corrupt`] at the first damage, or with [`LogError::Disk`].
#[derive(Clone, Debug)]
pub struct LogReader<D>(pub(super) Arc<Shared<D>>);

impl<D: Disk> LogReader<D> {
    /// Returns the log's owner.
    #[must_use]
    pub fn owner(&self) -> Owner {
        self.0.owner
    }

    /// Returns the number of readable entries.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.0.size.load(Ordering::Acquire)
    }

    /// Returns an entry's text.
    pub fn entry(&self, index: Index) -> Result<Option<String>, LogError> {
        if index.0 >= self.size() {
            return Ok(None);
        }
        let bytes = self.entry_bytes(index.0)?;
        String::from_utf8(bytes)
            .map(Some)
            .map_err(|_| corrupt(ENTRIES, index.0, "the entry is not UTF-8"))
    }

    /// Returns an entry's leaf hash.
    pub fn leaf(&self, index: Index) -> Result<Option<Digest>, LogError> {
        if index.0 >= self.size() {
            return Ok(None);
        }
        read_leaf(&self.0.disk, index.0).map(Some)
    }

    /// Returns the index of the first entry whose exchange is kept.
    #[must_use]
    pub fn pruned_below(&self) -> u64 {
        self.0.pruned().below
    }

    /// Returns the total length of the kept exchanges.
    pub fn exchange_bytes(&self) -> Result<u64, LogError> {
        let start = self.0.pruned().start.max(HEADER_BYTES as u64);
        Ok(record_ends(&self.0.disk, self.size())?.1.saturating_sub(start))
    }

    /// Returns the first seal after `size`.
    #[must_use]
    pub fn seal_after(&self, size: u64) -> Option<Seal> {
        let seals = self.0.seals();
        seals.get(seals.partition_point(|seal| seal.size <= size)).copied()
    }

    /// Returns the last seal at or before `size`.
    #[must_use]
    pub fn seal_up_to(&self, size: u64) -> Option<Seal> {
        let seals = self.0.seals();
        let after = seals.partition_point(|seal| seal.size <= size);
        after.checked_sub(1).and_then(|last| seals.get(last).copied())
    }

    /// Returns an entry's exchange, or `Some(None)` if the entry has none or it was pruned.
    pub fn exchange(&self, index: Index) -> Result<Option<Option<Exchange>>, LogError> {
        Ok(self.item(index)?.map(|item| item.exchange))
    }

    /// Returns an entry with its exchange, unless the exchange was pruned.
    pub fn item(&self, index: Index) -> Result<Option<LogItem>, LogError> {
        let Some(entry) = self.entry(index)? else { return Ok(None) };
        if index.0 >= self.pruned_below() {
            match self.kept_item(index.0, &entry) {
                // It may have been pruned meanwhile.
                Err(_) if index.0 < self.pruned_below() => {}
                read => return read.map(Some),
            }
        }
        Ok(Some(self.0.pruned().item(index.0, entry)))
    }

    fn kept_item(&self, index: u64, entry: &str) -> Result<LogItem, LogError> {
        let decode = |payload: &[u8]| bodies::decode(&self.0.disk, index, entry, payload);
        self.with_payload(index, entry.as_bytes(), decode)
    }

    pub(super) fn with_payload<T>(
        &self,
        index: u64,
        entry: &[u8],
        decode: impl FnOnce(&[u8]) -> Result<T, LogError>,
    ) -> Result<T, LogError> {
        let (start, end) = record_range(&self.0.disk, EXCHANGE_ENDS, index)?;
        let frame =
            self.read_record(EXCHANGES, index, start, end, EXCHANGE_BYTES_MAX + FRAME_BYTES)?;
        decode(checked_payload(index, entry, &frame)?)
    }

    /// Iterates over the items from `from` on. It checks them like [`Self::item`], in fewer reads.
    /// The iterator ends after its first error.
    pub fn items(&self, from: Index) -> Result<LogItems<'_, D>, LogError> {
        let disk = &self.0.disk;
        let size = self.size();
        let next = from.0;
        let (entries, exchanges) = record_ends(disk, next.min(size))?;
        let pruned = self.0.pruned();
        let exchanges = if next < pruned.below { pruned.start } else { exchanges };
        Ok(LogItems {
            shared: &self.0,
            pruned,
            next,
            size,
            entries: BufferedReader::new(disk, ENTRIES, entries),
            exchanges: BufferedReader::new(disk, EXCHANGES, exchanges),
            leaves: BufferedReader::new(disk, TILES[0], next.saturating_mul(HASH_BYTES)),
            leaf: Digest::ZERO,
            ends: [entries, exchanges],
        })
    }

    /// Returns an entry's inclusion path in the tree of the first `size` entries, from the leaf's
    /// sibling up (RFC 6962 section 2.1.1). Returns `None` unless index < size <= [`Self::size`].
    pub fn path(&self, index: Index, size: u64) -> Result<Option<Vec<Digest>>, LogError> {
        if index.0 >= size || size > self.size() {
            return Ok(None);
        }
        let disk = &self.0.disk;
        let mut low = 0;
        let mut high = size;
        let mut path = Vec::new();
        while high - low > 1 {
            let middle = low + split_point(high - low);
            if index.0 < middle {
                path.push(range_root(disk, middle, high)?);
                high = middle;
            } else {
                path.push(range_root(disk, low, middle)?);
                low = middle;
            }
        }
        path.reverse();
        Ok(Some(path))
    }

    /// Returns an entry's inclusion path, after checking that it leads to `head`.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] if it does not: hashes are damaged, or the head is from another log.
    pub fn path_to(&self, index: Index, head: &Head) -> Result<Option<Vec<Digest>>, LogError> {
        let Some(path) = self.path(index, head.size)? else { return Ok(None) };
        let leaf = leaf_hash(&self.entry_bytes(index.0)?);
        if root_from_path(&leaf, index.0, head.size, &path) == Some(head.root) {
            return Ok(Some(path));
        }
        Err(corrupt(ANY_TILES, index.0, "its path does not lead to the head"))
    }

    /// Returns the root over the first `size` entries, or `None` if the log is shorter.
    pub fn root(&self, size: u64) -> Result<Option<Digest>, LogError> {
        match size {
            _ if size > self.size() => Ok(None),
            0 => Ok(Some(empty_root())),
            _ => range_root(&self.0.disk, 0, size).map(Some),
        }
    }

    /// Returns the right edge of the tree of the first `size` entries, which must all exist.
    pub fn frontier(&self, size: u64) -> Result<Frontier, LogError> {
        let peaks = subtree_roots(&self.0.disk, 0, size)?;
        Frontier::from_peaks(size, peaks)
            .ok_or_else(|| corrupt(ANY_TILES, size, "hashes are missing"))
    }

    /// Returns the first entry at which the exchanges from `first` on add up to at least `bytes`,
    /// or the last entry if they never do.
    pub fn index_reaching_bytes(&self, first: Index, bytes: u64) -> Result<Index, LogError> {
        let disk = &self.0.disk;
        let low = first.0;
        let high = self.size().saturating_sub(1);
        if low >= high {
            return Ok(Index(high));
        }
        let (start, _) = record_range(disk, EXCHANGE_ENDS, first.0)?;
        let is_enough =
            |index| Ok(record_range(disk, EXCHANGE_ENDS, index)?.1.saturating_sub(start) >= bytes);
        first_match(low, high, is_enough).map(Index)
    }

    /// Returns a C2SP tile: `width` hashes of a level, starting at `256 n`. Returns `None` unless
    /// `width` is 1 to 256 and all those hashes exist.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] when a full tile does not hash to its parent, [`LogError::Disk`].
    pub fn tile(&self, level: u8, n: u64, width: u16) -> Result<Option<Vec<u8>>, LogError> {
        let size = self.size();
        let Some(first) = tile_start(n, width, hashes_in_level(size, level)) else {
            return Ok(None);
        };
        let tile = read_hashes(&self.0.disk, level, first, u64::from(width))?;
        let above = level.saturating_add(1);
        if u64::from(width) == TILE_WIDTH
            && n < hashes_in_level(size, above)
            && subtree_root(&tile) != read_hashes(&self.0.disk, above, n, 1)?.first().copied()
        {
            let file = TILES[usize::from(level)];
            return Err(corrupt(file, first, "a tile does not hash to its parent"));
        }
        Ok(Some(tile.iter().flat_map(|hash| hash.0).collect()))
    }

    /// Returns a C2SP entry bundle: `width` entries starting at `256 n`, each prefixed with its
    /// length in two big-endian bytes. Returns `None` unless `width` is 1 to 256 and all exist.
    pub fn entry_bundle(&self, n: u64, width: u16) -> Result<Option<Vec<u8>>, LogError> {
        let Some(first) = tile_start(n, width, self.size()) else { return Ok(None) };
        let mut bundle = Vec::new();
        for index in first..first + u64::from(width) {
            let entry = self.entry_bytes(index)?;
            bundle.extend_from_slice(&u16::try_from(entry.len()).unwrap_or(0).to_be_bytes());
            bundle.extend_from_slice(&entry);
        }
        Ok(Some(bundle))
    }

    /// Returns the oldest stored certificate whose head covers an entry.
    pub fn certificate_covering(
        &self,
        index: Index,
    ) -> Result<Option<StableCertificate>, LogError> {
        self.first_certificate(|row| row.size > index.0)
    }

    /// Returns the oldest stored certificate for `slot` or a later slot.
    pub fn certificate_from(&self, slot: Slot) -> Result<Option<StableCertificate>, LogError> {
        self.first_certificate(|row| row.slot >= slot.0)
    }

    /// Returns the newest stored certificate. Its head may be ahead of the log.
    pub fn newest_certificate(&self) -> Result<Option<StableCertificate>, LogError> {
        match self.0.certificates.load(Ordering::Acquire) {
            0 => Ok(None),
            count => self.certificate(count - 1).map(Some),
        }
    }

    /// Returns the newest stored certificate whose head is within the log. Newer ones exist if the
    /// log has lost its tail.
    pub fn certificate_within(&self) -> Result<Option<StableCertificate>, LogError> {
        self.certificate_up_to(self.size())
    }

    /// Returns the newest stored certificate whose head has at most `size` entries.
    pub fn certificate_up_to(&self, size: u64) -> Result<Option<StableCertificate>, LogError> {
        let ahead = self.first_number(|row| row.size > size)?;
        let newest = ahead.checked_sub(1).and_then(|newest| self.0.pruned().kept_up_to(newest));
        newest.map(|number| self.certificate(number)).transpose()
    }

    /// Reads and checks every entry, exchange, hash and certificate. This is slow.
    pub fn verify(&self) -> Result<(), LogError> {
        self.read_all(|_| {})
    }

    /// Checks everything like [`Self::verify`], and returns all items.
    pub fn verified_items(&self) -> Result<Vec<LogItem>, LogError> {
        let mut items = Vec::with_capacity(usize::try_from(self.size()).unwrap_or(0));
        self.read_all(|item| items.push(item))?;
        Ok(items)
    }

    fn read_all(&self, mut visit: impl FnMut(LogItem)) -> Result<(), LogError> {
        let mut frontier = Frontier::new();
        let mut items = self.items(Index(0))?;
        let disk = &self.0.disk;
        let mut files =
            [ENTRY_ENDS, EXCHANGE_ENDS].map(|it| (it, BufferedReader::new(disk, it, 0)));
        while let Some(item) = items.next() {
            let index = items.next - 1;
            let size = items.size;
            visit(item?);
            frontier.push(items.leaf);
            for ((file, ends), found) in files.iter_mut().zip(items.ends) {
                let end = ends.take(END_BYTES as usize)?.map(|end| u64_at(end, 0));
                // The end offset of a pruned exchange is never used.
                let is_pruned = *file == EXCHANGE_ENDS && index < items.pruned.below;
                if end != Some(found) && !is_pruned {
                    return Err(corrupt(file, index, "its offsets are invalid"));
                }
            }
            // Check the higher levels at the end of each tile, and at the end of the log.
            if (index + 1) % TILE_WIDTH == 0 || index + 1 == size {
                let root = range_root(disk, 0, index + 1)?;
                if root != frontier.root() {
                    // Earlier checks covered all subtrees but the last, which is the smallest.
                    let file = TILES[(index + 1).trailing_zeros() as usize / 8];
                    return Err(corrupt(file, index, "the tile levels do not match"));
                }
            }
        }
        let count = self.0.certificates.load(Ordering::Acquire);
        let mut number = 0;
        while let Some(kept) = Some(self.0.pruned().kept_from(number)).filter(|it| *it < count) {
            self.certificate(kept)?;
            number = kept + 1;
        }
        Ok(())
    }

    fn read_record(
        &self,
        file: &'static str,
        record: u64,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<u8>, LogError> {
        let length = end
            .checked_sub(start)
            .and_then(|length| usize::try_from(length).ok())
            .filter(|length| *length <= bytes_max)
            .ok_or_else(|| corrupt(file, record, "its offsets are invalid"))?;
        read_exactly(&self.0.disk, file, start, length)?
            .ok_or_else(|| corrupt(file, record, "the file ends before the record does"))
    }

    /// Reads an entry and checks it against its leaf hash. `index` must be within the log.
    pub(super) fn entry_bytes(&self, index: u64) -> Result<Vec<u8>, LogError> {
        let (start, end) = record_range(&self.0.disk, ENTRY_ENDS, index)?;
        let mut bytes = self.read_record(ENTRIES, index, start, end, 2 + ENTRY_BYTES_MAX)?;
        let length = match bytes.get(..2) {
            Some(length) => u16::from_be_bytes([length[0], length[1]]),
            None => return Err(corrupt(ENTRIES, index, "its offsets are invalid")),
        };
        bytes.drain(..2);
        if usize::from(length) != bytes.len() {
            return Err(corrupt(ENTRIES, index, "its length is wrong"));
        }
        if read_leaf(&self.0.disk, index)? != leaf_hash(&bytes) {
            return Err(corrupt(ENTRIES, index, "the entry does not match its leaf hash"));
        }
        Ok(bytes)
    }

    /// Returns the first kept certificate that matches.
    fn first_certificate(
        &self,
        is_match: impl Fn(&IndexRow) -> bool,
    ) -> Result<Option<StableCertificate>, LogError> {
        let count = self.0.certificates.load(Ordering::Acquire);
        let number = self.first_number(is_match)?;
        if number >= count {
            return Ok(None);
        }
        let kept = self.0.pruned().kept_from(number);
        match self.certificate(kept) {
            // It may have been pruned meanwhile.
            Err(_) if self.0.pruned().kept_from(number) != kept => {
                self.certificate(self.0.pruned().kept_from(number)).map(Some)
            }
            read => read.map(Some),
        }
    }

    /// Counts the certificates whose head is smaller than `size`. The newest is never counted.
    pub(super) fn certificates_before(&self, size: u64) -> Result<u64, LogError> {
        let count = self.0.certificates.load(Ordering::Acquire);
        Ok(self.first_number(|row| row.size >= size)?.min(count.saturating_sub(1)))
    }

    /// Returns the number of the first matching certificate, or the count if none matches. Binary
    /// search works because sizes and slots ascend.
    fn first_number(&self, is_match: impl Fn(&IndexRow) -> bool) -> Result<u64, LogError> {
        let count = self.0.certificates.load(Ordering::Acquire);
        first_match(0, count, |number| Ok(is_match(&read_index_row(&self.0.disk, number)?)))
    }

    fn certificate(&self, number: u64) -> Result<StableCertificate, LogError> {
        let start = certificate_start(&self.0.disk, number)?;
        let row = read_index_row(&self.0.disk, number)?;
        let bytes_max = EXCHANGE_BYTES_MAX + FRAME_BYTES;
        let frame = self.read_record(CERTIFICATES, number, start, row.end, bytes_max)?;
        frame_payload(&frame, number, b"")
            .and_then(|payload| StableCertificate::from_wire(payload, EXCHANGE_BYTES_MAX).ok())
            .filter(|found| (found.head.size, found.slot().0) == (row.size, row.slot))
            .ok_or_else(|| corrupt(CERTIFICATES, number, "the checksum or the index is wrong"))
    }
}

/// The iterator of [`LogReader::items`].
pub struct LogItems<'r, D> {
    shared: &'r Shared<D>,
    pruned: PrunedPrefix,
    next: u64,
    size: u64,
    entries: BufferedReader<'r, D>,
    exchanges: BufferedReader<'r, D>,
    leaves: BufferedReader<'r, D>,
    /// The last item's leaf hash.
    leaf: Digest,
    /// The end offsets of the last item's entry and exchange.
    ends: [u64; 2],
}

impl<D: Disk> LogItems<'_, D> {
    /// Passes over the next item if it has a whole exchange whose stored bytes are not wanted. It
    /// checks only their checksum, and decodes nothing. Returns whether it has.
    pub fn skip_unless(&mut self, is_wanted: impl FnOnce(&[u8]) -> bool) -> Result<bool, LogError> {
        let index = self.next;
        if index >= self.size || index < self.pruned.below {
            return Ok(false);
        }
        // Reading the item names any damage.
        let Some(&[high, low]) = self.entries.peek(2)? else { return Ok(false) };
        let length = 2 + usize::from(u16::from_be_bytes([high, low]));
        let (Some(entry), Some(frame), Some(leaf)) = (
            self.entries.peek(length)?,
            self.exchanges.peek_frame(EXCHANGE_BYTES_MAX)?,
            self.leaves.peek(Digest::SIZE)?.and_then(<[u8]>::first_chunk),
        ) else {
            return Ok(false);
        };
        if is_wanted(frame)
            || !frame_payload(frame, index, &entry[2..]).is_some_and(bodies::is_whole)
        {
            return Ok(false);
        }
        self.leaf = Digest(*leaf);
        let frame_length = frame.len();
        self.entries.take(length)?;
        self.exchanges.take(frame_length)?;
        self.leaves.take(Digest::SIZE)?;
        self.ends = [self.ends[0] + length as u64, self.ends[1] + frame_length as u64];
        self.next += 1;
        Ok(true)
    }

    /// Returns the leaf hash of the last item that was read or passed over.
    #[must_use]
    pub fn leaf(&self) -> Digest {
        self.leaf
    }

    fn read(&mut self, index: u64) -> Result<LogItem, LogError> {
        let too_short = |file| corrupt(file, index, "the file ends before the record does");
        let length = self.entries.peek(2)?.ok_or_else(|| too_short(ENTRIES))?;
        let length = 2 + usize::from(u16::from_be_bytes([length[0], length[1]]));
        let entry = &self.entries.take(length)?.ok_or_else(|| too_short(ENTRIES))?[2..];
        let leaf = self.leaves.take(Digest::SIZE)?.ok_or_else(|| too_short(TILES[0]))?;
        self.leaf = leaf_hash(entry);
        if leaf != self.leaf.0 {
            return Err(corrupt(ENTRIES, index, "the entry does not match its leaf hash"));
        }
        let text = std::str::from_utf8(entry);
        let text = text.map_err(|_| corrupt(ENTRIES, index, "the entry is not UTF-8"))?.to_owned();
        self.ends[0] += length as u64;
        if index >= self.pruned.below {
            match self.kept_item(index, &text) {
                Err(_) if index < self.shared.pruned().below => {
                    // It was pruned meanwhile.
                    self.pruned = self.shared.pruned();
                    self.ends[1] = self.pruned.start;
                    self.exchanges =
                        BufferedReader::new(&self.shared.disk, EXCHANGES, self.pruned.start);
                }
                read => return read,
            }
        }
        Ok(self.pruned.item(index, text))
    }

    fn kept_item(&mut self, index: u64, entry: &str) -> Result<LogItem, LogError> {
        let frame = self.exchanges.take_frame(EXCHANGE_BYTES_MAX)?;
        let frame = frame
            .ok_or_else(|| corrupt(EXCHANGES, index, "the file ends before the record does"))?;
        self.ends[1] += frame.len() as u64;
        let payload = checked_payload(index, entry.as_bytes(), frame)?;
        bodies::decode(&self.shared.disk, index, entry, payload)
    }
}

impl<D: Disk> Iterator for LogItems<'_, D> {
    type Item = Result<LogItem, LogError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.next >= self.size {
            return None;
        }
        let item = self.read(self.next);
        self.next = if item.is_ok() { self.next + 1 } else { self.size };
        Some(item)
    }
}

/// Checks an exchange's frame against its entry.
fn checked_payload<'a>(index: u64, entry: &[u8], frame: &'a [u8]) -> Result<&'a [u8], LogError> {
    frame_payload(frame, index, entry)
        .ok_or_else(|| corrupt(EXCHANGES, index, "the checksum is wrong"))
}

/// Finds the first match in `low..high` by binary search. Returns `high` if there is none.
pub fn first_match<E>(
    mut low: u64,
    mut high: u64,
    is_match: impl Fn(u64) -> Result<bool, E>,
) -> Result<u64, E> {
    while low < high {
        let middle = low + (high - low) / 2;
        (low, high) = if is_match(middle)? { (low, middle) } else { (middle + 1, high) };
    }
    Ok(low)
}

/// A row of the certificate index.
pub(super) struct IndexRow {
    pub(super) size: u64,
    pub(super) slot: u64,
    pub(super) end: u64,
}

pub(super) fn read_index_row<D: Disk>(disk: &D, number: u64) -> Result<IndexRow, LogError> {
    let file = CERTIFICATE_INDEX;
    let offset = number * INDEX_ROW_BYTES;
    let row = read_array::<{ INDEX_ROW_BYTES as usize }>(disk, file, offset)?
        .ok_or_else(|| corrupt(file, number, "the file is too short"))?;
    Ok(IndexRow { size: u64_at(&row, 0), slot: u64_at(&row, 8), end: u64_at(&row, 16) })
}

/// Returns the offset of a certificate's frame.
pub(super) fn certificate_start<D: Disk>(disk: &D, number: u64) -> Result<u64, LogError> {
    let Some(previous) = number.checked_sub(1) else { return Ok(HEADER_BYTES as u64) };
    Ok(read_index_row(disk, previous)?.end)
}

/// Returns the end offsets of the first `size` entries and of their exchanges.
pub(super) fn record_ends<D: Disk>(disk: &D, size: u64) -> Result<(u64, u64), LogError> {
    let header = HEADER_BYTES as u64;
    let Some(last) = size.checked_sub(1) else { return Ok((header, header)) };
    Ok((record_range(disk, ENTRY_ENDS, last)?.1, record_range(disk, EXCHANGE_ENDS, last)?.1))
}

/// Reads the start and end offset of a record from an `-ends` file.
pub(super) fn record_range<D: Disk>(
    disk: &D,
    file: &'static str,
    index: u64,
) -> Result<(u64, u64), LogError> {
    let too_short = || corrupt(file, index, "the file is too short");
    let Some(previous) = index.checked_sub(1) else {
        let end = read_array::<{ END_BYTES as usize }>(disk, file, 0)?.ok_or_else(too_short)?;
        return Ok((HEADER_BYTES as u64, u64_at(&end, 0)));
    };
    let ends = read_array::<{ 2 * END_BYTES as usize }>(disk, file, previous * END_BYTES)?
        .ok_or_else(too_short)?;
    Ok((u64_at(&ends, 0), u64_at(&ends, 8)))
}

pub(super) fn corrupt(file: &'static str, record: u64, reason: &'static str) -> LogError {
    LogError::Corrupt { file, record, reason }
}

/// Returns the index of a tile's first hash or entry, if the whole tile is available.
fn tile_start(n: u64, width: u16, available: u64) -> Option<u64> {
    let first = n.checked_mul(TILE_WIDTH)?;
    let end = first.checked_add(u64::from(width))?;
    ((1..=256).contains(&width) && end <= available).then_some(first)
}

fn read_leaf<D: Disk>(disk: &D, index: u64) -> Result<Digest, LogError> {
    let file = TILES[0];
    let hash = match read_array(disk, file, index * HASH_BYTES) {
        Err(DiskError::Missing { .. }) => None,
        read => read?,
    };
    hash.map(Digest).ok_or_else(|| corrupt(file, index, "the file is too short"))
}

/// Reads consecutive hashes of a level.
pub(super) fn read_hashes<D: Disk>(
    disk: &D,
    level: u8,
    first: u64,
    count: u64,
) -> Result<Vec<Digest>, LogError> {
    if count == 0 {
        return Ok(Vec::new());
    }
    let Some(file) = TILES.get(usize::from(level)) else {
        return Ok(Vec::new());
    };
    let length = usize::try_from(count * HASH_BYTES).unwrap_or(usize::MAX);
    let bytes = match read_exactly(disk, file, first * HASH_BYTES, length) {
        Err(DiskError::Missing { .. }) => None,
        read => read?,
    };
    let bytes = bytes.ok_or_else(|| corrupt(file, first, "the file is too short"))?;
    let (hashes, _) = bytes.as_chunks::<{ Digest::SIZE }>();
    Ok(hashes.iter().copied().map(Digest).collect())
}

/// Returns the largest power of two below `count` (at least 2), where RFC 6962 splits a tree.
fn split_point(count: u64) -> u64 {
    1 << (63 - (count - 1).leading_zeros())
}

/// Returns the root over the leaves `low..high`. The range must be a subtree in RFC 6962: it starts
/// at a multiple of its size rounded up to a power of two.
fn range_root<D: Disk>(disk: &D, low: u64, high: u64) -> Result<Digest, LogError> {
    let mut roots = subtree_roots(disk, low, high)?.into_iter().rev();
    let smallest = roots.next().unwrap_or_else(empty_root);
    Ok(roots.fold(smallest, |right, left| node_hash(&left, &right)))
}

/// Returns the roots of the complete subtrees in `low..high`: at most one per height, largest
/// first.
pub(super) fn subtree_roots<D: Disk>(
    disk: &D,
    low: u64,
    high: u64,
) -> Result<Vec<Digest>, LogError> {
    let mut roots = Vec::new();
    let mut start = low;
    for height in (0..64).rev() {
        let leaves = 1_u64 << height;
        if (high - low) & leaves != 0 {
            roots.push(read_node(disk, height, start >> height)?);
            start += leaves;
        }
    }
    Ok(roots)
}

/// Returns the root of the `k`-th complete subtree of 2^height leaves. Reads at most 128 hashes.
fn read_node<D: Disk>(disk: &D, height: u32, k: u64) -> Result<Digest, LogError> {
    let level = u8::try_from(height / 8).unwrap_or(0);
    let height_in_tile = height % 8;
    let row = read_hashes(disk, level, k << height_in_tile, 1 << height_in_tile)?;
    subtree_root(&row).ok_or_else(|| corrupt(ANY_TILES, k << height, "hashes are missing"))
}
