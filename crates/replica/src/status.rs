//! Where a replica stands, for those who ask.

use crate::{
    config::Config,
    outcomes::deploy::Deployments,
    pipeline::{Facts, demand::Demand},
    recovery::Recovery,
};
use quorate_types::{ReplicaId, Slot, View};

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

impl ReplicaStatus {
    pub(crate) fn new(
        config: &Config,
        demand: &Demand,
        recovery: &Recovery,
        facts: Facts<'_>,
    ) -> Self {
        let (executed, stable) = (facts.log.executed(), facts.log.stable_slot());
        let execution = facts.log.execution().filter(|_| config.instances);
        Self {
            view: demand.view(),
            primary: demand.primary(),
            executed,
            stable,
            highest: recovery.peers().highest_stable().max(stable),
            behind: recovery.peers().slots_ahead_of(executed),
            waiting: demand.batcher().waiting().len(),
            votes: facts.votes,
            syncing: recovery.is_transferring(),
            first_start: recovery.missing_at_first_start(facts.votes),
            deployments: execution.map(|it| Deployments::of(it.state())).unwrap_or_default(),
        }
    }
}
