//! At most once: which requests layer 2 has executed, within a [`KeyWindow`] of positions.
//!
//! Base layer, sequencer and standby have the same table, since all of them decide by it.

mod signed;

pub use signed::SignedKey;

use crate::record::RequestId;
use bytes::Bytes;
use quorate_proof::Policy;
use quorate_replica::replay::StatedBounds;
use quorate_types::UnixMillis;
use signed::SignedKeys;
use std::collections::{HashMap, VecDeque};

/// How many requests a chain remembers.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct KeyWindow {
    /// For how many positions a request is remembered at least.
    reach: u64,
    /// The most signed requests that are remembered until their signatures expire.
    signed_max: usize,
}

impl KeyWindow {
    /// That of a chain whose policy names none.
    pub const MAX: Self = Self { reach: 1 << 18, signed_max: 1 << 21 };

    /// A window of at most these sizes.
    #[must_use]
    pub fn new(reach: u64, signed_max: usize) -> Self {
        let Self { reach: reach_max, signed_max: signed_limit } = Self::MAX;
        Self { reach: reach.clamp(1, reach_max), signed_max: signed_max.clamp(1, signed_limit) }
    }

    /// That of the chain with this policy.
    #[must_use]
    pub fn of(policy: &Policy) -> Self {
        let stated = StatedBounds::parse(policy.text());
        stated.map_or(Self::MAX, |bounds| Self::new(bounds.window, bounds.signed_max))
    }

    /// Positions of one stored block. The table forgets whole blocks.
    pub(crate) fn block_size(self) -> u64 {
        (self.reach / 4).clamp(1, 256)
    }

    /// The first position that is remembered when so many are filled.
    pub(crate) fn first_at(self, next: u64) -> u64 {
        next.saturating_sub(self.reach) / self.block_size() * self.block_size()
    }
}

impl Default for KeyWindow {
    fn default() -> Self {
        Self::MAX
    }
}

/// Bytes of one place in a block.
const ENTRY_BYTES: usize = 32;

/// What is remembered of a place; zeros where nothing was executed under a key.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct KeyEntry {
    /// The request's name.
    pub id: RequestId,
    /// What it asked.
    pub fingerprint: RequestId,
}

/// The table, in order of places.
#[derive(Clone, Debug, Default)]
pub struct KeyTable {
    window: KeyWindow,
    /// The place of the first.
    first: u64,
    entries: VecDeque<KeyEntry>,
    positions: HashMap<RequestId, u64>,
    /// What stood before the first, where places may be taken back: it then counts again.
    forgotten: Option<VecDeque<KeyEntry>>,
    /// Empty in version 1 of the layer.
    pub(crate) signed: SignedKeys,
}

impl KeyTable {
    /// An empty table in front of a block.
    #[must_use]
    pub fn starting_at(window: KeyWindow, block: u64) -> Self {
        Self { window, first: block * window.block_size(), ..Self::default() }
    }

    /// How many requests it remembers.
    #[must_use]
    pub fn window(&self) -> KeyWindow {
        self.window
    }

    /// From now on it can be taken back as far as this place, and no further.
    pub fn allow_rewind_to(&mut self, next: u64) {
        let needed = self.first.saturating_sub(self.window.first_at(next));
        let needed = usize::try_from(needed).unwrap_or(usize::MAX);
        let forgotten = self.forgotten.get_or_insert_default();
        forgotten.drain(..forgotten.len().saturating_sub(needed));
    }

    /// The first place that is remembered, or can be again.
    fn oldest(&self) -> u64 {
        self.first - self.forgotten.as_ref().map_or(0, |entries| entries.len() as u64)
    }

    /// The place behind the last.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    /// Where a request was executed and what it asked, as a record of this time finds it.
    #[must_use]
    pub fn find(&self, id: &RequestId, time: UnixMillis) -> Option<(u64, RequestId)> {
        self.lookup(id).or_else(|| self.signed.lookup(id, time))
    }

    /// Whether a further signed request of this time could not be remembered.
    #[must_use]
    pub fn is_full(&self, time: UnixMillis) -> bool {
        self.signed.has_at_least(self.window.signed_max, time)
    }

    /// Whether what was executed at a position is still within the window.
    #[must_use]
    pub fn remembers(&self, position: u64) -> bool {
        position >= self.first
    }

    fn lookup(&self, id: &RequestId) -> Option<(u64, RequestId)> {
        let position = *self.positions.get(id)?;
        Some((position, self.get(position)?.fingerprint))
    }

    /// What stands at a place.
    #[must_use]
    pub fn get(&self, position: u64) -> Option<&KeyEntry> {
        let (part, first) = match position < self.first {
            true => (self.forgotten.as_ref()?, self.oldest()),
            false => (&self.entries, self.first),
        };
        part.get(usize::try_from(position.checked_sub(first)?).ok()?)
    }

    /// Adds the next place, and forgets the oldest block once nothing needs it.
    pub fn push(&mut self, entry: KeyEntry) {
        if entry.id != RequestId::default() {
            self.positions.insert(entry.id, self.next());
        }
        self.entries.push_back(entry);
        if self.next() - self.first >= self.window.reach + self.window.block_size() {
            for _ in 0..self.window.block_size() {
                let position = self.first;
                self.first += 1;
                if let Some(old) = self.entries.pop_front() {
                    self.forget(&old.id, position);
                    if let Some(forgotten) = &mut self.forgotten {
                        forgotten.push_back(old);
                    }
                }
            }
        }
    }

    /// Takes back everything from a place on.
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

    fn forget(&mut self, id: &RequestId, position: u64) {
        if self.positions.get(id) == Some(&position) {
            self.positions.remove(id);
        }
    }

    /// The first block that is remembered.
    #[must_use]
    pub fn first_block(&self) -> u64 {
        self.oldest() / self.window.block_size()
    }

    /// A block, as it is stored.
    #[must_use]
    pub fn block(&self, number: u64) -> Bytes {
        let mut bytes = Vec::with_capacity(ENTRY_BYTES * 256);
        let size = self.window.block_size();
        for entry in (number * size..(number + 1) * size).map_while(|position| self.get(position)) {
            bytes.extend_from_slice(&entry.id.0);
            bytes.extend_from_slice(&entry.fingerprint.0);
        }
        bytes.into()
    }

    /// Reads the next block.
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
