//! The configuration of a replica, which does not change while it runs.

use crate::{bodies::BODY_BYTES_MAX, epochs::EpochRules, outbox::OutboxRules};
use quorate_crypto::Domain;
use quorate_proof::{ChainRules, Coverage, Hardening, RequestRules, Shard};
use quorate_protocol::dqbft::BATCHES_PER_SLOT;
use quorate_types::{
    Chain, Committee, Digest, Epoch, ReplicaId, Slot, StableCertificate, UnixMillis,
};
use std::{sync::Arc, time::Duration};

/// A replica's identity, cluster and limits. Everything but `me` is equal at all replicas.
#[derive(Clone, Debug)]
pub struct Config {
    /// This replica's id.
    pub me: ReplicaId,
    /// All replicas.
    pub committee: Committee,
    /// The domain that ties signatures to this chain.
    pub domain: Domain,
    /// The chain's id, which is an input to every request's seed.
    pub chain: Chain,
    /// The SHA-256 of the policy text, which entry 0 states.
    pub policy: Digest,
    /// The chain of policies. Without it, the members never change.
    pub epochs: Option<Arc<EpochRules>>,
    /// The chain's first agreed time.
    pub genesis: UnixMillis,
    /// The rules that the chain follows.
    pub rules: ChainRules,
    /// The chain's rules for signed requests.
    pub requests: RequestRules,
    /// The chain's stricter rules.
    pub hardening: Hardening,
    /// The requests that this group serves, if the chain has several groups.
    pub shard: Option<Shard>,
    /// The rules of the service's outbox, if it has one.
    pub outbox: Option<Arc<OutboxRules>>,
    /// The additional headers that proofs cover for this service.
    pub coverage: Coverage,
    /// Whether the service runs as one instance beside each replica. The replicas then agree on the
    /// instances' answers.
    pub has_instances: bool,
    /// Whether every replica proposes requests in its own lane. Only the primary proposes outcomes
    /// and no-ops.
    pub has_lanes: bool,
    /// Whether cosignatures go to collectors instead of to all.
    pub has_collectors: bool,
    /// Whether trusted counters certify the votes.
    pub has_counters: bool,
    /// Whether the members created their files separately. A replica without a vote log may then be
    /// at its first start.
    pub bootstrap: bool,
    /// The path of the `HEAD` requests with which this replica tests its clock. It orders none if
    /// voters may allow any batch more age, because an old one is no evidence then.
    pub clock_probe_path: Option<String>,
    /// The engine's window: how many slots above the stable slot a replica may vote on.
    pub window: u64,
    /// Bounds and delays.
    pub limits: Limits,
}

impl Config {
    /// The epoch for which this replica lives.
    #[must_use]
    pub fn epoch(&self) -> Epoch {
        self.epochs.as_ref().map_or(Epoch(0), |it| it.policies.epoch())
    }

    /// The certificate that ended the previous epoch.
    pub(crate) fn previous_end(&self) -> Option<&StableCertificate> {
        self.epochs.as_ref()?.policies.end()
    }

    pub(crate) fn is_learner(&self) -> bool {
        !self.committee.contains(self.me)
    }

    /// The most requests in one slot. With lanes, a slot refers to several batches.
    pub(crate) fn slot_items_max(&self) -> u64 {
        let batches = if self.has_lanes && !self.has_instances { BATCHES_PER_SLOT } else { 1 };
        self.limits.batch_items_max.saturating_mul(batches) as u64
    }

    /// The number of members besides this replica.
    pub(crate) fn peers(&self) -> u64 {
        self.committee.n() as u64 - u64::from(!self.is_learner())
    }

    /// The slot after which this epoch begins.
    pub(crate) fn base_slot(&self) -> Slot {
        self.previous_end().map_or(Slot(0), StableCertificate::slot)
    }
}

