//! Decides when a peer gets votes, a certificate or a batch again (rule `repeat-when-stuck`).
//!
//! On a full link, a status shows messages as missing that only wait in the queue. Repeating them
//! would lengthen that queue, and cause more repeats.
//!
//! # Rule `repeat-when-stuck`
//!
//! A replica repeats a message only for a peer that has stopped advancing.
//!
//! A peer is *stuck* if two statuses, at least one wait apart, show the same view, committed slot
//! and stage in the next slot. Each peer has its own wait, in each lane. Every repeat doubles it,
//! up to half the configured view timeout. A status that lacks nothing resets it.
//!
//! What a peer lacks decides when it gets that:
//!
//! - **Votes, or the stable certificate:** once it is stuck.
//! - **A proposal, with more than 16 replicas in a site:** once it is stuck.
//! - **Decisions that it asks for, or a site's certificate:** without being stuck.
//! - **The stable certificate, and is half a window behind:** without being stuck.
//! - **Any message with a batch above 2 KiB:** only after lacking it for half the current view
//!   timeout; that pause doubles with each of three copies.
//! - **The first copy of such a batch, if it asks by digest:** after a fifth of the configured view
//!   timeout.
//! - **The first copy of a decision with such a batch, if it asks for that as its next one, and the
//!   sender has left the decision's view:** after half the configured view timeout.
//! - **The first copy of such a proposal from another site:** after half a turn's timeout.
//! - **The messages of a view change, without sites:** after half the current view timeout; backups
//!   take turns to send the new-view message.
//!
//! Later copies keep the growing pause, because on a slow link the first may still be on its way.
//! So if the first copy of a large decision is lost while views fail, the second can take up to the
//! current view timeout.

use crate::wire::{Stage, Status};
use quorate_types::{Slot, Time, View};
use std::{collections::BTreeMap, time::Duration};

/// The pause between two copies of a large batch doubles at most this often.
const COPY_DOUBLINGS_MAX: u32 = 3;

/// The kinds of message that carry a batch.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum Carrier {
    Proposal,
    Decision,
    Payload,
}

/// The large batches that one peer lacks: since when, and how many copies it has got.
#[derive(Clone, Debug, Default)]
pub(super) struct Copies(BTreeMap<(Slot, Carrier), (Time, u32)>);

impl Copies {
    /// Notes that the peer lacks a batch, and returns whether to send a copy now. Slots below
    /// `oldest` are forgotten.
    pub(super) fn is_due(
        &mut self,
        now: Time,
        batch: (Slot, Carrier),
        oldest: Slot,
        [first, later]: [Duration; 2],
    ) -> bool {
        while self.0.first_key_value().is_some_and(|((slot, _), _)| *slot < oldest) {
            self.0.pop_first();
        }
        let (since, count) = self.0.entry(batch).or_insert((now, 0));
        let pause = if *count == 0 { first } else { later };
        let is_due = now.since(*since) >= pause.saturating_mul(1 << COPY_DOUBLINGS_MAX.min(*count));
        if is_due {
            *since = now;
            *count = count.saturating_add(1);
        }
        is_due
    }
}

/// How far a peer has got.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
struct Position {
    view: View,
    committed: Slot,
    next: Stage,
}

/// The repeats for one peer, since its last status that lacked nothing.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Repeats {
    /// Its position, and the time of its first status there or of the last repeat.
    stuck: Option<(Position, Time)>,
    count: u32,
}

impl Repeats {
    /// Notes a status that lacks something, and returns whether to repeat that now. The wait
    /// begins at `first`, and doubles with each repeat up to `longest`.
    pub(super) fn is_due(
        &mut self,
        now: Time,
        status: &Status,
        first: Duration,
        longest: Duration,
    ) -> bool {
        let next = status.stages.first().copied().unwrap_or(Stage::Nothing);
        let position = Position { view: status.view, committed: status.committed, next };
        let Some((_, since)) = self.stuck.filter(|(known, _)| *known == position) else {
            self.stuck = Some((position, now));
            return false;
        };
        let wait = first.saturating_mul(2_u32.saturating_pow(self.count)).min(longest);
        let is_due = now.since(since) >= wait;
        if is_due {
            *self = Self { stuck: Some((position, now)), count: self.count.saturating_add(1) };
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_batch_is_copied_after_a_pause_that_doubles() {
        let mut copies = Copies::default();
        let pause = [Duration::from_nanos(1); 2];
        let sent = (0..32)
            .filter(|now| copies.is_due(Time(*now), (Slot(5), Carrier::Payload), Slot(5), pause));
        assert_eq!(Vec::from_iter(sent), [1, 3, 7, 15, 23, 31]);
        copies.is_due(Time(32), (Slot(6), Carrier::Payload), Slot(6), pause);
        assert_eq!(copies.0.len(), 1);
    }
}
