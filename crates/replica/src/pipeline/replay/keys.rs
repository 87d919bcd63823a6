//! A map from keys to indices. Its clones share the parts that none of them has changed.
//!
//! There may be more than a million keys, and with service instances the state is cloned before
//! every slot. Keys are hashes, so their first bits spread them evenly over the parts.

use super::ReplayKey;
use quorate_types::Index;
use std::sync::Arc;

/// The number of parts. A clone copies a part when it changes it.
const PARTS: usize = 1024;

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
        let at = part.binary_search_by_key(key, |(key, _)| *key).ok()?;
        part.get(at).map(|(_, index)| *index)
    }

    /// Sets the index of a key.
    pub(super) fn insert(&mut self, key: ReplayKey, index: Index) {
        let Some(part) = self.parts.get_mut(part_of(&key)).map(Arc::make_mut) else { return };
        match part.binary_search_by_key(&key, |(key, _)| *key) {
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
        if let Ok(at) = part.binary_search_by_key(key, |(key, _)| *key) {
            part.remove(at);
            self.len -= 1;
        }
    }

    #[cfg(test)]
    pub(super) fn keys(&self) -> impl Iterator<Item = &ReplayKey> {
        self.parts.iter().flat_map(|part| part.iter().map(|(key, _)| key))
    }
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
}
