//! Builds a state from pages, and verifies each page when it arrives.

use crate::{
    crowded::{self, Midstate},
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
}

/// The end of a crowded bucket. Its bytes are proven, but where a record begins shows only once
/// the bucket is whole.
#[derive(Debug)]
struct CrowdedBucket {
    pages: Vec<Vec<(Bytes, Bytes)>>,
    begin: Midstate,
    /// The sender of all those pages, if they had only one.
    sender: Option<ReplicaId>,
}

impl Default for Assembly {
    fn default() -> Self {
        Self { state: State::new(), next: Some(Cursor::START), crowded: None }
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
        if page.levels == crowded::LEVELS || self.crowded.is_some() {
            return self.push_crowded(sender, page, from, root);
        }
        let Some(next) = page.verify(from, root) else { return false };
        self.state.extend(page.items);
        self.next = if let Next::Page(cursor) = next { Some(cursor) } else { None };
        true
    }

    fn push_crowded(&mut self, sender: ReplicaId, page: Page, from: Cursor, root: &Digest) -> bool {
        let known = self.crowded.take();
        let is_only_sender = known.as_ref().is_none_or(|it| it.sender == Some(sender));
        let Some(begin) = crowded::verify(&page, from, known.as_ref().map(|it| &it.begin), root)
        else {
            self.next = Some(Cursor { item: 0, ..from });
            return !is_only_sender;
        };
        let item = from.item.saturating_add(u32::try_from(page.items.len()).unwrap_or(u32::MAX));
        let mut pages = known.map(|it| it.pages).unwrap_or_default();
        pages.push(page.items);
        if begin == Midstate::start() {
            self.state.extend(pages.into_iter().rev().flatten());
            self.next = from.bucket.checked_add(1).map(|bucket| Cursor { bucket, item: 0 });
        } else {
            self.crowded = Some(Box::new(CrowdedBucket {
                pages,
                begin,
                sender: is_only_sender.then_some(sender),
            }));
            self.next = Some(Cursor { item, ..from });
        }
        true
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
    }
}
