//! The plan of a seed: which faults happen, and when.
//!
//! A run has two phases. In the first, the plan's faults happen and safety must hold. Then
//! everything is healed. In the second, every correct replica must recover and every client must
//! get its answer before a deadline.

use crate::{
    faults::{
        adversary::Behaviour,
        counters::CounterFault,
        disks::DiskFault,
        members::Change,
        roles::{FaultShares, Roles},
        sites::Sites,
    },
    world::{
        cluster::{CommitteeSize, Tuning},
        cost::{Costs, Operation, Work},
        gateways::RETRY_TIMEOUT,
        instance::Instances,
        keys::Signatures,
        machine_id::{MachineId, MachineLayout},
        network::Network,
        rng::Rng,
    },
};
use quorate_protocol::EngineKind;
use quorate_replica::RETURN_WAIT_MAX;
use quorate_types::{ReplicaId, Time};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, time::Duration};

/// The time to settle after healing, in initial view timeouts. It is at least 60 s.
const TIMEOUTS_TO_SETTLE: u32 = 100;

/// Separates the random stream for service instances from the rest of the plan.
const INSTANCES_STREAM: u64 = 0x636f_7069_6573;

/// One fault.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Fault {
    /// Processes crash at the same moment.
    Crash {
        /// The machines on which they run.
        #[serde(rename = "seats", with = "crate::faults::plain")]
        machines: Vec<MachineId>,
        /// Whether the machines lose power, and with it unsynced writes.
        power: bool,
        /// How long they stay down.
        #[serde(with = "crate::faults::plain")]
        down: Duration,
        /// Whether the disk is empty afterwards.
        empty: bool,
    },
    /// Directed links drop all messages for a while.
    Cut {
        /// The links, as pairs of sender and receiver.
        #[serde(with = "crate::faults::plain")]
        links: BTreeSet<(MachineId, MachineId)>,
        /// How long the cut lasts.
        #[serde(rename = "lasting", with = "crate::faults::plain")]
        duration: Duration,
    },
    /// A disk has a fault.
    Disk {
        /// The disk's machine.
        #[serde(with = "crate::faults::plain")]
        at: MachineId,
        /// The kind of fault.
        #[serde(rename = "trouble")]
        kind: DiskFault,
        /// How long the fault lasts, if it is a lasting one.
        #[serde(rename = "lasting", with = "crate::faults::plain")]
        duration: Duration,
    },
    /// A trusted counter has a fault.
    Counter {
        /// The counter's machine.
        #[serde(with = "crate::faults::plain")]
        at: MachineId,
        /// The kind of fault.
        #[serde(rename = "trouble")]
        kind: CounterFault,
        /// The time until the counter restarts or rolls back.
        #[serde(rename = "lasting", with = "crate::faults::plain")]
        duration: Duration,
    },
}

impl Fault {
    /// Returns whether every disk keeps its synced data.
    pub(crate) fn keeps_disks(&self) -> bool {
        !matches!(self, Self::Crash { empty: true, .. } | Self::Disk { .. })
    }

    /// Returns the machines that the fault names.
    pub fn machines(&self) -> impl Iterator<Item = MachineId> + '_ {
        let (machines, links, one) = match self {
            Self::Crash { machines, .. } => (&machines[..], None, None),
            Self::Cut { links, .. } => (&[][..], Some(links), None),
            Self::Disk { at, .. } | Self::Counter { at, .. } => (&[][..], None, Some(*at)),
        };
        let ends = links.into_iter().flatten().flat_map(|&(a, b)| [a, b]);
        machines.iter().copied().chain(ends).chain(one)
    }
}

