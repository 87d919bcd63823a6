//! Remembers which forced requests were executed before a sequencer's checkpoint.
//!
//! Only a Byzantine leader names such a request again. In version 1 of the layer the replicas skip
//! that record, and a sequencer must skip it too, although it no longer has the first one.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::Index;
use std::collections::BTreeSet;

/// The most entries that are listed. No request waits while this many later ones are executed,
/// because the replicas execute it themselves long before.
const LISTED_MAX: usize = 65_536;

/// The log entries of the forced requests that no longer wait.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Default)]
pub struct TakenRequests {
    /// All entries before this one count, except for those in `waiting`.
    below: u64,
    waiting: BTreeSet<Index>,
    listed: BTreeSet<Index>,
}

impl TakenRequests {
    /// Describes the state before the entry `next`, in which these requests wait.
    pub(crate) fn before(next: Index, waiting: impl IntoIterator<Item = Index>) -> Self {
        Self { below: next.0, waiting: waiting.into_iter().collect(), listed: BTreeSet::new() }
    }

    pub(crate) fn contains(&self, entry: Index) -> bool {
        self.listed.contains(&entry) || entry.0 < self.below && !self.waiting.contains(&entry)
    }

    pub(crate) fn add(&mut self, entry: Index) {
        self.waiting.remove(&entry);
        self.listed.insert(entry);
        if self.listed.len() > LISTED_MAX
            && let Some(oldest) = self.listed.pop_first()
        {
            self.below = self.below.max(oldest.next().0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_once_it_is_taken_and_stays_so_beyond_the_limit() {
        let mut taken = TakenRequests::before(Index(10), [Index(7)]);
        assert_eq!([6, 7, 10].map(|it| taken.contains(Index(it))), [true, false, false]);
        let last = 10 + 2 * LISTED_MAX as u64;
        [7].into_iter().chain(10..last).for_each(|entry| taken.add(Index(entry)));
        assert_eq!([7, 10, last].map(|it| taken.contains(Index(it))), [true, true, false]);
        assert_eq!(taken.listed.len(), LISTED_MAX);
    }
}
