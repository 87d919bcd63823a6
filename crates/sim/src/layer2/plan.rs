//! Everything that a seed determines: the chain, its thresholds, the requests and the faults.

use crate::{
    faults::{
        burst::Burst,
        plan::{Fault as BaseFault, Plan as BasePlan},
        roles::Roles,
    },
    world::{
        cluster::Tuning, cost::Costs, keys::Signatures, machine_id::MachineId, network::Network,
        rng::Rng,
    },
};
use quorate_protocol::EngineKind;
use quorate_rollup::thresholds::Thresholds;
use quorate_types::{ReplicaId, Time};
use std::time::Duration;

/// The number of replicas.
pub(super) const REPLICAS: u16 = 4;

/// The first pair has usually formed by this time.
const FIRST_FAULT_MS: u64 = 1_200;

/// The time to settle after healing. It covers a grace period, a void tail and a forced request.
const SETTLE_MS: u64 = 90_000;

/// Everything that determines a run. Times are in milliseconds.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The replicas, with the seed, their engine, network and faults. It has no clients.
    pub base: BasePlan,
    /// The kind of service.
    pub service: ServiceKind,
    /// Each sequencer's thresholds.
    pub thresholds: [Thresholds; 2],
    /// The lag, in entries, from which a sequencer installs the replicas' state.
    pub install_lag: u64,
    /// When clients send requests, and how many.
    pub bursts: Vec<(u64, u64)>,
    /// The least size of a request's body.
    pub body_bytes: usize,
    /// The number of the request whose body is too large for a record, if there is one.
    pub large_request: Option<usize>,
    /// The faults of the sequencers, in order of time.
    pub faults: Vec<(u64, Fault)>,
    /// Whether a fault is skipped if no correct sequencer could post the pair's records after it.
    pub spares_one: bool,
    /// The one replica that may have faults of its own.
    pub faulty_replica: ReplicaId,
    /// How many of its messages to the sequencers it falsifies or drops, in thousandths.
    pub replica_falsifies: u64,
    /// The Byzantine sequencer, if there is one. It stops forever when the faults end.
    pub byzantine: Option<Byzantine>,
}

/// The kind of service.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ServiceKind {
    /// It runs inside each process.
    Rust,
    /// It is a program, with a checkpoint after this many positions, or with none.
    Program(Option<u64>),
}

/// A Byzantine sequencer.
#[derive(Clone, Copy, Debug)]
pub struct Byzantine {
    /// Its index in the policy.
    pub id: u8,
    /// How many of its messages it falsifies, in thousandths.
    pub falsifies: u64,
    /// From this time on it withholds its batches, and tries to have other records executed.
    pub betrays_at: Option<u64>,
}

/// A fault, which strikes the sequencer that then has a role.
#[derive(Clone, Copy, Debug)]
pub struct Fault {
    /// What happens.
    pub kind: FaultKind,
    /// Whether it strikes the leader, or the other sequencer.
    pub at_leader: bool,
    /// How long it lasts.
    pub duration_ms: u64,
}

/// What happens to a sequencer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FaultKind {
    /// Its machine loses power, and with it unsynced writes.
    Crash,
    /// It crashes, and starts again with an empty disk.
    LostDisk,
    /// It handles nothing, but its links stay up.
    Pause,
    /// Its link to the other sequencer fails.
    PeerCut,
    /// That link is slow.
    PeerSlow,
    /// Its link to the faulty replica fails.
    ReplicaCut,
    /// Its links to all replicas fail.
    BaseCut,
    /// Those links are slow.
    BaseSlow,
    /// Its program dies, and does not start.
    ProgramDies,
    /// The operators deploy a version.
    Deployment,
    /// They deploy a version whose files it lacks.
    MissingVersion,
}

impl FaultKind {
    /// The faults of any chain. Those that are listed twice are drawn twice as often.
    const COMMON: [Self; 11] = [
        Self::Crash,
        Self::Crash,
        Self::LostDisk,
        Self::LostDisk,
        Self::Pause,
        Self::PeerCut,
        Self::PeerCut,
        Self::PeerSlow,
        Self::ReplicaCut,
        Self::BaseCut,
        Self::BaseSlow,
    ];
    const OF_PROGRAMS: [Self; 4] =
        [Self::ProgramDies, Self::ProgramDies, Self::Deployment, Self::MissingVersion];

