//! How much the pipeline keeps, and how much it may.
//!
//! Every queue, map and set of a replica stands here with its bound, which follows from the
//! configuration; each stage says its own part, and so does the engine (`Pbft::held`). What grows
//! with what users store, the service's state and the log, is no queue.

use crate::{
    recovery::{bootstrap::Bootstrap, rejoin::Rejoining},
    replica::{Replica, SNAPSHOTS_MAX},
};
use quorate_protocol::Protocol;
use quorate_types::{Batch, QueueUsage};

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// What each queue, map and set of the pipeline holds, with its bound.
    #[must_use]
    pub fn held(&self) -> Vec<QueueUsage> {
        let n = self.config.committee.n() as u64;
        let others = n.saturating_sub(1);
        let items = self.config.limits.batch_items_max as u64;
        let waiting = self.config.limits.waiting_max as u64;
        let snapshots = SNAPSHOTS_MAX as u64;
        let reports = self.rejoining.as_ref().map_or(0, Rejoining::reports);
        let [greeted, disks] = self.bootstrap.as_ref().map_or([0; 2], Bootstrap::held);
        let mut held = vec![
            QueueUsage::new("replica.decided", self.decided.len(), self.decided_max()),
            QueueUsage::new("replica.candidates", self.candidates.len(), snapshots),
            QueueUsage::new("replica.snapshots", self.snapshots.len(), snapshots),
            QueueUsage::new("replica.peers", self.peers.len(), others),
            QueueUsage::new("replica.unreachable", self.unreachable.len(), others),
            QueueUsage::new("replica.rejoined", self.rejoined.len(), n),
            QueueUsage::new("replica.offers", self.offers.len(), n),
            QueueUsage::new("replica.served", self.served.len(), others),
            QueueUsage::new("replica.reported", self.reported.len(), others),
            QueueUsage::new("replica.transferred", self.transferred.len(), waiting),
            QueueUsage::new("rejoin.reports", reports, others),
            QueueUsage::new("bootstrap.heard", greeted, others),
            QueueUsage::new("bootstrap.disks", disks, others),
            // Part of one slot.
            QueueUsage::new("sync.pending", self.syncer.pending(), items),
        ];
        held.extend(self.batcher.held(n));
        held.extend(self.certifier.held(items));
        held.extend(self.instances.held());
        held.extend(self.execution.iter().flat_map(|execution| execution.replay().held(items)));
        held
    }
}
