//! Builds a state from pages, and verifies each page when it arrives.

use crate::{
    crowded::{self, Midstate},
    hash::value_hash,
    page::{Cursor, Next, Page},
    state::State,
};
use bytes::Bytes;
use quorate_types::{Digest, ReplicaId};

/// The verified beginning of a state.
#[derive(Debug)]
pub struct Assembly {
    state: State,
    next: Option<Cursor>,
    crowded: Option<Box<CrowdedBucket>>,
    /// Whether every correct sender can continue at `next`.
    is_resumable: bool,
}

/// A [crowded] bucket that is being fetched.
#[derive(Debug)]
struct CrowdedBucket {
    /// Keys and the hashes of their values, from the bucket's end.
    records: Vec<(Bytes, Digest)>,
    /// The hash's state before them.
    begin: Midstate,
    /// The sender of all those records, if they had only one.
    sender: Option<ReplicaId>,
    /// The values of the second pass, in the same order.
    values: Vec<Bytes>,
}

impl CrowdedBucket {
    /// Whether the first pass is complete, which proves the records.
    fn is_proven(&self) -> bool {
        self.begin == Midstate::start()
    }
}

impl Default for Assembly {
    fn default() -> Self {
        Self { state: State::new(), next: Some(Cursor::START), crowded: None, is_resumable: true }
    }
}

impl Assembly {
    /// Where the next page begins, or `None` if the state is complete.
    #[must_use]
    pub fn next(&self) -> Option<Cursor> {
        self.next
    }

    /// Takes the page at [`Self::next`] of the state with this root. Returns `false` if its sender
    /// is faulty. If an earlier sender may be, the bucket begins again.
    #[must_use]
    pub fn push(&mut self, sender: ReplicaId, page: Page, root: &Digest) -> bool {
        let Some(from) = self.next else { return false };
        if let Some(bucket) = self.crowded.take_if(|it| it.is_proven()) {
            return self.push_values(bucket, page, from);
        }
        if page.levels == crowded::LEVELS || self.crowded.is_some() {
            return self.push_records(sender, page, from, root);
        }
        let Some(next) = page.verify(from, root) else { return false };
        // Correct senders count the items of a crowded bucket from its end.
        let others = page.before.iter().chain(&page.after).map(|it| &it.0[..]);
        self.is_resumable =
            !crowded::is_crowded(others.chain(page.items.iter().map(|it| &it.0[..])));
        self.state.extend(page.items);
        self.next = if let Next::Page(cursor) = next { Some(cursor) } else { None };
        true
    }

    /// Prepares for pages from another sender. The last one may have left a position inside a
    /// crowded bucket that no correct sender knows, so only a second pass continues there.
    pub fn on_new_source(&mut self) {
        if !self.is_resumable {
            self.crowded = None;
            self.next = self.next.map(|from| Cursor { item: 0, ..from });
        }
    }

    /// Takes a page of a crowded bucket's first pass.
    fn push_records(&mut self, sender: ReplicaId, page: Page, from: Cursor, root: &Digest) -> bool {
        let known = self.crowded.take();
        let is_only_sender = known.as_ref().is_none_or(|it| it.sender == Some(sender));
        let Some(begin) = crowded::verify(&page, from, known.as_ref().map(|it| &it.begin), root)
        else {
            self.next = Some(Cursor { item: 0, ..from });
            return !is_only_sender;
        };
        let mut records = known.map(|it| it.records).unwrap_or_default();
        records.extend(page.items.into_iter().rev().map(|(key, value)| (key, value_hash(&value))));
        let sender = is_only_sender.then_some(sender);
        self.continue_in(CrowdedBucket { records, begin, sender, values: Vec::new() }.into(), from);
        true
    }

