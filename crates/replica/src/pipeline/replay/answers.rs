//! Answers that a retry under other credentials gets again.
//!
//! The first answer's proof covers the first credentials, so that who asks with refreshed ones
//! needs an entry of its own, and every replica the answer to make it from. They are kept in the
//! table's map, the last ones only and short ones only.

use quorate_service::State;
use quorate_types::{Index, Response, Wire as _};
use std::collections::VecDeque;

/// The longest answer that is kept, all of them together, and their number.
const ANSWER_BYTES_MAX: usize = 64 << 10;
const ANSWERS_BYTES_MAX: usize = 16 << 20;
pub(super) const ANSWERS_MAX: usize = 8_192;

/// What their keys in the map begin with.
pub(super) const KIND: u8 = 2;

/// Which answers are kept, oldest first.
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

    /// Notes an answer that is in the map, newer than all before.
    pub(super) fn note(&mut self, index: Index, bytes: usize) {
        self.kept.push_back((index, bytes));
        self.bytes = self.bytes.saturating_add(bytes);
    }

    pub(super) fn get(&self, index: Index, map: &State) -> Option<Response> {
        Response::from_wire(map.get(key(index))?, ANSWER_BYTES_MAX).ok()
    }

    /// Drops those of entries before `oldest`, and the oldest as long as there are too many.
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
