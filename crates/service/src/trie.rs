//! The in-memory tree of a state: four levels of sixteen-way branches above the buckets.
//!
//! Clones of a state share all subtrees, and copy one on its first change. So a clone only
//! increments a reference count, and a later change copies one short path. A branch keeps its part
//! of the binary hash tree in one flat array. Empty subtrees take no memory.

use crate::hash::{bucket_hash, empty_hash, key_length, node_hash, value_hash};
use bytes::Bytes;
use quorate_types::Digest;
use std::{cmp::Ordering, ops::Range, sync::Arc};

/// The whole tree.
pub(crate) type Root = Branch<Branch<Group>>;
/// The subtree of one chunk: 256 buckets.
pub(crate) type Group = Branch<Branch<Bucket>>;

/// A key with its value.
pub(crate) type Item<'a> = (&'a [u8], &'a Bytes);

/// A branch or a bucket. A `route` is a bucket's number, shifted left by the bits that the branches
/// above have consumed.
pub(crate) trait Subtree: Clone + Default {
    /// The subtree's height in the binary hash tree.
    const LEVELS: usize;

    /// Returns whether the subtree has no items.
    fn is_empty(&self) -> bool;

    /// Returns the bucket at `route`, if it is allocated.
    fn bucket(&self, route: u16) -> Option<&Bucket>;

    /// Returns the bucket at `route` for writing, and marks its path as changed.
    fn bucket_mut(&mut self, route: u16) -> &mut Bucket;

    /// Rehashes what has changed, and returns the subtree's hash.
    fn rehash(subtree: &mut Arc<Self>) -> Digest;

    /// Appends the sibling hashes from a bucket to the top of this subtree, lowest first.
    fn path(&self, route: u16, out: &mut Vec<Digest>);

    /// Appends all items, in order.
    fn items<'a>(&'a self, out: &mut Vec<Item<'a>>);

    /// Appends the items of the subtree of height `levels` that begins at `route`, in order.
    fn items_in<'a>(&'a self, route: u16, levels: usize, out: &mut Vec<Item<'a>>);
}

/// The items whose keys' hashes share their first two bytes, sorted by key.
///
/// Keys and value hashes are stored in one buffer, which is also the input of the bucket's hash. So
/// searching and hashing read memory sequentially, and an item has little overhead.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bucket {
    /// For each item: the key's length as 4 bytes big-endian, the key, SHA-256(value).
    records: Vec<u8>,
    values: Vec<Bytes>,
}

/// The position that an item has in its bucket, or would have.
struct Position {
    index: usize,
    record: Range<usize>,
}

impl Bucket {
    /// Returns the value of a key.
    pub(crate) fn find(&self, key: &[u8]) -> Option<&Bytes> {
        self.values.get(self.search(key).ok()?.index)
    }

    /// Sets a key, and returns its previous value.
    pub(crate) fn insert(&mut self, key: &[u8], value: Bytes) -> Option<Bytes> {
        let digest = value_hash(&value);
        match self.search(key) {
            Ok(Position { index, record }) => {
                let start = record.end - Digest::SIZE;
                self.records[start..record.end].copy_from_slice(digest.as_ref());
                Some(std::mem::replace(&mut self.values[index], value))
            }
            Err(Position { index, record }) => {
                self.insert_gap(record.start, 4 + key.len() + Digest::SIZE);
                let (length, rest) = self.records[record.start..].split_at_mut(4);
                length.copy_from_slice(&key_length(key).to_be_bytes());
                rest[..key.len()].copy_from_slice(key);
                rest[key.len()..][..Digest::SIZE].copy_from_slice(digest.as_ref());
                self.values.insert(index, value);
                None
            }
        }
    }

    /// Makes room for a record.
    fn insert_gap(&mut self, start: usize, width: usize) {
        let end = self.records.len();
        self.records.resize(end + width, 0);
        self.records.copy_within(start..end, start + width);
    }

    /// Removes a key, and returns its value.
    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Bytes> {
        let Position { index, record } = self.search(key).ok()?;
        self.records.drain(record);
        Some(self.values.remove(index))
    }

    /// Returns the position of a key, or as `Err` the position at which to insert it.
    fn search(&self, key: &[u8]) -> Result<Position, Position> {
        let mut start = 0;
        for (index, stored) in self.keys().enumerate() {
            let record = start..start + 4 + stored.len() + Digest::SIZE;
            match stored.cmp(key) {
                Ordering::Less => start = record.end,
                Ordering::Equal => return Ok(Position { index, record }),
                Ordering::Greater => return Err(Position { index, record }),
            }
        }
        Err(Position { index: self.values.len(), record: start..start })
    }

    fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.records().map(|(key, _)| key)
    }

    /// Returns the keys and their values' hashes.
    pub(crate) fn records(&self) -> impl Iterator<Item = (&[u8], Digest)> {
        let mut rest = &self.records[..];
        std::iter::from_fn(move || {
            let (length, tail) = rest.split_first_chunk()?;
            let (key, tail) = tail.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            let (value, tail) = tail.split_first_chunk()?;
            rest = tail;
            Some((key, Digest(*value)))
        })
    }
}

