//! Fetches the forced requests that the peer's records refer to. The peer is not trusted for them.

use super::{context::Context, reader::Reader, tail::Tail};
use crate::{
    layer::AHEAD_MS_MAX,
    port::{Effect, Piece},
    record::{ClaimedRecord, RecordRequest},
    thresholds::INLINE_BYTES_MAX,
};
use quorate_types::{Index, Request};
use std::collections::{BTreeMap, BTreeSet};

/// The most forced requests that are fetched, or kept, for the peer's records.
const FETCHED_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Fetcher {
    /// The forced requests that the peer's records refer to: being fetched, and fetched.
    fetching: BTreeSet<Index>,
    fetched: BTreeMap<Index, Request>,
}

impl Fetcher {
    pub(super) fn fetched(&self) -> &BTreeMap<Index, Request> {
        &self.fetched
    }

    pub(super) fn is_fetching(&self) -> bool {
        !self.fetching.is_empty()
    }

    /// Fetches a forced request that the peer's records refer to, unless it is known.
    pub(super) fn fetch(&mut self, entry: Index, cx: &mut Context) {
        let is_wanted = !self.fetched.contains_key(&entry) && self.fetching.len() < FETCHED_MAX;
        if is_wanted && self.fetching.insert(entry) {
            cx.effects.push(Effect::FetchForced(entry));
        }
    }

    /// Returns whether this entry was being fetched.
    pub(super) fn end_fetch(&mut self, entry: Index) -> bool {
        self.fetching.remove(&entry)
    }

    pub(super) fn store(&mut self, entry: Index, request: Request) {
        self.fetched.insert(entry, request);
        if self.fetched.len() > FETCHED_MAX {
            self.fetched.pop_first();
        }
    }

    /// Drops the requests that no longer wait in the forced queue.
    pub(super) fn keep_waiting(&mut self, base: &Reader) {
        let (waiting, log_size) = (&base.layer().waiting, base.log_size());
        self.fetched
            .retain(|entry, _| entry.0 >= log_size || waiting.iter().any(|it| it.entry == *entry));
    }

    pub(super) fn clear(&mut self) {
        self.fetched.clear();
    }

    /// Whether the replicas will execute a piece's new records as this sequencer would. If so, adds
    /// their forced requests to the piece. If that is unknown, it asks the base layer, and then
    /// requests the records again.
    pub(super) fn can_verify(
        &mut self,
        piece: &mut Piece,
        new: &[Option<ClaimedRecord>],
        tail: &Tail,
        base: &mut Reader,
        cx: &mut Context,
    ) -> bool {
        let latest = base.agreed_time(cx).0.saturating_add(AHEAD_MS_MAX / 2);
        let mut referenced = Vec::new();
        for (record, _) in new.iter().flatten() {
            if record.time.0 > latest {
                base.read(cx);
                return false;
            }
            let RecordRequest::Forced(entry) = record.request else { continue };
            if referenced.len() >= FETCHED_MAX
                || referenced.contains(&entry)
                || tail.chain().has_forced(entry)
            {
                return false;
            }
            referenced.push(entry);
        }
        referenced.iter().for_each(|entry| self.fetch(*entry, cx));
        let size = |entry| self.fetched.get(entry).map(Request::bytes);
        let Some(sizes) = referenced.iter().map(size).collect::<Option<Vec<_>>>() else {
            return false;
        };
        // A leader ends a piece there, so that it fits into one record of the write-ahead log.
        if sizes.iter().rev().skip(1).sum::<usize>() > INLINE_BYTES_MAX {
            return false;
        }
        piece.forced = referenced.iter().filter_map(|it| self.fetched.remove_entry(it)).collect();
        true
    }

    pub(super) fn check_invariants(&self) {
        assert!(
            self.fetching.len().max(self.fetched.len()) <= FETCHED_MAX,
            "the peer cannot fill it"
        );
    }
}
