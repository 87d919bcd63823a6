//! Plans with one kind of trouble between three sites, on a calm network. Replacing a correct
//! primary fails them, unless its site is cut off.

use super::{LostSite, Sites};
use crate::{
    faults::{
        adversary::Behaviour,
        plan::{Fault, Plan},
        scenario,
    },
    world::{
        instance::{InstanceFault, Instances},
        machine_id::MachineId,
    },
};
use quorate_protocol::EngineKind;
use quorate_types::{ReplicaId, Time};
use std::time::Duration;

/// The stories. A seed varies their timing.
pub const ALL: [fn(u64) -> Plan; 10] = [
    |seed| faulty_representative(seed, Behaviour::DropProposals),
    |seed| faulty_representative(seed, Behaviour::DropAccepts),
    |seed| faulty_representative(seed, Behaviour::DropProofs),
    |seed| Plan {
        instances: Some(Instances::default()),
        ..faulty_representative(seed, Behaviour::DropReports)
    },
    |seed| faulty_representative(seed, Behaviour::Withhold),
    mute_first_replicas,
    proposal_lost_with_its_site,
    instances_of_a_site_differ,
    leading_site_alone,
    |seed| Plan { instances: Some(Instances::default()), ..losing(seed, 0, 700) },
];

fn at(millis: u64) -> Time {
    Time::default().plus(Duration::from_millis(millis))
}

/// Three sites of four replicas, without faults.
#[must_use]
pub fn calm(seed: u64) -> Plan {
    let sites = Some(Sites { count: 3, lost: None });
    let plan = Plan { sites, clients: 4, requests: 8, ..scenario::calm(seed, Some(12)) };
    Plan { checks_blame: true, ..plan.with_engine(EngineKind::Steward) }
}

/// A site is lost after this many milliseconds.
#[must_use]
pub fn losing(seed: u64, site: u16, millis: u64) -> Plan {
    Plan {
        sites: Some(Sites { count: 3, lost: Some(LostSite { site, at: at(millis) }) }),
        ..calm(seed)
    }
}

fn with_byzantine(mut plan: Plan, replicas: &[u16], behaviour: Behaviour) -> Plan {
    plan.roles.faulty = replicas.iter().copied().map(ReplicaId).collect();
    plan.roles.byzantine = plan.roles.faulty.iter().map(|it| (*it, [behaviour].into())).collect();
    plan.roles.deceived = [5, 6].map(ReplicaId).into();
    plan
}

fn faulty_representative(seed: u64, behaviour: Behaviour) -> Plan {
    with_byzantine(losing(seed, 2, 0), &[4], behaviour)
}

fn mute_first_replicas(seed: u64) -> Plan {
    with_byzantine(calm(seed), &[0, 4, 8], Behaviour::Mute)
}

/// Outside the lost site, only a Byzantine replica has the last proposals.
fn proposal_lost_with_its_site(seed: u64) -> Plan {
    let mut plan = with_byzantine(losing(seed, 0, 550), &[8], Behaviour::DropProposals);
    let (links, duration) = ([(MachineId(0), MachineId(4))].into(), Duration::from_secs(1));
    plan.faults.push((at(0), Fault::Cut { links, duration }));
    plan
}

fn instances_of_a_site_differ(seed: u64) -> Plan {
    let faults = (0..4).map(|it| (ReplicaId(it), InstanceFault::SpeaksA)).collect();
    Plan { instances: Some(Instances::with(faults)), ..losing(seed, 2, 700) }
}

/// No site reaches another for many view timeouts.
fn leading_site_alone(seed: u64) -> Plan {
    let (mut plan, duration) = (losing(seed, 2, 0), Duration::from_secs(90));
    plan.faults.push((at(300), plan.cut_site(0, duration)));
    Plan {
        healed: plan.healed.plus(duration),
        end: plan.end.plus(duration),
        checks_blame: false,
        ..plan
    }
}
