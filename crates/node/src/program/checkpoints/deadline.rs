//! Asks for a checkpoint at half of `log.erase_after_days`, because no request can be erased
//! before a checkpoint follows it.
//!
//! It goes by this machine's clock alone: on a quiet chain, the agreed time stands still.

use quorate_types::UnixMillis;
use std::time::{Duration, UNIX_EPOCH};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The deadline of the oldest request that no checkpoint follows.
#[derive(Clone, Copy)]
pub(super) struct Deadline {
    pub(super) request: UnixMillis,
    pub(super) days: u64,
}

/// What becomes of a checkpoint that a deadline needs.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Prospect {
    Voted,
    Held,
    /// The version's edition has no votes.
    NeedsOperators,
}

impl Deadline {
    fn after_quarters(self, quarters: u64) -> u64 {
        self.request.0.saturating_add(self.days.saturating_mul(DAY_MS / 4 * quarters))
    }

    pub(super) fn wants_checkpoint(self, now: UnixMillis) -> bool {
        now.0 >= self.after_quarters(2)
    }

    /// Returns a warning, unless votes may still bring the checkpoint in good time.
    pub(super) fn warning(self, prospect: Prospect, now: UnixMillis) -> Option<String> {
        let (quarters, cause) = match prospect {
            Prospect::Voted => (
                3,
                "too few members have voted yet; they still rehearse, or lack `erase_after_days`",
            ),
            Prospect::Held => (2, "this replica holds it back; see `checkpoint-held`"),
            Prospect::NeedsOperators => {
                (2, "a quorum takes one with `quorate deploy --again`; edition 4 needs no command")
            }
        };
        if now.0 < self.after_quarters(quarters) {
            return None;
        }
        let end = UNIX_EPOCH + Duration::from_millis(self.after_quarters(4));
        let date = httpdate::fmt_http_date(end);
        Some(format!("a request must be erased by {date}, which needs a checkpoint: {cause}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_vote_comes_at_half_of_the_time_and_a_warning_names_the_date() {
        let deadline = Deadline { request: UnixMillis(0), days: 20 };
        let day = |number| UnixMillis(number * DAY_MS);
        assert_eq!([9, 10].map(|number| deadline.wants_checkpoint(day(number))), [false, true]);
        for (prospect, first) in
            [(Prospect::Held, 10), (Prospect::NeedsOperators, 10), (Prospect::Voted, 15)]
        {
            assert_eq!(deadline.warning(prospect, day(first - 1)), None);
            assert!(deadline.warning(prospect, day(first)).unwrap().contains("21 Jan 1970"));
        }
    }
}