    /// Returns the name under which it is counted.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Crash => "sequencer-crash",
            Self::LostDisk => "sequencer-lost-disk",
            Self::Pause => "sequencer-pause",
            Self::PeerCut => "peer-link-cut",
            Self::PeerSlow => "peer-link-slow",
            Self::ReplicaCut => "replica-link-cut",
            Self::BaseCut => "base-links-cut",
            Self::BaseSlow => "base-links-slow",
            Self::ProgramDies => "program-dies",
            Self::Deployment => "deployment",
            Self::MissingVersion => "missing-version",
        }
    }

    /// Whether it may keep the sequencer from posting in time.
    pub(super) fn impairs(self) -> bool {
        matches!(self, Self::Crash | Self::LostDisk | Self::Pause | Self::BaseCut | Self::BaseSlow)
    }
}

impl Plan {
    /// Draws the plan of a seed.
    #[must_use]
    pub fn draw(seed: u64) -> Self {
        let rng = &mut Rng::new(seed ^ 0x6c61_7965_7232);
        let service = match rng.below(10) {
            0..=4 => ServiceKind::Rust,
            5..=7 => ServiceKind::Program(Some(rng.range(3, 12))),
            _ => ServiceKind::Program(None),
        };
        let healed_ms = rng.range(4_000, 12_000);
        let faulty_replica = ReplicaId(u16::try_from(rng.below(REPLICAS.into())).unwrap_or(0));
        let byzantine = rng.permille(400).then(|| Byzantine {
            id: u8::from(rng.permille(300)),
            falsifies: if rng.permille(150) { 0 } else { rng.range(30, 400) },
            betrays_at: rng.permille(400).then(|| rng.range(FIRST_FAULT_MS, healed_ms / 2)),
        });
        let burst = |_| (rng.range(500, healed_ms), rng.range(1, 5));
        let bursts: Vec<_> = (0..healed_ms / 500).map(burst).collect();
        Self {
            base: draw_base(&mut rng.fork(), seed, service, faulty_replica, healed_ms),
            service,
            thresholds: [(); 2].map(|()| draw_thresholds(rng)),
            install_lag: if rng.permille(600) { rng.range(3, 20) } else { 20_000 },
            body_bytes: 0,
            large_request: rng.permille(150).then_some(bursts.len()),
            bursts,
            faults: draw_faults(&mut rng.fork(), service, byzantine.is_some(), healed_ms),
            spares_one: rng.permille(700),
            faulty_replica,
            replica_falsifies: match rng.below(12) {
                0 => 1_000,
                1..=3 => rng.range(100, 700),
                _ => 0,
            },
            byzantine,
        }
    }

    /// Draws a plan without faults, in which a burst of 3 MB meets replicas with slow uplinks.
    #[must_use]
    pub fn burst(seed: u64) -> Self {
        let (drawn, rng) = (Self::draw(seed), &mut Rng::new(seed));
        let (count, body_bytes) =
            rng.pick(&[(200, 16_000), (50, 64_000)]).copied().unwrap_or_default();
        let slow =
            BasePlan::burst(seed, REPLICAS, 0, rng.range(2, 8) * 1_000_000, Burst::default());
        Self {
            base: BasePlan {
                network: slow.network,
                tuning: slow.tuning,
                burst: slow.burst,
                end: slow.end,
                faults: Vec::new(),
                ..drawn.base
            },
            thresholds: [Thresholds::MAX; 2],
            bursts: vec![(3_000, count)],
            body_bytes,
            large_request: None,
            faults: Vec::new(),
            replica_falsifies: 0,
            byzantine: None,
            ..drawn
        }
    }

    pub(super) fn is_program(&self) -> bool {
        self.service != ServiceKind::Rust
    }

    pub(super) fn checkpoint_positions(&self) -> Option<u64> {
        match self.service {
            ServiceKind::Rust => None,
            ServiceKind::Program(positions) => positions,
        }
    }

    pub(super) fn is_correct(&self, sequencer: u8) -> bool {
        self.byzantine.is_none_or(|byzantine| byzantine.id != sequencer)
    }
}

fn at_ms(ms: u64) -> Time {
    Time::default().plus(Duration::from_millis(ms))
}