/// Everything that determines a run.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Plan {
    /// The seed.
    pub seed: u64,
    /// The number of replicas.
    pub n: u16,
    /// The sites that the replicas form, if the engine has sites.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<Sites>,
    /// The ordering engine.
    #[serde(default, with = "crate::faults::plain", skip_serializing_if = "is_default_engine")]
    pub engine: EngineKind,
    /// The signature scheme.
    pub signatures: Signatures,
    /// How links behave in the first phase.
    pub network: Network,
    /// How long processes are busy with their inputs.
    pub costs: Costs,
    /// The faults, in order of time.
    #[serde(default, with = "crate::faults::plain::dated")]
    pub faults: Vec<(Time, Fault)>,
    /// When everything is healed.
    #[serde(with = "crate::faults::plain")]
    pub healed: Time,
    /// The deadline by which all replicas must have recovered and all clients must have answers.
    #[serde(with = "crate::faults::plain")]
    pub end: Time,
    /// The number of clients.
    pub clients: usize,
    /// The number of requests per client.
    pub requests: usize,
    /// Makes the run a burst, in which replicas have a node's timers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub burst: Option<super::burst::Burst>,
    /// The longest time that an fsync takes.
    #[serde(with = "crate::faults::plain")]
    pub fsync_max: Duration,
    /// Which replicas are faulty, and how.
    #[serde(rename = "cast")]
    pub roles: Roles,
    /// The pipeline's limits.
    pub tuning: Tuning,
    /// The largest error of a correct clock, in milliseconds.
    pub skew_ms_max: u64,
    /// The time until replicas learn that a link is down, or `None` if they never do.
    #[serde(default, with = "crate::faults::plain")]
    pub link_notice: Option<Duration>,
    /// The faults of service instances, or `None` if the service runs inside the replicas.
    #[serde(rename = "copies", default, skip_serializing_if = "Option::is_none")]
    pub instances: Option<Instances>,
    /// Whether to check that no correct leader is replaced. This holds only with few faults.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub checks_blame: bool,
    /// Whether reads without ordering are sent until the faults end.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_readers: bool,
    /// Whether writes make the service call other services.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_outbox: bool,
    /// The changes of members.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
}

fn is_default_engine(engine: &EngineKind) -> bool {
    *engine == EngineKind::Pbft
}

/// The smallest replay window, in entries per replica, for engines with lanes. When every replica
/// proposes, more requests are in flight at once.
const REPLAY_ENTRIES_PER_REPLICA: u64 = 10;

impl Plan {
    /// Returns whether no replica is Byzantine or keeps a wrong clock. A replica that lost its
    /// trusted counter counts as faulty until all have accepted the new counter, so together with
    /// such a replica it would be one fault too many.
    #[must_use]
    pub fn all_can_report(&self) -> bool {
        self.roles.byzantine.is_empty()
            && self.roles.twins.is_empty()
            && (self.roles.clocks.is_empty() || self.roles.clocks_fixed)
    }

    /// Returns how many faulty replicas the engine tolerates.
    #[must_use]
    pub fn faults_max(&self) -> usize {
        self.size().f
    }

    /// The number of replicas and sites.
    #[must_use]
    pub fn size(&self) -> CommitteeSize {
        let in_sites = self.sites.map(|sites| CommitteeSize::in_sites(self.n, sites.count));
        in_sites.unwrap_or(CommitteeSize::for_engine(self.n, self.engine))
    }

    /// Adapts the plan to an engine.
    #[must_use]
    pub fn with_engine(mut self, engine: EngineKind) -> Self {
        self.engine = engine;
        if self.burst.is_some() {
            return self;
        }
        if engine.has_sites() {
            self.scale_timeouts_to_sites();
        }
        if engine.has_lanes() {
            let min = u64::from(self.n).saturating_mul(REPLAY_ENTRIES_PER_REPLICA);
            self.tuning.replay_window = self.tuning.replay_window.max(min);
            self.tuning.kept = self.tuning.kept.map(|kept| kept.max(min));
            let requests = u32::try_from(self.requests).unwrap_or(u32::MAX);
            // A lane and the ordering instance may change views one after the other, which takes
            // long when a third of all messages is lost.
            let settle_time = self.end.since(self.healed);
            self.end = self.end.plus(settle_time).plus(RETRY_TIMEOUT.saturating_mul(requests));
        }
        self
    }

    /// Draws the plan of a seed. In one seed of three, a replica lags far behind and the Byzantine
    /// replicas attack its catch-up.
    #[must_use]
    pub fn draw(seed: u64, size: impl Into<CommitteeSize>) -> Self {
        let mut rng = Rng::new(!seed);
        let mut plan = match rng.permille(330) {
            true => Self::draw_with(seed, size, &Behaviour::AGAINST_LAGGARDS, true),
            false => Self::draw_with(seed, size, &Behaviour::ALL, false),
        };
        plan.tuning.draw_pruning(&mut rng);
        plan
    }