/// Bounds and delays of the pipeline.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The largest body of a request or a response, in bytes.
    pub body_max: usize,
    /// The most requests in one batch.
    pub batch_items_max: usize,
    /// Batches are cut so that distant instances stay busy only if twice this many requests wait,
    /// and to no less than half of it.
    pub even_batch_items_min: usize,
    /// The most bytes of requests in one batch. A larger request goes alone.
    pub batch_bytes_max: usize,
    /// With this many of its batches undecided, a replica proposes only full batches.
    pub pipeline: usize,
    /// About the most bytes that undecided batches may occupy on all links together. A batch that
    /// waits on a link for longer than [`Self::clock_skew_max`] gets no votes.
    pub undecided_bytes_max: usize,
    /// The longest time that requests wait for others while no batch of this replica is undecided.
    /// They wait for at most twice the time that the last batch took, and only until they are as
    /// many as it held.
    pub gather_max: Duration,
    /// How long requests wait while a batch of this replica is undecided.
    pub linger: Duration,
    /// The most requests that wait to be ordered, from all gateways together.
    pub waiting_max: usize,
    /// The most bytes of waiting requests. One peer's requests may take half of this.
    pub waiting_bytes_max: usize,
    /// The most waiting requests that one peer may have forwarded.
    pub waiting_per_peer_max: usize,
    /// How long a request may stay unordered before the replica suspects the proposer. After half
    /// of this time, the replica sends the request to all.
    pub request_timeout: Duration,
    /// Whether the measured distance raises that timeout, and the engine's.
    pub follows_distance: bool,
    /// Whether the bytes in flight follow the time that ordering takes. An external orderer has its
    /// own pace, which shows no queue.
    pub has_budgets: bool,
    /// A gateway refuses the requests that would wait longer than this for its window.
    pub held_max: Duration,
    /// How often a replica sends its progress to the others.
    pub progress: Duration,
    /// How long a replica waits for an answer in state transfer.
    pub sync_timeout: Duration,
    /// The shortest time between two rejoins of one peer that this replica supports.
    pub rejoin_pause: Duration,
    /// How far a proposal's time may differ from a backup's clock.
    pub clock_skew_max: Duration,
    /// For how many entries the replay table remembers a request.
    pub replay_window: u64,
    /// The most signed requests in the replay table. Each stays for [`crate::replay::SIGNED_KEPT`]
    /// and takes about 200 bytes. The default allows a steady 1,747 per second, or a burst of a
    /// million.
    pub replay_signed_max: usize,
    /// The fewest bytes of exchanges that a replica executes between two snapshots.
    pub snapshot_bytes: u64,
    /// A replica that lags by more entries than this installs a snapshot instead of executing them.
    pub snapshot_lag: u64,
    /// How long the primary waits for further outcome reports once it has those of a quorum.
    pub report_grace: Duration,
    /// With sites: how long a representative may take to deliver something from another site.
    pub turn_timeout: Duration,
    /// How long the read instance of a program may take.
    pub read_call_timeout: Duration,
}

impl Limits {
    /// The limits for a chain. Its rules determine the limits that affect responses.
    #[must_use]
    pub fn of(rules: ChainRules) -> Self {
        match rules {
            ChainRules::V1 => Self::default(),
            ChainRules::V2 => {
                Self { body_max: BODY_BYTES_MAX, replay_window: 600_000, ..Self::default() }
            }
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_max: 1 << 20,
            batch_items_max: 512,
            even_batch_items_min: 16,
            batch_bytes_max: 2 << 20,
            pipeline: 8,
            undecided_bytes_max: 96 << 20,
            gather_max: Duration::from_millis(50),
            linger: Duration::from_millis(40),
            waiting_max: 16_384,
            waiting_bytes_max: 256 << 20,
            waiting_per_peer_max: 8_192,
            request_timeout: Duration::from_millis(1_000),
            follows_distance: true,
            has_budgets: true,
            held_max: Duration::from_secs(5),
            progress: Duration::from_millis(500),
            sync_timeout: Duration::from_millis(1_000),
            rejoin_pause: Duration::from_millis(2_000),
            clock_skew_max: Duration::from_secs(2),
            replay_window: 32_768,
            replay_signed_max: 1 << 20,
            snapshot_bytes: 32 << 20,
            snapshot_lag: 20_000,
            report_grace: Duration::from_millis(40),
            turn_timeout: Duration::from_millis(600),
            read_call_timeout: Duration::ZERO,
        }
    }
}
