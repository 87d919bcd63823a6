//! Named plans, each of which shows one situation.

use crate::{
    faults::{
        adversary::Behaviour,
        members,
        plan::{Fault, Plan},
    },
    search::swarm::{Mix, Options},
    world::{
        cluster::Tuning,
        instance::{InstanceFault, Instances},
        machine_id::{MachineId, MachineLayout},
        network::Network,
    },
};
use quorate_protocol::EngineKind;
use quorate_types::{ReplicaId, Time};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// A plan with a name.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// A short description.
    pub about: &'static str,
    source: Source,
}

/// Builds a plan from a seed and the number of replicas, if that is given.
type Builder = fn(u64, Option<u16>) -> Plan;

#[derive(Clone, Copy, Debug)]
enum Source {
    Swarm(Mix),
    Fixed(Builder),
}

impl Scenario {
    /// All scenarios.
    pub const ALL: &[Self] = &[
        Self::swarm(Mix::Swarm, "one seed of the default swarm"),
        Self::swarm(Mix::Twins, "one seed with twinned replicas"),
        Self::swarm(Mix::Disks, "one seed with faulty disks"),
        Self::swarm(Mix::Instances, "one seed with faulty instances"),
        Self::swarm(Mix::Counters, "one seed with faulty counters"),
        Self::swarm(Mix::Leaders, "one seed with Byzantine leaders"),
        Self::swarm(Mix::Reads, "one seed with reads that are not ordered"),
        Self::swarm(Mix::Members, "one seed with changes of members"),
        Self::swarm(Mix::Splits, "one seed in which a group splits"),
        Self::swarm(Mix::Outbox, "one seed with calls to other services"),
        Self::swarm(Mix::Burst, "one seed with a burst on slow links"),
        Self::swarm(Mix::Large, "one seed with 7 to 13 replicas"),
        Self::fixed("calm", "nothing fails", calm),
        Self::fixed("view-change", "the primary is down for a while", view_change),
        Self::fixed("neighbours-down", "the first f primaries are down", neighbours_down),
        Self::fixed("partition", "the primary is cut off", partition),
        Self::fixed("state-transfer", "a replica falls far behind", state_transfer),
        Self::fixed("lost-disk", "a replica rejoins without its disk", lost_disk),
        Self::fixed("pruned", "a replica rejoins after others pruned", pruned),
        Self::fixed("epoch-change", "the same members begin a new epoch", members::renew),
        Self::fixed("replace", "a new member replaces the destroyed primary", members::replace),
        Self::fixed("split", "eight replicas become two groups", super::splits::split),
        Self::fixed("equivocation", "the primary equivocates", equivocation),
        Self::fixed("lane-equivocation", "a lane's owner equivocates", lane_equivocation),
        Self::fixed(
            "selective-sender",
            "a lane's owner sends its batches only to the primary",
            selective_sender,
        ),
        Self::fixed("ignored-lane", "the primary leaves a lane out", ignored_lane),
        Self::fixed(
            "colluding-pair",
            "a lane's owner and the primary hide a batch",
            colluding_pair,
        ),
        Self::fixed("twins", "two processes run with one key", twins),
        Self::fixed("copies", "a service instance invents answers", instances),
    ];

    const fn swarm(mix: Mix, about: &'static str) -> Self {
        Self { name: mix.scenario(), about, source: Source::Swarm(mix) }
    }

    const fn fixed(name: &'static str, about: &'static str, build: Builder) -> Self {
        Self { name, about, source: Source::Fixed(build) }
    }

