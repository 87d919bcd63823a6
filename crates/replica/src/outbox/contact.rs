//! Notices that this replica was out of touch with its peers.
//!
//! They give no turn to a replica whose link is down. If it then returned and sent at once, its
//! attempt would overlap theirs.

use super::call::SLACK;
use quorate_types::{Moment, ReplicaId, Tally, Time, UnixMillis};

/// This replica's contact with a quorum.
#[derive(Debug, Default)]
pub(super) struct Contact {
    /// The last step since it first reached a quorum.
    last_step: Option<Time>,
    /// When it first reached one.
    joined_at: UnixMillis,
    /// When its peers will have noticed the end of its last outage.
    skipped_until: UnixMillis,
}

impl Contact {
    /// Notes a step. The driver takes none while the replica is paused or not ready.
    pub(super) fn on_step(&mut self, at: Moment, me: ReplicaId, connected: &Tally) {
        let has_quorum =
            Tally::of(connected.committee(), connected.members().chain([me])).is_quorum();
        let noticed_at = UnixMillis(at.clock.0.saturating_add(1_000 * SLACK.as_secs()));
        let was_away = self.last_step.is_some_and(|last| !has_quorum || at.now.since(last) > SLACK);
        let clock_went_back = self.skipped_until > noticed_at;
        if was_away || clock_went_back {
            self.skipped_until = noticed_at;
        }
        let has_joined_now = has_quorum && self.last_step.is_none();
        if has_joined_now || self.joined_at > at.clock {
            self.joined_at = at.clock;
        }
        if has_quorum || self.last_step.is_some() {
            self.last_step = Some(at.now);
        }
    }

    /// Whether this replica has been away since the agreed time of a listing.
    pub(super) fn was_away_since(&self, listed_at: UnixMillis) -> bool {
        listed_at < self.skipped_until
    }

    /// Whether it was still down or starting then. This needs no slack, which would cost a round
    /// after each start of all replicas: its links are up before its first step.
    pub(super) fn has_joined_since(&self, listed_at: UnixMillis) -> bool {
        listed_at < self.joined_at
    }
}
