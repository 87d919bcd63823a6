//! The log without its exchanges, for who fetches what others have pruned.
//!
//! A replica that fetches the log adds up the clients' signatures on its way, and checks by them
//! what it is sent ([`crate::pipeline::signatures`]). Where exchanges were pruned there is nothing to add
//! up. So it is sent entries alone, which the certified head proves, up to a **seal**: a place
//! whose signatures the sender knows, and which the state there proves. From there on it goes on
//! with exchanges.

use crate::{
    message::{Entries, Sync},
    pipeline::signatures::{Opened, Signatures, record_of},
    recovery::sync,
};
use quorate_proof::{Entry, state_digest};
use quorate_types::{Digest, Index, LogItem};

/// What a peer asks of the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Question {
    /// The first place.
    pub from: Index,
    /// The size of the certified log that the path leads to.
    pub size: u64,
    /// Whether entries alone are asked for.
    pub entries: bool,
}

/// Reads what answers a question: a page, or entries alone where exchanges were pruned. `item`
/// gives the log at a place, `path` an inclusion path in the log of a size, `seal` the first seal
/// behind a place. `None` when the log does not reach that far.
pub fn answer(
    question: Question,
    mut item: impl FnMut(Index) -> Option<LogItem>,
    path: impl FnOnce(Index, u64) -> Option<Vec<Digest>>,
    seal: impl FnOnce(u64) -> Option<(u64, Signatures)>,
) -> Option<Sync> {
    let Question { from, size, entries } = question;
    if from.0 >= size {
        return None;
    }
    if !entries && is_kept(from, size, &mut item)? {
        // Behind them others may be missing, where this replica itself was sent entries alone.
        let is_wanted = |item: &LogItem| !lacks_exchange(item);
        return sync::page_while(from, (size, size), item, is_wanted, path).map(Sync::Page);
    }
    let seal = seal(from.0).filter(|(end, _)| *end <= size);
    let end = seal.map_or(size, |(end, _)| end);
    let alone = |index: Index| {
        let LogItem { entry, opening, .. } = item(index)?;
        let opening = opening.filter(|_| index.0 + 1 == end);
        Some(LogItem { entry, exchange: None, opening })
    };
    let page = sync::page_while(from, (end, size), alone, |_| true, path)?;
    let reached = page.from.0 + page.items.len() as u64 == end;
    let is_open = page.items.last().is_some_and(|last| last.opening.is_some());
    let signatures = seal.map(|(_, signatures)| signatures).filter(|_| reached && is_open);
    Some(Sync::Entries(Entries { page, signatures }))
}

/// Whether an entry answers a request and its exchange is not there.
#[must_use]
pub fn lacks_exchange(item: &LogItem) -> bool {
    item.exchange.is_none() && item.entry.starts_with("quorate-exchange/1\n")
}

/// How many of these items, which begin with a slot, can be executed: those before the first slot
/// that lacks an exchange.
#[must_use]
pub fn executable(items: &[LogItem]) -> usize {
    let time = |item: &LogItem| Entry::parse(&item.entry).ok().map(|entry| entry.time);
    let Some(lacking) = items.iter().position(lacks_exchange) else { return items.len() };
    let slot = items.get(lacking).and_then(time);
    let before = items.iter().take(lacking).rev().take_while(|item| time(item) == slot);
    lacking - before.count()
}

/// Whether the slot that an entry belongs to is kept whole, as far as it follows from the entry on.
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

/// What is known of the state after a slot of which only the last item is open, if these are the
/// signatures up to it.
pub(crate) fn unseal(last: &LogItem, signatures: Signatures) -> Option<Opened> {
    let (entry, opening) = (Entry::parse(&last.entry).ok()?, last.opening?);
    let record = record_of(&entry, &opening, signatures);
    (state_digest(&record) == entry.state).then_some(Opened { signatures, table: opening.table })
}
