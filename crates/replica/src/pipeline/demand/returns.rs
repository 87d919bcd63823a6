//! Decides when requests are sent again to a peer whose link has returned (rule
//! `resend-on-return`).
//!
//! A link drops what is sent while it is down, and lost requests keep their room in the window.
//!
//! # Rule `resend-on-return`
//!
//! When the link returns, a gateway again sends the requests that it has forwarded and that are not
//! ordered: to the proposer, or through that peer while the proposer is unreachable. A proposer
//! repeats its undecided proposals, except under `ring` and `cometbft`. Neither resets a timer.
//! Each does this at most once per peer and timeout, so that a flapping link cannot fill the
//! uplink.

use quorate_types::{ReplicaId, Time};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

#[derive(Debug, Default)]
pub(super) struct ReturnedLinks {
    waiting: BTreeSet<ReplicaId>,
    served_at: BTreeMap<ReplicaId, Time>,
}

impl ReturnedLinks {
    pub(super) fn add(&mut self, peer: ReplicaId) {
        self.waiting.insert(peer);
    }

    /// Takes the returned peers that have got no requests again within the timeout.
    pub(super) fn take_due(&mut self, now: Time, timeout: Duration) -> Vec<ReplicaId> {
        let is_due = |peer: &ReplicaId| {
            self.served_at.get(peer).is_none_or(|served_at| now.since(*served_at) >= timeout)
        };
        let due: Vec<_> = self.waiting.iter().copied().filter(is_due).collect();
        self.waiting.retain(|peer| !due.contains(peer));
        self.served_at.extend(due.iter().map(|peer| (*peer, now)));
        due
    }
}
