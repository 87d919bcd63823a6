//! Keys, policy and configuration of a simulated cluster.

use super::seats::Seat;
use crate::{
    faults::wrong_service::WrongService,
    world::{
        keys::{Keys, Signatures},
        rng::Rng,
    },
};
use quorate_crypto::{Counter, CounterKeys, Domain, Membership, Verifier};
use quorate_groups::{RingGroup, Rounds};
use quorate_ledger::Owner;
use quorate_proof::{
    ChainRules, Coverage, GroupId, GroupOrigin, Hardening, Origin, Policy, PolicyChain,
    RequestRules, TenantRule, group_policy,
};
use quorate_protocol::{Engine, EngineKind, To, ring::rules::RingSettings};
use quorate_replica::{
    Config, EngineOptions, Limits, Replica, assemble,
    outbox::{Destination, OutboxRules},
};
use quorate_service::{Elsewhere, Kv, Service};
use quorate_types::{
    Chain, Committee, PublicKey, ReplicaId, Time, UnixMillis, View, lanes::owner_of,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, atomic::AtomicU64},
    time::Duration,
};

/// A machine's trusted counter, which outlives the replica beside it.
pub type SharedCounter = Arc<Mutex<Counter>>;

/// The chain's first agreed time, and the wall-clock time at the start of a run.
pub const GENESIS: UnixMillis = UnixMillis(1_700_000_000_000);

/// The number of replicas in a plan, and how many of them may be faulty.
#[derive(Clone, Copy, Debug)]
pub struct CommitteeSize {
    /// The number of replicas.
    pub n: u16,
    /// The largest number of faulty replicas.
    pub f: usize,
    /// The number of sites, if the replicas form sites. `f` then applies to each.
    pub sites: Option<u16>,
}

impl CommitteeSize {
    /// Returns the size with as many faulty replicas as the engine tolerates.
    #[must_use]
    pub fn for_engine(n: u16, engine: EngineKind) -> Self {
        Self { n, f: Committee::new(n, engine.fault_model()).map_or(0, |it| it.f()), sites: None }
    }

    /// The size of `n` replicas in equal sites.
    #[must_use]
    pub fn in_sites(n: u16, sites: u16) -> Self {
        Self { n, sites: Some(sites), ..Self::for_engine(n / sites.max(1), EngineKind::Steward) }
    }

    /// Returns the committee, if the engine can run on it.
    #[must_use]
    pub fn committee(self, engine: EngineKind) -> Option<Committee> {
        let committee = Committee::new(self.n, engine.fault_model()).ok()?;
        match (self.sites, engine.has_sites()) {
            (Some(sites), true) => committee.with_sites(sites).ok(),
            (None, false) => Some(committee),
            _ => None,
        }
    }
}

impl From<u16> for CommitteeSize {
    /// Allows as many faulty replicas as every engine tolerates that can run on `n` replicas.
    fn from(n: u16) -> Self {
        Self::for_engine(n, if n < 4 { EngineKind::Hybster } else { EngineKind::Pbft })
    }
}

/// Pipeline limits that vary by seed. They are small enough for a short run to reach them.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Tuning {
    /// The engine's window, in slots.
    pub window: u64,
    /// How many entries the replay table reaches back.
    pub replay_window: u64,
    /// How many signed requests the replay table holds.
    pub replay_signed_max: usize,
    /// Bytes of requests between two snapshots.
    pub snapshot_bytes: u64,
    /// The lag, in entries, from which a replica fetches a snapshot.
    pub snapshot_lag: u64,
    /// The least number of recent entries whose exchanges a log keeps. `None` turns pruning off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<u64>,
    /// The largest number of requests in a batch.
    pub batch_items_max: usize,
    /// The initial time for which a proposal may stay uncommitted before replicas suspect the
    /// primary. The request timeout is a third longer.
    #[serde(with = "crate::faults::plain")]
    pub view_timeout: Duration,
    /// Under the engine `ring`, the number of blocks in a term, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term_blocks: Option<u64>,
}

impl Tuning {
    /// The smallest view timeout. It suits any network from a LAN to a continent.
    pub const VIEW_TIMEOUT_MIN: Duration = Duration::from_millis(600);

    /// More entries than any run has.
    const REPLAY_WINDOW_LARGE: u64 = 10_000;

    /// Draws limits. `small` limits make replicas forget requests and transfer state often.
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
            term_blocks: None,
        }
    }

    /// Turns pruning on in half of the runs with a small replay table. As in production, a log
    /// keeps every exchange that the table can still refer to.
    pub fn draw_pruning(&mut self, rng: &mut Rng) {
        if self.replay_window < Self::REPLAY_WINDOW_LARGE && rng.permille(500) {
            self.kept = Some(self.replay_window + rng.range(0, 10));
        }
    }
}

