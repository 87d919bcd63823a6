//! Splits a state into pages of bounded size for state transfer. Each page carries its own proof.
//!
//! A receiver starts at [`Cursor::START`], and each verified page gives it the next cursor. After
//! each page, it knows that it holds exactly the certified state up to that cursor. So it detects a
//! Byzantine sender at once, and can ask another peer for the next page.
//!
//! A page holds either a whole subtree of 2^`levels` buckets, or some items of one bucket with the
//! keys and value hashes of the others. If keys were chosen to collide, even those are too large.
//! [`State::bounded_page`] then uses a third form, which only an [`Assembly`](crate::Assembly)
//! verifies.

use crate::{
    crowded,
    hash::{HEIGHT, Record, root_from_path, subtree_hash, value_hash},
    state::State,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_types::{
    Digest,
    bug::{Bug, seeded},
};

/// The position in a state at which a page begins.
#[derive(
    BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd,
)]
pub struct Cursor {
    /// The bucket: the first two bytes of its keys' SHA-256, big-endian.
    pub bucket: u16,
    /// The number of the bucket's items that precede the page.
    pub item: u32,
}

impl Cursor {
    /// The beginning of every state.
    pub const START: Self = Self { bucket: 0, item: 0 };
}

/// The step that follows a verified page.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Next {
    /// Another page begins at this cursor.
    Page(Cursor),
    /// The state is complete.
    End,
}

/// Some items of a state, with the hashes that prove them against the root.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Page {
    /// The height of the page's subtree, which has 2^`levels` buckets.
    pub levels: u8,
    /// If the page holds part of a bucket, the preceding keys and their values' hashes.
    pub before: Vec<(Bytes, Digest)>,
    /// The keys and values, sorted by bucket, then by key.
    pub items: Vec<(Bytes, Bytes)>,
    /// If the page holds part of a bucket, the following keys and their values' hashes.
    pub after: Vec<(Bytes, Digest)>,
    /// The sibling hashes on the path to the root, lowest first.
    pub path: Vec<Digest>,
}

impl Page {
    /// Verifies that this page begins at `from` in the state with this root. Returns what follows
    /// it, or `None` if the page is invalid.
    #[must_use]
    pub fn verify(&self, from: Cursor, root: &Digest) -> Option<Next> {
        let levels = u32::from(self.levels);
        let height = (HEIGHT as u32).checked_sub(levels)?;
        let width = 1_u32 << levels;
        let is_whole = from.item == 0 && self.before.is_empty() && self.after.is_empty();
        let is_partial = levels == 0
            && self.before.len() == usize::try_from(from.item).ok()?
            && !self.items.is_empty();
        let is_aligned = u32::from(from.bucket) % width == 0;
        if !(is_whole || is_partial) || !is_aligned || self.path.len() != height as usize {
            return None;
        }
        let before = self.before.iter().map(|(key, value)| Record::new(key, *value));
        let items = self.items.iter().map(|(key, value)| Record::new(key, value_hash(value)));
        let after = self.after.iter().map(|(key, value)| Record::new(key, *value));
        let records: Vec<Record<'_>> = before.chain(items).chain(after).collect();
        let subtree = u32::from(from.bucket) >> levels;
        if !Record::are_sorted_within(&records, levels, from.bucket)
            || (root_from_path(subtree_hash(&records, levels), subtree, &self.path) != *root
                && !seeded(Bug::PieceUnchecked))
        {
            return None;
        }
        if !self.after.is_empty() {
            let item = from.item.checked_add(u32::try_from(self.items.len()).ok()?)?;
            return Some(Next::Page(Cursor { item, ..from }));
        }
        Some(match u16::try_from(u32::from(from.bucket) + width) {
            Ok(bucket) => Next::Page(Cursor { bucket, item: 0 }),
            Err(_) => Next::End,
        })
    }
}

/// Returns the approximate number of bytes that an item adds to a page.
fn item_size(key: &[u8], value: &Bytes) -> usize {
    key.len() + value.len() + 8
}

/// Builds the page that begins at `from`. The state's hashes must be up to date.
pub(crate) fn build_page(state: &State, from: Cursor, bytes_max: usize) -> Option<Page> {
    let mut items = Vec::new();
    state.items_in(from.bucket, 0, &mut items);
    let skipped = usize::try_from(from.item).ok()?;
    let count_fitting = |items: &[(&[u8], &Bytes)]| {
        let bytes = items.iter().scan(0_usize, |sum, (key, value)| {
            *sum = sum.saturating_add(item_size(key, value));
            Some(*sum)
        });
        bytes.take_while(|&sum| sum <= bytes_max).count()
    };
    let is_whole = skipped == 0 && count_fitting(&items) == items.len();
    if !is_whole {
        let rest = items.get(skipped..).filter(|rest| !rest.is_empty())?;
        let count = count_fitting(rest).max(1);
        let record = |(key, value): (&[u8], Digest)| (Bytes::copy_from_slice(key), value);
        let mut records = state.records(from.bucket).map(record);
        let before = records.by_ref().take(skipped).collect();
        let after = records.skip(count).collect();
        let path = state.path(from.bucket, 0);
        let items = to_owned_items(&rest[..count]);
        return Some(Page { levels: 0, before, items, after, path });
    }
    let mut levels = 0;
    // Double the subtree while it is a left child and all of its parent fits.
    while levels < HEIGHT as u32 && u32::from(from.bucket) % (2 << levels) == 0 {
        let right = u16::try_from(u32::from(from.bucket) + (1 << levels)).ok()?;
        let length = items.len();
        state.items_in(right, levels as usize, &mut items);
        if count_fitting(&items) < items.len() {
            items.truncate(length);
            break;
        }
        levels += 1;
    }
    let path = state.path(from.bucket, levels as usize);
    let levels = u8::try_from(levels).ok()?;
    let items = to_owned_items(&items);
    Some(Page { levels, before: Vec::new(), items, after: Vec::new(), path })
}

/// Like [`build_page`], but a crowded bucket is sent from its end.
pub(crate) fn build_bounded_page(state: &State, from: Cursor, bytes_max: usize) -> Option<Page> {
    let mut items = Vec::new();
    state.items_in(from.bucket, 0, &mut items);
    if !crowded::is_crowded(items.iter().map(|it| it.0)) {
        return build_page(state, from, bytes_max);
    }
    items.truncate(items.len().checked_sub(usize::try_from(from.item).ok()?)?);
    let mut bytes = 0;
    let last_too_many = items.iter().rposition(|(key, value)| {
        bytes += item_size(key, value);
        bytes > bytes_max
    });
    let first = last_too_many.map_or(0, |it| it + 1).min(items.len().checked_sub(1)?);
    Some(crowded::page(state, from.bucket, first, to_owned_items(&items[first..])))
}

fn to_owned_items(items: &[(&[u8], &Bytes)]) -> Vec<(Bytes, Bytes)> {
    items.iter().map(|(key, value)| (Bytes::copy_from_slice(key), (*value).clone())).collect()
}
