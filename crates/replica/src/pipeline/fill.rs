//! Tracks the no-ops that the primary must order.
//!
//! There are two reasons for no-ops. A rejoining replica may vote only above a certain slot, which
//! an idle cluster would never reach. And the engine keeps large bodies until its window moves on.

use super::{log::Log, record::Recorded};
use crate::config::Config;
use quorate_protocol::ordering::padding;
use quorate_types::{Slot, Time};

/// If no body can be larger than this, the window's memory is bounded without padding.
const UNPADDED_BYTES_MAX: usize = 8 << 20;

/// The slots through which the primary must order no-ops.
#[derive(Debug, Default)]
pub(super) struct NoOps {
    /// The slot that rejoining replicas need the log to reach.
    for_rejoin: Slot,
    /// The first slot up to `for_rejoin` that is not decided, and since when it is the first.
    first_owed: Option<(Slot, Time)>,
    /// The slot that pushes large bodies out of the window.
    for_padding: Slot,
    /// Whether `for_padding` was set since the engine was last told.
    is_padding_new: bool,
}

impl NoOps {
    pub(super) fn check_invariants(&self) {
        let is_required = self.first_owed.is_none_or(|(slot, _)| slot <= self.for_rejoin);
        assert!(is_required, "only a slot that a rejoin needs is owed");
    }

    /// Requires the log to reach a slot, so that a replica can rejoin.
    pub(super) fn require(&mut self, through: Slot) {
        self.for_rejoin = self.for_rejoin.max(through);
    }

    /// Adds no-ops behind a slot's large bodies: its requests, unless lanes hold them, and the
    /// answers of service instances.
    pub(super) fn pad(&mut self, config: &Config, recorded: &Recorded) {
        if config.limits.body_max <= UNPADDED_BYTES_MAX {
            return;
        }
        for exchange in recorded.items.iter().filter_map(|item| item.exchange.as_ref()) {
            let request = if config.has_lanes { 0 } else { exchange.request.body.len() };
            let answer = if config.has_instances { exchange.response.body.len() } else { 0 };
            let slot = recorded.slot();
            let count = padding(request + answer);
            if count > 0 {
                let through = self.for_padding.max(slot).0.saturating_add(count);
                self.for_padding = Slot(through.min(slot.0.saturating_add(config.window)));
                self.is_padding_new = true;
            }
        }
    }

    pub(super) fn take_new_padding(&mut self) -> bool {
        std::mem::take(&mut self.is_padding_new)
    }

    /// Whether a rejoining replica still waits for no-ops.
    pub(super) fn are_awaited(&self, log: &Log) -> bool {
        self.for_rejoin > log.executed()
    }

    /// The slot through which the primary must order no-ops now, if any.
    pub(super) fn target(&self, log: &Log) -> Option<Slot> {
        let through = self.for_rejoin.max(self.for_padding).min(log.last_unreserved());
        (through > log.executed()).then_some(through)
    }

    /// Since when the primary has owed the same slot to a rejoining replica.
    pub(super) fn owed_since(&mut self, now: Time, log: &Log) -> Option<Time> {
        let through = self.for_rejoin.min(log.last_unreserved());
        let mut owed = (log.executed().next().0..=through.0).map(Slot);
        let first = owed.find(|slot| !log.is_decided(*slot));
        let known = self.first_owed.filter(|(slot, _)| Some(*slot) == first);
        self.first_owed = known.or(first.map(|slot| (slot, now)));
        self.first_owed.map(|(_, since)| since)
    }
}