/// The settings that all replicas of a run share.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// The replicas.
    pub committee: Committee,
    /// The keys of all replicas and clients.
    pub keys: Keys,
    /// Who has each id. Those after the committee's are learners.
    pub(crate) seats: Vec<Seat>,
    /// The trust root of clients.
    pub policy: Policy,
    /// The policies from the first epoch to this one.
    pub policies: Arc<PolicyChain>,
    /// The domain that all signatures are bound to.
    pub domain: Domain,
    /// The chain.
    pub chain: Chain,
    /// The pipeline's limits.
    pub limits: Limits,
    /// The limits that the plan chose.
    pub tuning: Tuning,
    /// Whether a service instance runs beside each replica.
    pub instances: bool,
    /// The destinations of the service's calls, if it has an outbox.
    pub destinations: Option<BTreeMap<String, Destination>>,
    /// The replicas whose service gives wrong results.
    pub executes_wrongly: BTreeSet<ReplicaId>,
    /// The number of wrong results so far.
    pub wrong_results: Arc<AtomicU64>,
    /// The ordering engine.
    pub engine: EngineKind,
    /// Creates the service that runs inside a correct replica.
    pub service: fn(&Self) -> Box<dyn Service>,
    /// Under the engine `ring`, the ordering group.
    pub ordering: Option<Arc<Cluster>>,
    /// In an ordering group, the groups that it serves.
    pub rings: Vec<RingGroup>,
    /// The counters' keys, if the replicas know them without agreeing on them first.
    pub first_counters: Option<Vec<Option<PublicKey>>>,
}

impl Cluster {
    /// Creates a cluster of `n` replicas. Returns `None` if no committee has that size.
    #[must_use]
    pub fn new(
        size: impl Into<CommitteeSize>,
        engine: EngineKind,
        signatures: Signatures,
        seed: u64,
        tuning: Tuning,
    ) -> Option<Self> {
        let size: CommitteeSize = size.into();
        match engine {
            EngineKind::Ring => Self::groups(1, size.n, engine, signatures, seed, tuning)?.pop(),
            _ => Self::build(size, engine, Keys::new(signatures, seed, size.n), tuning, None),
        }
    }

    /// Creates equal groups of `n` replicas. Under `ring` they share an ordering group of four.
    pub(crate) fn groups(
        count: u16,
        n: u16,
        engine: EngineKind,
        signatures: Signatures,
        seed: u64,
        tuning: Tuning,
    ) -> Option<Vec<Self>> {
        let build = |number: u16, size: u16, engine, group| {
            let keys = Keys::numbered_from(number.checked_mul(n)?, signatures, seed, size);
            Self::build(size.into(), engine, keys, tuning, Some(group))
        };
        let ids = GroupId::equal_shares(count)?;
        let groups = (0..).zip(&ids).map(|(number, id)| build(number, n, engine, *id));
        let mut groups: Vec<_> = groups.collect::<Option<_>>()?;
        if engine == EngineKind::Ring {
            let mut order = build(count, 4, EngineKind::Pbft, GroupId::ORDER)?;
            let (window, term_blocks) =
                (tuning.window, tuning.term_blocks.unwrap_or(RingSettings::TERM_BLOCKS));
            for (id, group) in ids.into_iter().zip(&groups) {
                let settings = RingSettings { committee: group.committee, window, term_blocks };
                order.rings.push(RingGroup {
                    id,
                    policy: group.policy.digest(),
                    keys: group.membership().vote_keys,
                    settings,
                });
            }
            order.service =
                |it| Box::new(Rounds::new(&it.policy, &it.rings).expect("the keys were checked"));
            let order = Arc::new(order);
            groups.iter_mut().for_each(|it| it.ordering = Some(Arc::clone(&order)));
        }
        Some(groups)
    }

    fn build(
        size: CommitteeSize,
        engine: EngineKind,
        keys: Keys,
        tuning: Tuning,
        group: Option<GroupId>,
    ) -> Option<Self> {
        let (model, committee) = (engine.fault_model(), size.committee(engine)?);
        let chain = Chain::parse("0123456789abcdef").ok()?;
        let name = "simulation.localhost".to_owned();
        let origin = Origin { name, chain, model };
        let policy = policy_of(&keys, &origin, committee, group)?;
        let policies = Arc::new(PolicyChain::of(policy.clone()).ok()?);
        keys.membership(committee, policies.clone()).verifier().ok()?;
        let limits = Limits {
            request_timeout: tuning.view_timeout * 4 / 3,
            snapshot_bytes: tuning.snapshot_bytes,
            snapshot_lag: tuning.snapshot_lag,
            batch_items_max: tuning.batch_items_max,
            replay_window: tuning.replay_window,
            replay_signed_max: tuning.replay_signed_max,
            ..Limits::default()
        };
        let domain = Domain::of(&policy);
        let (executes_wrongly, wrong_results) = (BTreeSet::new(), Arc::default());
        Some(Self {
            seats: committee.replicas().map(Seat::first).collect(),
            committee,
            keys,
            policy,
            policies,
            domain,
            chain,
            limits,
            tuning,
            engine,
            instances: false,
            destinations: None,
            executes_wrongly,
            wrong_results,
            service: |_| Box::new(Kv),
            ordering: None,
            rings: Vec::new(),
            first_counters: None,
        })
    }

