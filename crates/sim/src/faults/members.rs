//! Plans in which members change.

use crate::{
    faults::{
        adversary::Behaviour,
        plan::{Fault, Plan, draw_fault},
        scenario::{calm, millis},
    },
    world::{
        machine_id::{MachineId, MachineLayout},
        rng::Rng,
    },
};
use quorate_types::{ReplicaId, Time};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

const MEMBERS_STREAM: u64 = 0x6d65_6d62_6572;

/// One change of members. A plan's changes are proposed one after the other.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct Change {
    /// The time from which all operators accept it.
    #[serde(with = "crate::faults::plain")]
    pub at: Time,
    /// The replica whose id goes to a new member, which is exempt.
    #[serde(with = "crate::faults::plain", skip_serializing_if = "Option::is_none")]
    pub replaces: Option<ReplicaId>,
    /// How long after the end of the epoch the new member starts.
    #[serde(with = "crate::faults::plain")]
    pub joins_after: Duration,
    /// Other exempt members.
    #[serde(with = "crate::faults::plain")]
    pub without: BTreeSet<ReplicaId>,
    /// What fails when the first replica has executed the end slot.
    pub at_end_slot: Vec<Fault>,
    /// What fails when the first replica has stored the epoch proof.
    pub at_proof: Vec<Fault>,
}

/// The same members begin a new epoch.
pub(crate) fn renew(seed: u64, replicas: Option<u16>) -> Plan {
    let changes = vec![Change { at: millis(300), ..Change::default() }];
    Plan { changes, requests: 8, ..calm(seed, replicas) }
}

/// The primary is lost with its disk, and is replaced.
pub(crate) fn replace(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = renew(seed, replicas);
    plan.roles.faulty.insert(ReplicaId(0));
    plan.changes[0].replaces = Some(ReplicaId(0));
    (plan.healed, plan.tuning.window) = (millis(5_000), 4);
    let (machines, down) = (vec![MachineId(0)], Duration::from_secs(5));
    plan.faults.push((millis(200), Fault::Crash { machines, power: true, down, empty: true }));
    plan
}

impl Plan {
    /// Adds up to three changes of members, with faults at their critical moments. Only faulty
    /// replicas are replaced or exempt, because an exempt member counts among the f.
    pub(crate) fn with_changes(mut self) -> Self {
        let mut rng = Rng::new(self.seed ^ MEMBERS_STREAM);
        let faulty = Vec::from_iter(self.roles.faulty.iter().copied());
        let may_refuse =
            |it: &ReplicaId| self.roles.is_byzantine(*it) || self.roles.clocks.contains_key(it);
        let without: BTreeSet<_> = faulty.iter().copied().filter(may_refuse).collect();
        let settle_time = self.end.since(self.healed);
        for _ in 0..rng.range(1, 3) {
            let change = Change {
                at: Time(rng.below(self.healed.0 / 2)),
                replaces: rng.pick(&faulty).copied().filter(|_| rng.permille(600)),
                joins_after: Duration::from_millis(rng.below(2_000)),
                without: without.clone(),
                at_end_slot: self.draw_sudden_faults(&mut rng),
                at_proof: self.draw_sudden_faults(&mut rng),
            };
            self.changes.push(change);
            self.end = self.end.plus(settle_time / 2);
        }
        let about_epochs =
            [Behaviour::Replay, Behaviour::ForgeCertificates, Behaviour::ProposeOddly];
        for behaviours in self.roles.byzantine.values_mut() {
            behaviours.extend(about_epochs.into_iter().filter(|_| rng.permille(300)));
        }
        Self { has_readers: rng.permille(400), ..self }
    }

    fn draw_sudden_faults(&self, rng: &mut Rng) -> Vec<Fault> {
        let layout = MachineLayout::new(self.n, &self.roles.twins);
        let (machines, down) = (layout.all().collect(), Duration::from_millis(rng.below(500)));
        match rng.below(6) {
            0 => vec![Fault::Crash { machines, power: rng.permille(700), down, empty: false }],
            1 | 2 => vec![draw_fault(rng, &layout, &self.roles.faulty)],
            _ => Vec::new(),
        }
    }
}
