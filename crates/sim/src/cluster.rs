//! Keys, policy and configuration of a simulated cluster.

use crate::{
    keys::{Keys, Signatures},
    rng::Rng,
    wrong_service::{WrongService, Wrongs},
};
use quorate_crypto::{Counter, CounterKeys, Domain, Membership, Verifier};
use quorate_ledger::Owner;
use quorate_proof::{ChainRules, Coverage, Origin, Policy};
use quorate_protocol::{Engine, EngineKind};
use quorate_replica::{Config, EngineOptions, Limits, Replica, assemble};
use quorate_service::{Elsewhere, Kv, Service};
use quorate_types::{
    Chain, Committee, FaultModel, PublicKey, ReplicaId, Time, UnixMillis, View, lanes::owner_of,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
    time::Duration,
};

/// A machine's trusted counter, which outlives the replica beside it.
pub type SharedCounter = Arc<Mutex<Counter>>;

/// The chain's first agreed time, and the wall clocks' at the start of a run.
pub const GENESIS: UnixMillis = UnixMillis(1_700_000_000_000);

/// How many replicas a plan has, and how many of them are faulty at most.
#[derive(Clone, Copy, Debug)]
pub struct CommitteeSize {
    /// All replicas.
    pub n: u16,
    /// The faulty ones.
    pub f: usize,
}

impl CommitteeSize {
    /// With as many faulty ones as an engine survives.
    #[must_use]
    pub fn for_engine(n: u16, engine: EngineKind) -> Self {
        Self { n, f: Committee::new(n, engine.fault_model()).map_or(0, |it| it.f()) }
    }
}

impl From<u16> for CommitteeSize {
    /// With as many faulty ones as every engine survives that runs on so many.
    fn from(n: u16) -> Self {
        Self::for_engine(n, if n < 4 { EngineKind::Hybster } else { EngineKind::Pbft })
    }
}

/// Bounds of the pipeline that differ from seed to seed, small enough that a short run meets them.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Tuning {
    /// The engine's window, in slots.
    pub window: u64,
    /// How many entries the replay table reaches back.
    pub replay_window: u64,
    /// How many signed requests it holds.
    pub replay_signed_max: usize,
    /// Bytes of requests between two snapshots.
    pub snapshot_bytes: u64,
    /// Entries from which on a lagging replica takes a snapshot.
    pub snapshot_lag: u64,
    /// Of how many of the newest entries at least a log keeps the exchanges; of all where there is
    /// no such number.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<u64>,
    /// Requests in a batch.
    pub batch_items_max: usize,
    /// How long a proposal may stay uncommitted before its primary is suspected, at first. A
    /// request has a third more.
    #[serde(with = "crate::plain")]
    pub view_timeout: Duration,
}

impl Tuning {
    /// Fit for anything from a room to a continent.
    pub const VIEW_TIMEOUT_MIN: Duration = Duration::from_millis(600);

    /// More entries than any run has.
    const REPLAY_WINDOW_LARGE: u64 = 10_000;

    /// Draws bounds; `small` ones are such that requests are forgotten, and states transferred,
    /// again and again.
    #[must_use]
    pub fn draw(rng: &mut Rng, small: bool) -> Self {
        let pick = |rng: &mut Rng, range: [(u64, u64); 2]| {
            let (low, high) = range[usize::from(small)];
            rng.range(low, high)
        };
        let size = |number: u64| usize::try_from(number).unwrap_or(1);
        let large = Self::REPLAY_WINDOW_LARGE;
        Self {
            window: if small { rng.range(4, 8) } else { 16 },
            replay_window: pick(rng, [(large, large), (4, 60)]),
            replay_signed_max: size(pick(rng, [(10_000, 10_000), (4, 60)])),
            snapshot_bytes: pick(rng, [(8_000, 16_000), (2_000, 6_000)]),
            snapshot_lag: pick(rng, [(20, 60), (3, 20)]),
            kept: None,
            batch_items_max: size(rng.range(1, 16)),
            view_timeout: Self::VIEW_TIMEOUT_MIN,
        }
    }

    /// Has half of the runs with a small replay table prune their logs. As in production, a log
    /// keeps every exchange that the table can still name.
    pub fn draw_pruning(&mut self, rng: &mut Rng) {
        if self.replay_window < Self::REPLAY_WINDOW_LARGE && rng.permille(500) {
            self.kept = Some(self.replay_window + rng.range(0, 10));
        }
    }
}

/// Everything that is equal at all replicas of one run.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The replicas.
    pub committee: Committee,
    /// Everybody's keys.
    pub keys: Keys,
    /// The trust root of clients.
    pub policy: Policy,
    /// What everything signed is bound to.
    pub domain: Domain,
    /// The chain.
    pub chain: Chain,
    /// Bounds of the pipeline, small enough that a short run meets them.
    pub limits: Limits,
    /// The engine's window.
    pub window: u64,
    /// See [`Tuning::kept`].
    pub kept: Option<u64>,
    /// Whether the service runs outside, an instance beside each replica.
    pub instances: bool,
    /// Whose service gives wrong results.
    pub executes_wrongly: BTreeSet<ReplicaId>,
    /// How often it did.
    pub wrong_results: Wrongs,
    /// The engine's patience.
    pub view_timeout: Duration,
    /// Which engine it is.
    pub engine: EngineKind,
}

