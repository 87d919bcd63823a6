//! A map from keys to indices. Its clones share the parts that none of them has changed.
//!
//! There may be more than a million keys, and with service instances the state is cloned before
//! every slot. Keys are hashes, so their first bits spread them evenly over the parts.
//!
//! A part of a full table has about 23 kB. So changes that will be rolled back go into an overlay,
//! and copy no part.

use super::ReplayKey;
use quorate_types::Index;
use std::{collections::BTreeMap, sync::Arc};

/// The number of parts. A clone copies a part when it changes it.
const PARTS: usize = 1024;

/// The most keys that a search reads one by one. Clients may choose keys that are spread badly.
const SCAN_MAX: usize = 32;

/// It is sorted by key.
type Part = Vec<(ReplayKey, Index)>;

/// Maps each remembered key to the index of its entry.
#[derive(Clone, Debug)]
pub(super) struct Keys {
    parts: Arc<Vec<Arc<Part>>>,
    /// The changes since [`Self::begin_overlay`]. A removed key has no index.
    overlay: Option<BTreeMap<ReplayKey, Option<Index>>>,
    len: usize,
}

impl Keys {
    pub(super) fn new() -> Self {
        Self { parts: Arc::new(vec![Arc::default(); PARTS]), overlay: None, len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Keeps all further changes out of the parts.
    pub(super) fn begin_overlay(&mut self) {
        self.overlay.get_or_insert_default();
    }

    pub(super) fn get(&self, key: &ReplayKey) -> Option<Index> {
        if let Some(changed) = self.overlay.as_ref().and_then(|overlay| overlay.get(key)) {
            return *changed;
        }
        let part = self.parts.get(part_of(key))?;
        let at = search(part, key).ok()?;
        part.get(at).map(|(_, index)| *index)
    }

    /// Sets the index of a key.
    pub(super) fn insert(&mut self, key: ReplayKey, index: Index) {
        let before = self.set(key, Some(index));
        self.len += usize::from(before.is_none());
    }

    /// Removes a key if it maps to this index.
    pub(super) fn remove(&mut self, key: &ReplayKey, index: Index) {
        if self.get(key) == Some(index) {
            self.set(*key, None);
            self.len -= 1;
        }
    }

    /// Sets or removes a key's index, and returns the previous one.
    fn set(&mut self, key: ReplayKey, index: Option<Index>) -> Option<Index> {
        if self.overlay.is_some() {
            let before = self.get(&key);
            self.overlay.as_mut()?.insert(key, index);
            return before;
        }
        let part = Arc::make_mut(Arc::make_mut(&mut self.parts).get_mut(part_of(&key))?);
        match (search(part, &key), index) {
            (Ok(at), Some(index)) => Some(std::mem::replace(&mut part[at].1, index)),
            (Ok(at), None) => Some(part.remove(at).1),
            (Err(at), Some(index)) => {
                part.insert(at, (key, index));
                None
            }
            (Err(_), None) => None,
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

    fn key(number: u16) -> ReplayKey {
        let mut bytes = [0; 32];
        bytes[..2].copy_from_slice(&number.wrapping_mul(40_503).to_be_bytes());
        ReplayKey(Digest(bytes))
    }

    #[test]
    fn an_overlay_gives_the_same_answers_and_copies_no_part() {
        let mut direct = Keys::new();
        (0..200).for_each(|number| direct.insert(key(number), Index(0)));
        let before = direct.clone();
        let mut overlaid = direct.clone();
        overlaid.begin_overlay();
        for step in 0..2_000_u16 {
            let [number, action, ..] = quorate_proof::sha256(&step.to_be_bytes()).0;
            let changed = key(number.into());
            let index = Index((action % 2).into());
            for keys in [&mut direct, &mut overlaid] {
                if action < 100 {
                    keys.insert(changed, index)
                } else {
                    keys.remove(&changed, index)
                }
            }
            assert_eq!(overlaid.get(&changed), direct.get(&changed), "in step {step}");
            assert_eq!(overlaid.len(), direct.keys().count(), "in step {step}");
        }
        assert!(Arc::ptr_eq(&before.parts, &overlaid.parts));
    }

    #[test]
    fn a_clone_is_not_changed_by_its_original() {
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