    /// Draws a plan whose Byzantine replicas have some of these behaviours. With `has_laggard`, one
    /// correct replica falls far behind.
    #[must_use]
    pub fn draw_with(
        seed: u64,
        size: impl Into<CommitteeSize>,
        behaviours: &[Behaviour],
        has_laggard: bool,
    ) -> Self {
        let byzantine = if has_laggard { 850 } else { 600 };
        let shares = FaultShares { byzantine, twins: 250 };
        Self::draw_shares(seed, size.into(), behaviours, has_laggard, shares)
    }

    /// Draws a plan in which every faulty replica has a twin, and none misbehaves otherwise.
    #[must_use]
    pub fn twins(seed: u64, size: impl Into<CommitteeSize>) -> Self {
        Self::draw_shares(seed, size.into(), &[], false, FaultShares { byzantine: 0, twins: 1_000 })
    }

    pub(crate) fn draw_shares(
        seed: u64,
        size: CommitteeSize,
        behaviours: &[Behaviour],
        has_laggard: bool,
        shares: FaultShares,
    ) -> Self {
        let (mut rng, n) = (Rng::new(seed), size.n);
        let network = Network::draw(&mut rng);
        let costs = draw_costs(&mut rng);
        let healed = Time::default().plus(Duration::from_millis(rng.range(2_000, 8_000)));
        let roles = Roles::draw(&mut rng.fork(), size, behaviours, shares);
        let mut faults = Vec::new();
        if has_laggard {
            draw_long_outage(&mut rng, n, &roles, healed, &mut faults);
        }
        let layout = MachineLayout::new(n, &roles.twins);
        for _ in 0..rng.below(6) {
            let at = Time(rng.below(healed.0));
            faults.push((at, draw_fault(&mut rng, &layout, &roles.faulty)));
        }
        for &twin in &roles.twins {
            for _ in 0..rng.range(1, 5) {
                let at = Time(rng.below(healed.0));
                faults.push((at, draw_twin_partition(&mut rng, &layout, twin)));
            }
        }
        let mut disks = Rng::new(seed.rotate_left(23));
        for _ in 0..disks.below(4) {
            let at = Time(disks.below(healed.0));
            faults.push((at, draw_disk(&mut disks, &layout, &roles)));
        }
        let small = has_laggard || rng.permille(400);
        faults.sort_by_key(|(at, _)| *at);
        let view_timeout = view_timeout(&network, &costs, n);
        let tuning = Tuning { view_timeout, ..Tuning::draw(&mut rng, small) };
        Self {
            seed,
            n,
            sites: size.sites.map(|count| Sites { count, lost: None }),
            signatures: Signatures::Macs,
            faults,
            healed,
            end: healed.plus(tuning.view_timeout * TIMEOUTS_TO_SETTLE),
            clients: usize::try_from(rng.range(if has_laggard { 3 } else { 1 }, 4)).unwrap_or(1),
            requests: usize::try_from(rng.range(5, 25) + if has_laggard { 15 } else { 0 })
                .unwrap_or(5),
            fsync_max: Duration::from_micros(rng.range(100, 20_000)),
            roles,
            tuning,
            network,
            costs,
            skew_ms_max: if rng.permille(700) { 200 } else { 900 },
            link_notice: rng.permille(600).then(|| Duration::from_millis(rng.range(0, 300))),
            engine: EngineKind::Pbft,
            instances: None,
            checks_blame: false,
            has_readers: false,
            has_outbox: false,
            burst: None,
            changes: Vec::new(),
        }
    }

