//! Links a sequencer with every replica and with the other sequencer.

use super::events::{Event, Events};
use crate::{
    error::RunError,
    link::{
        addresses::{PeerLists, SignedPeers},
        duplex::{Duplex, LinkEvent, PEER_QUEUE_BYTES, REPLICA_QUEUE_BYTES},
        epochs::EpochHandshake,
        tls::Identity,
    },
    process::bind,
    tasks::{self, Tasks},
};
use quorate_client::{Client, Endpoint, Options, Url};
use quorate_config::{LinkPeer, ReplicaSource, SequencerConfig, settings::SharedSettings};
use quorate_crypto::SecretKey;
use quorate_proof::{Policy, PolicyChain};
use quorate_rollup::{node::NodeInput, port::PeerMessage, signatures::ClientSignatures};
use quorate_system::locked;
use quorate_types::{Committee, Epoch, ReplicaId};
use std::{
    mem::replace,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{net::TcpListener, sync::watch, task::JoinSet, time::sleep};
use tracing::{error, warn};

/// The least and the most time between two requests to a gateway for the replicas' addresses.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How long a gateway may take to send its list, and the list's largest size.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const LIST_BYTES_MAX: usize = 1 << 20;

/// The links of a sequencer. Their events go to its thread.
pub(super) struct Links {
    parts: LinkParts,
    /// The longest chain that a replica has proven.
    proven: watch::Sender<Arc<PolicyChain>>,
    peer: Tasks,
    replicas: Tasks,
}

/// What the links of every epoch need.
#[derive(Clone)]
pub(super) struct LinkParts {
    pub(super) key: SecretKey,
    pub(super) events: Events,
    pub(super) signatures: ClientSignatures,
}

/// Binds the link port, if the peer dials.
pub(super) async fn bind_port(config: &SequencerConfig) -> Result<Option<TcpListener>, RunError> {
    match config.sequencers.peer_of(config.me) {
        Some(peer) if listens(config.me, peer) => bind(config.link).await.map(Some),
        _ => Ok(None),
    }
}

/// In the first pair sequencer 0 listens. Later the newer one does, so that the other needs no
/// change to its network.
fn listens(me: u8, peer: u8) -> bool {
    if me.max(peer) == 1 { me == 0 } else { me > peer }
}

impl Links {
    /// `listener` is from [`bind_port`].
    pub(super) fn start(
        config: &SequencerConfig,
        listener: Option<TcpListener>,
        parts: LinkParts,
    ) -> Result<Self, RunError> {
        let proven = watch::Sender::new(config.policies.clone());
        let links = Self { parts, proven, peer: Tasks::new(), replicas: Tasks::new() };
        links.peer.enter(|| links.link_peer(config, listener))?;
        links.replicas.enter(|| links.link_replicas(config))?;
        Ok(links)
    }

    /// Waits until a replica has proven a later epoch.
    pub(super) async fn chain_after(&self, epoch: Epoch) -> PolicyChain {
        let _ = self.proven.subscribe().wait_for(|it| it.epoch() > epoch).await;
        PolicyChain::clone(&self.proven.borrow())
    }

    /// Moves the sequencer to a later epoch. No event of an old link follows that input.
    pub(super) async fn enter(
        &mut self,
        ended: &SequencerConfig,
        next: &SequencerConfig,
    ) -> Result<(), RunError> {
        let is_peer_new = ended.sequencers.peer_of(ended.me) != next.sequencers.peer_of(next.me);
        replace(&mut self.replicas, Tasks::new()).end().await;
        if is_peer_new {
            replace(&mut self.peer, Tasks::new()).end().await;
            self.parts.events.push(Event::Peer(LinkEvent::Down));
        }
        self.parts.events.send(NodeInput::Epoch(next.policies.clone(), next.committee));
        if is_peer_new {
            let listener = bind_port(next).await?;
            self.peer.enter(|| self.link_peer(next, listener))?;
        }
        self.replicas.enter(|| self.link_replicas(next))
    }

    /// This link outlasts epochs, so it compares only the first policy.
    fn link_peer(
        &self,
        config: &SequencerConfig,
        listener: Option<TcpListener>,
    ) -> Result<(), RunError> {
        let Some((id, other)) = config.sequencers.peer_of(config.me).zip(config.peer.clone())
        else {
            return Ok(());
        };
        let LinkParts { key, events, signatures } = self.parts.clone();
        let identity = identity(&config.policy, config.shared.clone().lasting(), &key)?;
        let deliver = move |event| events.push(Event::Peer(event));
        let peer = Duplex::new(format!("s{id}"), PEER_QUEUE_BYTES, deliver);
        // The sequencer's thread then finds the verdicts on the clients' signatures.
        let peer = peer.preparing(move |message| {
            if let PeerMessage::Piece(piece) = message {
                ClientSignatures::signed_requests(&piece.records)
                    .for_each(|it| _ = signatures.verify(&it));
            }
        });
        if let Some(listener) = listener {
            peer.accept()
                .listen(listener, identity.peer_acceptor(id, other.key).map_err(unusable)?);
        } else {
            peer.dial(other.address, identity.peer_connector(other.key).map_err(unusable)?);
        }
        Ok(())
    }

    fn link_replicas(&self, config: &SequencerConfig) -> Result<(), RunError> {
        let dialler = ReplicaDialler {
            identity: identity(config.policies.newest(), config.shared.clone(), &self.parts.key)?,
            policies: config.policies.clone(),
            proven: self.proven.clone(),
            events: self.parts.events.clone(),
        };
        let urls = match &config.replicas {
            ReplicaSource::Links(replicas) => return dialler.dial(replicas),
            ReplicaSource::Gateways(urls) => urls,
        };
        let gateways = urls.iter().map(|url| Url::parse(url).map(|url| url.endpoint));
        let gateways =
            gateways.collect::<Result<_, _>>().map_err(|it| RunError::new(it.code(), it))?;
        let found =
            find_replicas(gateways, config.policy.clone(), config.committee, self.proven.clone());
        tasks::spawn(async move {
            if let Err(error) = dialler.dial(&found.await) {
                error!(code = error.code, "{error}");
            }
        });
        Ok(())
    }
}

struct ReplicaDialler {
    identity: Identity,
    policies: Arc<PolicyChain>,
    proven: watch::Sender<Arc<PolicyChain>>,
    events: Events,
}

impl ReplicaDialler {
    fn dial(self, replicas: &[LinkPeer]) -> Result<(), RunError> {
        let Self { identity, policies, proven, events } = self;
        let numbered = || (0..).map(ReplicaId).zip(replicas);
        let identity = identity.with_epochs(EpochHandshake {
            cosigner: None,
            policies,
            former: Vec::new(),
            members: numbered().map(|(id, it)| (it.key, (id, Default::default()))).collect(),
            stable_slot: Box::new(Default::default),
            on_later: Box::new(move |_, _, chain| announce(&proven, &chain)),
        });
        for (replica, LinkPeer { address, key }) in numbered() {
            let (connector, events) = (identity.replica_connector(*key), events.clone());
            let deliver = move |event| events.push(Event::Replica(replica, event));
            Duplex::new(replica.to_string(), REPLICA_QUEUE_BYTES, deliver)
                .dial(address.clone(), connector.map_err(unusable)?);
        }
        Ok(())
    }
}

fn announce(proven: &watch::Sender<Arc<PolicyChain>>, chain: &PolicyChain) {
    proven.send_if_modified(|known| Arc::make_mut(known).merge(chain).is_ok());
}

fn identity(
    policy: &Policy,
    settings: SharedSettings,
    key: &SecretKey,
) -> Result<Identity, RunError> {
    Identity::new(policy.origin().chain, &policy.digest(), settings, key).map_err(unusable)
}

fn unusable(error: rustls::Error) -> RunError {
    RunError::new("key-unusable", format!("the TLS key: {error}"))
}

/// Asks all gateways until f + 1 replicas have signed the same list of replicas.
async fn find_replicas(
    gateways: Vec<Endpoint>,
    policy: Policy,
    committee: Committee,
    proven: watch::Sender<Arc<PolicyChain>>,
) -> Vec<LinkPeer> {
    let options =
        Options { attempt: LIST_TIMEOUT, answer_bytes_max: LIST_BYTES_MAX, ..Options::default() };
    let client = Client::new(Arc::new(policy), gateways.clone(), options);
    let (lists, mut asking) = (Arc::<Mutex<PeerLists>>::default(), JoinSet::new());
    for gateway in gateways {
        asking.spawn(keep_asking(
            client.clone(),
            gateway,
            Arc::clone(&lists),
            committee,
            proven.clone(),
        ));
    }
    match asking.join_next().await {
        Some(Ok(replicas)) => replicas,
        _ => Vec::new(),
    }
}

async fn keep_asking(
    client: Client,
    gateway: Endpoint,
    lists: Arc<Mutex<PeerLists>>,
    committee: Committee,
    proven: watch::Sender<Arc<PolicyChain>>,
) -> Vec<LinkPeer> {
    let (mut pause, mut logged) = (PAUSE.0, String::new());
    loop {
        // The config of a later epoch has the links itself.
        let _ = client.update_policies(&gateway, None, LIST_TIMEOUT).await;
        client.policies().into_iter().for_each(|it| announce(&proven, &it.chains()[0]));
        let added = fetch_list(&client, &gateway).await.and_then(|list| {
            locked(&lists).add(list, client.policy(), committee).map_err(str::to_owned)
        });
        let reason = match added {
            Ok(Some(replicas)) => return replicas,
            Ok(None) => format!(
                "fewer than {} replicas have signed its list; `replicas` must name their gateways",
                committee.one_correct()
            ),
            Err(reason) => reason,
        };
        // Replicas that start together with the sequencer are no cause for a warning.
        if pause == PAUSE.1 && reason != logged {
            warn!(%gateway, reason, code = "link-refused", "the replicas' links are not known");
            logged = reason;
        }
        sleep(pause).await;
        pause = (pause * 2).min(PAUSE.1);
    }
}

async fn fetch_list(client: &Client, gateway: &Endpoint) -> Result<SignedPeers, String> {
    let response = client.fetch(gateway, "peers").await.map_err(|error| error.to_string())?;
    match response.status {
        200 => serde_json::from_slice(&response.body).map_err(|_| "its list is malformed".into()),
        404 => Err("it runs an earlier release, or a chain without layer 2".to_owned()),
        status => Err(format!("it answered with status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_of_each_pair_needs_its_link_port() {
        for (listener, dialler) in [(0, 1), (2, 0), (2, 1), (5, 3)] {
            assert!(listens(listener, dialler) && !listens(dialler, listener));
        }
    }
}
