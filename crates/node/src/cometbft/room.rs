//! How many batches a block may hold where replicas agree on the responses of instances.
//!
//! The first uncertified slot may need an *outcome*, which is ordered like a request. The engine
//! reads only two windows ahead, so requests must never fill them: no later block would be read,
//! and the chain would stop for good. The other engines keep this room by holding back votes.
//!
//! # Rules
//!
//! 1. A proposer adds batches until one window of slots is uncertified.
//! 2. A validator votes for up to half a window more, because it may learn of a certificate later.
//! 3. Beyond that, a block holds one batch at most, with an outcome for a slot that has none. This
//!    takes one slot and frees another, so the backlog does not grow.
//! 4. Such an outcome can become unnecessary while validators are locked on its block. So after
//!    more than f failed rounds, any single batch gets a vote.

use super::transaction::Transaction;
use bytes::Bytes;
use quorate_protocol::orderer::Backlog;

/// The room in the next block.
#[derive(Clone, Copy, Debug)]
pub(super) struct Room {
    pub(super) window: u64,
    pub(super) backlog: Backlog,
}

impl Room {
    /// What a proposer takes from its pool.
    pub(super) fn select(self, mut waiting: Vec<Bytes>) -> Vec<Bytes> {
        match self.free_below(self.window) {
            0 => waiting.into_iter().filter(|tx| self.settles(tx)).take(1).collect(),
            free => {
                waiting.truncate(free);
                waiting
            }
        }
    }

    /// Whether a validator may vote for these transactions.
    pub(super) fn admits(self, txs: &[Bytes], is_overdue: bool) -> bool {
        let batches: Vec<&Bytes> = txs.iter().filter(|tx| Transaction::may_fill_slot(tx)).collect();
        batches.len() <= self.free_below(self.window.saturating_add(self.window / 2))
            || matches!(batches[..], [only] if is_overdue || self.settles(only))
    }

    fn free_below(self, slots: u64) -> usize {
        usize::try_from(slots.saturating_sub(self.backlog.slots)).unwrap_or(usize::MAX)
    }

    fn settles(self, tx: &[u8]) -> bool {
        let Some(Transaction::Batch(batch)) = Transaction::read(tx) else { return false };
        Backlog::settled_by(&batch) > self.backlog.settled
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Batch, Item, Outcome, Slot, UnixMillis};

    fn room(slots: u64) -> Room {
        Room { window: 8, backlog: Backlog { slots, settled: Slot(20) } }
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
        assert_eq!(room(5).select(pool.clone()), requests(3));
        assert_eq!(room(8).select(pool), [outcome(21)]);
        assert_eq!(room(8).select(requests(100)), requests(0));
    }

    #[test]
    fn a_validator_refuses_a_block_that_would_leave_no_room_for_an_outcome() {
        let time = Bytes::from(Transaction::Time(UnixMillis(1)).to_bytes());
        let admits = |slots, txs| room(slots).admits(&[vec![time.clone()], txs].concat(), false);
        assert!(admits(5, requests(7)) && !admits(5, requests(8)));
        assert!(admits(12, requests(0)) && !admits(12, requests(1)));
        assert!(admits(13, vec![outcome(21)]) && !admits(13, vec![outcome(20)]));
        assert!(!admits(13, vec![outcome(21), outcome(21)]));
    }

    #[test]
    fn a_locked_block_gets_its_votes_although_its_outcome_is_no_longer_needed() {
        assert!(room(13).admits(&[outcome(20)], true) && !room(13).admits(&requests(2), true));
    }

    #[test]
    fn a_validator_half_a_window_behind_admits_what_a_correct_proposer_selects() {
        let pool = [requests(100), vec![outcome(21)]].concat();
        for slots in 0..16 {
            assert!(room(slots + 4).admits(&room(slots).select(pool.clone()), false), "{slots}");
        }
    }
}
