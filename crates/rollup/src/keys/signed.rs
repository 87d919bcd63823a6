//! Keys of signed requests, kept while their signatures are valid (rule `signed-keys-kept`).
//!
//! Without them, anybody who saw a signed request could replay it once it has left the key window.
//! No answer depends on when expired keys are dropped, so the base layer drops them at once, and a
//! sequencer only at a checkpoint.
//!
//! # Rule `signed-keys-kept`
//!
//! From layer version 2, a signed request's idempotency key is kept until its signature expires.
//! Otherwise anybody who saw the request could repeat it.

use super::KeyEntry;
use crate::record::RequestId;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::UnixMillis;
use std::{
    collections::{HashMap, VecDeque},
    ops::Range,
};

/// A signed request that was executed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct SignedKey {
    position: u64,
    id: RequestId,
    fingerprint: RequestId,
    /// The last second in which it is remembered. This never decreases from one key to the next.
    until_s: u64,
}

/// The keys, by ascending position.
#[derive(Clone, Debug, Default)]
pub(crate) struct SignedKeys {
    queue: VecDeque<SignedKey>,
    positions: HashMap<RequestId, u64>,
}

impl SignedKeys {
    /// Adds a request whose signature is valid through the second `valid_s`.
    pub(crate) fn push(&mut self, position: u64, entry: KeyEntry, valid_s: u64) {
        let KeyEntry { id, fingerprint } = entry;
        let until_s = self.queue.back().map_or(valid_s, |last| last.until_s.max(valid_s));
        self.load([SignedKey { position, id, fingerprint, until_s }]);
    }

    /// Adds stored keys.
    pub(crate) fn load(&mut self, keys: impl IntoIterator<Item = SignedKey>) {
        for key in keys {
            self.positions.insert(key.id, key.position);
            self.queue.push_back(key);
        }
    }

    /// Returns a request's position and fingerprint, if it is remembered at `time`.
    pub(super) fn lookup(&self, id: &RequestId, time: UnixMillis) -> Option<(u64, RequestId)> {
        let key = self.queue.get(self.index_of(*self.positions.get(id)?))?;
        (key.until_s >= time.seconds()).then_some((key.position, key.fingerprint))
    }

    /// Whether at least `count` keys are remembered at `time`.
    pub(super) fn has_at_least(&self, count: usize, time: UnixMillis) -> bool {
        let oldest = self.queue.len().checked_sub(count).and_then(|index| self.queue.get(index));
        oldest.is_some_and(|key| key.until_s >= time.seconds())
    }

    /// The position of the oldest key.
    pub(crate) fn first_position(&self) -> Option<u64> {
        self.queue.front().map(|key| key.position)
    }

    /// Returns the keys at these positions.
    pub(crate) fn within(&self, positions: Range<u64>) -> Vec<SignedKey> {
        let indexes = self.index_of(positions.start)..self.index_of(positions.end);
        self.queue.range(indexes).copied().collect()
    }

    /// Drops the keys that expired before `time`.
    pub(crate) fn forget_expired(&mut self, time: UnixMillis) {
        while let Some(key) = self.queue.front().filter(|key| key.until_s < time.seconds()) {
            if self.positions.get(&key.id) == Some(&key.position) {
                self.positions.remove(&key.id);
            }
            self.queue.pop_front();
        }
    }

    /// Removes the keys at `next` and later.
    pub(super) fn rewind(&mut self, next: u64) {
        self.queue.truncate(self.index_of(next));
        self.positions = self.queue.iter().map(|key| (key.id, key.position)).collect();
    }

    fn index_of(&self, position: u64) -> usize {
        self.queue.partition_point(|key| key.position < position)
    }
}
