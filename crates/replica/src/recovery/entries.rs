//! Transfers the part of the log whose exchanges peers have pruned.
//!
//! A replica that fetches the log hashes the clients' signatures, and checks each slot with that
//! hash ([`crate::signatures`]). Pruned exchanges have no signatures left to hash. So the peer
//! sends only the entries, which the certified head proves, up to a **seal**. A seal is the end of
//! a slot at which the peer knows the hash; the state digest there proves it. After the seal, the
//! transfer continues with exchanges.

use crate::{
    message::{Entries, Sync},
    pipeline::signatures::{Opened, Signatures, record_of},
    recovery::sync,
};
use quorate_proof::{Entry, state_digest};
use quorate_types::{Digest, Index, LogItem};

/// A peer's request for a range of the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct EntriesRequest {
    /// The first index.
    pub from: Index,
    /// The size of the certified log that the path leads to.
    pub size: u64,
    /// Whether the peer requests only entries.
    pub entries: bool,
    /// Where the page ends.
    pub limit: sync::PageLimit,
}

/// Reads the answer to a request: a page, or only entries if the exchanges were pruned. `item`
/// returns the item at an index, `path` an inclusion path in the log of a given size, and `seal`
/// the first seal after an index. Returns `None` if the log is too short.
pub fn answer(
    request: EntriesRequest,
    mut item: impl FnMut(Index) -> Option<LogItem>,
    path: impl FnOnce(Index, u64) -> Option<Vec<Digest>>,
    seal: impl FnOnce(u64) -> Option<(u64, Signatures)>,
) -> Option<Sync> {
    let EntriesRequest { from, size, entries, limit } = request;
    if from.0 >= size {
        return None;
    }
    if !entries && is_kept(from, size, &mut item)? {
        // Later exchanges may be missing, if this replica itself received only entries.
        let is_wanted = |item: &LogItem| !is_stripped(item);
        return sync::read_page(from, size, size, limit, item, is_wanted, path).map(Sync::Page);
    }
    let seal = seal(from.0).filter(|(end, _)| *end <= size);
    let end = seal.map_or(size, |(end, _)| end);
    let entry_only = |index: Index| {
        let LogItem { entry, opening, .. } = item(index)?;
        let opening = if index.0 + 1 == end { opening } else { None };
        Some(LogItem { entry, exchange: None, opening })
    };
    let page = sync::read_page(from, end, size, limit, entry_only, |_| true, path)?;
    let reached = page.from.0 + page.items.len() as u64 == end;
    let is_open = page.items.last().is_some_and(|last| last.opening.is_some());
    let signatures = if reached && is_open { seal.map(|(_, signatures)| signatures) } else { None };
    Some(Sync::Entries(Entries { page, signatures }))
}

/// Whether an entry answers a request, but its exchange is missing.
#[must_use]
pub fn lacks_exchange(item: &LogItem) -> bool {
    item.exchange.is_none() && item.entry.starts_with("quorate-exchange/1\n")
}

/// Whether an item lacks something that a replay needs. A mark is the only entry of its slot, so it
/// needs its opening.
#[must_use]
pub fn is_stripped(item: &LogItem) -> bool {
    let is_mark = || {
        Entry::parse(&item.entry).is_ok_and(|entry| entry.kind == quorate_proof::EntryKind::Mark)
    };
    lacks_exchange(item) || item.exchange.is_none() && item.opening.is_none() && is_mark()
}

/// The number of items before the first slot that lacks an exchange. `items` must begin with a
/// slot.
#[must_use]
pub fn executable(items: &[LogItem]) -> usize {
    let time = |item: &LogItem| Entry::parse(&item.entry).ok().map(|entry| entry.time);
    let Some(lacking) = items.iter().position(is_stripped) else { return items.len() };
    let slot = items.get(lacking).and_then(time);
    let before = items.iter().take(lacking).rev().take_while(|item| time(item) == slot);
    lacking - before.count()
}

/// Whether the log has the exchanges of an entry's slot, judging by the items from that entry on.
fn is_kept(
    from: Index,
    size: u64,
    item: &mut impl FnMut(Index) -> Option<LogItem>,
) -> Option<bool> {
    let mut slot = None;
    for index in from.0..size {
        let item = item(Index(index))?;
        let time = Entry::parse(&item.entry).ok()?.time;
        if lacks_exchange(&item) || slot.is_some_and(|slot| slot != time) {
            return Some(false);
        }
        if item.exchange.is_some() || item.opening.is_some() {
            return Some(true);
        }
        slot = Some(time);
    }
    Some(false)
}

/// Checks a seal against the last item of its slot. Returns what it proves about the state there.
pub(crate) fn unseal(last: &LogItem, signatures: Signatures) -> Option<Opened> {
    let entry = Entry::parse(&last.entry).ok()?;
    let opening = last.opening?;
    let record = record_of(&entry, &opening, signatures);
    (state_digest(&record) == entry.state).then_some(Opened { signatures, table: opening.table })
}