impl Cluster {
    /// A cluster of `n` replicas; `None` if no committee has that size.
    #[must_use]
    pub fn new(
        n: u16,
        engine: EngineKind,
        signatures: Signatures,
        seed: u64,
        tuning: Tuning,
    ) -> Option<Self> {
        let model = engine.fault_model();
        let committee = Committee::new(n, model).ok()?;
        let keys = Keys::new(signatures, seed, n);
        let chain = Chain::parse("0123456789abcdef").ok()?;
        let name = "simulation.localhost".to_owned();
        let origin = Origin { name, chain, model };
        let policy = keys.policy(&origin, committee).ok()?;
        keys.membership(committee, policy.clone()).verifier().ok()?;
        let limits = Limits {
            request_timeout: tuning.view_timeout * 4 / 3,
            snapshot_bytes: tuning.snapshot_bytes,
            snapshot_lag: tuning.snapshot_lag,
            batch_items_max: tuning.batch_items_max,
            replay_window: tuning.replay_window,
            replay_signed_max: tuning.replay_signed_max,
            ..Limits::default()
        };
        let domain = Domain::new(policy.origin_text());
        let (window, view_timeout) = (tuning.window, tuning.view_timeout);
        let (executes_wrongly, wrong_results) = (BTreeSet::new(), Wrongs::default());
        Some(Self {
            committee,
            keys,
            policy,
            domain,
            chain,
            kept: tuning.kept,
            limits,
            window,
            view_timeout,
            engine,
            instances: false,
            executes_wrongly,
            wrong_results,
        })
    }

    /// Who leads a view of the order, or of a lane.
    #[must_use]
    pub fn leader(&self, instance: u32, view: View) -> ReplicaId {
        self.committee.led_first_by(owner_of(instance).unwrap_or_default()).primary(view)
    }

    /// What one process checks votes by: it learns the keys of trusted counters by itself.
    #[must_use]
    pub fn own_domain(&self) -> Domain {
        match self.engine.fault_model() {
            FaultModel::Bft => self.domain.clone(),
            FaultModel::Hybrid => self.domain.clone().trusting(CounterKeys::new()),
        }
    }

    /// A trusted counter that was just started. That of another number has another key.
    #[must_use]
    pub fn counter(&self, number: u64) -> SharedCounter {
        Arc::new(Mutex::new(self.keys.counter(self.domain.origin(), number)))
    }

    /// A replica that was not started yet, with the key of its trusted counter.
    #[must_use]
    pub fn replica(&self, me: ReplicaId, domain: &Domain, counter: PublicKey) -> Replica<Engine> {
        let domain = domain.clone();
        let config = Config {
            me,
            committee: self.committee,
            domain: domain.clone(),
            chain: self.chain,
            policy: self.policy.digest(),
            genesis: GENESIS,
            rules: ChainRules::NEWEST,
            coverage: Coverage::default(),
            instances: self.instances,
            lanes: self.engine.has_lanes(),
            collects: self.engine.collects_cosignatures(self.committee.n()),
            bootstrap: false,
            window: self.window,
            limits: self.limits.clone(),
        };
        let options = EngineOptions {
            kind: self.engine,
            view_timeout: self.view_timeout,
            domain,
            counter: (self.engine.fault_model() == FaultModel::Hybrid).then_some(counter),
            endorsement: None,
        };
        let service: Box<dyn Service> = match self.executes_wrongly.contains(&me) {
            _ if self.instances => Box::new(Elsewhere::default()),
            true => Box::new(WrongService::new(Kv, self.wrong_results.clone())),
            false => Box::new(Kv),
        };
        let (signer, cosigner) = (self.keys.vote_signer(me), self.keys.cosigner(me).clone());
        assemble(&self.membership(), config, options, service, signer, cosigner)
            .expect("the keys were checked when the cluster was created")
    }

    fn membership(&self) -> Membership {
        self.keys.membership(self.committee, self.policy.clone())
    }

    /// What a wall clock says that is off by so much.
    #[must_use]
    pub fn clock(now: Time, skew_ms: i64) -> UnixMillis {
        let true_ms = GENESIS.0.saturating_add(now.0 / 1_000_000);
        UnixMillis(true_ms.saturating_add_signed(skew_ms))
    }

    /// Checks what replicas sign.
    #[must_use]
    pub fn verifier(&self) -> Verifier {
        let verifier = self.membership().verifier();
        verifier.expect("the keys were tried when the cluster was made")
    }

    /// Whose data a replica's folder holds.
    #[must_use]
    pub fn owner(&self, replica: ReplicaId) -> Owner {
        Owner { chain: self.chain, replica }
    }
}
