//! Remembers the requests that crash the instance during a replay.
//!
//! A request that crashed all instances has no answer in the log, and is not replayed. One that
//! crashed only this instance has an answer, and would crash it in every replay. If it is a read,
//! it is skipped. A write is a difference from the log, and is skipped only if operators accept it.

use quorate_types::Index;
use std::collections::BTreeSet;

/// How many times in a row the instance may fail at a request before that is skipped.
const ATTEMPTS_MAX: u32 = 3;

/// The maximum number of skipped requests.
const SKIPPED_MAX: usize = 1_000;

/// The request that failed last with its number of failures, and the requests to skip.
#[derive(Debug, Default)]
pub(crate) struct CrashingRequests {
    last: Option<(Index, u32)>,
    skipped: BTreeSet<Index>,
}

impl CrashingRequests {
    pub(crate) fn count_failure(&mut self, index: Index) {
        let failures = self.last.filter(|(last, _)| *last == index).map_or(0, |(_, count)| count);
        self.last = Some((index, failures + 1));
        if failures + 1 >= ATTEMPTS_MAX && self.skipped.len() < SKIPPED_MAX {
            self.skipped.insert(index);
        }
    }

    /// Returns whether a request has failed often enough to be skipped.
    pub(crate) fn is_skipped(&self, index: Index) -> bool {
        self.skipped.contains(&index)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_always_crashes_the_instance_is_eventually_skipped() {
        let mut crashing = CrashingRequests::default();
        for _ in 0..2 {
            crashing.count_failure(Index(7));
            assert!(!crashing.is_skipped(Index(7)));
        }
        crashing.count_failure(Index(7));
        assert!(crashing.is_skipped(Index(7)) && !crashing.is_skipped(Index(8)));
    }
}
