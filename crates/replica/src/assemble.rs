//! Builds a replica from a [`Membership`].

use crate::{config::Config, epochs::EpochRules, replica::Replica};
use quorate_crypto::{Cosigner, Domain, Membership, VerifierError, VoteSigner};
use quorate_protocol::{
    Engine, EngineKind, dqbft::DqbftConfig, hybster::TrustedCounter, ordering::OrderingConfig,
    steward,
};
use quorate_service::Service;
use quorate_types::{PublicKey, Signature};
use std::{fmt, sync::Arc, time::Duration};

/// The settings of the engine that neither the membership nor [`Config`] contains.
#[derive(Clone, Debug)]
pub struct EngineOptions {
    /// Which engine orders requests.
    pub kind: EngineKind,
    /// How long the engine waits for a view to make progress.
    pub view_timeout: Duration,
    /// The domain of the engine's votes. With trusted counters it also tracks their keys.
    pub domain: Domain,
    /// The key of this replica's trusted counter, if the engine needs one.
    pub counter: Option<PublicKey>,
    /// The signature of the counter's identity key over that key.
    pub endorsement: Option<Signature>,
}

/// Why a replica cannot be built.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum AssembleError {
    /// The membership's keys are not valid.
    Keys(VerifierError),
    /// The engine needs a trusted counter, and the options name none.
    NoCounter,
}

impl fmt::Display for AssembleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Keys(error) => error.fmt(f),
            Self::NoCounter => f.write_str("the engine has no trusted counter"),
        }
    }
}

impl std::error::Error for AssembleError {}

/// Builds a replica whose engine, verifier, certifier and collectors all use one membership.
///
/// The membership and the engine's kind override `committee`, `policy`, `shard`, `has_lanes`,
/// `has_collectors` and `has_counters` in `config`.
pub fn assemble(
    membership: &Membership,
    config: Config,
    options: EngineOptions,
    service: Box<dyn Service>,
    signer: VoteSigner,
    cosigner: Cosigner,
) -> Result<Replica<Engine>, AssembleError> {
    let EngineOptions { kind, view_timeout, domain, counter, endorsement } = options;
    let committee = membership.committee;
    // A learner never starts its engine.
    let me = Some(config.me).filter(|it| committee.contains(*it)).unwrap_or_default();

    let mut config = Config {
        domain: domain.clone(),
        committee,
        epochs: Some(Arc::new(EpochRules::from(membership))),
        policy: membership.policies.first().digest(),
        shard: membership.policies.newest().shard().cloned(),
        has_lanes: kind.has_lanes(),
        has_collectors: kind.collects_cosignatures(committee.n()),
        has_counters: kind.has_counters(),
        // A recovery has no ready approvals, so its members begin as a new cluster does.
        bootstrap: membership
            .policies
            .proofs()
            .next_back()
            .map_or(config.bootstrap, |it| it.is_recovery()),
        ..config
    };
    config.limits.follows_distance &= kind.follows_distance();
    let order = OrderingConfig::new(me, committee, domain);
    let order = OrderingConfig { window: config.window, view_timeout, ..order };
    if committee.has_sites() {
        // A turn timeout is three round trips between sites.
        config.limits.turn_timeout = steward::turn_timeout(&order);
        config.limits.report_grace = config.limits.turn_timeout / 3;
    }
    let counter = counter.map(|key| TrustedCounter { key, endorsement });
    let items = config.limits.batch_items_max;
    let bytes = config.limits.batch_bytes_max;
    let clock_skew_max = config.limits.clock_skew_max;
    let lanes = DqbftConfig { view_timeout, clock_skew_max, ..DqbftConfig::new(me, committee) };
    let lanes = lanes.with_batches(items, bytes, config.has_instances);
    let engine = Engine::new(kind, order, lanes, signer.clone(), counter);
    let engine = engine.ok_or(AssembleError::NoCounter)?;
    let verifier = membership.verifier().map_err(AssembleError::Keys)?;
    Ok(Replica::new(config, engine, service, signer, cosigner, verifier))
}
