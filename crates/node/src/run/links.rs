//! Links one epoch's replica with its peers.

use super::lasting::Lasting;
use crate::{
    error::RunError,
    inbox::Inbox,
    link::{Links, Peer, epochs::EpochHandshake, tls::Identity},
    peers::{
        carrier::{self, BodyCarrier},
        dispatch::Dispatcher,
        faults::Faults,
        pages::PageSender,
        secret_copies::SecretCopies,
        secret_shares::SecretShares,
        sequencers::{ServerEvent, ServerFeed},
        versions::VersionExchange,
    },
    status::{NodeStatus, deadlines},
    tasks,
};
use quorate_config::{Config, joint::change::rotation::former_tls_key, settings::SharedSettings};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::ChainRules;
use quorate_protocol::EngineKind;
use quorate_replica::checkpoints::signatures::SignatureCollector;
use quorate_replica::{
    Message,
    bodies::{LARGE_BYTES, MEDIUM_BYTES},
};
use std::sync::{Arc, mpsc::Receiver};

/// The links to the peers, and the services that use them besides the replicas' protocol.
pub(super) struct PeerServices {
    pub(super) links: Links,
    pub(super) faults: Arc<Faults>,
    pub(super) carrier: Arc<BodyCarrier>,
    pub(super) pages: PageSender,
    pub(super) secret: Arc<SecretCopies>,
    /// The events for the server of sequencers, if the chain has any.
    pub(super) server: Option<(ServerFeed, Receiver<ServerEvent>)>,
}

pub(super) fn start_links(
    config: &Config,
    lasting: &Lasting,
    inbox: &Arc<Inbox>,
    status: &Arc<NodeStatus>,
) -> Result<PeerServices, RunError> {
    let (keys, log, listener) = (&lasting.keys, &lasting.reader, lasting.link_listener()?);
    let (committee, identity) = (config.committee(), identity_of(&keys.tls, config, status)?);
    let others = committee.replicas().filter(|id| *id != config.me());
    let peers: Vec<_> = others
        .map(|id| &config.members()[id.position()])
        .map(|member| Peer { id: member.id, address: member.address.clone(), key: member.keys.tls })
        .collect();
    let (shares, checkpoints) = (SecretShares::open(config), lasting.checkpoints());
    let carrier = carrier_of(config, inbox, status);
    let versions = VersionExchange::open(config, log, status);
    let secret = SecretCopies::open(config);
    let receive = Arc::new(Dispatcher {
        secret: Some(secret.clone()),
        carrier: Arc::clone(&carrier),
        inbox: Arc::clone(inbox),
        status: Arc::clone(status),
        shares: shares.clone(),
        checkpoints: checkpoints.clone(),
        versions: versions.clone(),
    });
    let server = (!config.layer2().is_empty()).then(ServerFeed::new);
    let sequencers = server.iter().flat_map(|(feed, _)| feed.links(&config.sequencer_keys()));
    let links = Links::start(listener, &identity, &peers, sequencers.collect(), receive)
        .map_err(unusable)?;
    let path = former_tls_key(config);
    if let Ok(key) = SecretKey::read(&path, Role::Tls) {
        tasks::spawn(links.clone().hand_over_chain(
            identity_of(&key, config, status)?,
            peers,
            path,
        ));
    }
    tasks::spawn(secret.clone().fetch(links.clone()));
    if let Some(shares) = shares {
        tasks::spawn(shares.gather(links.clone()));
    }
    if let Some(checkpoints) = checkpoints {
        let signatures =
            SignatureCollector::new(config.me(), config.policy().clone(), keys.cosigner());
        tasks::spawn(checkpoints.run(links.clone(), log.clone(), Arc::clone(status), signatures));
    }
    if let Some(versions) = versions {
        versions.start(config, links.clone(), status);
    }
    if let Some(days) = config.file().log.erase_after_days {
        tasks::spawn(state_deadline(days, links.clone()));
    }
    let faults = Arc::new(Faults::new(links.clone(), config));
    let sender = Arc::clone(&faults);
    carrier.start(Box::new(move |to, frame| sender.send(to, frame)));
    let pages = PageSender::start(log.clone(), Arc::clone(&carrier), Arc::clone(&faults));
    let pages = pages.map_err(RunError::no_thread)?;
    Ok(PeerServices { links, faults, carrier, pages, secret, server })
}

/// Tells the other members after how many days this one erases requests. Never returns.
async fn state_deadline(days: u64, links: Links) {
    loop {
        for peer in links.linked() {
            links.send(peer, deadlines::frame(days).into());
        }
        tokio::time::sleep(deadlines::PERIOD).await;
    }
}

fn carrier_of(config: &Config, inbox: &Arc<Inbox>, status: &NodeStatus) -> Arc<BodyCarrier> {
    BodyCarrier::new(carrier::CarrierParts {
        me: config.me(),
        committee: config.committee(),
        outlines: config.rules() >= ChainRules::V2,
        // CometBFT divides its blocks into parts itself.
        inline_bytes: if config.engine() == EngineKind::CometBft {
            LARGE_BYTES
        } else {
            MEDIUM_BYTES
        },
        inbox: Arc::clone(inbox),
        malformed: status.metrics.messages_malformed.clone(),
        is_forward: |message| matches!(message, Message::Forward(_)),
        is_transfer: |message| matches!(message, Message::Sync(_)),
    })
}

fn unusable(error: rustls::Error) -> RunError {
    RunError::new("key-unusable", format!("the TLS key: {error}"))
}

fn identity_of(
    key: &SecretKey,
    config: &Config,
    status: &Arc<NodeStatus>,
) -> Result<Identity, RunError> {
    let (policy, settings) = (config.policy().digest(), SharedSettings::from_config(config.file()));
    let identity = Identity::new(config.chain(), &policy, settings, key).map_err(unusable)?;
    Ok(identity.with_epochs(epoch_handshake(config, status)?))
}

fn epoch_handshake(config: &Config, status: &Arc<NodeStatus>) -> Result<EpochHandshake, RunError> {
    let earlier = config.earlier_members().map_err(|error| RunError::new(error.code(), error))?;
    let removed = earlier.iter().filter(|it| config.member_with(&it.keys.cosign).is_none());
    let (ending, status) = (Arc::clone(status), Arc::clone(status));
    Ok(EpochHandshake {
        cosigner: config.own_member().map(|it| it.keys.cosign),
        policies: config.policies().clone(),
        members: config
            .members()
            .iter()
            .map(|it| (it.keys.tls, (it.id, Default::default())))
            .collect(),
        former: removed.map(|it| it.keys.tls).collect(),
        stable_slot: Box::new(move || {
            status.latest().replica.map(|it| it.stable).unwrap_or_default()
        }),
        on_later: Box::new(move |peer, stable, chain| {
            ending.epoch.end_with(chain.into(), Some((peer, stable)))
        }),
    })
}
