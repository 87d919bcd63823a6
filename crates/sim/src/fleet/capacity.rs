//! A model of one cluster under load, from its links and the table of costs. Nothing in it is
//! fitted to a simulated run. It ignores the window, statuses and repeats, and assumes full
//! batches.
//!
//! The rate is what both the busiest uplink and the thread allow. With batches of b requests, a
//! quorum of q, and v as the cost of one instance's proposal and votes, a request costs the thread
//!
//! ```text
//! entry + (v + q × verify-strict) / b             with one primary
//! entry + v / b + (v + q × verify-strict) / 4b    with lanes
//! ```

use super::{FleetConfig, Incident, REQUEST_BYTES, machine::ENTRY_COST};
use crate::world::cost::{Costs, Operation, Work};
use quorate_protocol::EngineKind;
use quorate_types::Committee;
use std::time::Duration;

const VOTE_BYTES: f64 = 120.0;
const BALLOT_BYTES: f64 = 66.0;
const BATCHES_PER_SLOT: f64 = 4.0;

/// One of our engines, or a rival that exists only in this model.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Design {
    /// An engine without sites or groups.
    Engine(EngineKind),
    /// SBFT's fast path: one collected phase that all replicas sign. After a crash, `linear-pbft`.
    Sbft,
    /// The same in lanes.
    DqSbft,
    /// `dqpbft` without the order's votes. Every lane waits for the slowest.
    Rcc,
    /// The same assumptions as for [`Self::Rcc`].
    MirBft,
    /// One batch per transmission to all and round trip to a quorum.
    HotStuff,
}

impl Design {
    /// The designs that cannot be simulated.
    pub const RIVALS: [Self; 5] =
        [Self::Sbft, Self::DqSbft, Self::Rcc, Self::MirBft, Self::HotStuff];

    /// Returns the name in tables.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Engine(engine) => engine.name(),
            Self::Sbft => "sbft",
            Self::DqSbft => "dqsbft",
            Self::Rcc => "rcc",
            Self::MirBft => "mirbft",
            Self::HotStuff => "hotstuff",
        }
    }

    /// Returns the engine from which the model derives this design.
    #[must_use]
    pub fn engine(self) -> EngineKind {
        match self {
            Self::Engine(engine) => engine,
            Self::Sbft | Self::HotStuff => EngineKind::LinearPbft,
            Self::DqSbft => EngineKind::LinearDqPbft,
            Self::Rcc | Self::MirBft => EngineKind::DqPbft,
        }
    }

    fn has_order(self) -> bool {
        !matches!(self, Self::Rcc | Self::MirBft)
    }
}

/// What a run would show.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// The throughput.
    pub requests_per_s: f64,
    /// The mean latency.
    pub latency: Duration,
}

/// Estimates a run of this design, with the configuration's clients.
#[must_use]
pub fn estimate(config: &FleetConfig, design: Design) -> Capacity {
    let clients = config.clients as f64;
    let latency =
        (clients / rate_max(config, design)).max(Model::new(config, design).idle_latency());
    Capacity { requests_per_s: clients / latency, latency: Duration::from_secs_f64(latency) }
}

/// The requests per second with any number of clients.
pub(super) fn rate_max(config: &FleetConfig, design: Design) -> f64 {
    let model = Model::new(config, design);
    let round_trip =
        if design == Design::HotStuff { 2.0 * model.hop(0, model.quorum) } else { 0.0 };
    config.batch as f64 / model.thread_time().max(model.uplink_time() + round_trip)
}

/// All times are in seconds.
struct Model<'a> {
    config: &'a FleetConfig,
    design: Design,
    engine: EngineKind,
    live: Vec<usize>,
    quorum: usize,
    /// The phases of votes per batch, and the signatures that complete one.
    phases: f64,
    signers: usize,
}

fn cost(operation: Operation, times: usize) -> f64 {
    let mut work = Work::default();
    work.add(operation, times as u64);
    Costs::measured().of(&work).as_secs_f64()
}