    /// Finds a scenario by its name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().find(|scenario| scenario.name == name).copied()
    }

    /// Returns the plan for a seed.
    #[must_use]
    pub fn plan(self, seed: u64, replicas: Option<u16>) -> Plan {
        match self.source {
            Source::Swarm(_) => self.plan_with_engine(EngineKind::Pbft, seed, replicas),
            Source::Fixed(build) => build(seed, replicas),
        }
    }

    /// Returns the scenario's default engine.
    #[must_use]
    pub fn engine(self) -> EngineKind {
        self.plan(0, None).engine
    }

    /// Returns the plan for an engine. A swarm's plan depends on the engine's fault tolerance.
    #[must_use]
    pub fn plan_with_engine(self, engine: EngineKind, seed: u64, replicas: Option<u16>) -> Plan {
        match self.source {
            Source::Swarm(mix) => {
                Options { mix, engine, replicas, ..Options::new(seed, 1) }.plan(seed)
            }
            Source::Fixed(build) => build(seed, replicas).with_engine(engine),
        }
    }

    /// Like [`Self::plan_with_engine`], for replicas in sites. Returns `None` for a fixed scenario,
    /// whose faults are written for one site.
    #[must_use]
    pub fn plan_with_sites(
        self,
        seed: u64,
        replicas: Option<u16>,
        sites: Option<u16>,
    ) -> Option<Plan> {
        let (Source::Swarm(mix), engine) = (self.source, EngineKind::Steward) else { return None };
        Some(Options { mix, engine, replicas, sites, ..Options::new(seed, 1) }.plan(seed))
    }
}

/// No faults: a quiet network, correct clocks, and two clients with three requests each.
pub(crate) fn calm(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = Plan::calm(seed, replicas.unwrap_or(4));
    plan.network = Network::even(Duration::from_millis(4), Duration::from_millis(2));
    plan.tuning.view_timeout = Tuning::VIEW_TIMEOUT_MIN;
    plan.fsync_max = Duration::from_millis(1);
    plan.skew_ms_max = 50;
    plan.link_notice = Some(Duration::from_millis(20));
    plan.tuning.replay_window = 10_000;
    plan.tuning.replay_signed_max = 10_000;
    (plan.clients, plan.requests) = (2, 3);
    heal_at(&mut plan, 1_500);
    plan
}

fn neighbours_down(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas.or(Some(7)));
    plan.requests = 6;
    heal_at(&mut plan, 12_000);
    plan.faults = (0..(plan.n - 1) / 3).map(|it| (millis(400), crash(it, 11_000, false))).collect();
    plan
}

fn view_change(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas);
    plan.requests = 6;
    heal_at(&mut plan, 3_000);
    plan.faults = vec![(millis(400), crash(0, 2_000, false))];
    plan
}

fn partition(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas);
    plan.requests = 6;
    heal_at(&mut plan, 3_000);
    let others = (1..plan.n).map(MachineId);
    let links = others.flat_map(|other| [(MachineId(0), other), (other, MachineId(0))]).collect();
    let duration = Duration::from_millis(2_000);
    plan.faults = vec![(millis(400), Fault::Cut { links, duration })];
    plan
}

/// A replica is down until the others have a snapshot beyond its log.
fn state_transfer(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas);
    (plan.clients, plan.requests) = (3, 30);
    plan.tuning.snapshot_bytes = 3_000;
    plan.tuning.snapshot_lag = 5;
    heal_at(&mut plan, 5_000);
    plan.faults = vec![(millis(300), crash(plan.n.saturating_sub(1), 4_000, false))];
    plan
}

fn lost_disk(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas);
    plan.requests = 10;
    heal_at(&mut plan, 3_000);
    let last = plan.n.saturating_sub(1);
    plan.roles.faulty = BTreeSet::from([ReplicaId(last)]);
    plan.faults = vec![(millis(500), crash(last, 500, true))];
    plan
}

/// A replica loses its disk, and returns after the others have pruned their first exchanges.
fn pruned(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = state_transfer(seed, replicas);
    plan.tuning.replay_window = 20;
    plan.tuning.kept = Some(plan.tuning.replay_window);
    let last = plan.n.saturating_sub(1);
    plan.roles.faulty = BTreeSet::from([ReplicaId(last)]);
    plan.faults = vec![(millis(300), crash(last, 4_000, true))];
    plan
}

fn equivocation(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas);
    let replica = ReplicaId(0);
    plan.roles.faulty = BTreeSet::from([replica]);
    plan.roles.byzantine = BTreeMap::from([(replica, BTreeSet::from([Behaviour::Equivocate]))]);
    plan.roles.deceived = BTreeSet::from([ReplicaId(1)]);
    plan
}

/// With five replicas neither half is a quorum, so the lane decides neither proposal.
fn lane_equivocation(seed: u64, replicas: Option<u16>) -> Plan {
    attack_on_lanes(seed, replicas.unwrap_or(5), &[(1, Behaviour::Equivocate)])
}

fn selective_sender(seed: u64, replicas: Option<u16>) -> Plan {
    attack_on_lanes(seed, replicas.unwrap_or(4), &[(1, Behaviour::Whisper)])
}