fn draw_base(
    rng: &mut Rng,
    seed: u64,
    service: ServiceKind,
    faulty: ReplicaId,
    healed_ms: u64,
) -> BasePlan {
    let engine = match rng.below(10) {
        0 => EngineKind::DqPbft,
        1 => EngineKind::Hybster,
        _ => EngineKind::Pbft,
    };
    let mut tuning = Tuning::draw(rng, true);
    tuning.replay_window = rng.range(8, 40);
    // A program without checkpoints replays the whole log.
    if service != ServiceKind::Program(None) && rng.permille(600) {
        tuning.kept = Some(tuning.replay_window + rng.below(10));
    }
    let count = rng.below(4).saturating_sub(1);
    let fault = |_| (at_ms(rng.below(healed_ms)), draw_base_fault(rng, engine, faulty));
    let faults = (0..count).map(fault).collect();
    let [delay, jitter] = [(); 2].map(|()| Duration::from_millis(rng.range(2, 12)));
    let plan = BasePlan {
        sites: None,
        seed,
        n: REPLICAS,
        engine,
        signatures: Signatures::Real,
        network: Network { in_order: true, ..Network::even(delay, jitter) },
        costs: Costs::free(),
        faults,
        healed: at_ms(healed_ms),
        end: at_ms(healed_ms + SETTLE_MS),
        clients: 0,
        requests: 0,
        fsync_max: Duration::from_millis(rng.range(1, 15)),
        roles: Roles { faulty: [faulty].into(), ..Roles::default() },
        tuning,
        skew_ms_max: 200,
        link_notice: Some(Duration::from_millis(rng.below(300))),
        instances: None,
        checks_blame: false,
        has_readers: false,
        has_outbox: false,
        burst: None,
        changes: Vec::new(),
    };
    plan.with_engine(engine)
}

/// Draws a fault of one replica, or a crash of all, during which the layer's clock stands still.
fn draw_base_fault(rng: &mut Rng, engine: EngineKind, faulty: ReplicaId) -> BaseFault {
    let (one, all) = (MachineId(faulty.0), (0..REPLICAS).map(MachineId));
    let down = Duration::from_millis(rng.range(100, 4_000));
    // A power loss also takes a trusted counter, which counts as another fault.
    let power = !engine.has_counters();
    match rng.below(5) {
        0 => BaseFault::Crash { machines: all.collect(), power: false, down, empty: false },
        1 => {
            let others = all.filter(|other| *other != one);
            let links = others.flat_map(|other| [(one, other), (other, one)]).collect();
            BaseFault::Cut { links, duration: down }
        }
        drawn => BaseFault::Crash { machines: vec![one], power, down, empty: drawn == 2 },
    }
}

fn draw_thresholds(rng: &mut Rng) -> Thresholds {
    let (usual, checkpoint_records) = (Thresholds::MAX, rng.range(1, 8));
    let mut draw = |small, usual| if rng.permille(400) { rng.range(1, small) } else { usual };
    Thresholds {
        checkpoint_bytes: draw(1_500, usual.checkpoint_bytes),
        checkpoint_records,
        piece_bytes: draw(600, usual.piece_bytes),
        piece_records: draw(3, usual.piece_records),
        batch_bytes: draw(1_500, usual.batch_bytes),
        tail_bytes: draw(8_000, usual.tail_bytes),
        tail_records: draw(30, usual.tail_records),
        answers_kept: draw(30, usual.answers_kept),
        batches_kept: draw(30, usual.batches_kept),
    }
}

/// Draws the faults of sequencers. Many follow each other closely, because the second fault then
/// meets the recovery from the first.
fn draw_faults(
    rng: &mut Rng,
    service: ServiceKind,
    has_byzantine: bool,
    healed_ms: u64,
) -> Vec<(u64, Fault)> {
    let count = if has_byzantine { rng.below(3) } else { rng.range(1, 6) };
    let (mut faults, mut at) = (Vec::new(), healed_ms);
    for _ in 0..count {
        at = match at + rng.below(1_500) {
            soon if soon < healed_ms && rng.permille(500) => soon,
            _ => rng.range(FIRST_FAULT_MS, healed_ms - 1),
        };
        let is_of_program = service != ServiceKind::Rust && rng.permille(500);
        let kinds = if is_of_program { &FaultKind::OF_PROGRAMS[..] } else { &FaultKind::COMMON };
        let kind = rng.pick(kinds).copied().unwrap_or(FaultKind::Crash);
        let (shortest, longest) = if rng.permille(650) { (2_000, 7_000) } else { (10, 600) };
        let duration_ms = rng.range(shortest, longest).min(healed_ms - at);
        faults.push((at, Fault { kind, at_leader: rng.permille(600), duration_ms }));
    }
    faults.sort_by_key(|(at, _)| *at);
    faults
}
