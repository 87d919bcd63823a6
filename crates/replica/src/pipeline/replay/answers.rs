//! Keeps answers for retries with other credentials.
//!
//! The first answer's proof covers the first credentials. So a retry with refreshed credentials
//! needs its own entry, and every replica needs the first answer to create it. The table's map
//! keeps only recent, short answers.

use quorate_service::State;
use quorate_types::{Index, Response, Wire as _};
use std::collections::VecDeque;

/// The limits for one answer, for all answers together, and for their number.
const ANSWER_BYTES_MAX: usize = 64 << 10;
const ANSWERS_BYTES_MAX: usize = 16 << 20;
pub(super) const ANSWERS_MAX: usize = 8_192;

/// The first byte of their keys in the map.
pub(super) const KIND: u8 = 2;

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
