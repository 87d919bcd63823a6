//! Counts the clients' requests that have cost the program its state since its last switch.
//!
//! After the first, a restore may help. A second one shows that the replay brings the fault back.

use quorate_gateway::Problem;
use quorate_types::Index;

/// After so many, the program needs a restart.
pub const FAILURES_OF_OUTAGE: u32 = 2;

/// The calls at which the instance has crashed or hung.
#[derive(Clone, Copy, Debug, Default)]
pub struct FailedCalls {
    total: u32,
    /// How many of them no answer has followed, and the entry of the last.
    in_a_row: u32,
    last: Index,
}

impl FailedCalls {
    pub(crate) fn on_failure(&mut self, entry: Index) {
        self.total = self.total.saturating_add(1);
        self.in_a_row = self.in_a_row.saturating_add(1);
        self.last = entry;
    }

    /// Notes an answer, which may be that of a replay.
    pub(crate) fn on_answer(&mut self, entry: Index) {
        if entry >= self.last {
            self.in_a_row = 0;
        }
    }

    /// Whether restores do not help. Other requests may have got answers in between.
    #[must_use]
    pub fn needs_restart(self) -> bool {
        self.total >= FAILURES_OF_OUTAGE
    }

    /// Returns the problem of a program that answers nothing any more.
    #[must_use]
    pub fn problem(self) -> Option<Problem> {
        (self.in_a_row >= FAILURES_OF_OUTAGE).then(|| Problem {
            code: "program-keeps-failing".to_owned(),
            reason: format!(
                "the program has failed at its last {} requests, and restores do not help; with \
                 checkpoints the members restart it by themselves, otherwise run `quorate deploy \
                 --again`",
                self.in_a_row
            ),
            fails_check: true,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_later_answer_ends_the_problem_and_none_ends_the_need_for_a_restart() {
        let mut calls = FailedCalls::default();
        calls.on_failure(Index(5));
        assert!(!calls.needs_restart() && calls.problem().is_none());
        calls.on_answer(Index(4));
        calls.on_failure(Index(6));
        assert!(calls.problem().is_some_and(|problem| problem.fails_check));
        calls.on_answer(Index(7));
        assert!(calls.needs_restart() && calls.problem().is_none());
    }
}
