//! A bounded cache of recently verified signatures.
//!
//! The ignored test `cost_of_a_view_change_with_and_without_the_cache_slow` measures a view change
//! whose messages nest the votes of 64 slots. At n = 4 it takes 2 ms with the cache and 26 ms
//! without; at n = 31, 41 ms and 480 ms. The cache adds one SHA-256 (1 us) to each new vote.

use std::{collections::HashSet, hash::Hash};

/// A hash that binds a key, a signature and the bytes signed.
pub(crate) type Fingerprint = [u8; 32];

/// A set that keeps at least the last [`Self::GENERATION_SIZE`] values, and at most twice as many.
///
/// When the young generation is full, it replaces the old one, so values are never evicted one by
/// one. Order is not needed, and a hash lookup touches less memory than a tree lookup.
#[derive(Clone, Debug)]
pub struct RecentSet<M> {
    young: HashSet<M>,
    old: HashSet<M>,
}

impl<M> Default for RecentSet<M> {
    fn default() -> Self {
        Self { young: HashSet::new(), old: HashSet::new() }
    }
}

impl<M: Eq + Hash> RecentSet<M> {
    /// Enough for a full window of a medium-sized committee. With 32-byte values, the set takes at
    /// most 2.2 MB.
    pub const GENERATION_SIZE: usize = 16_384;

    /// Returns whether the set holds the value.
    #[must_use]
    pub fn contains(&self, value: &M) -> bool {
        self.young.contains(value) || self.old.contains(value)
    }

    /// Adds a value.
    pub fn insert(&mut self, value: M) {
        if self.young.len() >= Self::GENERATION_SIZE {
            // Reuse the old set's memory, so that it does not have to grow again.
            std::mem::swap(&mut self.old, &mut self.young);
            self.young.clear();
        }
        self.young.insert(value);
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
        let mut recent = RecentSet::<Fingerprint>::default();
        for n in 0..5 * RecentSet::<Fingerprint>::GENERATION_SIZE {
            recent.insert(fingerprint(n));
            assert!(
                recent.young.len() + recent.old.len()
                    <= 2 * RecentSet::<Fingerprint>::GENERATION_SIZE
            );
            assert!(recent.contains(&fingerprint(
                n.saturating_sub(RecentSet::<Fingerprint>::GENERATION_SIZE - 1)
            )));
        }
        assert!(!recent.contains(&fingerprint(0)));
    }
}
