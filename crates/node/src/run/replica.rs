//! Builds one epoch's replica from the configuration.

use crate::{
    counter::CounterProcess, driver::fault_filter::FaultFilter, error::RunError,
    peers::faults::Faults, storage::pruning::probe_path,
};
use quorate_config::Config;
use quorate_crypto::{CounterKeys, Domain, Membership, ReplicaKeys, counter::CounterBackend as _};
use quorate_proof::Coverage;
use quorate_protocol::{Engine, EngineKind};
use quorate_replica::{AssembleError, EngineOptions, Replica, assemble, epochs::EpochRules};
use quorate_service::Service;
use quorate_types::{PublicKey, Signature, UnixMillis};
use std::{sync::Arc, time::Duration};
use tracing::{info, warn};

pub(super) fn replica(
    config: &Config,
    membership: &Membership,
    keys: &ReplicaKeys,
    service: Box<dyn Service>,
    coverage: Coverage,
    trust: &VoteTrust,
) -> Result<Replica<Engine>, RunError> {
    let options = EngineOptions {
        kind: config.engine(),
        view_timeout: config.file().ordering.view_timeout(),
        domain: trust.domain.clone(),
        counter: trust.key,
        endorsement: trust.endorsement,
    };
    let own = replica_config(config, coverage);
    let replica = assemble(membership, own, options, service, keys.vote_signer(), keys.cosigner());
    replica.map_err(|error| match error {
        AssembleError::Keys(_) => RunError::new("config-policy", error),
        AssembleError::NoCounter => RunError::new("counter-start", error),
    })
}

pub(super) fn fault_filter(
    config: &Config,
    keys: &ReplicaKeys,
    faults: Arc<Faults>,
) -> FaultFilter {
    FaultFilter {
        me: config.me(),
        committee: config.committee(),
        domain: Domain::of(config.policy()),
        signer: keys.vote_signer(),
        cosigner: keys.cosigner(),
        faults,
    }
}

/// How long requests wait for others, before and while a batch is ordered. CometBFT puts all
/// waiting batches into one block, so an earlier batch costs nothing and reaches the next block.
const COMETBFT_GATHER: Duration = Duration::from_millis(4);

pub(super) fn replica_config(config: &Config, coverage: Coverage) -> quorate_replica::Config {
    let (ordering, snapshots) = (&config.file().ordering, &config.file().snapshots);
    let defaults = quorate_config::chain_limits(config.policy(), config.rules());
    let (gather_max, linger) = match config.engine() {
        EngineKind::CometBft => (COMETBFT_GATHER, COMETBFT_GATHER),
        _ => (defaults.gather_max, defaults.linger),
    };
    quorate_replica::Config {
        me: config.me(),
        committee: config.committee(),
        domain: Domain::of(config.policy()),
        chain: config.chain(),
        policy: config.policies().first().digest(),
        epochs: Some(EpochRules::of(config.policies().clone())),
        genesis: UnixMillis(config.file().genesis_ms),
        rules: config.rules(),
        requests: config.request_rules(),
        hardening: config.hardening(),
        coverage,
        has_instances: config.instance().is_some(),
        has_lanes: config.engine().has_lanes(),
        shard: config.policy().shard().cloned(),
        outbox: crate::api::outbox::rules(config),
        has_collectors: config.engine().collects_cosignatures(config.committee().n()),
        has_counters: config.engine().has_counters(),
        bootstrap: config.file().bootstrap,
        clock_probe_path: (config.engine() != EngineKind::CometBft).then(|| probe_path(config)),
        window: ordering.window,
        limits: quorate_replica::Limits {
            body_max: config.file().limits.body_bytes_max,
            batch_items_max: ordering.batch_requests_max,
            batch_bytes_max: ordering.batch_bytes_max,
            pipeline: ordering.pipeline,
            waiting_max: ordering.waiting_max,
            waiting_per_peer_max: ordering.waiting_max.div_ceil(2),
            read_call_timeout: config
                .instance_rules()
                .map(|it| it.call_timeout)
                .unwrap_or_default(),
            request_timeout: ordering.view_timeout(),
            held_max: std::time::Duration::from_millis(config.file().limits.certify_timeout_ms / 2),
            has_budgets: config.engine() != EngineKind::CometBft,
            snapshot_bytes: snapshots.every_bytes,
            snapshot_lag: snapshots.install_lag,
            gather_max,
            linger,
            ..defaults
        },
    }
}

/// The domain in which votes are verified, and the trusted counter if the engine needs one.
pub(super) struct VoteTrust {
    pub(super) domain: Domain,
    pub(super) counter: Option<CounterProcess>,
    key: Option<PublicKey>,
    endorsement: Option<Signature>,
}

impl VoteTrust {
    pub(super) fn of(config: &Config) -> Result<Self, RunError> {
        let domain = Domain::of(config.policy());
        if !config.engine().has_counters() {
            return Ok(Self { domain, counter: None, key: None, endorsement: None });
        }
        let failed = |reason| {
            let message = format!("the trusted counter does not start: {reason}");
            RunError::new("counter-start", message)
        };
        let mut counter =
            CounterProcess::for_config(config, config.policies().epoch()).map_err(failed)?;
        let key = counter.public_key().map_err(|error| failed(error.to_string()))?;
        info!(%key, uid = counter.uid(), "votes are certified by a trusted counter");
        let endorsement = Self::endorsement(config, &counter).map_err(failed)?;
        let domain =
            domain.with_counters(CounterKeys::new()).with_identities(config.counter_identities());
        Ok(Self { domain, counter: Some(counter), key: Some(key), endorsement })
    }

    fn endorsement(config: &Config, counter: &CounterProcess) -> Result<Option<Signature>, String> {
        let known = config.counter_identities().get(config.me().position());
        if known.is_none() && !config.file().development {
            warn!("without counter_identities, a replica that is taken over can fake its counter");
        }
        let Some(path) = config.counter_identity() else { return Ok(None) };
        let failed = |reason| format!("counter_identity, as the user {}: {reason}", counter.uid());
        let (identity, signature) = counter.endorse(&path).map_err(failed)?;
        match known.filter(|known| **known != identity) {
            Some(known) => Err(format!("it is {identity}, but counter_identities names {known}")),
            None => Ok(Some(signature)),
        }
    }
}
