//! Checks that the time of a proposal is close enough to this validator's clock.
//!
//! CometBFT's own block time is the commit time of the previous block, so on an idle chain it does
//! not keep a proposer from backdating. A validator therefore refuses old times too.
//!
//! A fixed bound would stop the chain: validators that are locked on a block propose it again with
//! its first time, however long an outage lasted. So the bound grows with each failed round. It
//! grows in equal steps for the f rounds that Byzantine proposers can fail in a row, and then it
//! also doubles, which overtakes any outage within a few rounds.

use quorate_types::UnixMillis;

/// How far a proposal's time may be from this replica's clock in the first round.
const SKEW_MS_MAX: u64 = 2_000;

/// Counts the proposals for the current block.
#[derive(Debug)]
pub(super) struct Timeliness {
    faulty_max: u32,
    height: u64,
    failed_rounds: u32,
}

impl Timeliness {
    pub(super) fn new(faulty_max: usize) -> Self {
        Self { faulty_max: faulty_max.try_into().unwrap_or(u32::MAX), height: 0, failed_rounds: 0 }
    }

    /// Judges a proposal. CometBFT asks once per round, so each earlier call is a failed round.
    pub(super) fn accepts(&mut self, height: u64, time: UnixMillis, clock: UnixMillis) -> bool {
        let is_same = std::mem::replace(&mut self.height, height) == height;
        self.failed_rounds = if is_same { self.failed_rounds.saturating_add(1) } else { 0 };
        let factor = 2_u64.saturating_pow(self.failed_rounds.saturating_sub(self.faulty_max));
        let age_ms_max = (SKEW_MS_MAX * (u64::from(self.failed_rounds) + 1)).saturating_mul(factor);
        (clock.0.saturating_sub(age_ms_max)..=clock.0.saturating_add(SKEW_MS_MAX)).contains(&time.0)
    }

    /// Whether more rounds have failed for this block than Byzantine proposers can fail in a row.
    pub(super) fn is_overdue(&self) -> bool {
        self.failed_rounds > self.faulty_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1 << 40;

    /// Returns the round in which a block of this age is accepted.
    fn round(faulty_max: usize, age_ms: u64) -> usize {
        let mut rule = Timeliness::new(faulty_max);
        (0..100).position(|_| rule.accepts(7, UnixMillis(NOW - age_ms), UnixMillis(NOW))).unwrap()
    }

    #[test]
    fn a_first_proposal_is_within_two_seconds_of_the_clock() {
        let mut rule = Timeliness::new(1);
        let times = [NOW - 2_001, NOW - 2_000, NOW + 2_000, NOW + 2_001];
        let judge = |(height, time)| rule.accepts(height, UnixMillis(time), UnixMillis(NOW));
        let verdicts: Vec<bool> = (1..).zip(times).map(judge).collect();
        assert_eq!(verdicts, [false, true, true, false]);
    }

    #[test]
    fn byzantine_proposers_in_a_row_gain_two_seconds_each() {
        assert_eq!((round(10, 20_000), round(10, 20_001)), (9, 10));
    }

    #[test]
    fn a_locked_block_is_accepted_a_few_rounds_after_any_outage() {
        assert_eq!((round(1, 3_600_000), round(1, 365 * 86_400_000)), (9, 21));
    }
}
