//! Byzantine leaders, and the check that no correct leader is replaced because of them.
//!
//! A cluster that replaces a correct leader for another replica's fault still answers in the end,
//! so the other checks miss it. But an attacker could repeat this forever. This check therefore
//! limits which leaders may be replaced when nothing else fails.

use crate::{
    checks::violation::{Check, Violation},
    faults::{adversary::Behaviour, plan::Plan, roles::FaultShares},
    world::{
        World,
        cluster::{CommitteeSize, Tuning},
        cost::Costs,
        machine_id::MachineId,
        network::Network,
        process::PeerMessage,
        rng::Rng,
    },
};
use quorate_protocol::wire::{Body, Message as EngineMessage};
use quorate_replica::Message;
use quorate_types::{View, lanes::owner_of};
use std::time::Duration;

/// The count of correct leaders that were replaced because they lagged.
const LAGGED: &str = "lagging-leader-replaced";

impl Plan {
    /// Draws a plan in which all faulty replicas abuse the leadership of a lane or of the ordering
    /// instance. In half of these plans, nothing else fails.
    #[must_use]
    pub fn draw_leaders(seed: u64, size: CommitteeSize) -> Self {
        let shares = FaultShares { byzantine: 1_000, twins: 0 };
        let mut plan = Self::draw_shares(seed, size, &Behaviour::OF_LEADERS, false, shares);
        let mut rng = Rng::new(seed.rotate_left(41));
        if rng.permille(500) {
            let mut millis = || Duration::from_millis(rng.range(1, 10));
            plan.network = Network::even(millis(), millis());
            (plan.faults, plan.costs) = (Vec::new(), Costs::free());
            plan.roles.clocks.clear();
            plan.tuning.view_timeout = Tuning::VIEW_TIMEOUT_MIN;
            (plan.fsync_max, plan.skew_ms_max) = (Duration::from_millis(2), 200);
            plan.checks_blame = true;
        }
        plan
    }
}

impl World {
    /// Checks a correct replica's view-change message. The replica may replace a leader that is
    /// faulty, or that the faulty replicas kept behind a certified state. It may also replace any
    /// leader to return a lane to its owner.
    pub(crate) fn check_blame(
        &mut self,
        id: MachineId,
        message: &PeerMessage,
    ) -> Result<(), Violation> {
        let Message::Engine(EngineMessage { instance, body }) = message else { return Ok(()) };
        let to = match body {
            Body::ViewChange(view_change) => view_change.view,
            Body::HybsterViewChange(view_change)
                if view_change.base.is_some() && view_change.signer == self.replica_of(id) =>
            {
                view_change.view
            }
            _ => return Ok(()),
        };
        let (owner, old_view) = (owner_of(*instance), View(to.0.saturating_sub(1)));
        let replaced = self.cluster.leader(*instance, old_view);
        let stable = |id: MachineId| {
            let process = self.machines[id.position()].process.as_ref();
            process.map(|process| process.replica().status().stable)
        };
        let lags = stable(MachineId::first(replaced)) < stable(id);
        let is_faulty = |replica| self.plan.roles.faulty.contains(&replica);
        let was_replaced = |owner| is_faulty(owner) || self.outcome.checked.contains_key(LAGGED);
        let returns = owner.filter(|it| *it == self.cluster.leader(*instance, to));
        if is_faulty(replaced) || self.plan.loses(replaced) || returns.is_some_and(was_replaced) {
            return Ok(());
        }
        if lags {
            self.outcome.count_checked(LAGGED);
            return Ok(());
        }
        let role = owner.map_or("the order".to_owned(), |owner| format!("the lane of {owner}"));
        Err(Check::Blame.broken(format!(
            "replaces {replaced}, the correct leader of {role} in view {old_view}"
        )))
    }
}
