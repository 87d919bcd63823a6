//! Limits the batches in a block, if replicas agree on the responses of service instances.
//!
//! The first uncertified slot may need an *outcome*, which is ordered like a request. The engine
//! reads only two windows ahead, so requests must never fill them: no later block would be read,
//! and the chain would stop for good. The other engines keep this room by holding back votes.
//!
//! # Rules
//!
//! - **Proposer's limit.** A proposer adds batches until one window of slots is uncertified.
//! - **Validator's margin.** A validator votes for up to half a window more, because it may learn
//!   of a certificate later.
//! - **Outcomes only.** Beyond that, a block holds one batch at most, with an outcome for a slot
//!   that has none. This takes one slot and frees another, so the backlog does not grow.
//! - **Verified outcome.** The proposer verifies that outcome and proposes it alone, so that forged
//!   ones cannot keep the real one waiting.
//! - **Locked block.** An outcome can become unnecessary while validators are locked on its block.
//!   So after more than f failed rounds any single batch gets a vote, if it leaves a slot for the
//!   next outcome.

use super::transaction::Transaction;
use bytes::Bytes;
use quorate_protocol::orderer::Backlog;
use quorate_types::{Batch, Item};

/// The capacity of the next block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Capacity {
    pub(super) window: u64,
    pub(super) backlog: Backlog,
}

impl Capacity {
    /// Selects a proposal from the pool. `is_valid` verifies a batch of one outcome.
    pub(super) fn select(
        self,
        mut waiting: Vec<Bytes>,
        is_valid: impl Fn(&Batch) -> bool,
    ) -> Vec<Bytes> {
        match self.free_below(self.window) {
            0 => {
                let outcome =
                    waiting.iter().filter_map(|tx| self.needed_outcome(tx)).find(is_valid);
                Vec::from_iter(outcome.map(|batch| Transaction::Batch(batch).to_bytes().into()))
            }
            free => {
                waiting.truncate(free);
                waiting
            }
        }
    }

    /// Whether a validator may vote for these transactions.
    pub(super) fn admits(self, txs: &[Bytes], is_overdue: bool) -> bool {
        let batches: Vec<&Bytes> = txs.iter().filter(|tx| Transaction::may_fill_slot(tx)).collect();
        let is_excused = is_overdue && self.free_below(self.window.saturating_mul(2)) >= 2;
        batches.len() <= self.free_below(self.window.saturating_add(self.window / 2))
            || matches!(batches[..], [only] if is_excused || self.needed_outcome(only).is_some())
    }

    fn free_below(self, slots: u64) -> usize {
        usize::try_from(slots.saturating_sub(self.backlog.slots)).unwrap_or(usize::MAX)
    }

    /// Returns a batch of only the transaction's outcome, if that is for a slot that has none.
    fn needed_outcome(self, tx: &[u8]) -> Option<Batch> {
        let Some(Transaction::Batch(Batch { time, items })) = Transaction::read(tx) else {
            return None;
        };
        let is_needed =
            |it: &Item| matches!(it, Item::Outcome(it) if it.slot > self.backlog.settled);
        Some(Batch { time, items: vec![items.into_iter().find(is_needed)?] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Outcome, Slot, UnixMillis};

    fn capacity(slots: u64) -> Capacity {
        Capacity { window: 8, backlog: Backlog { slots, settled: Slot(20) } }
    }

    fn batch(items: Vec<Item>) -> Bytes {
        Transaction::Batch(Batch { time: UnixMillis(1), items }).to_bytes().into()
    }

    fn requests(count: usize) -> Vec<Bytes> {
        vec![batch(Vec::new()); count]
    }

    fn outcome(slot: u64) -> Bytes {
        batch(vec![Item::Outcome(Outcome { slot: Slot(slot), reports: Vec::new() })])
    }

    #[test]
    fn a_proposer_fills_one_window_and_then_takes_only_a_needed_outcome() {
        let pool = [requests(100), vec![outcome(20), outcome(21), outcome(21)]].concat();
        assert_eq!(capacity(5).select(pool.clone(), |_| true), requests(3));
        assert_eq!(capacity(8).select(pool, |_| true), [outcome(21)]);
        assert_eq!(capacity(8).select(requests(100), |_| true), requests(0));
    }

    #[test]
    fn forged_outcomes_do_not_keep_the_real_one_waiting() {
        let pool = [vec![outcome(u64::MAX); 256], vec![outcome(21)]].concat();
        let is_valid = |batch: &Batch| Backlog::settled_by(batch) == Slot(21);
        assert_eq!(capacity(8).select(pool, is_valid), [outcome(21)]);
    }

    #[test]
    fn a_validator_refuses_a_block_that_would_leave_no_room_for_an_outcome() {
        let time = Bytes::from(Transaction::Time(UnixMillis(1)).to_bytes());
        let admits =
            |slots, txs| capacity(slots).admits(&[vec![time.clone()], txs].concat(), false);
        assert!(admits(5, requests(7)) && !admits(5, requests(8)));
        assert!(admits(12, requests(0)) && !admits(12, requests(1)));
        assert!(admits(13, vec![outcome(21)]) && !admits(13, vec![outcome(20)]));
        assert!(!admits(13, vec![outcome(21), outcome(21)]));
    }

    #[test]
    fn a_locked_block_gets_its_votes_although_its_outcome_is_no_longer_needed() {
        assert!(
            capacity(13).admits(&[outcome(20)], true) && !capacity(13).admits(&requests(2), true)
        );
        assert!(!capacity(15).admits(&requests(1), true), "the last slot is for an outcome");
    }

    #[test]
    fn a_validator_half_a_window_behind_admits_what_a_correct_proposer_selects() {
        let pool = [requests(100), vec![outcome(21)]].concat();
        for slots in 0..16 {
            assert!(
                capacity(slots + 4).admits(&capacity(slots).select(pool.clone(), |_| true), false),
                "{slots}"
            );
        }
    }
}
