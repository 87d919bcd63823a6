//! Derives the records that one page of the log executed.
//!
//! An entry may need more than the page holds: the forced requests that it executed, and the
//! replicas' later account of it if their instances agreed on no answer.

use super::{
    check::ProvenExchange,
    context::{Context, Heard},
    lookup::{Lookup, QUEUE_BYTES_MAX},
    order::Query,
    page::{PageFetch, ProvenPage, Pruned},
};
use crate::{
    derive::{
        derive, executed_batch, is_disputed, overdue_entries, queued_request, resolve_dispute,
    },
    port::DerivedRecords,
    record::Record,
};
use bytes::Bytes;
use quorate_proof::passing::FIRST_ANSWER;
use quorate_types::{Exchange, Index, Request, Response};
use std::collections::{BTreeMap, BTreeSet};

/// A page ends early once its records refer to this many bytes of forced requests.
const FORCED_BYTES_MAX: usize = 8 << 20;

/// The records that some consecutive entries executed.
#[derive(Debug)]
pub(super) struct DerivedPage {
    pub(super) records: Vec<DerivedRecords>,
    /// The first entry after them.
    pub(super) next: Index,
}

#[derive(Debug)]
pub(super) struct Derivation {
    from: Index,
    fetch: Option<PageFetch>,
    /// The exchanges that are not derived yet, except for the current one.
    page: ProvenPage,
    current: Option<EntryDerivation>,
    records: Vec<DerivedRecords>,
    forced_bytes: usize,
    /// Whether a state can replace an entry that refers to too many bytes.
    may_install: bool,
}

impl Derivation {
    /// Derives a page that begins at `from`, and ends at `until` at the latest.
    pub(super) fn fetch(cx: &mut Context, from: Index, until: u64, may_install: bool) -> Self {
        let page = ProvenPage { exchanges: [].into(), next: from };
        Self { fetch: Some(PageFetch::new(cx, from, until)), may_install, ..Self::new(from, page) }
    }

    /// Derives one entry whose exchange is already proven.
    pub(super) fn of(exchange: ProvenExchange) -> Self {
        let from = exchange.entry();
        Self::new(from, ProvenPage { exchanges: [exchange].into(), next: from.next() })
    }

    fn new(from: Index, page: ProvenPage) -> Self {
        let records = Vec::new();
        Self {
            from,
            fetch: None,
            page,
            current: None,
            records,
            forced_bytes: 0,
            may_install: false,
        }
    }

    /// Returns the records of at least one entry, or the pruned entry that the first one needs.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context,
        heard: Heard<'_>,
    ) -> Option<Result<DerivedPage, Pruned>> {
        if let Some(fetch) = &mut self.fetch {
            match fetch.poll(cx, heard)? {
                Ok(page) => (self.page, self.fetch) = (page, None),
                Err(pruned) => return Some(Err(pruned)),
            }
        }
        loop {
            if let Some(current) = &mut self.current {
                let entry = current.proven.entry();
                match current.poll(cx, heard, self.may_install)? {
                    Ok(records) => self.records.extend(records),
                    Err(pruned) if entry == self.from => return Some(Err(pruned)),
                    Err(_) => return Some(Ok(self.finish(cx, entry))),
                }
                self.forced_bytes += current.forced_bytes;
                if self.forced_bytes >= FORCED_BYTES_MAX {
                    return Some(Ok(self.finish(cx, entry.next())));
                }
            }
            let Some(proven) = self.page.exchanges.pop_front() else {
                return Some(Ok(self.finish(cx, self.page.next)));
            };
            if let Some(request) = queued_request(&proven.exchange) {
                cx.cache.insert_unconfirmed(proven.entry(), request);
            }
            // A retry repeats the first answer, and executes nothing.
            let is_first = proven.exchange.response.field(FIRST_ANSWER).is_none();
            self.current = is_first.then(|| EntryDerivation::new(cx, proven));
        }
    }

    fn finish(&mut self, cx: &mut Context, next: Index) -> DerivedPage {
        let records = std::mem::take(&mut self.records);
        for (_, forced) in records.iter().flat_map(|derived| &derived.records) {
            forced.iter().for_each(|(entry, _)| cx.cache.remove(*entry));
        }
        DerivedPage { records, next }
    }
}

/// Gathers what one entry needs.
#[derive(Debug)]
struct EntryDerivation {
    proven: ProvenExchange,
    /// The question about a disputed entry.
    dispute: Option<Query>,
    /// The entries of the forced requests that are still missing, and the search for one of them.
    missing: BTreeSet<Index>,
    lookup: Option<Lookup>,
    forced: BTreeMap<Index, Request>,
    forced_bytes: usize,
}

impl EntryDerivation {
    fn new(cx: &mut Context, proven: ProvenExchange) -> Self {
        let entry = proven.entry();
        let dispute = (cx.is_program && is_disputed(&proven.exchange))
            .then(|| Query::new(cx, "GET", &format!("entry/{entry}"), Bytes::new()));
        let missing = forced_entries(entry, &proven.exchange);
        Self { proven, dispute, missing, lookup: None, forced: BTreeMap::new(), forced_bytes: 0 }
    }

    fn poll(
        &mut self,
        cx: &mut Context,
        heard: Heard<'_>,
        may_install: bool,
    ) -> Option<Result<Vec<DerivedRecords>, Pruned>> {
        let ProvenExchange { exchange, proof } = &mut self.proven;
        let entry = proof.facts.index;
        if let Some(query) = &mut self.dispute {
            let is_reply = |response: &Response| (response.status == 200).then_some(());
            let ((), reply) = query.poll(cx, heard, is_reply)?;
            *exchange = resolve_dispute(exchange, &reply.proof.answer);
            (self.dispute, self.missing) = (None, forced_entries(entry, exchange));
        }
        while let Some(source) = self.missing.first().copied() {
            // These requests cannot all have waited, so a Byzantine sequencer named old ones.
            if may_install && self.forced_bytes > 2 * QUEUE_BYTES_MAX {
                return Some(Err(Pruned(entry)));
            }
            match self.lookup.get_or_insert_with(|| Lookup::new(source)).poll(cx, heard)? {
                Ok(Some(request)) => {
                    self.forced_bytes += request.bytes();
                    self.forced.insert(source, request);
                }
                Ok(None) => {}
                Err(pruned) => return Some(Err(pruned)),
            }
            self.missing.remove(&source);
            self.lookup = None;
        }
        let forced = |source: Index| self.forced.get(&source).cloned();
        Some(Ok(derive(entry, exchange, forced, Some(proof.clone()))))
    }
}

/// Returns the earlier entries whose forced requests an exchange refers to.
fn forced_entries(entry: Index, exchange: &Exchange) -> BTreeSet<Index> {
    let records = executed_batch(exchange).map(|batch| batch.records).unwrap_or_default();
    let in_batch = records.iter().filter_map(|bytes| Record::forced_entry(bytes));
    overdue_entries(exchange).into_iter().chain(in_batch).filter(|it| *it < entry).collect()
}
