//! Pages of a bucket whose keys alone are too large for one message.
//!
//! A bucket's hash covers all its records in one run of SHA-256, so no part has a Merkle proof.
//! Such a bucket is sent from its end. Each page holds the hash's inner state before its items.
//! From there, the first page must lead to the bucket's hash, and each later one to the state that
//! its predecessor began with.
//!
//! That proves the bytes, but not where a record begins: a client can embed records in a key. So a
//! receiver fetches the bucket twice. The first pass keeps only keys and the hashes of values,
//! which the bucket's size bounds. Reaching the start proves those records. The second pass takes
//! the values that match them.
//!
//! A bucket is *crowded* if its keys, plus 36 bytes each, exceed 4 MiB. Its pages have 255 as their
//! `levels`. State roots do not depend on any of this.

use crate::{
    hash::{HEIGHT, Record, key_length, root_from_path, value_hash},
    page::{Cursor, Page},
    state::State,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_types::{Digest, Wire};

/// The value of [`Page::levels`] that marks such a page.
pub(crate) const LEVELS: u8 = u8::MAX;
/// A bucket is crowded if its records have more bytes than this.
const RECORD_BYTES_MAX: usize = 4 << 20;
/// No bucket is this long. The length in bits could otherwise wrap around to the true one.
const LENGTH_MAX: u64 = 1 << 48;
const BLOCK_BYTES: usize = 64;

/// SHA-256 after a prefix of its input.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub(crate) struct Midstate {
    words: [u32; 8],
    length: u64,
    /// The bytes after the last whole block.
    rest: Vec<u8>,
}

impl Midstate {
    /// The state before a bucket's first record: the initial value of FIPS 180-4, and a zero byte.
    pub(crate) fn start() -> Self {
        let words = [
            0x6a09e667, 0xbb67ae85, 0x3c6ef372, 0xa54ff53a, 0x510e527f, 0x9b05688c, 0x1f83d9ab,
            0x5be0cd19,
        ];
        Self { words, length: 1, rest: vec![0] }
    }

    fn update(&mut self, bytes: &[u8]) {
        self.length = self.length.wrapping_add(bytes.len() as u64);
        self.rest.extend_from_slice(bytes);
        let (blocks, _) = self.rest.as_chunks::<BLOCK_BYTES>();
        sha2::block_api::compress256(&mut self.words, blocks);
        self.rest.drain(..blocks.len() * BLOCK_BYTES);
    }

    fn with_record(mut self, (key, value): (&[u8], Digest)) -> Self {
        [&key_length(key).to_be_bytes(), key, &value.0].iter().for_each(|it| self.update(it));
        self
    }

    fn finish(mut self) -> Digest {
        let bits = self.length.wrapping_mul(8).to_be_bytes();
        let zeros = (2 * BLOCK_BYTES - 9 - self.rest.len()) % BLOCK_BYTES;
        self.update(&[&[0x80], &[0; BLOCK_BYTES][..zeros], &bits].concat());
        Digest(std::array::from_fn(|at| self.words[at / 4].to_be_bytes()[at % 4]))
    }
}

pub(crate) fn is_crowded<'a>(keys: impl Iterator<Item = &'a [u8]>) -> bool {
    keys.map(|key| 4 + key.len() + Digest::SIZE).sum::<usize>() > RECORD_BYTES_MAX
}

/// Builds the page with these items, which follow the first `skipped` ones of their bucket.
pub(crate) fn page(state: &State, bucket: u16, skipped: usize, items: Vec<(Bytes, Bytes)>) -> Page {
    let before = state.records(bucket).take(skipped).fold(Midstate::start(), Midstate::with_record);
    let before = vec![(before.to_wire().into(), Digest::ZERO)];
    Page { levels: LEVELS, before, items, after: Vec::new(), path: state.path(bucket, 0) }
}