    /// Takes a page of a crowded bucket's second pass.
    fn push_values(&mut self, mut bucket: Box<CrowdedBucket>, page: Page, from: Cursor) -> bool {
        let expected = bucket.records.iter().skip(bucket.values.len()).take(page.items.len());
        let received = page.items.iter().rev().map(|(key, value)| (key.clone(), value_hash(value)));
        let is_valid = !page.items.is_empty() && received.eq(expected.cloned());
        if is_valid {
            bucket.values.extend(page.items.into_iter().rev().map(|(_, value)| value));
        }
        if bucket.values.len() < bucket.records.len() {
            self.continue_in(bucket, from);
        } else {
            let keys = bucket.records.into_iter().map(|(key, _)| key);
            self.state.extend(keys.zip(bucket.values).rev());
            self.next = from.bucket.checked_add(1).map(|bucket| Cursor { bucket, item: 0 });
        }
        is_valid
    }

    fn continue_in(&mut self, bucket: Box<CrowdedBucket>, from: Cursor) {
        let fetched = if bucket.is_proven() { bucket.values.len() } else { bucket.records.len() };
        self.next = Some(Cursor { item: u32::try_from(fetched).unwrap_or(u32::MAX), ..from });
        self.is_resumable = bucket.is_proven();
        self.crowded = Some(bucket);
    }

    /// Returns the state as far as it has arrived.
    #[must_use]
    pub fn finish(self) -> State {
        self.state
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use sha2::{Digest as _, Sha256};

    #[test]
    fn keys_that_were_chosen_to_collide_travel_in_small_pages_and_forgeries_show_at_once() {
        let (prefix, mut state) = (vec![b'k'; 512 << 10], State::new());
        let hash = Sha256::new_with_prefix(&prefix);
        let collides = |it: &[u8; 4]| hash.clone().chain_update(it).finalize()[..2] == [0, 9];
        for suffix in (0_u32..).map(u32::to_be_bytes).filter(collides).take(10) {
            state.put([&prefix[..], &suffix].concat(), suffix.to_vec());
        }
        state.put("ordinary", "value");
        let (root, mut assembly) = (state.root(), Assembly::default());
        // The item at which a replica forges a page, and whether it may be innocent.
        let mut forgeries = vec![(4, 1, true), (2, 0, false)];
        while let Some(from) = assembly.next() {
            let mut page = state.bounded_page(from, 1_100_000).unwrap();
            assert!(borsh::object_length(&page).unwrap() < 1_100_000);
            if let Some((_, sender, is_excused)) = forgeries.pop_if(|it| it.0 == from.item) {
                page.items[0].1 = "forged".into();
                assert_eq!(assembly.push(ReplicaId(sender), page, &root), is_excused);
                assert_eq!(assembly.next(), Some(Cursor { bucket: 9, item: 0 }));
            } else {
                assert!(assembly.push(ReplicaId(0), page, &root));
            }
        }
        assert_eq!((assembly.finish().root(), forgeries.len()), (root, 0));

        // The second pass refuses other values, and survives a change of source.
        let (mut assembly, mut refused) = (Assembly::default(), 0);
        while let Some(from) = assembly.next() {
            let page = state.bounded_page(from, 1_100_000).unwrap();
            if assembly.crowded.as_ref().is_some_and(|it| it.is_proven()) {
                let mut forged = page.clone();
                forged.items[0].1 = "forged".into();
                refused += usize::from(!assembly.push(ReplicaId(1), forged, &root));
                assembly.on_new_source();
                assert_eq!(assembly.next(), Some(from));
            }
            assert!(assembly.push(ReplicaId(0), page, &root));
        }
        assert_eq!((assembly.finish().root(), refused), (root, 5));
    }

    #[test]
    fn a_new_source_continues_inside_an_ordinary_bucket() {
        let keys = (0_u32..).map(u32::to_be_bytes).filter(|it| crate::hash::bucket_of(it) == 0);
        let mut state: State = keys.take(2).map(|key| (key, vec![0; 1_000])).collect();
        let (root, mut assembly) = (state.root(), Assembly::default());
        assert!(assembly.push(ReplicaId(0), state.page(Cursor::START, 1_500).unwrap(), &root));
        assembly.on_new_source();
        assert_eq!(assembly.next(), Some(Cursor { bucket: 0, item: 1 }));
    }
}
