//! Limits how many of a peer's requests for data this replica answers between two ticks.

use quorate_types::{QueueUsage, ReplicaId};
use std::collections::BTreeMap;

/// The most requests of one peer that are answered per tick. Each costs at most one page.
const REQUESTS_MAX: u32 = 256;

/// Counts each peer's requests since the last tick.
#[derive(Debug, Default)]
pub(crate) struct Quota {
    used: BTreeMap<ReplicaId, u32>,
}

impl Quota {
    /// Counts one request. Returns whether to answer it.
    pub(crate) fn take(&mut self, peer: ReplicaId) -> bool {
        self.charge(peer, 1) <= REQUESTS_MAX
    }

    /// Counts work that costs as much as `requests` requests. Returns the peer's new total.
    pub(crate) fn charge(&mut self, peer: ReplicaId, requests: u32) -> u32 {
        let used = self.used.entry(peer).or_default();
        *used = used.saturating_add(requests);
        *used
    }

    pub(crate) fn reset(&mut self) {
        self.used.clear();
    }

    pub(crate) fn queue_usage(&self, peers: u64) -> QueueUsage {
        QueueUsage::new("replica.served", self.used.len(), peers)
    }
}
