//! Requests that an instance does not survive when it executes the log again.
//!
//! One that ended all instances has no answer in the log, and is not executed again. One that ended
//! this instance alone has, and would end it each time. A read is then left out. A write is a
//! difference from the log, and is left out only if operators accept that.

use quorate_types::Index;
use std::collections::BTreeSet;

/// How often an instance may fail at a request that is needed, before that is left out.
const ATTEMPTS_MAX: u32 = 3;

/// How many requests are left out, at most.
const SKIPPED_MAX: usize = 1_000;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct CrashingRequests {
    last: Option<(Index, u32)>,
    skipped: BTreeSet<Index>,
}

impl CrashingRequests {
    /// Counts a failure at a request.
    pub(super) fn count_failure(&mut self, index: Index) {
        let failures = self.last.filter(|(last, _)| *last == index).map_or(0, |(_, count)| count);
        self.last = Some((index, failures + 1));
        if failures + 1 >= ATTEMPTS_MAX && self.skipped.len() < SKIPPED_MAX {
            self.skipped.insert(index);
        }
    }

    /// Whether a request has failed often enough to be left out.
    pub(super) fn is_skipped(&self, index: Index) -> bool {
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
