//! What a pipeline is told once, when it is made.

use crate::bodies::BODY_BYTES_MAX;
use quorate_crypto::Domain;
use quorate_proof::{ChainRules, Coverage};
use quorate_types::{Chain, Committee, Digest, ReplicaId, UnixMillis};
use std::time::Duration;

/// One replica's place in its cluster, and its bounds. All but `me` is equal at all replicas.
#[derive(Clone, Debug)]
pub struct Config {
    /// Which replica this is.
    pub me: ReplicaId,
    /// All replicas.
    pub committee: Committee,
    /// The chain.
    pub domain: Domain,
    /// Its name's sixteen digits, which enter every seed.
    pub chain: Chain,
    /// The SHA-256 of the policy text, which entry 0 states.
    pub policy: Digest,
    /// The chain's first agreed time.
    pub genesis: UnixMillis,
    /// The rules that the chain follows.
    pub rules: ChainRules,
    /// The service's extra fields.
    pub coverage: Coverage,
    /// Whether the service runs outside, one instance beside each replica, whose answers are agreed
    /// on.
    pub instances: bool,
    /// Whether every replica proposes. The order's primary alone proposes what is no client's
    /// request.
    pub lanes: bool,
    /// Whether cosignatures go to collectors instead of to all.
    pub collects: bool,
    /// Whether the members made their files by themselves, so that a replica without a vote log may
    /// be at its first start.
    pub bootstrap: bool,
    /// The engine's window, in slots: how far above the stable slot anybody may vote.
    pub window: u64,
    /// Bounds and delays.
    pub limits: Limits,
}

/// Bounds and delays of the pipeline.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The largest content of a request or a response, in bytes.
    pub body_max: usize,
    /// The most requests in one batch.
    pub batch_items_max: usize,
    /// The most bytes of requests in one batch; one request larger than this goes alone.
    pub batch_bytes_max: usize,
    /// How many own batches may be undecided before only a full one is proposed.
    pub pipeline: usize,
    /// About how many bytes the undecided batches may take on all links together before no further
    /// one follows. One that waits there for longer than [`Self::clock_skew_max`] gets no votes.
    pub undecided_bytes_max: usize,
    /// How long requests wait for others while no own batch is undecided, at most: twice the time
    /// that the last batch took. Not at all where they are as many as that one had.
    pub gather_max: Duration,
    /// How long requests wait for own batches that are undecided.
    pub linger: Duration,
    /// The most requests that wait to be ordered, of all gateways together.
    pub waiting_max: usize,
    /// The most bytes that they take; those of one peer take half of it at most.
    pub waiting_bytes_max: usize,
    /// The most of them that one peer may have forwarded.
    pub waiting_per_peer_max: usize,
    /// How long a request may stay unordered before the primary is suspected; after half of it,
    /// the request goes to all.
    pub request_timeout: Duration,
    /// How often a replica tells the others how far it is.
    pub progress: Duration,
    /// How long a question of state transfer may stay unanswered.
    pub sync_timeout: Duration,
    /// How long after one rejoin of a replica it is helped to another.
    pub rejoin_pause: Duration,
    /// How far an agreed time may lie from a backup's clock.
    pub clock_skew_max: Duration,
    /// How many entries the replay table reaches back.
    pub replay_window: u64,
    /// How many signed requests the table holds at most; they stay for
    /// [`crate::pipeline::replay::SIGNED_KEPT`]. That is 1,747 a second for ever, or a burst of a million,
    /// at about 200 bytes each.
    pub replay_signed_max: usize,
    /// Bytes of requests executed between two snapshots, at least.
    pub snapshot_bytes: u64,
    /// Entries from which on a lagging replica takes a snapshot instead of executing them.
    pub snapshot_lag: u64,
}

impl Limits {
    /// The bounds of a chain: those that decide answers follow from its rules.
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
            batch_bytes_max: 2 << 20,
            pipeline: 8,
            undecided_bytes_max: 96 << 20,
            gather_max: Duration::from_millis(50),
            linger: Duration::from_millis(40),
            waiting_max: 16_384,
            waiting_bytes_max: 256 << 20,
            waiting_per_peer_max: 8_192,
            request_timeout: Duration::from_millis(1_000),
            progress: Duration::from_millis(500),
            sync_timeout: Duration::from_millis(1_000),
            rejoin_pause: Duration::from_millis(2_000),
            clock_skew_max: Duration::from_secs(2),
            replay_window: 32_768,
            replay_signed_max: 1 << 20,
            snapshot_bytes: 32 << 20,
            snapshot_lag: 20_000,
        }
    }
}
