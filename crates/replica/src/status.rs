//! The status of a replica.

use crate::{
    config::Config,
    distance::{Distances, RoundTrips},
    epochs::{Approvals, Epochs},
    outcomes::deploy::Deployments,
    pipeline::{
        Facts,
        demand::Demand,
        sites::{SiteLink, SiteRelay},
    },
    recovery::Recovery,
};
use quorate_types::{ReplicaId, Slot, View};
use std::{sync::Arc, time::Duration};

/// A replica's view of its own progress, for `quorate status` and for tests.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ReplicaStatus {
    /// The view that it is in or is changing to.
    pub view: View,
    /// The view's primary, or `None` during the view change.
    pub primary: Option<ReplicaId>,
    /// The last slot it executed.
    pub executed: Slot,
    /// The newest stable slot.
    pub stable: Slot,
    /// The highest stable slot that it has or that any peer claims.
    pub highest: Slot,
    /// By how many slots it lags behind the stable slot that f + 1 peers claim. This is `None`
    /// until enough peers have sent their progress.
    pub behind: Option<u64>,
    /// How many requests wait to be ordered.
    pub waiting: usize,
    /// How many proposers in a row have ordered nothing while requests waited.
    pub failed_views: u32,
    /// Whether it may vote. After a lost disk it may not until it has rejoined.
    pub votes: bool,
    /// Whether it does not vote only because its epoch is over, or because it lacks the end state.
    pub is_between_epochs: bool,
    /// Whether a state transfer is running.
    pub syncing: bool,
    /// The replicas that the cluster's first start still waits for, or `None` at any other time.
    pub first_start: Option<Vec<ReplicaId>>,
    /// The version of the service's program, and the operators who have accepted a new one.
    pub deployments: Deployments,
    /// The other sites, if there are sites.
    pub sites: Vec<SiteLink>,
    /// The open proposals to change members.
    pub proposals: Arc<[Approvals]>,
    /// The lowest round trip that was measured to each peer.
    pub round_trips: RoundTrips,
    /// The one of those that counts (rule `distant-timeouts`).
    pub round_trip: Duration,
    /// How far its clock is ahead of a quorum's, if that is too far to vote. It is negative for a
    /// clock that is behind.
    pub clock_error_ms: Option<i64>,
}

impl ReplicaStatus {
    /// Counts the slots that an ordering group knows. All members may have lost them.
    pub(crate) fn behind_order(self, ordered: Slot) -> Self {
        let lag = ordered.0.saturating_sub(self.executed.0);
        let is_empty = lag > 0 && self.executed == Slot(0);
        let behind = if is_empty { None } else { self.behind.map(|behind| behind.max(lag)) };
        Self { behind, highest: self.highest.max(ordered), ..self }
    }

    pub(crate) fn new(
        config: &Config,
        demand: &Demand,
        recovery: &Recovery,
        sites: &SiteRelay,
        epochs: &Epochs,
        distances: &Distances,
        facts: Facts<'_>,
    ) -> Self {
        let executed = facts.log.executed();
        let stable = facts.log.stable_slot();
        let execution = if config.has_instances { facts.log.execution() } else { None };
        Self {
            view: demand.view(),
            primary: demand.primary(),
            executed,
            stable,
            highest: recovery.peers().highest_stable().max(stable),
            behind: recovery.peers().slots_ahead_of(executed),
            waiting: demand.batcher().waiting().len(),
            failed_views: demand.batcher().failed_views(),
            sites: sites.links(),
            proposals: epochs.proposals(),
            round_trips: distances.round_trips(),
            round_trip: distances.round_trip(),
            votes: facts.votes,
            is_between_epochs: false,
            clock_error_ms: None,
            syncing: recovery.syncer().is_running(),
            first_start: recovery.missing_at_first_start(facts.votes),
            deployments: execution.map(|it| Deployments::of(it.state())).unwrap_or_default(),
        }
    }
}