fn ignored_lane(seed: u64, replicas: Option<u16>) -> Plan {
    attack_on_lanes(seed, replicas.unwrap_or(4), &[(0, Behaviour::IgnoreLanes)])
}

fn colluding_pair(seed: u64, replicas: Option<u16>) -> Plan {
    let pair = [(0, Behaviour::ServeNothing), (1, Behaviour::Whisper)];
    attack_on_lanes(seed, replicas.unwrap_or(7), &pair)
}

/// Every replica proposes. The given Byzantine replicas deceive the upper half of the replicas.
fn attack_on_lanes(seed: u64, n: u16, byzantine: &[(u16, Behaviour)]) -> Plan {
    let mut plan = calm(seed, Some(n));
    (plan.clients, plan.requests, plan.checks_blame) = (4, 8, true);
    plan.roles.byzantine =
        byzantine.iter().map(|(id, behaviour)| (ReplicaId(*id), [*behaviour].into())).collect();
    plan.roles.faulty = plan.roles.byzantine.keys().copied().collect();
    plan.roles.deceived = (n.div_ceil(2)..n).map(ReplicaId).collect();
    plan.with_engine(EngineKind::DqPbft)
}

/// The primary runs twice, and a cut splits the others between the two for a while.
fn twins(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas);
    plan.requests = 6;
    heal_at(&mut plan, 3_000);
    let twin = ReplicaId(0);
    plan.roles.faulty = BTreeSet::from([twin]);
    plan.roles.twins = BTreeSet::from([twin]);
    let all: Vec<MachineId> = MachineLayout::new(plan.n, &plan.roles.twins).all().collect();
    let near = |at: &MachineId| at.0 * 2 < plan.n;
    let links = all.iter().flat_map(|&a| all.iter().map(move |&b| (a, b)));
    let links = links.filter(|(a, b)| near(a) != near(b)).collect();
    let duration = Duration::from_millis(1_500);
    plan.faults = vec![(millis(300), Fault::Cut { links, duration })];
    plan
}

/// A service instance runs beside each replica. The last instance invents its answers.
fn instances(seed: u64, replicas: Option<u16>) -> Plan {
    let mut plan = calm(seed, replicas);
    let last = ReplicaId(plan.n.saturating_sub(1));
    plan.instances = Some(Instances::with(BTreeMap::from([(last, InstanceFault::Lies)])));
    plan
}

fn crash(machine_id: u16, down_ms: u64, empty: bool) -> Fault {
    let (machines, down) = (vec![MachineId(machine_id)], Duration::from_millis(down_ms));
    Fault::Crash { machines, power: empty, down, empty }
}

fn heal_at(plan: &mut Plan, ms: u64) {
    plan.healed = millis(ms);
    plan.end = plan.healed.plus(Duration::from_secs(60));
}

pub(crate) fn millis(ms: u64) -> Time {
    Time::default().plus(Duration::from_millis(ms))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::run;

    #[test]
    fn every_scenario_ends_well_and_does_what_it_says() {
        for scenario in Scenario::ALL {
            let outcome = run(scenario.plan(7, None));
            assert_eq!(outcome.failures, [], "{}", scenario.name);
            let shows = match scenario.name {
                "view-change" | "partition" => outcome.views > 0,
                "state-transfer" => outcome.pieces > 0,
                "lost-disk" => outcome.rejoins > 0,
                "pruned" => outcome.checked.contains_key("entries-alone"),
                "equivocation" => outcome.accusations.contains_key("equivocation"),
                "lane-equivocation" => {
                    outcome.accusations.contains_key("equivocation") && outcome.views == 0
                }
                "selective-sender" => {
                    outcome.injected.contains_key("whisper") && outcome.views == 0
                }
                "ignored-lane" => outcome.views == 1,
                "colluding-pair" => {
                    outcome.injected.contains_key("serve-nothing") && outcome.views > 0
                }
                _ => outcome.entries > 1,
            };
            assert!(shows, "{}: {outcome:?}", scenario.name);
        }
    }

    #[test]
    fn a_scenario_is_found_by_its_name() {
        assert!(Scenario::ALL.iter().all(|it| Scenario::named(it.name).is_some()));
        assert!(Scenario::named("none").is_none());
    }
}
