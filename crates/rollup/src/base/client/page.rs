//! Fetches one page of the log. Every entry in it is proven, so that no replica can omit one.

use super::{
    check::{Invalid, ProvenExchange},
    context::{Context, Heard, Session},
    race::Race,
};
use crate::base::wire::{FromReplica, PAGE_ENTRIES_MAX, ProvenEntry, ToReplica};
use quorate_types::{Index, ReplicaId, Tally};
use std::collections::{BTreeMap, VecDeque};

/// At least one consecutive entry.
#[derive(Debug)]
pub(super) struct ProvenPage {
    /// The exchanges in those entries.
    pub(super) exchanges: VecDeque<ProvenExchange>,
    /// The first entry after the page.
    pub(super) next: Index,
}

/// A correct replica is among those that no longer have this entry's exchange.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Pruned(pub(super) Index);

#[derive(Debug)]
pub(super) struct PageFetch {
    from: Index,
    until: u64,
    race: Race,
    /// The replicas that owe an answer. It counts even after their attempts timed out.
    asked: BTreeMap<ReplicaId, Option<Session>>,
    pruned: Tally,
}

impl PageFetch {
    /// Creates the fetch of a page that begins at `from`, and ends at `until` at the latest.
    pub(super) fn new(cx: &mut Context, from: Index, until: u64) -> Self {
        debug_assert!(from.0 < until, "a page has at least one entry");
        let until = until.min(from.0.saturating_add(PAGE_ENTRIES_MAX));
        let race = Race::new(cx.links.for_read(cx.now), 0);
        Self { from, until, race, asked: BTreeMap::new(), pruned: Tally::new(cx.committee) }
    }

    pub(super) fn poll(
        &mut self,
        cx: &mut Context,
        heard: Heard<'_>,
    ) -> Option<Result<ProvenPage, Pruned>> {
        match heard {
            Some((replica, FromReplica::Entries { from, entries }))
                if *from == self.from && self.asked.remove(&replica).is_some() =>
            {
                match self.check(cx, entries) {
                    Ok(page) if page.next > self.from => {
                        self.race.win(cx, replica);
                        return Some(Ok(page));
                    }
                    // The replica lags.
                    Ok(_) => {}
                    Err(Invalid) => cx.warn(replica, "sent entries that differ from the log"),
                }
                self.race.fail(cx, replica);
            }
            Some((replica, FromReplica::Pruned(entry)))
                if *entry == self.from && self.asked.remove(&replica).is_some() =>
            {
                self.race.fail(cx, replica);
                self.pruned.add(replica);
                if self.pruned.has_one_correct() {
                    return Some(Err(Pruned(self.from)));
                }
            }
            _ => {}
        }
        while let Some(replica) = self.race.next(cx) {
            let session = cx.links.session(replica);
            let owes_answer = self.asked.insert(replica, session) == Some(session);
            // A silent replica may be sending a large page. Further copies would fill its link.
            if !(owes_answer && cx.links.is_silent(replica, cx.now)) {
                cx.send(replica, ToReplica::AskEntries { from: self.from, until: self.until });
            }
        }
        None
    }

    /// Verifies the wanted entries. A page may have more, if it answers another task's question.
    fn check(&self, cx: &mut Context, entries: &[ProvenEntry]) -> Result<ProvenPage, Invalid> {
        let mut page = ProvenPage { exchanges: VecDeque::new(), next: self.from };
        for (index, entry) in (self.from.0..self.until).map(Index).zip(entries) {
            page.exchanges.extend(cx.checker.entry(index, entry)?);
            page.next = index.next();
        }
        Ok(page)
    }
}
