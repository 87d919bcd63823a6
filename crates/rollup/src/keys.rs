//! At most once: which requests layer 2 has executed, within a [`Window`] of positions.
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
pub struct Window {
    /// For how many positions a request is remembered at least.
    reach: u64,
    /// The most signed requests that are remembered until their signatures expire.
    signed_max: usize,
}

impl Window {
    /// That of a chain whose policy names none.
    pub const MAX: Self = Self { reach: 1 << 18, signed_max: 1 << 21 };

    /// A window of at most these sizes.
    #[must_use]
    pub fn new(reach: u64, signed_max: usize) -> Self {
        let Self { reach: reach_max, signed_max: most } = Self::MAX;
        Self { reach: reach.clamp(1, reach_max), signed_max: signed_max.clamp(1, most) }
    }

    /// That of the chain with this policy.
    #[must_use]
    pub fn of(policy: &Policy) -> Self {
        let stated = StatedBounds::parse(policy.text());
        stated.map_or(Self::MAX, |it| Self::new(it.window, it.signed_max))
    }

    /// Positions of one stored block. The table forgets whole blocks.
    pub(crate) fn block(self) -> u64 {
        (self.reach / 4).clamp(1, 256)
    }

    /// The first position that is remembered when so many are filled.
    pub(crate) fn first_at(self, next: u64) -> u64 {
        next.saturating_sub(self.reach) / self.block() * self.block()
    }
}

impl Default for Window {
    fn default() -> Self {
        Self::MAX
    }
}

/// Bytes of one place in a block.
const SEEN_BYTES: usize = 32;

/// What is remembered of a place; zeros where nothing was executed under a key.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Seen {
    /// The request's name.
    pub id: RequestId,
    /// What it asked.
    pub asked: RequestId,
}

/// The table, in order of places.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    window: Window,
    /// The place of the first.
    first: u64,
    seen: VecDeque<Seen>,
    places: HashMap<RequestId, u64>,
    /// What stood before the first, where places may be taken back: it then counts again.
    forgotten: Option<VecDeque<Seen>>,
    /// Empty in version 1 of the layer.
    pub(crate) signed: SignedKeys,
}

impl Keys {
    /// An empty table in front of a block.
    #[must_use]
    pub fn starting_at(window: Window, block: u64) -> Self {
        Self { window, first: block * window.block(), ..Self::default() }
    }

    /// How many requests it remembers.
    #[must_use]
    pub fn window(&self) -> Window {
        self.window
    }

    /// From now on it can be taken back as far as this place, and no further.
    pub fn keep_for(&mut self, next: u64) {
        let needed = self.first.saturating_sub(self.window.first_at(next));
        let needed = usize::try_from(needed).unwrap_or(usize::MAX);
        let forgotten = self.forgotten.get_or_insert_default();
        forgotten.drain(..forgotten.len().saturating_sub(needed));
    }

    /// The first place that is remembered, or can be again.
    fn oldest(&self) -> u64 {
        self.first - self.forgotten.as_ref().map_or(0, |it| it.len() as u64)
    }

