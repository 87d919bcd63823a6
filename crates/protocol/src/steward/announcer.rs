//! Decides when a replica sends its `ChangeVotes`. They go to all, so they have to be rare.

use crate::{To, wire::ChangeVotes};
use quorate_types::{ReplicaId, Time};
use std::{collections::BTreeSet, time::Duration};

/// The pause before unchanged votes are sent again doubles at most this often.
const DOUBLINGS_MAX: u32 = 6;

#[derive(Clone, Debug, Default)]
pub(super) struct Announcer {
    sent: Option<ChangeVotes>,
    sent_at: Time,
    doublings: u32,
    /// The peers whose votes were behind. They get an answer with the next `Status`, because two
    /// replicas that answered at once could keep answering each other.
    lagging: BTreeSet<ReplicaId>,
}

impl Announcer {
    pub(super) fn note_lagging(&mut self, peer: ReplicaId) {
        self.lagging.insert(peer);
    }

    pub(super) fn take_lagging(&mut self) -> Option<To> {
        let peers = std::mem::take(&mut self.lagging);
        (!peers.is_empty()).then(|| To::Group(peers.into_iter().collect()))
    }

    /// Shortens the pause, because this replica waits for a change.
    pub(super) fn hurry(&mut self) {
        self.doublings = 0;
    }

    /// Whether to send these votes now. If so, notes that they are sent.
    pub(super) fn is_due(&mut self, now: Time, votes: &ChangeVotes, pause_min: Duration) -> bool {
        self.doublings = match &self.sent {
            // Peers assume these votes of a replica that they have not heard from.
            None if votes.view.0 == 0 => DOUBLINGS_MAX,
            Some(sent) if sent == votes => {
                if now.since(self.sent_at) < pause_min.saturating_mul(1 << self.doublings) {
                    return false;
                }
                self.doublings.saturating_add(1).min(DOUBLINGS_MAX)
            }
            _ => 0,
        };
        self.sent = Some(votes.clone());
        self.sent_at = now;
        true
    }
}
