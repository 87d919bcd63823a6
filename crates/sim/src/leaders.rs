//! Byzantine leaders, and who pays for what they do.
//!
//! A cluster that replaces a correct leader for another replica's fault still answers in the end,
//! so the other checks miss it. An attacker could repeat it without end. Where nothing else fails,
//! this check says who may be replaced.

use crate::{
    adversary::Behaviour,
    cast::Shares,
    cluster::{Size, Tuning},
    cost::Costs,
    machine_id::MachineId,
    network::Network,
    plan::Plan,
    process::Sent,
    rng::Rng,
    violation::{Check, Violation},
    world::World,
};
use quorate_protocol::wire::{Body, Message as Order};
use quorate_replica::Message;
use quorate_types::{View, lanes::owner_of};
use std::time::Duration;

/// Counts correct leaders that were given up because they lagged.
const LAGGED: &str = "lagging-leader-replaced";

impl Plan {
    /// Draws a plan in which all faulty replicas misuse the lead of a lane or of the order. In
    /// every second one nothing else fails.
    #[must_use]
    pub fn draw_leaders(seed: u64, size: Size) -> Self {
        let shares = Shares { liars: 1_000, twins: 0 };
        let mut plan = Self::draw_shares(seed, size, &Behaviour::OF_LEADERS, false, shares);
        let mut rng = Rng::new(seed.rotate_left(41));
        if rng.permille(500) {
            let mut millis = || Duration::from_millis(rng.range(1, 10));
            plan.network = Network::even(millis(), millis());
            (plan.faults, plan.costs) = (Vec::new(), Costs::free());
            plan.cast.clocks.clear();
            plan.tuning.view_timeout = Tuning::VIEW_TIMEOUT_LEAST;
            (plan.fsync_max, plan.skew_ms_max) = (Duration::from_millis(2), 200);
            plan.checks_blame = true;
        }
        plan
    }
}

impl World {
    /// A correct replica sends a message, where nothing fails but the faulty ones. It may give up
    /// a leader that is faulty, or that they kept behind a certified state; and any leader to
    /// return a lane to its owner.
    pub(crate) fn blames_rightly(
        &mut self,
        at: MachineId,
        message: &Sent,
    ) -> Result<(), Violation> {
        let Message::Engine(Order { instance, body }) = message else { return Ok(()) };
        let to = match body {
            Body::ViewChange(report) => report.view,
            Body::HybsterViewChange(leave)
                if leave.base.is_some() && leave.signer == self.who(at) =>
            {
                leave.view
            }
            _ => return Ok(()),
        };
        let (owner, left) = (owner_of(*instance), View(to.0.saturating_sub(1)));
        let replaced = self.cluster.leader(*instance, left);
        let stable = |at: MachineId| {
            let process = self.machines[at.position()].process.as_ref();
            process.map(|process| process.replica().status().stable)
        };
        let lags = stable(MachineId::first(replaced)) < stable(at);
        let is_faulty = |replica| self.plan.cast.faulty.contains(&replica);
        let was_replaced = |owner| is_faulty(owner) || self.outcome.checked.contains_key(LAGGED);
        let returns = owner.filter(|it| *it == self.cluster.leader(*instance, to));
        if is_faulty(replaced) || returns.is_some_and(was_replaced) {
            return Ok(());
        }
        if lags {
            self.outcome.check(LAGGED);
            return Ok(());
        }
        let of = owner.map_or("the order".to_owned(), |owner| format!("the lane of {owner}"));
        Err(Check::Blame.broken(format!("gives up {replaced}, who leads {of} well in view {left}")))
    }
}
