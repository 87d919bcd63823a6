//! Links a sequencer with every replica and with the other sequencer.

use super::events::{Event, Events};
use crate::{
    error::RunError,
    link::{
        addresses::{PeerLists, SignedPeers},
        duplex::{Duplex, PEER_QUEUE_BYTES, REPLICA_QUEUE_BYTES},
        tls::Identity,
    },
    process::bind,
};
use quorate_client::{Client, Endpoint, Options, Url};
use quorate_config::{LinkPeer, ReplicaSource, SequencerConfig};
use quorate_crypto::SecretKey;
use quorate_proof::Policy;
use quorate_rollup::{port::PeerMessage, signatures::ClientSignatures};
use quorate_system::locked;
use quorate_types::{Committee, ReplicaId};
use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{net::TcpListener, task::JoinSet, time::sleep};
use tracing::{error, warn};

/// The least and the most time between two requests to a gateway for the replicas' addresses.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How long a gateway may take to send its list, and the list's largest size.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const LIST_BYTES_MAX: usize = 1 << 20;

/// Binds the link port of sequencer 0. Sequencer 1 dials all its links, so it needs no port.
pub(super) async fn bind_port(
    me: u8,
    address: SocketAddr,
) -> Result<Option<TcpListener>, RunError> {
    match me {
        0 => bind(address).await.map(Some),
        _ => Ok(None),
    }
}

/// Starts all links. Their events go to the sequencer's thread. `listener` is from [`bind_port`].
pub(super) fn start(
    config: &SequencerConfig,
    key: &SecretKey,
    listener: Option<TcpListener>,
    events: &Events,
    signatures: ClientSignatures,
) -> Result<(), RunError> {
    let (policy, LinkPeer { address, key: peer_key }) = (&config.policy, config.peer.clone());
    let identity =
        Identity::new(policy.origin().chain, &policy.digest(), config.shared.clone(), key)
            .map_err(unusable)?;
    let (other, peer_events) = (u8::from(config.me == 0), events.clone());
    let deliver = move |event| peer_events.push(Event::Peer(event));
    let peer = Duplex::new(format!("s{other}"), PEER_QUEUE_BYTES, deliver);
    // The sequencer's thread then finds the verdicts on the clients' signatures.
    let peer = peer.preparing(move |message| {
        if let PeerMessage::Piece(piece) = message {
            ClientSignatures::signed_requests(&piece.records)
                .for_each(|it| _ = signatures.verify(&it));
        }
    });
    if let Some(listener) = listener {
        peer.accept().listen(listener, identity.peer_acceptor(other, peer_key).map_err(unusable)?);
    } else {
        peer.dial(address, identity.peer_connector(peer_key).map_err(unusable)?);
    }
    let urls = match &config.replicas {
        ReplicaSource::Links(replicas) => return dial_replicas(&identity, replicas, events),
        ReplicaSource::Gateways(urls) => urls,
    };
    let gateways = urls.iter().map(|url| Url::parse(url).map(|url| url.endpoint));
    let gateways = gateways.collect::<Result<_, _>>().map_err(|it| RunError::new(it.code(), it))?;
    let (found, events) =
        (find_replicas(gateways, policy.clone(), config.committee), events.clone());
    tokio::spawn(async move {
        if let Err(error) = dial_replicas(&identity, &found.await, &events) {
            error!(code = error.code, "{error}");
        }
    });
    Ok(())
}

fn dial_replicas(
    identity: &Identity,
    replicas: &[LinkPeer],
    events: &Events,
) -> Result<(), RunError> {
    for (replica, LinkPeer { address, key }) in (0..).map(ReplicaId).zip(replicas) {
        let (connector, events) = (identity.replica_connector(*key), events.clone());
        let deliver = move |event| events.push(Event::Replica(replica, event));
        Duplex::new(replica.to_string(), REPLICA_QUEUE_BYTES, deliver)
            .dial(address.clone(), connector.map_err(unusable)?);
    }
    Ok(())
}

fn unusable(error: rustls::Error) -> RunError {
    RunError::new("key-unusable", format!("the TLS key: {error}"))
}

/// Asks all gateways until f + 1 replicas have signed the same list of replicas.
async fn find_replicas(
    gateways: Vec<Endpoint>,
    policy: Policy,
    committee: Committee,
) -> Vec<LinkPeer> {
    let options =
        Options { attempt: LIST_TIMEOUT, answer_bytes_max: LIST_BYTES_MAX, ..Options::default() };
    let client = Client::new(Arc::new(policy), gateways.clone(), options);
    let (lists, mut asking) = (Arc::<Mutex<PeerLists>>::default(), JoinSet::new());
    for gateway in gateways {
        asking.spawn(keep_asking(client.clone(), gateway, Arc::clone(&lists), committee));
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
) -> Vec<LinkPeer> {
    let (mut pause, mut logged) = (PAUSE.0, String::new());
    loop {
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

    #[tokio::test]
    async fn only_sequencer_0_needs_its_link_port() {
        let taken = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = taken.local_addr().unwrap();
        assert_eq!(bind_port(0, address).await.unwrap_err().code, "port-in-use");
        assert!(bind_port(1, address).await.unwrap().is_none());
    }
}