    /// Returns the leader of a view, in the ordering instance or in a lane.
    #[must_use]
    pub fn leader(&self, instance: u32, view: View) -> ReplicaId {
        self.committee.led_first_by(owner_of(instance).unwrap_or_default()).primary(view)
    }

    /// Returns the receivers of a message, which never include its sender.
    pub(crate) fn receivers(&self, from: ReplicaId, to: &To) -> Vec<ReplicaId> {
        let mut receivers = match to {
            To::All => self.committee.replicas().collect(),
            To::Group(group) => group.to_vec(),
            To::One(one) => vec![*one],
        };
        receivers.retain(|&receiver| receiver != from);
        receivers
    }

    /// Returns the domain for one process. Each process learns the counters' keys by itself.
    #[must_use]
    pub fn own_domain(&self) -> Domain {
        if !self.engine.has_counters() {
            return self.domain.clone();
        }
        let counters = CounterKeys::new();
        self.first_counters.iter().for_each(|keys| counters.set_first(keys.clone()));
        self.domain.clone().with_counters(counters)
    }

    /// Creates a trusted counter. Each number gives a different key.
    #[must_use]
    pub fn counter(&self, number: u64) -> SharedCounter {
        Arc::new(Mutex::new(self.keys.counter(self.domain.origin(), number)))
    }

    /// Builds a replica that is not started yet. `counter` is the key of its trusted counter.
    #[must_use]
    pub fn replica(&self, me: ReplicaId, domain: &Domain, counter: PublicKey) -> Replica<Engine> {
        let domain = domain.clone();
        let config = Config {
            me,
            committee: self.committee,
            domain: domain.clone(),
            chain: self.chain,
            policy: self.policy.digest(),
            epochs: None,
            genesis: GENESIS,
            rules: ChainRules::NEWEST,
            requests: RequestRules::of_policy(self.policy.text()),
            hardening: Hardening::V2,
            coverage: Coverage::default(),
            has_instances: self.instances,
            has_lanes: self.engine.has_lanes(),
            shard: None,
            outbox: self.outbox_rules(),
            has_collectors: self.engine.collects_cosignatures(self.committee.n()),
            has_counters: self.engine.has_counters(),
            bootstrap: false,
            clock_probe_path: Some(quorate_replica::reads::PROBE_PATH.to_owned()),
            window: self.tuning.window,
            limits: self.limits.clone(),
        };
        let options = EngineOptions {
            kind: self.engine,
            view_timeout: self.tuning.view_timeout,
            domain,
            counter: self.engine.has_counters().then_some(counter),
            endorsement: None,
        };
        let service: Box<dyn Service> = match self.executes_wrongly.contains(&self.holder(me)) {
            _ if self.instances => Box::new(Elsewhere::default()),
            true => Box::new(WrongService { wrong_results: self.wrong_results.clone() }),
            false => (self.service)(self),
        };
        let (signer, cosigner) = (self.keys.vote_signer(me), self.keys.cosigner(me).clone());
        assemble(&self.membership(), config, options, service, signer, cosigner)
            .expect("the keys were checked when the cluster was created")
    }

    pub(crate) fn outbox_rules(&self) -> Option<Arc<OutboxRules>> {
        Some(
            OutboxRules::new(self.destinations.clone()?, &self.membership(), self.limits.body_max)
                .into(),
        )
    }

    fn membership(&self) -> Membership {
        let ordering = self.ordering.as_ref().map(|it| it.policy.clone());
        Membership { ordering, ..self.keys.membership(self.committee, self.policies.clone()) }
    }

    /// Returns the time on a wall clock that is off by `skew_ms`.
    #[must_use]
    pub fn clock(now: Time, skew_ms: i64) -> UnixMillis {
        let true_ms = GENESIS.0.saturating_add(now.0 / 1_000_000);
        UnixMillis(true_ms.saturating_add_signed(skew_ms))
    }

    /// Returns a verifier for the replicas' signatures.
    #[must_use]
    pub fn verifier(&self) -> Verifier {
        let verifier = self.membership().verifier();
        verifier.expect("the keys were checked when the cluster was created")
    }

    /// Returns the owner that a replica's data files name.
    #[must_use]
    pub fn owner(&self, replica: ReplicaId) -> Owner {
        Owner { chain: self.chain, replica }
    }
}

pub(super) fn policy_of(
    keys: &Keys,
    origin: &Origin,
    committee: Committee,
    group: Option<GroupId>,
) -> Option<Policy> {
    let Some(group) = group else { return keys.policy(origin, committee).ok() };
    let rule = TenantRule::parse("path:/kv/{tenant}", &[]).ok().filter(|_| group.bits() > 0);
    let tenants = rule.map(|it| it.policy_lines()).unwrap_or_default();
    let signers = group_policy(
        &GroupOrigin { base: origin.clone(), group },
        &keys.members(),
        committee.quorum(),
    );
    Policy::parse(&[ChainRules::NEWEST.policy_line(), &tenants, &signers].concat()).ok()
}
