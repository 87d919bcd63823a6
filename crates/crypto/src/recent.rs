//! A bounded memory of what was verified lately.
//!
//! Measured by the ignored test `cost_of_a_view_change_with_and_without_the_memory_slow`: a view
//! change at n = 4 whose reports nest the votes of 64 slots costs 2 ms with it and 26 ms without,
//! at n = 31 41 ms and 480 ms. A vote that is new pays one SHA-256 of itself for that, of 1 us.

use std::{collections::HashSet, hash::Hash};

/// A hash that binds a key, a signature and the bytes signed.
pub(crate) type Fingerprint = [u8; 32];

/// Remembers at least the last [`Self::GENERATION_SIZE`] marks and at most twice as many.
///
/// Two generations: when the young one is full it becomes the old one, and the old one is
/// forgotten at once, so nothing is ever evicted one by one. Sets by hash, since nothing asks for
/// an order: a look-up touches one place of the memory instead of one at each level of a tree.
#[derive(Clone, Debug)]
pub struct Recent<M> {
    young: HashSet<M>,
    old: HashSet<M>,
}

impl<M> Default for Recent<M> {
    fn default() -> Self {
        Self { young: HashSet::new(), old: HashSet::new() }
    }
}

impl<M: Eq + Hash> Recent<M> {
    /// The votes of a whole window of a middle-sized committee; of 32-byte marks 2.2 MB at most.
    pub const GENERATION_SIZE: usize = 16_384;

    /// Whether the mark is remembered.
    #[must_use]
    pub fn contains(&self, fingerprint: &M) -> bool {
        self.young.contains(fingerprint) || self.old.contains(fingerprint)
    }

    /// Remembers a mark.
    pub fn insert(&mut self, fingerprint: M) {
        if self.young.len() >= Self::GENERATION_SIZE {
            // Emptied instead of replaced, so that it does not grow anew.
            std::mem::swap(&mut self.old, &mut self.young);
            self.young.clear();
        }
        self.young.insert(fingerprint);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fingerprint(n: usize) -> Fingerprint {
        let mut fingerprint = [0; 32];
        fingerprint[..8].copy_from_slice(&n.to_be_bytes());
        fingerprint
    }

    #[test]
    fn the_set_keeps_at_least_one_generation_and_at_most_two() {
        let mut recent = Recent::<Fingerprint>::default();
        for n in 0..5 * Recent::<Fingerprint>::GENERATION_SIZE {
            recent.insert(fingerprint(n));
            assert!(
                recent.young.len() + recent.old.len() <= 2 * Recent::<Fingerprint>::GENERATION_SIZE
            );
            assert!(recent.contains(&fingerprint(
                n.saturating_sub(Recent::<Fingerprint>::GENERATION_SIZE - 1)
            )));
        }
        assert!(!recent.contains(&fingerprint(0)));
    }
}
