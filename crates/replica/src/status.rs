//! Where a replica stands, for those who ask.

use crate::{outcomes::deploy::Deployments, replica::Replica};
use quorate_protocol::Protocol;
use quorate_types::{Batch, ReplicaId, Slot, View};

/// What a replica knows of its own standing, for `status` and for tests.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReplicaStatus {
    /// The view it is in, or going to.
    pub view: View,
    /// Who leads it; `None` while the view change runs.
    pub primary: Option<ReplicaId>,
    /// The last slot it executed.
    pub executed: Slot,
    /// The newest stable slot.
    pub stable: Slot,
    /// The highest stable slot that any peer spoke of.
    pub highest: Slot,
    /// How many slots it is behind what f + 1 peers call stable, so that one correct one does;
    /// `None` before enough peers said how far they are.
    pub behind: Option<u64>,
    /// How many requests wait to be ordered.
    pub waiting: usize,
    /// Whether it may vote: a lost disk keeps it from that until it rejoined.
    pub votes: bool,
    /// Whether state transfer runs.
    pub syncing: bool,
    /// At the first start of a cluster for which all replicas must be up: those who are missing.
    /// `None` at any other time.
    pub first_start: Option<Vec<ReplicaId>>,
    /// Which version of its program the service runs, and who accepted the next one.
    pub deployments: Deployments,
}

impl<P: Protocol<Command = Batch>> Replica<P> {
    /// Where this replica stands.
    #[must_use]
    pub fn sight(&self) -> ReplicaStatus {
        let stable = self.certifier.stable_slot();
        let highest = self.peers.values().map(|peer| peer.stable).max().unwrap_or_default();
        ReplicaStatus {
            view: self.view,
            primary: self.primary,
            executed: self.executed(),
            stable,
            highest: highest.max(stable),
            behind: self.behind(),
            waiting: self.batcher.waiting().len(),
            votes: self.votes,
            syncing: self.syncer.is_running(),
            first_start: self.missing_at_first_start(),
            deployments: self
                .execution
                .as_ref()
                .filter(|_| self.config.instances)
                .map(|execution| Deployments::of(execution.state()))
                .unwrap_or_default(),
        }
    }
}
