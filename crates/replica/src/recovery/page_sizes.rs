//! Sizes the pages for each lagging peer, so that they delay no vote for long.
//!
//! A peer asks for the next page when the last one has arrived. So the time between its requests,
//! less the shortest such time, shows how long a page occupies the link.

use super::sync::{LONG_PAGE_ITEMS_MAX, PAGE_BYTES_MAX, PAGE_ITEMS_MAX};
use crate::message::Sync;
use quorate_types::{ReplicaId, Time};
use std::{collections::BTreeMap, time::Duration};

const PAGE_BYTES_MIN: usize = 128 << 10;

/// Pages grow while they add less than this, and shrink once they add three times as much.
const QUICK: Duration = Duration::from_millis(80);

/// No distance explains a longer time, so pages are smallest again.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(600);

#[derive(Clone, Copy, Debug)]
struct Transfer {
    asked_at: Time,
    quickest: Duration,
    bytes: usize,
}

/// Returns the most items for a request. A peer that lags by more than `snapshot_lag` only stores
/// them, so round trips would take most of its time.
pub(super) fn items(request: &Sync, snapshot_lag: u64) -> usize {
    if let Sync::AskPage { from, size } | Sync::AskEntries { from, size } = request
        && size.saturating_sub(from.0) > snapshot_lag
    {
        LONG_PAGE_ITEMS_MAX
    } else {
        PAGE_ITEMS_MAX
    }
}

#[derive(Debug, Default)]
pub(super) struct PageSizes {
    transfers: BTreeMap<ReplicaId, Transfer>,
}

impl PageSizes {
    /// Notes a peer's request, and returns the size of its page.
    pub(super) fn next(&mut self, now: Time, peer: ReplicaId) -> usize {
        let mut next = Transfer { asked_at: now, quickest: Duration::MAX, bytes: PAGE_BYTES_MIN };
        if let Some(last) = self.transfers.get(&peer)
            && let took = now.since(last.asked_at)
            && took < ROUND_TRIP_MAX
        {
            next.quickest = last.quickest.min(took);
            next.bytes = match took.saturating_sub(next.quickest) {
                added if added < QUICK => (last.bytes * 2).min(PAGE_BYTES_MAX),
                added if added > QUICK * 3 => (last.bytes / 2).max(PAGE_BYTES_MIN),
                _ => last.bytes,
            };
        }
        self.transfers.insert(peer, next);
        next.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tenth_page(round_trip_ms: u64, bytes_per_ms: u64) -> usize {
        let mut sizes = PageSizes::default();
        let mut now = Time(0);
        let mut bytes = 0;
        for _ in 0..10 {
            bytes = sizes.next(now, ReplicaId(1));
            now = now.plus(Duration::from_millis(round_trip_ms + bytes as u64 / bytes_per_ms));
        }
        bytes
    }

    #[test]
    fn pages_grow_on_a_fast_link_at_any_distance_and_stay_small_on_a_slow_one() {
        assert_eq!([tenth_page(1, 100_000), tenth_page(300, 100_000)], [PAGE_BYTES_MAX; 2]);
        assert_eq!(
            [tenth_page(10, 625), tenth_page(10, 100)],
            [2 * PAGE_BYTES_MIN, PAGE_BYTES_MIN]
        );
    }

    #[test]
    fn only_a_peer_that_lags_far_gets_long_pages() {
        let is_long = |size| {
            items(&Sync::AskPage { from: quorate_types::Index(1), size }, 900) > PAGE_ITEMS_MAX
        };
        assert_eq!([902, 901].map(is_long), [true, false]);
    }
}