    /// Draws a plan with many disk faults and no Byzantine replica. The disks of faulty replicas
    /// also corrupt data silently.
    #[must_use]
    pub fn draw_disks(seed: u64, size: impl Into<CommitteeSize>) -> Self {
        let mut plan = Self::draw_with(seed, size, &Behaviour::ALL, false);
        let (mut rng, n) = (Rng::new(seed.rotate_left(17)), plan.n);
        plan.roles.byzantine.clear();
        plan.roles.twins.clear();
        let layout = MachineLayout::new(n, &plan.roles.twins);
        plan.faults.retain(|(_, fault)| fault.machines().all(|machine_id| machine_id.0 < n));
        for _ in 0..rng.range(3, 10) {
            let at = Time(rng.below(plan.healed.0));
            plan.faults.push((at, draw_disk(&mut rng, &layout, &plan.roles)));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// Draws a plan with faulty service instances. Byzantine replicas also lie about answers.
    #[must_use]
    pub fn draw_instances(seed: u64, size: impl Into<CommitteeSize>) -> Self {
        let mut rng = Rng::new(seed.rotate_left(29) ^ INSTANCES_STREAM);
        let about_answers = rng.permille(600);
        let behaviours = [&Behaviour::ALL[..], &Behaviour::ABOUT_ANSWERS].concat();
        let behaviours = if about_answers { &Behaviour::ABOUT_ANSWERS[..] } else { &behaviours };
        let has_laggard = rng.permille(250);
        let shares = FaultShares { byzantine: 500, twins: 200 };
        let mut plan = Self::draw_shares(seed, size.into(), behaviours, has_laggard, shares);
        let instances = Instances::draw(&mut rng, plan.n, &plan.roles.faulty);
        if !instances.outage.is_empty() {
            for behaviours in plan.roles.byzantine.values_mut() {
                behaviours.insert(Behaviour::ClaimReady);
            }
        }
        // Each request may cost all instances a restore, and a wait for a member that is down.
        let restore = instances.outage.values().map(|pace| pace.restore() + RETURN_WAIT_MAX).max();
        plan.instances = Some(instances);
        let requests = u32::try_from(plan.requests * plan.clients).unwrap_or(u32::MAX);
        let per_request = RETRY_TIMEOUT + restore.unwrap_or_default();
        plan.end = plan.end.plus(per_request.saturating_mul(requests));
        plan
    }

    /// Sets the total number of requests, which the clients share. Extends the deadline by one
    /// retry per request of a client, because a gateway may fail to forward it.
    #[must_use]
    pub fn with_commands(mut self, commands: u32) -> Self {
        let clients = u32::try_from(self.clients.max(1)).unwrap_or(u32::MAX);
        let each = commands.div_ceil(clients);
        self.requests = usize::try_from(each).unwrap_or(usize::MAX);
        self.end = self.end.plus(RETRY_TIMEOUT.saturating_mul(each));
        self
    }

    /// Returns a plan without faults.
    #[must_use]
    pub fn calm(seed: u64, n: u16) -> Self {
        let mut plan = Self::draw(seed, n);
        plan.faults.clear();
        plan.network.heal();
        plan.costs = Costs::free();
        plan.roles = Roles::default();
        plan
    }

    /// Returns a plan whose only fault is that these replicas collude, all with one behaviour.
    #[must_use]
    pub fn with_colluders(
        seed: u64,
        n: u16,
        byzantine: &[u16],
        behaviour: Behaviour,
        deceived: &[u16],
    ) -> Self {
        let mut plan = Self::calm(seed, n);
        plan.roles.faulty = byzantine.iter().copied().map(ReplicaId).collect();
        plan.roles.byzantine =
            plan.roles.faulty.iter().map(|&id| (id, [behaviour].into())).collect();
        plan.roles.deceived = deceived.iter().copied().map(ReplicaId).collect();
        plan
    }
}

/// Returns the view timeout that an operator would set. It is the usual minimum or three slow round
/// trips, whichever is longer, plus the CPU time of 16 large slots, because a view change verifies
/// that much.
#[must_use]
pub fn view_timeout(network: &Network, costs: &Costs, n: u16) -> Duration {
    let mut slot = Work::default();
    let n = u64::from(n);
    for (operation, times) in [
        (Operation::Step, 4 * n),
        (Operation::Sign, 4),
        (Operation::Verify, 2 * n),
        (Operation::VerifyStrict, n),
        (Operation::Execute, 16),
    ] {
        slot.add(operation, times);
    }
    let min = Tuning::VIEW_TIMEOUT_MIN.max(network.round_trip() * 3);
    min + costs.of(&slot) * 16
}

/// Draws CPU costs: usually none, otherwise the measured ones times 1 to 50.
fn draw_costs(rng: &mut Rng) -> Costs {
    if rng.permille(850) {
        return Costs::free();
    }
    let (workers, times) = (rng.below(4), rng.range(1, 50));
    let mut costs = Costs::measured().slower(times);
    costs.workers = usize::try_from(workers).unwrap_or(1);
    costs
}

/// Takes a correct replica away for a long time. It then asks its neighbour for what it missed, so
/// the neighbour is preferably Byzantine. A faulty replica may also lose its disk, and then asks
/// all replicas.
fn draw_long_outage(
    rng: &mut Rng,
    n: u16,
    roles: &Roles,
    healed: Time,
    faults: &mut Vec<(Time, Fault)>,
) {
    let neighbour = |replica: &ReplicaId| ReplicaId((replica.0 + n - 1) % n);
    let mut correct: Vec<_> =
        (0..n).map(ReplicaId).filter(|it| !roles.faulty.contains(it)).collect();
    let neighbours: Vec<_> =
        roles.byzantine.keys().map(neighbour).filter(|it| correct.contains(it)).collect();
    if !neighbours.is_empty() && rng.permille(700) {
        correct = neighbours;
    }
    let absent = rng.pick(&correct).copied().unwrap_or_default();
    let at = Time(rng.below(healed.0 / 4));
    let down = Duration::from_millis(rng.range(1_500, 5_000));
    let absent = MachineId::first(absent);
    let others = MachineLayout::new(n, &roles.twins).all().filter(|&other| other != absent);
    faults.push(match rng.permille(500) {
        true => {
            let power = rng.permille(500);
            (at, Fault::Crash { machines: vec![absent], power, down, empty: false })
        }
        false => {
            let links = others.flat_map(|other| [(absent, other), (other, absent)]).collect();
            (at, Fault::Cut { links, duration: down })
        }
    });
    let honest = roles.faulty.iter().find(|it| !roles.is_byzantine(**it));
    if let Some(&honest) = honest
        && rng.permille(700)
    {
        let machines = vec![MachineId::first(honest)];
        let at = Time(rng.below(healed.0));
        faults.push((at, Fault::Crash { machines, power: true, down: down / 4, empty: true }));
    }
}

/// Draws a crash or a cut. Only faulty replicas lose their disks: a lost disk counts as a fault
/// (rule `no-lost-answer`), and the plan does not wait for one rejoin before the next loss.
pub(super) fn draw_fault(
    rng: &mut Rng,
    layout: &MachineLayout,
    faulty: &BTreeSet<ReplicaId>,
) -> Fault {
    let all: Vec<MachineId> = layout.all().collect();
    let pick = |rng: &mut Rng| rng.pick(&all).copied().unwrap_or_default();
    let duration = Duration::from_millis(rng.range(50, 3_000));
    match rng.below(10) {
        0..=2 => {
            let machines = vec![pick(rng)];
            Fault::Crash { machines, power: rng.permille(500), down: duration, empty: false }
        }
        3 => Fault::Crash { machines: all, power: rng.permille(500), down: duration, empty: false },
        4 | 5 => {
            let position = usize::try_from(rng.below(faulty.len() as u64)).unwrap_or(0);
            let machines = faulty
                .iter()
                .skip(position)
                .take(1)
                .flat_map(|&it| layout.machines_of(it))
                .collect();
            Fault::Crash { machines, power: true, down: duration, empty: true }
        }
        _ => {
            let side = draw_side(rng, &all);
            Fault::Cut { links: links_across(&all, &side, rng.permille(700)), duration }
        }
    }
}

/// Draws a disk fault. Any disk may be slow, full or failing. Only the disk of a faulty replica
/// corrupts data silently.
fn draw_disk(rng: &mut Rng, layout: &MachineLayout, roles: &Roles) -> Fault {
    let all: Vec<MachineId> = layout.all().collect();
    let faulty: Vec<MachineId> = roles
        .faulty
        .iter()
        .filter(|&&it| !roles.is_byzantine(it))
        .map(|&replica| MachineId::first(replica))
        .collect();
    let duration = Duration::from_millis(rng.range(50, 3_000));
    let is_silent_fault = rng.permille(500);
    match rng.pick(&faulty).copied().filter(|_| is_silent_fault) {
        Some(at) => Fault::Disk { at, kind: DiskFault::draw_silent(rng), duration },
        None => {
            let at = rng.pick(&all).copied().unwrap_or_default();
            Fault::Disk { at, kind: DiskFault::draw(rng), duration }
        }
    }
}

/// Draws one side of a partition. Its size is 1, uniformly distributed, or binomial.
fn draw_side(rng: &mut Rng, all: &[MachineId]) -> BTreeSet<MachineId> {
    let mut remaining = all.to_vec();
    let mut side = BTreeSet::new();
    let max = all.len().saturating_sub(1) as u64;
    let count = match rng.below(3) {
        0 => 1,
        1 => rng.range(1, max),
        _ => (0..max).filter(|_| rng.permille(500)).count().max(1) as u64,
    };
    for _ in 0..count {
        let position = usize::try_from(rng.below(remaining.len() as u64)).unwrap_or(0);
        side.insert(remaining.swap_remove(position));
    }
    side
}

/// Draws a cut between a twin's two machines. Every other machine reaches one of them.
fn draw_twin_partition(rng: &mut Rng, layout: &MachineLayout, twin: ReplicaId) -> Fault {
    let all: Vec<MachineId> = layout.all().collect();
    let mut side: BTreeSet<MachineId> = BTreeSet::from([MachineId::first(twin)]);
    let others = all.iter().copied().filter(|&machine_id| layout.replica_of(machine_id) != twin);
    side.extend(others.filter(|_| rng.permille(500)));
    let duration = Duration::from_millis(rng.range(50, 3_000));
    // In half of the cases, only the twins' links are cut.
    let mut links = links_across(&all, &side, true);
    if rng.permille(500) {
        links.retain(|&(a, b)| layout.replica_of(a) == twin || layout.replica_of(b) == twin);
    }
    Fault::Cut { links, duration }
}

/// Returns the links from `side` to all other machines, and back if the cut is symmetric.
pub(crate) fn links_across(
    all: &[MachineId],
    side: &BTreeSet<MachineId>,
    symmetric: bool,
) -> BTreeSet<(MachineId, MachineId)> {
    let mut links = BTreeSet::new();
    for &a in all {
        for &b in all {
            let out = side.contains(&a) && !side.contains(&b);
            let into = !side.contains(&a) && side.contains(&b);
            if out || (into && symmetric) {
                links.insert((a, b));
            }
        }
    }
    links
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn partitions_of_every_size_are_drawn_in_one_direction_and_in_both() {
        let mut rng = Rng::new(1);
        let all: Vec<MachineId> = (0..5).map(MachineId).collect();
        let mut seen = BTreeMap::<(usize, bool), u32>::new();
        for _ in 0..1_000 {
            let side = draw_side(&mut rng, &all);
            let symmetric = rng.permille(500);
            let links = links_across(&all, &side, symmetric);
            let across = side.len() * (all.len() - side.len());
            assert_eq!(links.len(), if symmetric { 2 * across } else { across });
            assert!(links.iter().all(|(a, b)| side.contains(a) != side.contains(b)));
            *seen.entry((side.len(), symmetric)).or_default() += 1;
        }
        let kinds: Vec<_> = (1..=4).flat_map(|size| [(size, false), (size, true)]).collect();
        assert_eq!(seen.keys().copied().collect::<Vec<_>>(), kinds);
        assert!(seen[&(1, true)] > 2 * seen[&(4, true)], "size 1 is the most common: {seen:?}");
    }

    #[test]
    fn more_commands_get_more_time() {
        let plan = Plan::draw(160, 4);
        let end = plan.end;
        let longer = plan.with_commands(100);
        let each = u32::try_from(longer.requests).unwrap();
        assert!(longer.requests * longer.clients >= 100);
        assert_eq!(longer.end, end.plus(RETRY_TIMEOUT * each));
        assert_eq!(crate::world::run(longer).failures, [], "a gateway withholds requests");
    }

    #[test]
    fn timeouts_follow_the_network_and_the_cores() {
        let ms = Duration::from_millis;
        let lan = Network::even(ms(1), ms(1));
        assert_eq!(view_timeout(&lan, &Costs::free(), 4), Tuning::VIEW_TIMEOUT_MIN);
        let far = Network::even(ms(100), ms(50));
        assert_eq!(view_timeout(&far, &Costs::free(), 4), ms(900));
        let slow = Costs::free().with(Operation::Execute, ms(1));
        assert_eq!(view_timeout(&far, &slow, 4), ms(900 + 16 * 16));
        for seed in 0..200 {
            let plan = Plan::draw(seed, 7);
            assert!(plan.end >= plan.healed.plus(Duration::from_secs(60)));
            assert!(plan.tuning.view_timeout <= Duration::from_secs(10), "{:?}", plan.costs);
        }
    }
}
