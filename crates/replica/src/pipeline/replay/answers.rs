//! Keeps answers for retries with other credentials.
//!
//! The first answer's proof covers the first credentials. So a retry with refreshed credentials
//! needs its own entry, and every replica needs the first answer to create it. The table's map
//! keeps only recent, short answers.

use quorate_service::State;
use quorate_types::{Index, Response, UnixMillis, Wire as _};
use std::{collections::VecDeque, time::Duration};

/// The limits for one answer, for all answers together, and for their number.
const ANSWER_BYTES_MAX: usize = 64 << 10;
const ANSWERS_BYTES_MAX: usize = 16 << 20;
pub(super) const ANSWERS_MAX: usize = 8_192;

/// The first byte of their keys in the map.
pub(super) const KIND: u8 = 2;

/// From hardening 2 on, an answer is kept for at most this long, in agreed time: for the rest of
/// its period, and for the next one. Every deadline for an erasure is longer.
pub const ANSWERS_KEPT: Duration = Duration::from_millis(2 * PERIOD_MS);
const PERIOD_MS: u64 = 6 * 60 * 60 * 1000;

/// Where the map holds the first index of the current period, if older answers were kept then.
pub(super) const PERIOD_KEY: [u8; 9] = [4, 0, 0, 0, 0, 0, 0, 0, 0];

/// The index and the size of each kept answer, oldest first.
#[derive(Clone, Debug, Default)]
pub(super) struct KeptAnswers {
    kept: VecDeque<(Index, usize)>,
    bytes: usize,
}

impl KeptAnswers {
    pub(super) fn len(&self) -> usize {
        self.kept.len()
    }

    pub(super) fn keep(&mut self, index: Index, answer: &Response, map: &mut State) {
        let bytes = answer.to_wire();
        if bytes.len() <= ANSWER_BYTES_MAX {
            self.note(index, bytes.len());
            map.put(key(index), bytes);
        }
    }

    /// Notes an answer that is in the map, and is newer than all earlier ones.
    pub(super) fn note(&mut self, index: Index, bytes: usize) {
        self.kept.push_back((index, bytes));
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) fn get(&self, index: Index, map: &State) -> Option<Response> {
        Response::from_wire(map.get(key(index))?, ANSWER_BYTES_MAX).ok()
    }

    /// Keeps only the answers of this period and the last, if the entry `first` begins a period.
    pub(super) fn expire(&mut self, first: Index, times: [UnixMillis; 2], map: &mut State) {
        let [before, now] = times.map(|time| time.0 / PERIOD_MS);
        if now == before {
            return;
        }
        let last_start = map.get(PERIOD_KEY).and_then(|bytes| bytes.first_chunk().copied());
        let last_start = Index(last_start.map_or(0, u64::from_be_bytes));
        self.evict(if now == before + 1 { last_start } else { first }, map);
        if self.kept.front().is_some_and(|(index, _bytes)| *index < first) {
            map.put(PERIOD_KEY, first.0.to_be_bytes().to_vec());
        } else {
            map.delete(PERIOD_KEY);
        }
    }

    /// Drops the answers before `oldest`, and then the oldest ones until the limits hold.
    pub(super) fn evict(&mut self, oldest: Index, map: &mut State) {
        while let Some((index, bytes)) = self.kept.front().copied()
            && (index < oldest || self.bytes > ANSWERS_BYTES_MAX || self.kept.len() > ANSWERS_MAX)
        {
            self.kept.pop_front();
            self.bytes = self.bytes.saturating_sub(bytes);
            map.delete(key(index));
        }
    }
}

fn key(index: Index) -> [u8; 9] {
    let mut key = [KIND; 9];
    key[1..].copy_from_slice(&index.0.to_be_bytes());
    key
}
