//! One file's bytes: those that a process reads, and those that survive a crash.

use super::SplitMix64;
use std::{ops::Range, sync::Arc};

/// The unit that a torn write loses or keeps.
pub(super) const SECTOR_BYTES: usize = 512;

#[derive(Clone, Debug, Default)]
pub(super) struct FileData {
    pub(super) bytes: Arc<Vec<u8>>,
    /// The length of the prefix that survives a power loss.
    pub(super) synced: usize,
    /// The durable bytes from before an unsynced truncation or hole.
    last_durable: Option<Arc<Vec<u8>>>,
    /// Ranges that no sync can make durable. They stay readable until the next crash.
    dropped: Vec<Range<usize>>,
}

impl FileData {
    /// Creates a file whose bytes are all durable.
    pub(super) fn durable(bytes: Vec<u8>) -> Self {
        let synced = bytes.len();
        Self { bytes: Arc::new(bytes), synced, ..Self::default() }
    }

    pub(super) fn append(&mut self, bytes: &[u8]) {
        Arc::make_mut(&mut self.bytes).extend_from_slice(bytes);
    }

    /// Appends bytes that are lost: at the next crash if `readable`, and otherwise immediately.
    pub(super) fn append_lost(&mut self, bytes: &[u8], readable: bool) {
        let start = self.bytes.len();
        match readable {
            true => {
                self.append(bytes);
                self.dropped.push(start..self.bytes.len());
            }
            false => Arc::make_mut(&mut self.bytes).resize(start + bytes.len(), 0),
        }
    }

    /// Applies a misdirected write. Bytes beyond the file's end are dropped.
    pub(super) fn overwrite(&mut self, offset: usize, bytes: &[u8]) {
        let end = self.bytes.len().min(offset.saturating_add(bytes.len()));
        if offset < end {
            Arc::make_mut(&mut self.bytes)[offset..end].copy_from_slice(&bytes[..end - offset]);
        }
    }

    /// Flips a bit. Does nothing beyond the file's end.
    pub(super) fn flip(&mut self, byte: usize, bit: u8) {
        if let Some(byte) = Arc::make_mut(&mut self.bytes).get_mut(byte) {
            *byte ^= 1 << (bit % 8);
        }
    }

    pub(super) fn sync(&mut self) {
        self.synced = self.bytes.len();
        self.last_durable = None;
    }

    /// Models a failed sync: the kernel marks the bytes as clean without writing them.
    pub(super) fn drop_unsynced(&mut self) {
        if self.synced < self.bytes.len() {
            self.dropped.push(self.synced..self.bytes.len());
        }
        self.sync();
    }

    pub(super) fn truncate(&mut self, length: usize) {
        if length >= self.bytes.len() {
            return;
        }
        self.keep_durable(length);
        Arc::make_mut(&mut self.bytes).truncate(length);
        self.synced = self.synced.min(length);
        self.dropped.retain_mut(|range| {
            range.end = range.end.min(length);
            range.start < range.end
        });
    }

    /// Zeroes a range, and returns its length within the file.
    pub(super) fn punch_hole(&mut self, from: usize, to: usize) -> usize {
        let to = to.min(self.bytes.len());
        if from >= to {
            return 0;
        }
        self.keep_durable(from);
        Arc::make_mut(&mut self.bytes)[from..to].fill(0);
        to - from
    }

    /// Saves the durable bytes before an unsynced change at the offset `changed`.
    fn keep_durable(&mut self, changed: usize) {
        if changed < self.synced && self.last_durable.is_none() {
            let mut durable = Arc::clone(&self.bytes);
            if self.synced < durable.len() {
                Arc::make_mut(&mut durable).truncate(self.synced);
            }
            self.last_durable = Some(durable);
        }
    }

    /// Returns the bytes that survive a power loss.
    pub(super) fn crash(&self, rng: &mut SplitMix64) -> Self {
        let mut bytes = match &self.last_durable {
            Some(last_durable) if rng.below(2) == 0 => Arc::clone(last_durable),
            _ => self.tear(rng),
        };
        for range in self.dropped.iter().rev() {
            let end = range.end.min(bytes.len());
            if range.start >= end {
                continue;
            }
            // The new length may have reached the disk although the bytes did not.
            match end == bytes.len() && rng.below(2) == 0 {
                true => Arc::make_mut(&mut bytes).truncate(range.start),
                false => Arc::make_mut(&mut bytes)[range.start..end].fill(0),
            }
        }
        Self { synced: bytes.len(), bytes, ..Self::default() }
    }

    /// Returns whether the result of [`Self::crash`] differs from the bytes that a process read.
    pub(super) fn differs(&self, survivor: &Self) -> bool {
        !Arc::ptr_eq(&self.bytes, &survivor.bytes) && self.bytes != survivor.bytes
    }

    fn tear(&self, rng: &mut SplitMix64) -> Arc<Vec<u8>> {
        let unsynced = self.bytes.len() - self.synced;
        let mut bytes = Arc::clone(&self.bytes);
        if unsynced == 0 {
            return bytes;
        }
        match rng.below(8) {
            0 => {}
            1 => Arc::make_mut(&mut bytes).truncate(self.synced),
            2 | 3 => Arc::make_mut(&mut bytes).truncate(self.synced + rng.below(unsynced)),
            kind => {
                let torn = Arc::make_mut(&mut bytes);
                torn.truncate(self.synced + rng.below(unsynced + 1));
                let stale = Arc::clone(&self.bytes);
                for (n, sector) in torn.chunks_mut(SECTOR_BYTES).enumerate() {
                    let from = self.synced.saturating_sub(n * SECTOR_BYTES);
                    if from < sector.len() && rng.below(2) == 0 {
                        match kind {
                            4 | 5 => sector[from..].fill(0),
                            6 => fill_with_garbage(&mut sector[from..], rng),
                            _ => fill_with_stale_bytes(&mut sector[from..], &stale, rng),
                        }
                    }
                }
            }
        }
        bytes
    }
}

fn fill_with_garbage(bytes: &mut [u8], rng: &mut SplitMix64) {
    for chunk in bytes.chunks_mut(8) {
        let random = rng.next().to_le_bytes();
        chunk.copy_from_slice(&random[..chunk.len()]);
    }
}

/// Fills a sector with bytes from elsewhere in the same file, like an older version of it.
fn fill_with_stale_bytes(bytes: &mut [u8], file: &[u8], rng: &mut SplitMix64) {
    let from = rng.below(file.len().saturating_sub(bytes.len()) + 1);
    if let Some(stale) = file.get(from..from + bytes.len()) {
        bytes.copy_from_slice(stale);
    }
}
