//! Plans in which members change.

use crate::{
    faults::{
        plan::{Fault, Plan},
        scenario::{calm, millis},
    },
    world::machine_id::MachineId,
};
use quorate_types::{ReplicaId, Time};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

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