    /// The place behind the last.
    #[must_use]
    pub fn next(&self) -> u64 {
        self.first + self.seen.len() as u64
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
    pub fn reaches(&self, place: u64) -> bool {
        place >= self.first
    }

    fn lookup(&self, id: &RequestId) -> Option<(u64, RequestId)> {
        let place = *self.places.get(id)?;
        Some((place, self.at(place)?.asked))
    }

    /// What stands at a place.
    #[must_use]
    pub fn at(&self, place: u64) -> Option<&Seen> {
        let (part, first) = match place < self.first {
            true => (self.forgotten.as_ref()?, self.oldest()),
            false => (&self.seen, self.first),
        };
        part.get(usize::try_from(place.checked_sub(first)?).ok()?)
    }

    /// Adds the next place, and forgets the oldest block once nothing needs it.
    pub fn push(&mut self, seen: Seen) {
        if seen.id != RequestId::default() {
            self.places.insert(seen.id, self.next());
        }
        self.seen.push_back(seen);
        if self.next() - self.first >= self.window.reach + self.window.block() {
            for _ in 0..self.window.block() {
                let place = self.first;
                self.first += 1;
                if let Some(old) = self.seen.pop_front() {
                    self.forget(&old.id, place);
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
            self.seen.push_front(old);
        }
        self.seen.truncate(usize::try_from(next.saturating_sub(self.first)).unwrap_or(usize::MAX));
        let ids = self.seen.iter().map(|seen| seen.id).zip(self.first..);
        self.places = ids.filter(|(id, _)| *id != RequestId::default()).collect();
    }

    fn forget(&mut self, id: &RequestId, place: u64) {
        if self.places.get(id) == Some(&place) {
            self.places.remove(id);
        }
    }

    /// The first block that is remembered.
    #[must_use]
    pub fn first_block(&self) -> u64 {
        self.oldest() / self.window.block()
    }

    /// A block, as it is stored.
    #[must_use]
    pub fn block(&self, number: u64) -> Bytes {
        let mut bytes = Vec::with_capacity(SEEN_BYTES * 256);
        let size = self.window.block();
        for seen in (number * size..(number + 1) * size).map_while(|place| self.at(place)) {
            bytes.extend_from_slice(&seen.id.0);
            bytes.extend_from_slice(&seen.asked.0);
        }
        bytes.into()
    }

    /// Reads the next block.
    pub fn load(&mut self, block: &[u8]) {
        for seen in block.chunks_exact(SEEN_BYTES) {
            let part = |from: usize| RequestId(std::array::from_fn(|at| seen[from + at]));
            self.push(Seen { id: part(0), asked: part(16) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REACH: u64 = 1 << 18;
    const BLOCK: u64 = 256;

    fn seen(number: u64) -> Seen {
        let mut id = RequestId::default();
        id.0[..8].copy_from_slice(&(number + 1).to_be_bytes());
        Seen { id, asked: id }
    }

    #[test]
    fn a_request_is_known_for_the_reach_and_then_forgotten() {
        let mut keys = Keys::default();
        (0..REACH + 2 * BLOCK).for_each(|number| keys.push(seen(number)));
        assert_eq!(keys.lookup(&seen(0).id), None);
        let oldest = keys.next() - REACH;
        assert_eq!(keys.lookup(&seen(oldest).id), Some((oldest, seen(oldest).asked)));
        assert!(keys.seen.len() as u64 <= REACH + BLOCK);
    }

    #[test]
    fn what_was_forgotten_for_places_that_are_taken_back_is_known_again() {
        let mut keys = Keys::default();
        keys.keep_for(0);
        (0..REACH + 3 * BLOCK).for_each(|number| keys.push(seen(number)));
        keys.push(seen(BLOCK));
        keys.keep_for(REACH + BLOCK);
        assert_eq!((keys.first_block(), keys.at(BLOCK)), (1, Some(&seen(BLOCK))));
        keys.rewind(REACH + BLOCK);
        assert_eq!(keys.lookup(&seen(BLOCK - 1).id), None);
        assert_eq!(keys.lookup(&seen(BLOCK).id), Some((BLOCK, seen(BLOCK).asked)));
    }

    #[test]
    fn blocks_make_the_same_table_again() {
        let mut keys = Keys::default();
        (0..BLOCK + 7).for_each(|number| keys.push(seen(number)));
        let mut again = Keys::starting_at(Window::MAX, 0);
        (0..2).for_each(|number| again.load(&keys.block(number)));
        assert_eq!((again.next(), &again.seen), (keys.next(), &keys.seen));
        assert_eq!(again.lookup(&seen(260).id), keys.lookup(&seen(260).id));
    }

    #[test]
    fn what_is_taken_back_was_never_there() {
        let mut keys = Keys::default();
        (0..10).for_each(|number| keys.push(seen(number)));
        keys.rewind(4);
        assert_eq!((keys.next(), keys.lookup(&seen(4).id)), (4, None));
        assert!(keys.lookup(&seen(3).id).is_some());
    }
}