impl<'a> Model<'a> {
    fn new(config: &'a FleetConfig, design: Design) -> Self {
        let (engine, n) = (design.engine(), usize::from(config.replicas));
        let is_live =
            |it: &u16| !config.incidents.contains(&(Duration::ZERO, *it, Incident::Killed));
        let live: Vec<_> = (0..config.replicas).filter(is_live).map(usize::from).collect();
        let quorum =
            Committee::new(config.replicas, engine.fault_model()).map_or(n, |it| it.quorum());
        let (phases, signers) = match design {
            Design::Sbft | Design::DqSbft if live.len() == n => (1.0, n),
            _ if design == Design::HotStuff || engine.has_counters() => (1.0, quorum),
            _ => (2.0, quorum),
        };
        Self { config, design, engine, live, quorum, phases, signers }
    }

    fn batch_bytes(&self) -> usize {
        self.config.batch * (self.config.payload + REQUEST_BYTES)
    }

    fn slots_per_batch(&self) -> f64 {
        if self.engine.has_lanes() { 1.0 / BATCHES_PER_SLOT } else { 1.0 }
    }

    /// How often per batch a separate order votes.
    fn orders_per_batch(&self) -> f64 {
        if self.engine.has_lanes() && self.design.has_order() {
            self.slots_per_batch()
        } else {
            0.0
        }
    }

    /// What one batch costs a replica's thread.
    fn thread_time(&self) -> f64 {
        use Operation::{Execute, HashByte, Sign, Step, Verify, VerifyBatched, VerifyStrict};
        let batch = self.config.batch;
        let entries = ENTRY_COST.as_secs_f64() * batch as f64
            + cost(Execute, batch)
            + cost(HashByte, self.batch_bytes());
        let steps = if self.engine.is_linear() { 1 } else { self.signers };
        let phase = cost(Sign, 1) + cost(VerifyBatched, self.signers) + cost(Step, steps);
        let instance = cost(Verify, 1) + cost(Step, 1) + self.phases * phase;
        entries
            + instance * (1.0 + self.orders_per_batch())
            + cost(VerifyStrict, self.quorum) * self.slots_per_batch()
    }

    /// What one batch costs the uplink of the primary, or of the order's primary.
    fn uplink_time(&self) -> f64 {
        let live = self.live.len() as f64;
        let own = if self.engine.has_lanes() { 1.0 / live } else { 1.0 };
        let votes = match self.engine.is_linear() {
            true => BALLOT_BYTES * self.signers as f64 * (own + self.orders_per_batch()),
            false => VOTE_BYTES * (1.0 + self.orders_per_batch()),
        };
        let cosignatures = match self.engine.collects_cosignatures(self.config.replicas.into()) {
            true => BALLOT_BYTES * self.quorum as f64 * own,
            false => VOTE_BYTES,
        };
        let per_peer = self.batch_bytes() as f64 * own
            + self.phases * votes
            + cosignatures * self.slots_per_batch();
        per_peer * (live - 1.0) * 8.0 / self.config.bits_per_s as f64
    }

    /// The delay within which a replica reaches this many live ones.
    fn hop(&self, from: usize, count: usize) -> f64 {
        let delay = |to: &usize| self.config.region(from).one_way(self.config.region(*to));
        let mut delays: Vec<_> = self.live.iter().map(delay).collect();
        delays.sort_unstable();
        delays.iter().take(count).next_back().map_or(0.0, Duration::as_secs_f64)
    }

    /// The way to the leader, its proposal, the phases, and the cosignatures.
    fn idle_latency(&self) -> f64 {
        let hops = if self.engine.is_linear() { 2.0 } else { 1.0 };
        // Chained HotStuff decides a batch with the votes on the two next ones.
        let phases = if self.design == Design::HotStuff { 3.0 } else { self.phases };
        let led_by = |it: usize| {
            3.0 * self.hop(it, self.quorum) + phases * hops * self.hop(it, self.signers)
        };
        match self.design.has_order() {
            true => led_by(0),
            false => self.live.iter().copied().map(led_by).fold(0.0, f64::max),
        }
    }
}