impl Subtree for Bucket {
    const LEVELS: usize = 0;

    fn is_empty(&self) -> bool {
        self.values.is_empty()
    }

    fn bucket(&self, _: u16) -> Option<&Bucket> {
        Some(self)
    }

    fn bucket_mut(&mut self, _: u16) -> &mut Bucket {
        self
    }

    fn rehash(subtree: &mut Arc<Self>) -> Digest {
        bucket_hash(&subtree.records)
    }

    fn path(&self, _: u16, _: &mut Vec<Digest>) {}

    fn items<'a>(&'a self, out: &mut Vec<Item<'a>>) {
        out.extend(self.keys().zip(&self.values));
    }

    fn items_in<'a>(&'a self, _: u16, _: usize, out: &mut Vec<Item<'a>>) {
        self.items(out);
    }
}

/// The number of children of a branch.
const WIDTH: usize = 16;

/// Sixteen subtrees and the four levels of hashes above them.
#[derive(Clone, Debug)]
pub(crate) struct Branch<C> {
    children: [Option<Arc<C>>; WIDTH],
    /// The hashes in heap order: node `i` is the parent of `2i+1` and `2i+2`. The last sixteen
    /// belong to the children.
    hashes: [Digest; 2 * WIDTH - 1],
    /// One bit per child that has changed since `hashes` was updated.
    dirty: u16,
}

impl<C> Branch<C> {
    /// Returns a child, if it is allocated.
    pub(crate) fn child(&self, index: usize) -> Option<&C> {
        self.children.get(index)?.as_deref()
    }

    /// Returns the four sibling hashes from a child to the top of this branch, lowest first.
    fn siblings(&self, child: usize) -> impl Iterator<Item = Digest> {
        let mut node = WIDTH - 1 + child;
        std::iter::from_fn(move || {
            // Odd nodes are left children, even ones right children.
            let sibling = if node == 0 { None } else { Some(((node - 1) ^ 1) + 1) };
            node = node.saturating_sub(1) / 2;
            sibling.map(|sibling| self.hashes[sibling])
        })
    }
}

impl<C: Subtree> Default for Branch<C> {
    fn default() -> Self {
        let mut hashes = [Digest::ZERO; 2 * WIDTH - 1];
        for depth in 0..=WIDTH.ilog2() as usize {
            hashes[(1 << depth) - 1..(2 << depth) - 1].fill(empty_hash(Self::LEVELS - depth));
        }
        Self { children: Default::default(), hashes, dirty: 0 }
    }
}

impl<C: Subtree> Subtree for Branch<C> {
    const LEVELS: usize = C::LEVELS + WIDTH.ilog2() as usize;

    fn is_empty(&self) -> bool {
        self.children.iter().all(Option::is_none)
    }

    fn bucket(&self, route: u16) -> Option<&Bucket> {
        self.child(usize::from(route >> 12))?.bucket(route << 4)
    }

    fn bucket_mut(&mut self, route: u16) -> &mut Bucket {
        let index = route >> 12;
        self.dirty |= 1 << index;
        let child = self.children[usize::from(index)].get_or_insert_default();
        Arc::make_mut(child).bucket_mut(route << 4)
    }

    fn rehash(subtree: &mut Arc<Self>) -> Digest {
        if subtree.dirty == 0 {
            return subtree.hashes[0];
        }
        let branch = Arc::make_mut(subtree);
        let mut stale = u32::from(branch.dirty) << (WIDTH - 1);
        for (index, child) in branch.children.iter_mut().enumerate() {
            if branch.dirty & (1 << index) != 0 {
                branch.hashes[WIDTH - 1 + index] = match child {
                    Some(subtree) => C::rehash(subtree),
                    None => empty_hash(C::LEVELS),
                };
                child.take_if(|subtree| subtree.is_empty());
            }
        }
        for node in (0..WIDTH - 1).rev() {
            let (left, right) = (2 * node + 1, 2 * node + 2);
            if stale & (0b11 << left) != 0 {
                branch.hashes[node] = node_hash(&branch.hashes[left], &branch.hashes[right]);
                stale |= 1 << node;
            }
        }
        branch.dirty = 0;
        branch.hashes[0]
    }

    fn path(&self, route: u16, out: &mut Vec<Digest>) {
        let index = usize::from(route >> 12);
        match self.child(index) {
            Some(child) => child.path(route << 4, out),
            None => out.extend((0..C::LEVELS).map(empty_hash)),
        }
        out.extend(self.siblings(index));
    }

    fn items<'a>(&'a self, out: &mut Vec<Item<'a>>) {
        self.children.iter().flatten().for_each(|subtree| subtree.items(out));
    }

    fn items_in<'a>(&'a self, route: u16, levels: usize, out: &mut Vec<Item<'a>>) {
        let first = usize::from(route >> 12);
        match levels.checked_sub(C::LEVELS) {
            Some(extra_levels) => {
                let children = self.children.iter().skip(first).take(1 << extra_levels);
                children.flatten().for_each(|subtree| subtree.items(out));
            }
            None => {
                if let Some(child) = self.child(first) {
                    child.items_in(route << 4, levels, out);
                }
            }
        }
    }
}
