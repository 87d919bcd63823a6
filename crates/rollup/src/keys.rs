//! At-most-once execution: the idempotency keys of the requests within a [`KeyWindow`].
//!
//! The replicas, the leader and the standby hold the same table, because it determines answers.

mod signed;

pub use signed::SignedKey;

use crate::record::RequestId;
use bytes::Bytes;
use quorate_proof::Policy;
use quorate_replica::replay::StatedBounds;
use quorate_types::UnixMillis;
use signed::SignedKeys;
use std::collections::{HashMap, VecDeque};

/// The limits on how many requests a chain remembers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct KeyWindow {
    /// The minimum number of positions for which a key is remembered.
    reach: u64,
    /// The most signed requests that are remembered until their signatures expire.
    signed_max: usize,
}

impl KeyWindow {
    /// The window of a chain whose policy states none.
    pub const MAX: Self = Self { reach: 1 << 18, signed_max: 1 << 21 };

    /// Returns the window that a policy states, with both sizes clamped to their limits.
    pub fn of(policy: &Policy) -> Self {
        StatedBounds::parse(policy.text()).map_or(Self::MAX, |stated| Self {
            reach: stated.window.clamp(1, Self::MAX.reach),
            signed_max: stated.signed_max.clamp(1, Self::MAX.signed_max),
        })
    }

    /// The number of positions in one stored block. The table forgets whole blocks.
    pub(crate) fn block_size(self) -> u64 {
        (self.reach / 4).clamp(1, 256)
    }

    /// Returns the first position that is remembered once the positions before `next` are filled.
    pub(crate) fn first_at(self, next: u64) -> u64 {
        next.saturating_sub(self.reach) / self.block_size() * self.block_size()
    }
}

impl Default for KeyWindow {
    fn default() -> Self {
        Self::MAX
    }
}

/// The size of one stored [`KeyEntry`].
const ENTRY_BYTES: usize = 32;

/// The request at one position. All zeros if nothing was executed there.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct KeyEntry {
    /// The request's id.
    pub id: RequestId,
    /// The request's fingerprint.
    pub fingerprint: RequestId,
}

/// The executed requests, by position.
#[derive(Clone, Debug, Default)]
pub struct KeyTable {
    pub(crate) window: KeyWindow,
    /// The position of the first entry.
    first: u64,
    entries: VecDeque<KeyEntry>,
    positions: HashMap<RequestId, u64>,
    /// The entries before `first`, which a rewind restores. `None` if the table never rewinds.
    forgotten: Option<VecDeque<KeyEntry>>,
    /// Empty in version 1 of the layer.
    pub(crate) signed: SignedKeys,
}

impl KeyTable {
    /// Creates an empty table that starts at a block.
    pub fn starting_at(window: KeyWindow, block: u64) -> Self {
        Self { window, first: block * window.block_size(), ..Self::default() }
    }

    /// Keeps as many forgotten entries as a rewind to `next` needs, and no more.
    pub fn allow_rewind_to(&mut self, next: u64) {
        let needed = self.first.saturating_sub(self.window.first_at(next));
        let needed = usize::try_from(needed).unwrap_or(usize::MAX);
        let forgotten = self.forgotten.get_or_insert_default();
        forgotten.drain(..forgotten.len().saturating_sub(needed));
    }

    /// The first position that is remembered, or that a rewind can restore.
    fn oldest(&self) -> u64 {
        self.first - self.forgotten.as_ref().map_or(0, |entries| entries.len() as u64)
    }

