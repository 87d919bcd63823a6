//! What a Byzantine replica does when members change.

use super::Adversary;
use crate::world::cluster::Cluster;
use std::sync::Arc;

impl Adversary {
    /// Signs for another epoch from now on.
    pub(crate) fn enter_epoch(&mut self, cluster: &Arc<Cluster>) {
        if self.cluster.epoch() == cluster.epoch() {
            return;
        }
        self.cluster = cluster.clone();
        (self.proposals, self.reports, self.newest, self.rejoin) = Default::default();
    }
}
