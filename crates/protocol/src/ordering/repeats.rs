//! Decides when a peer gets votes or a stable certificate again (rule `repeat-when-stuck`).
//!
//! On a full link, a status shows messages as missing that only wait in the queue. Repeating them
//! would lengthen that queue, and cause more repeats.

use crate::wire::{Stage, Status};
use quorate_types::{Slot, Time, View};
use std::time::Duration;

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
