//! Limits how many bytes each peer can make this replica hash for its reads.

use quorate_types::{ReplicaId, Time};
use std::collections::BTreeMap;

/// A peer gets 64 MB per second, and may be this far ahead of that.
const BYTES_PER_MICROSECOND: u128 = 64;
const BURST_BYTES: u128 = 8 << 20;

/// Each peer's bytes beyond that rate, and when they were last reduced.
#[derive(Default)]
pub(super) struct ReadBudget(BTreeMap<ReplicaId, (u128, Time)>);

impl ReadBudget {
    pub(super) fn has_room(&mut self, now: Time, peer: ReplicaId) -> bool {
        let (debt, since) = self.0.entry(peer).or_default();
        let earned = now.since(std::mem::replace(since, now)).as_micros() * BYTES_PER_MICROSECOND;
        *debt = debt.saturating_sub(earned);
        *debt < BURST_BYTES
    }

    pub(super) fn charge(&mut self, peer: ReplicaId, bytes: usize) {
        self.0.entry(peer).or_default().0 += bytes as u128;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_keeps_asking_gets_its_rate_and_takes_nothing_from_another() {
        let mut budget = ReadBudget::default();
        let mut answered = 0;
        for now in (0..10_000).map(|ms| Time(ms * 1_000_000)) {
            if budget.has_room(now, ReplicaId(1)) {
                budget.charge(ReplicaId(1), 32_000_000);
                answered += 1;
            }
            assert!(budget.has_room(now, ReplicaId(2)));
        }
        assert_eq!(answered, 21);
    }
}
