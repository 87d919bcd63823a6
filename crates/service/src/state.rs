//! The replicated map from bytes to bytes.

use crate::{
    hash::bucket_of,
    page::{self, Cursor, Page},
    trie::{Bucket, Group, Item, Root, Subtree},
};
use bytes::Bytes;
use quorate_types::Digest;
use std::sync::Arc;

/// The number of chunks that [`State::chunks`] returns.
pub const CHUNKS: u16 = 256;

/// A map from bytes to bytes, with a SHA-256 Merkle root over its items.
///
/// The root depends only on the items, not on the order of writes. [`State::root`] rehashes only
/// what has changed. A clone only increments a reference count, and each later change copies about
/// 4 kB. An item takes about 150 bytes besides its key and value. An empty state takes about 1 kB,
/// and a full tree about 5 MB.
///
/// Items are spread over 65,536 buckets by their keys' hashes, so buckets stay short even in a
/// large state. An attacker can find keys for one bucket, at a cost of 65,536 hashes each. That
/// only slows writes to that bucket, in proportion to its size.
#[derive(Clone, Debug, Default)]
pub struct State {
    root: Arc<Root>,
    len: usize,
    bytes: u64,
}

impl State {
    /// Creates an empty state.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the state has no keys.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the total size of all keys and values.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the value of a key.
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        let key = key.as_ref();
        self.root.bucket(bucket_of(key))?.find(key)
    }

    /// Sets a key's value, and returns whether the key already existed.
    ///
    /// The value is not copied, so a small slice keeps its whole buffer alive.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> bool {
        let (key, value) = (key.as_ref(), value.into());
        self.bytes += value.len() as u64;
        let bucket = Arc::make_mut(&mut self.root).bucket_mut(bucket_of(key));
        match bucket.insert(key, value) {
            Some(old) => {
                self.bytes -= old.len() as u64;
                true
            }
            None => {
                self.len += 1;
                self.bytes += key.len() as u64;
                false
            }
        }
    }

    /// Removes a key, and returns whether it existed.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> bool {
        let key = key.as_ref();
        let bucket_number = bucket_of(key);
        // A missing key changes nothing, so return before anything is copied or marked as changed.
        if self.root.bucket(bucket_number).is_none_or(|bucket| bucket.find(key).is_none()) {
            return false;
        }
        let bucket = Arc::make_mut(&mut self.root).bucket_mut(bucket_number);
        if let Some(old) = bucket.remove(key) {
            self.len -= 1;
            self.bytes -= (key.len() + old.len()) as u64;
        }
        true
    }

    /// Returns all keys and values, sorted by bucket, then by key.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &Bytes)> {
        let mut items = Vec::with_capacity(self.len);
        self.root.items(&mut items);
        items.into_iter()
    }

    /// Updates and returns the SHA-256 root over all keys and values.
    pub fn root(&mut self) -> Digest {
        Root::rehash(&mut self.root)
    }

    /// Returns all items in [`CHUNKS`] chunks, as a snapshot stores them. Chunk `i` holds the keys
    /// whose hashes begin with the byte `i`, sorted by bucket, then by key.
    pub fn chunks(&self) -> impl Iterator<Item = Vec<(&[u8], &Bytes)>> {
        (0..=u8::MAX).map(|number| {
            let mut items = Vec::new();
            self.root.items_in(u16::from(number) << 8, Group::LEVELS, &mut items);
            items
        })
    }

    /// Returns the page that begins at `from`, or `None` if no page can begin there.
    ///
    /// The page is the largest subtree with at most about `bytes_max` bytes of keys and values. If
    /// one bucket exceeds that, the page holds some of its items, and at least one. If the state
    /// has changed since the last [`State::root`], this method rehashes a clone.
    #[must_use]
    pub fn page(&self, from: Cursor, bytes_max: usize) -> Option<Page> {
        let mut state = self.clone();
        state.root();
        page::build_page(&state, from, bytes_max)
    }

    /// Like [`Self::page`], but its size is bounded whatever the keys are. The receiver needs
    /// an [`Assembly`](crate::Assembly).
    #[must_use]
    pub fn bounded_page(&self, from: Cursor, bytes_max: usize) -> Option<Page> {
        let mut state = self.clone();
        state.root();
        page::build_bounded_page(&state, from, bytes_max)
    }

    /// Appends the items of the subtree of height `levels` that begins at `bucket`.
    pub(crate) fn items_in<'a>(&'a self, bucket: u16, levels: usize, out: &mut Vec<Item<'a>>) {
        self.root.items_in(bucket, levels, out);
    }

    /// Returns a bucket's keys and their values' hashes, in order.
    pub(crate) fn records(&self, bucket: u16) -> impl Iterator<Item = (&[u8], Digest)> {
        self.root.bucket(bucket).into_iter().flat_map(Bucket::records)
    }

    /// Returns the sibling hashes from `levels` above a bucket up to the root. They are correct
    /// only after [`State::root`].
    pub(crate) fn path(&self, bucket: u16, levels: usize) -> Vec<Digest> {
        let mut path = Vec::new();
        self.root.path(bucket, &mut path);
        path.split_off(levels.min(path.len()))
    }
}

impl<K: AsRef<[u8]>, V: Into<Bytes>> Extend<(K, V)> for State {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, items: I) {
        for (key, value) in items {
            self.put(key, value);
        }
    }
}

impl<K: AsRef<[u8]>, V: Into<Bytes>> FromIterator<(K, V)> for State {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(items: I) -> Self {
        let mut state = Self::new();
        state.extend(items);
        state
    }
}
