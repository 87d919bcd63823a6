//! Defines the hash tree of a state.
//!
//! - A key belongs to the *bucket* numbered by the first two bytes of its SHA-256.
//! - An item's *record* is the key's length (4 bytes, big-endian), the key, and SHA-256(value).
//! - A bucket's hash is SHA-256(0x00 || its records, sorted by key), even if it has no records.
//! - A node's hash is SHA-256(0x01 || left || right). The root is 16 levels above the buckets.

use quorate_types::{Digest, Sha256};
use std::sync::LazyLock;

/// The number of node levels above the buckets.
pub(crate) const HEIGHT: usize = 16;

pub(crate) fn bucket_of(key: &[u8]) -> u16 {
    let [high, low, ..] = Sha256::of(&[key]).0;
    u16::from_be_bytes([high, low])
}

pub(crate) fn value_hash(value: &[u8]) -> Digest {
    Sha256::of(&[value])
}

/// Returns a key's length prefix. Keys are far shorter than 2^32 bytes, because a request head is
/// limited to kilobytes.
pub(crate) fn key_length(key: &[u8]) -> u32 {
    u32::try_from(key.len()).unwrap_or(u32::MAX)
}

/// Hashes a bucket's encoded records, which must be sorted by key.
pub(crate) fn bucket_hash(records: &[u8]) -> Digest {
    Sha256::of(&[&[0], records])
}

/// An item as the root commits to it: its bucket, its key and its value's hash. A state's records
/// are sorted by bucket, then by key.
#[derive(Clone, Copy)]
pub(crate) struct Record<'a> {
    bucket: u16,
    key: &'a [u8],
    value: Digest,
}

impl<'a> Record<'a> {
    pub(crate) fn new(key: &'a [u8], value: Digest) -> Self {
        Self { bucket: bucket_of(key), key, value }
    }

    /// Returns whether the records are strictly sorted, and all belong to the subtree of height
    /// `levels` that contains `bucket`.
    pub(crate) fn are_sorted_within(records: &[Self], levels: u32, bucket: u16) -> bool {
        let subtree = |number: u16| u32::from(number) >> levels;
        records.iter().all(|record| subtree(record.bucket) == subtree(bucket))
            && records.is_sorted_by(|a, b| (a.bucket, a.key) < (b.bucket, b.key))
    }
}

/// Hashes the subtree of height `levels` that holds these records. They must satisfy
/// [`Record::are_sorted_within`].
pub(crate) fn subtree_hash(records: &[Record<'_>], levels: u32) -> Digest {
    match (records, levels) {
        ([], _) => empty_hash(levels as usize),
        (_, 0) => {
            let mut bytes = Vec::new();
            for Record { key, value, .. } in records {
                bytes.extend(key_length(key).to_be_bytes());
                bytes.extend_from_slice(key);
                bytes.extend_from_slice(value.as_ref());
            }
            bucket_hash(&bytes)
        }
        (_, levels) => {
            let is_left = |record: &Record<'_>| record.bucket >> (levels - 1) & 1 == 0;
            let (left, right) = records.split_at(records.partition_point(is_left));
            node_hash(&subtree_hash(left, levels - 1), &subtree_hash(right, levels - 1))
        }
    }
}

/// Computes the root from a subtree's hash, its index within its level, and the sibling hashes,
/// lowest first.
pub(crate) fn root_from_path(hash: Digest, subtree: u32, path: &[Digest]) -> Digest {
    path.iter().enumerate().fold(hash, |hash, (level, sibling)| match subtree >> level & 1 {
        0 => node_hash(&hash, sibling),
        _ => node_hash(sibling, &hash),
    })
}

pub(crate) fn node_hash(left: &Digest, right: &Digest) -> Digest {
    // One buffer is used because three separate updates take twice as long.
    let mut node = [1; 1 + 2 * Digest::SIZE];
    let (_, digests) = node.split_at_mut(1);
    digests[..Digest::SIZE].copy_from_slice(left.as_ref());
    digests[Digest::SIZE..].copy_from_slice(right.as_ref());
    Sha256::of(&[&node])
}

/// Returns the hash of an empty subtree of height `levels`, which is at most [`HEIGHT`].
pub(crate) fn empty_hash(levels: usize) -> Digest {
    static EMPTY: LazyLock<[Digest; HEIGHT + 1]> = LazyLock::new(|| {
        let mut levels = [bucket_hash(&[]); HEIGHT + 1];
        for level in 1..=HEIGHT {
            levels[level] = node_hash(&levels[level - 1], &levels[level - 1]);
        }
        levels
    });
    EMPTY[levels]
}
