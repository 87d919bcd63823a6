//! A map from keys to indices. Its clones share the parts that none of them has changed.
//!
//! There may be more than a million keys, and with service instances the state is cloned before
//! every slot. Keys are hashes, so their first bits spread them evenly over the parts.

use super::ReplayKey;
use quorate_types::Index;
use std::sync::Arc;

/// The number of parts. A clone copies a part when it changes it.
const PARTS: usize = 1024;

/// The most keys that a search reads one by one. Clients may choose keys that are spread badly.
const SCAN_MAX: usize = 32;

/// Maps each remembered key to the index of its entry.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    /// Each part is sorted by key.
    parts: Vec<Arc<Vec<(ReplayKey, Index)>>>,
    len: usize,
}

impl Keys {
    pub(super) fn new() -> Self {
        Self { parts: vec![Arc::default(); PARTS], len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn get(&self, key: &ReplayKey) -> Option<Index> {
        let part = self.parts.get(part_of(key))?;
        let at = search(part, key).ok()?;
        part.get(at).map(|(_, index)| *index)
    }

    /// Sets the index of a key.
    pub(super) fn insert(&mut self, key: ReplayKey, index: Index) {
        let Some(part) = self.parts.get_mut(part_of(&key)).map(Arc::make_mut) else { return };
        match search(part, &key) {
            Ok(at) => part[at].1 = index,
            Err(at) => {
                part.insert(at, (key, index));
                self.len += 1;
            }
        }
    }

    /// Removes a key if it maps to this index.
    pub(super) fn remove(&mut self, key: &ReplayKey, index: Index) {
        // Do not copy a part that will not change.
        if self.get(key) != Some(index) {
            return;
        }
        let Some(part) = self.parts.get_mut(part_of(key)).map(Arc::make_mut) else { return };
        if let Ok(at) = search(part, key) {
            part.remove(at);
            self.len -= 1;
        }
    }

    #[cfg(test)]
    pub(super) fn keys(&self) -> impl Iterator<Item = &ReplayKey> {
        self.parts.iter().flat_map(|part| part.iter().map(|(key, _)| key))
    }
}

/// Like a binary search, but it first looks where an even spread would put the key. That reads
/// neighbouring memory, and each step of a binary search is a cache miss.
fn search(part: &[(ReplayKey, Index)], key: &ReplayKey) -> Result<usize, usize> {
    let prefix = |key: &ReplayKey| u32::from_be_bytes(std::array::from_fn(|at| key.0.0[at]));
    let is_less = |it: &(ReplayKey, Index)| (prefix(&it.0), &it.0) < (prefix(key), key);
    let guess = ((u64::from(prefix(key) << PARTS.ilog2()) * part.len() as u64) >> 32) as usize;
    let (before, after) = part.split_at(guess);
    let at = match after.iter().take(SCAN_MAX).take_while(|it| is_less(it)).count() {
        0 => guess - before.iter().rev().take(SCAN_MAX).take_while(|it| !is_less(it)).count(),
        steps => guess + steps,
    };
    let at = if at.abs_diff(guess) < SCAN_MAX { at } else { part.partition_point(is_less) };
    if part.get(at).is_some_and(|it| it.0 == *key) { Ok(at) } else { Err(at) }
}

/// The parts are in the order of their keys.
fn part_of(key: &ReplayKey) -> usize {
    let [first, second, ..] = key.0.0;
    (usize::from(u16::from_be_bytes([first, second])) * PARTS) >> 16
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Digest;

    #[test]
    fn a_clone_is_not_changed_by_its_original() {
        let key = |n: u16| {
            let mut bytes = [0; 32];
            bytes[..2].copy_from_slice(&n.wrapping_mul(40_503).to_be_bytes());
            ReplayKey(Digest(bytes))
        };
        let mut keys = Keys::new();
        (0..3_000).for_each(|n| keys.insert(key(n), Index(n.into())));
        let before = keys.clone();
        keys.insert(key(5), Index(9_999));
        (0..1_000).for_each(|n| keys.remove(&key(n), Index(n.into())));
        assert_eq!((before.len(), keys.len()), (3_000, 2_001));
        assert_eq!((before.get(&key(5)), keys.get(&key(5))), (Some(Index(5)), Some(Index(9_999))));
        assert_eq!((before.get(&key(7)), keys.get(&key(7))), (Some(Index(7)), None));
        assert!(before.keys().is_sorted());
    }

    #[test]
    fn a_search_equals_a_binary_search_however_the_keys_are_spread() {
        for prefix in [&[0][..], &[0, 0], &[0, 63, 255, 255, 255]] {
            let key = |number: u16| {
                let mut digest = quorate_proof::sha256(&number.to_be_bytes());
                digest.0[1] &= 63;
                digest.0[..prefix.len()].copy_from_slice(prefix);
                ReplayKey(digest)
            };
            let mut part: Vec<(ReplayKey, Index)> = Vec::new();
            for key in (0..300).chain(0..300).map(key) {
                let expected = part.binary_search_by_key(&key, |it| it.0);
                assert_eq!(search(&part, &key), expected);
                if let Err(at) = expected {
                    part.insert(at, (key, Index(0)));
                }
            }
        }
    }
}