    /// The position after the last entry.
    pub fn next(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Returns a request's position and fingerprint, if it is remembered at `time`.
    pub fn find(&self, id: &RequestId, time: UnixMillis) -> Option<(u64, RequestId)> {
        self.lookup(id).or_else(|| self.signed.lookup(id, time))
    }

    /// Whether the table has no room for another signed request at `time`.
    pub fn is_full(&self, time: UnixMillis) -> bool {
        self.signed.has_at_least(self.window.signed_max, time)
    }

    /// Whether a position is still within the window.
    pub fn remembers(&self, position: u64) -> bool {
        position >= self.first
    }

    fn lookup(&self, id: &RequestId) -> Option<(u64, RequestId)> {
        let position = *self.positions.get(id)?;
        Some((position, self.get(position)?.fingerprint))
    }

    /// Returns the entry at a position.
    pub fn get(&self, position: u64) -> Option<&KeyEntry> {
        let (part, first) = match position < self.first {
            true => (self.forgotten.as_ref()?, self.oldest()),
            false => (&self.entries, self.first),
        };
        part.get(usize::try_from(position.checked_sub(first)?).ok()?)
    }

    /// Appends an entry, and forgets the oldest block once it has left the window.
    pub fn push(&mut self, entry: KeyEntry) {
        if entry.id != RequestId::default() {
            self.positions.insert(entry.id, self.next());
        }
        self.entries.push_back(entry);
        if self.next() - self.first >= self.window.reach + self.window.block_size() {
            for _ in 0..self.window.block_size() {
                let Some(old) = self.entries.pop_front() else { break };
                if self.positions.get(&old.id) == Some(&self.first) {
                    self.positions.remove(&old.id);
                }
                self.first += 1;
                if let Some(forgotten) = &mut self.forgotten {
                    forgotten.push_back(old);
                }
            }
        }
    }

    /// Removes the entries at `next` and later.
    pub fn rewind(&mut self, next: u64) {
        self.signed.rewind(next);
        while self.first > self.window.first_at(next)
            && let Some(old) = self.forgotten.as_mut().and_then(VecDeque::pop_back)
        {
            self.first -= 1;
            self.entries.push_front(old);
        }
        self.entries
            .truncate(usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX));
        let ids = self.entries.iter().map(|entry| entry.id).zip(self.first..);
        self.positions = ids.filter(|(id, _)| *id != RequestId::default()).collect();
    }

    /// The number of the oldest block that the table holds.
    pub fn first_block(&self) -> u64 {
        self.oldest() / self.window.block_size()
    }

    /// Encodes a block for storage.
    pub fn block(&self, number: u64) -> Bytes {
        let mut bytes = Vec::with_capacity(ENTRY_BYTES * 256);
        let size = self.window.block_size();
        for entry in (number * size..(number + 1) * size).map_while(|position| self.get(position)) {
            bytes.extend_from_slice(&entry.id.0);
            bytes.extend_from_slice(&entry.fingerprint.0);
        }
        bytes.into()
    }

    /// Appends a stored block.
    pub fn load(&mut self, block: &[u8]) {
        for entry in block.chunks_exact(ENTRY_BYTES) {
            let part = |from: usize| RequestId(std::array::from_fn(|index| entry[from + index]));
            self.push(KeyEntry { id: part(0), fingerprint: part(16) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REACH: u64 = 1 << 18;
    const BLOCK: u64 = 256;

    fn entry(number: u64) -> KeyEntry {
        let mut id = RequestId::default();
        id.0[..8].copy_from_slice(&(number + 1).to_be_bytes());
        KeyEntry { id, fingerprint: id }
    }

    #[test]
    fn a_key_is_remembered_within_the_window_and_then_forgotten() {
        let mut keys = KeyTable::default();
        (0..REACH + 2 * BLOCK).for_each(|number| keys.push(entry(number)));
        assert_eq!(keys.lookup(&entry(0).id), None);
        let oldest = keys.next() - REACH;
        assert_eq!(keys.lookup(&entry(oldest).id), Some((oldest, entry(oldest).fingerprint)));
        assert!(keys.entries.len() as u64 <= REACH + BLOCK);
    }

    #[test]
    fn a_rewind_restores_forgotten_keys() {
        let mut keys = KeyTable::default();
        keys.allow_rewind_to(0);
        (0..REACH + 3 * BLOCK).for_each(|number| keys.push(entry(number)));
        keys.push(entry(BLOCK));
        keys.allow_rewind_to(REACH + BLOCK);
        assert_eq!((keys.first_block(), keys.get(BLOCK)), (1, Some(&entry(BLOCK))));
        keys.rewind(REACH + BLOCK);
        assert_eq!(keys.lookup(&entry(BLOCK - 1).id), None);
        assert_eq!(keys.lookup(&entry(BLOCK).id), Some((BLOCK, entry(BLOCK).fingerprint)));
    }

    #[test]
    fn loading_the_blocks_restores_the_table() {
        let mut keys = KeyTable::default();
        (0..BLOCK + 7).for_each(|number| keys.push(entry(number)));
        let mut loaded = KeyTable::starting_at(KeyWindow::MAX, 0);
        (0..2).for_each(|number| loaded.load(&keys.block(number)));
        assert_eq!((loaded.next(), &loaded.entries), (keys.next(), &keys.entries));
        assert_eq!(loaded.lookup(&entry(260).id), keys.lookup(&entry(260).id));
    }

    #[test]
    fn a_rewind_removes_later_keys() {
        let mut keys = KeyTable::default();
        (0..10).for_each(|number| keys.push(entry(number)));
        keys.rewind(4);
        assert_eq!((keys.next(), keys.lookup(&entry(4).id)), (4, None));
        assert!(keys.lookup(&entry(3).id).is_some());
    }
}