/// Verifies a page against the root, or against the state that the previous page began with.
/// Returns the state that this one begins with.
pub(crate) fn verify(
    page: &Page,
    from: Cursor,
    end: Option<&Midstate>,
    root: &Digest,
) -> Option<Midstate> {
    let begin = Midstate::from_wire(&page.before.first()?.0, 2 * BLOCK_BYTES).ok()?;
    let hashed: Vec<_> =
        page.items.iter().map(|(key, value)| (&key[..], value_hash(value))).collect();
    let records: Vec<_> = hashed.iter().map(|(key, value)| Record::new(key, *value)).collect();
    let is_sound = begin.rest.len() as u64 == begin.length % BLOCK_BYTES as u64
        && begin.length < LENGTH_MAX
        && page.path.len() == HEIGHT
        && !records.is_empty()
        && Record::are_sorted_within(&records, 0, from.bucket);
    let reached = hashed.into_iter().fold(is_sound.then(|| begin.clone())?, Midstate::with_record);
    let is_proven = match end {
        Some(end) => reached == *end,
        None => {
            from.item == 0
                && reached.length - 1 > RECORD_BYTES_MAX as u64
                && root_from_path(reached.finish(), from.bucket.into(), &page.path) == *root
        }
    };
    is_proven.then_some(begin)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Assembly;
    use quorate_types::ReplicaId;
    use sha2::{Digest as _, Sha256};

    const MADE_UP: &[u8] = &[7; 1_000];
    const FAKES: usize = 25;

    /// A state with one key, which ends with records for the key `short`.
    struct Trap {
        state: State,
        key: Vec<u8>,
        short: Vec<u8>,
    }

    /// Returns a key of bucket 0, with three free bytes between these parts.
    fn in_first_bucket(start: &[u8], end: &[u8]) -> Vec<u8> {
        let hash = Sha256::new_with_prefix(start);
        let mut rests = (0_u32..).map(|it| [&it.to_le_bytes()[..3], end].concat());
        let rest = rests.find(|it| hash.clone().chain_update(it).finalize()[..2] == [0, 0]);
        [start, &rest.unwrap()].concat()
    }

    impl Trap {
        fn new(padding: usize) -> Self {
            let short = in_first_bucket(&[], &[]);
            let head = [&3_u32.to_be_bytes()[..], &short].concat();
            let fakes = [&head[..], &value_hash(MADE_UP).0].concat().repeat(FAKES);
            let key = in_first_bucket(&vec![0; padding], &[fakes, head].concat());
            let mut state = State::from_iter([(&key, "v")]);
            state.root();
            Self { state, key, short }
        }

        fn page(&self, begin: &Midstate, key: &[u8], value: &'static [u8]) -> Page {
            let before = vec![(begin.to_wire().into(), Digest::ZERO)];
            Page { before, ..page(&self.state, 0, 0, vec![(key.to_vec().into(), value.into())]) }
        }

        /// Returns the page whose item is the embedded record with this number from the end.
        fn forged(&self, number: usize) -> Page {
            let bytes =
                [&key_length(&self.key).to_be_bytes()[..], &self.key, &value_hash(b"v").0].concat();
            let mut begin = Midstate::start();
            begin.update(&bytes[..bytes.len() - 39 * number]);
            self.page(&begin, &self.short, if number == 1 { b"v" } else { MADE_UP })
        }
    }

    #[test]
    fn a_small_bucket_cannot_pass_as_crowded() {
        let mut trap = Trap::new(0);
        assert!(!Assembly::default().push(ReplicaId(0), trap.forged(1), &trap.state.root()));
    }

    #[test]
    fn a_length_that_wraps_around_is_refused() {
        for mut trap in [0, RECORD_BYTES_MAX].map(Trap::new) {
            let begin = Midstate { length: 1 + (1 << 61), ..Midstate::start() };
            let page = trap.page(&begin, &trap.key, b"v");
            assert!(!Assembly::default().push(ReplicaId(0), page, &trap.state.root()));
        }
    }

    #[test]
    fn embedded_records_leave_no_value_and_no_cursor_behind() {
        let (mut trap, mut assembly) = (Trap::new(RECORD_BYTES_MAX), Assembly::default());
        let root = trap.state.root();
        for number in 1..=FAKES + 1 {
            let mut page = trap.forged(number);
            let value = Bytes::copy_from_slice(&page.items[0].1);
            page.items[0].1 = value.clone();
            assert!(assembly.push(ReplicaId(0), page, &root));
            assert!(value.is_unique(), "the value of page {number} was kept");
        }
        assembly.on_new_source();
        while let Some(from) = assembly.next() {
            let page = trap.state.bounded_page(from, 1 << 20).unwrap();
            assert!(assembly.push(ReplicaId(1), page, &root));
        }
        assert_eq!(assembly.finish().root(), root);
    }

    #[test]
    fn a_midstate_finishes_as_sha_256_at_every_length() {
        for length in 0..200 {
            let mut state = Midstate::start();
            state.update(&vec![7; length]);
            assert_eq!(state.finish(), crate::hash::bucket_hash(&vec![7; length]));
        }
    }
}
