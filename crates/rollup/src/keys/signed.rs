//! Keys of signed requests, kept for as long as their signatures are valid.
//!
//! Without them, anybody who saw a signed request could have it executed again once the window of
//! positions has passed. No answer depends on when expired keys are dropped, so the base layer
//! drops them at once, and a sequencer only at a checkpoint.

use super::Seen;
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
    place: u64,
    id: RequestId,
    asked: RequestId,
    /// The last second in which it is remembered. It never falls from one key to the next.
    until_s: u64,
}

/// The keys, by ascending position.
#[derive(Clone, Debug, Default)]
pub(crate) struct SignedKeys {
    kept: VecDeque<SignedKey>,
    places: HashMap<RequestId, u64>,
}

impl SignedKeys {
    /// Adds a request whose signature is valid through this second.
    pub(crate) fn push(&mut self, place: u64, Seen { id, asked }: Seen, valid_s: u64) {
        let until_s = self.kept.back().map_or(valid_s, |last| last.until_s.max(valid_s));
        self.load([SignedKey { place, id, asked, until_s }]);
    }

    /// Adds keys that were stored.
    pub(crate) fn load(&mut self, keys: impl IntoIterator<Item = SignedKey>) {
        for key in keys {
            self.places.insert(key.id, key.place);
            self.kept.push_back(key);
        }
    }

    /// Where a request was executed and what it asked, if it is remembered at this time.
    pub(super) fn lookup(&self, id: &RequestId, time: UnixMillis) -> Option<(u64, RequestId)> {
        let key = self.kept.get(self.position(*self.places.get(id)?))?;
        (key.until_s >= time.seconds()).then_some((key.place, key.asked))
    }

    /// Whether so many keys, or more, are remembered at this time.
    pub(super) fn has_at_least(&self, count: usize, time: UnixMillis) -> bool {
        let oldest = self.kept.len().checked_sub(count).and_then(|at| self.kept.get(at));
        oldest.is_some_and(|key| key.until_s >= time.seconds())
    }

    /// The position of the oldest key.
    pub(crate) fn first_place(&self) -> Option<u64> {
        self.kept.front().map(|key| key.place)
    }

    /// The keys at these positions.
    pub(crate) fn within(&self, places: Range<u64>) -> Vec<SignedKey> {
        self.kept.range(self.position(places.start)..self.position(places.end)).copied().collect()
    }

    /// Drops the keys that no record from this time on needs.
    pub(crate) fn forget_expired(&mut self, time: UnixMillis) {
        while let Some(key) = self.kept.front().filter(|key| key.until_s < time.seconds()) {
            if self.places.get(&key.id) == Some(&key.place) {
                self.places.remove(&key.id);
            }
            self.kept.pop_front();
        }
    }

    /// Takes back everything from a position on.
    pub(super) fn rewind(&mut self, next: u64) {
        self.kept.truncate(self.position(next));
        self.places = self.kept.iter().map(|key| (key.id, key.place)).collect();
    }

    fn position(&self, place: u64) -> usize {
        self.kept.partition_point(|key| key.place < place)
    }
}
