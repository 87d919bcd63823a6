//! Reads the log for the replay differences that operators have accepted.
//!
//! An acceptance follows the entry that it covers. Each question continues where the last one
//! ended, and skips the entries that are pruned.

use super::{
    context::{Context, Heard},
    page::PageFetch,
    size::SizeQuery,
};
use crate::{message::PREFIX, port::Input, ticker::tick};
use quorate_proof::PolicyChain;
use quorate_replica::{acceptance::Acceptances, difference::Parts};
use quorate_types::{Index, Request, Salt};
use std::ops::Range;

#[derive(Debug)]
pub(super) struct AcceptanceReader {
    acceptances: Acceptances,
    /// The entries that were read or skipped.
    done: Range<u64>,
    search: Option<Search>,
}

/// The answer to one question.
#[derive(Debug)]
struct Search {
    entry: Index,
    size: Option<SizeQuery>,
    until: u64,
    /// While pruned entries are skipped by bisection: the entry at which that search ends.
    kept_by: u64,
    page: Option<PageFetch>,
}

impl AcceptanceReader {
    pub(super) fn new(policies: &PolicyChain) -> Self {
        Self { acceptances: Acceptances::of_chain(policies), done: 0..0, search: None }
    }

    pub(super) fn restart(&mut self, cx: &mut Context, policies: &PolicyChain) {
        if let Some(search) = std::mem::replace(self, Self::new(policies)).search {
            self.ask(cx, search.entry);
        }
    }

    pub(super) fn ask(&mut self, cx: &mut Context, entry: Index) {
        if !(self.done.start..=self.done.end).contains(&entry.0) {
            self.done = entry.0..entry.0;
        }
        let size = Some(SizeQuery::start(cx));
        self.search = Some(Search { entry, size, until: 0, kept_by: 0, page: None });
    }

    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) {
        let Some(entry) = self.read(cx, heard) else { return };
        self.search = None;
        // A scope looks only at the method and the path of a request.
        let batch = Request { path: format!("{PREFIX}batch"), ..tick(Salt([0; 16])) };
        let is_accepted = self.acceptances.is_accepted(entry, &batch, Parts::BODY);
        cx.deliver(Input::Acceptance(entry, is_accepted));
    }

    /// Returns the entry of the question once the log is read to its end.
    fn read(&mut self, cx: &mut Context, heard: Heard<'_>) -> Option<Index> {
        let search = self.search.as_mut()?;
        if let Some(query) = &mut search.size {
            // Without a quorum the verified size still serves, unless it is plainly too old.
            if query.poll(cx, heard)?.is_none() && cx.checker.size() <= search.entry.0 {
                *query = SizeQuery::start(cx);
                return None;
            }
            (search.size, search.until) = (None, cx.checker.size());
        }
        while self.done.end < search.until {
            let next = self.done.end;
            let from = Index(next + search.kept_by.saturating_sub(next) / 2);
            let fetch = search.page.get_or_insert_with(|| PageFetch::new(cx, from, search.until));
            match fetch.poll(cx, heard)? {
                Ok(_) if from.0 > next => search.kept_by = from.0,
                Ok(page) => {
                    for proven in &page.exchanges {
                        self.acceptances.read(proven.entry(), &proven.exchange);
                    }
                    self.done.end = page.next.0;
                }
                Err(_) => {
                    if search.kept_by <= next {
                        search.kept_by = search.until;
                    }
                    self.done.end = from.next().0;
                }
            }
            search.page = None;
        }
        Some(search.entry)
    }
}
