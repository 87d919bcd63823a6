//! Authenticated links between replicas, with bounded queues and automatic reconnection.
//!
//! | module | job |
//! |---|---|
//! | `tls` | authenticates peers by TLS 1.3 with the members' raw public keys |
//! | `settings` | compares the settings that must be equal at both ends |
//! | `handshakes` | limits the handshakes in progress |
//! | `connect` | tries all addresses of a peer's name |
//! | `listen` | opens a port for both address families |
//! | `accept` | accepts connections at a link port |
//! | `incoming` | reads the frames of accepted connections |
//! | `blocked` | cuts links, as an injected fault |
//! | `learners` | lists the new members that may link before their epoch |
//! | `former_key` | brings the policy chain to members that missed a rotation |
//! | `frame` | delimits messages |
//! | `queue` | buffers the frames for a peer |
//! | `bulk` | sends large bodies and checkpoints on a second connection |
//! | `takeovers` | detects two processes with one peer's keys |
//! | `duplex` | links a sequencer with the replicas and with the other sequencer |
//! | `addresses` | signs and checks the list of the replicas' link addresses |
//! | this one | moves frames between replicas |
//!
//! A replica dials every peer and sends only on that connection. It receives on the connections
//! that it accepted. The dialler sends an empty frame each second, and the peer answers with one.
//! So a dead path is noticed within [`SILENCE_MAX`], whereas TCP can take minutes in a partition.
//! Another transport, such as QUIC, would replace only `tls` and [`dial`].

mod accept;
pub(crate) mod addresses;
mod blocked;
mod bulk;
#[cfg(target_os = "linux")]
mod congestion;
mod connect;
mod directions;
pub(crate) mod duplex;
pub(crate) mod epochs;
mod former_key;
pub(crate) mod frame;
mod handshakes;
mod incoming;
mod learners;
pub(crate) mod listen;
mod queue;
mod settings;
mod takeovers;
pub(crate) mod tls;

use crate::tasks::{self, Tasks};
use accept::keep_accepting;
use blocked::Blocked;
use bytes::Bytes;
use directions::{Direction, Directions};
use duplex::Incoming;
use frame::{put_frame, read_length};
use incoming::IncomingLinks;
use learners::{ClearOnDrop, LearnerLink, Learners};
use queue::SendQueue;
use quorate_config::FRAME_BYTES_MAX;
use quorate_system::locked;
use quorate_types::{PublicKey, ReplicaId};
use std::{
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};
use tls::{Connector, Dialler, Identity, code_of};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, split},
    net::{TcpListener, TcpStream},
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tokio_rustls::client::TlsStream;
use tracing::{debug, info, warn};

/// The least and the most time between two attempts to reach a peer.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How long a connection and its handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a link sends a heartbeat.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// A link that is silent for this long is closed and dialled again.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// The approximate limit on the bytes in one write.
const WRITE_BYTES: usize = 256 << 10;

/// The code for a peer that is not a member of this chain.
const UNKNOWN_PEER: &str = "link-stranger";

const UNKNOWN_KEY: &str =
    "it has an unknown key; if the members have changed since, run `quorate join`";

/// Another replica, as a link sees it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Peer {
    pub(crate) id: ReplicaId,
    pub(crate) address: String,
    pub(crate) key: PublicKey,
}

/// Receives the frames and state changes of all links.
pub(crate) trait Receive: Send + Sync + 'static {
    /// Handles a peer's frame. Waits while the peer's budget in the inbox is used up, which pauses
    /// the reading of its link. An error closes the link.
    fn receive(&self, from: ReplicaId, bytes: Bytes)
    -> impl Future<Output = io::Result<()>> + Send;

    /// Handles a link that came up or went down.
    fn link(&self, peer: ReplicaId, up: bool);

    /// Whether a frame is part of a large transfer, which other frames may overtake.
    fn is_bulk(_frame: &[u8]) -> bool {
        false
    }

    /// Whether a frame would close a link of the previous release.
    fn is_new(_frame: &[u8]) -> bool {
        false
    }

    /// Reports how long a TLS handshake with a peer took, which is at least one round trip.
    fn round_trip(&self, _peer: ReplicaId, _time: Duration) {}
}

/// All links of a replica.
#[derive(Clone)]
pub(crate) struct Links {
    peers: Arc<[Option<Arc<Outgoing>>]>,
    learners: Learners,
    admitted: watch::Sender<Vec<Peer>>,
    is_bulk: fn(&[u8]) -> bool,
    is_new: fn(&[u8]) -> bool,
    blocked: Blocked,
}

/// The outgoing link to a peer.
struct Outgoing {
    queue: SendQueue,
    bulk: SendQueue,
    up: AtomicBool,
    /// Whether the last handshake has shown that the peer reads this release's frames.
    reads_new_frames: AtomicBool,
    directions: Directions,
    sent_bytes: AtomicU64,
    /// The difference in policy or settings that prevents the link, if any.
    mismatch: Mutex<Option<String>>,
}

impl Outgoing {
    fn push(&self, frame: Bytes, is_bulk: bool) {
        let queue = if is_bulk { &self.bulk } else { &self.queue };
        queue.push(frame);
    }
}

/// The status of a link.
#[derive(Clone, Debug)]
pub(crate) struct LinkState {
    pub(crate) peer: ReplicaId,
    /// Whether the peer can be reached now, and reaches this replica.
    pub(crate) up: bool,
    /// The difference in policy or settings that prevents the link, if any.
    pub(crate) mismatch: Option<String>,
    /// The bytes that wait in its queue.
    pub(crate) waiting_bytes: usize,
    /// Frames that were dropped because the queue was full or the link was down.
    pub(crate) dropped: u64,
    /// The bytes that were queued while the link was up.
    pub(crate) sent_bytes: u64,
}

impl Links {
    /// Starts to dial every peer, and to accept their links from `listener`. That port also accepts
    /// the links of `sequencers`, which are given by their TLS keys in the policy's order.
    pub(crate) fn start<R: Receive>(
        listener: TcpListener,
        identity: &Identity,
        peers: &[Peer],
        sequencers: Vec<(PublicKey, Incoming)>,
        receive: Arc<R>,
    ) -> Result<Self, rustls::Error> {
        let size = peers.iter().map(|peer| peer.id.position() + 1).max().unwrap_or(0);
        let members = peers.iter().map(|peer| (peer.id, peer.key)).collect();
        let (keys, sequencers): (Vec<_>, Vec<_>) = sequencers.into_iter().unzip();
        let acceptor = identity.acceptor(members, &keys)?;
        let (blocked, learners) = (acceptor.blocked.clone(), acceptor.learners.clone());
        let dialler = LinkStarter {
            identity: identity.clone(),
            blocked: blocked.clone(),
            receive: receive.clone(),
        };
        let mut links = vec![None; size];
        for peer in peers {
            links[peer.id.position()] = Some(dialler.start(peer)?);
        }
        let (admitted, changes) = watch::channel(Vec::new());
        tasks::spawn(dialler.follow(changes, learners.clone()));
        let incoming =
            IncomingLinks::new(receive, blocked.clone(), links.clone(), learners.clone());
        tasks::spawn(keep_accepting(listener, acceptor, move |from, accepted| match from {
            Dialler::Replica(replica) => incoming.begin(replica, accepted),
            Dialler::Sequencer(number) => sequencers[usize::from(number)].begin(accepted),
        }));
        Ok(Self {
            peers: links.into(),
            learners,
            admitted,
            is_bulk: R::is_bulk,
            is_new: R::is_new,
            blocked,
        })
    }

    /// Queues a frame for a peer. Never waits; see [`SendQueue`].
    pub(crate) fn send(&self, to: ReplicaId, bytes: Bytes) {
        if bytes.is_empty() || bytes.len() > FRAME_BYTES_MAX {
            warn!(to = %to, bytes = bytes.len(), "dropped an empty or oversized message");
            return;
        }
        let is_bulk = (self.is_bulk)(&bytes);
        if let Some(Some(peer)) = self.peers.get(to.position()) {
            if !peer.reads_new_frames.load(Relaxed) && (self.is_new)(&bytes) {
                return;
            }
            if peer.up.load(Relaxed) {
                peer.sent_bytes.fetch_add(bytes.len() as u64, Relaxed);
            }
            peer.push(bytes, is_bulk);
        } else if let Some((learner, _)) = self.learners.get(to) {
            learner.push(bytes, is_bulk);
        }
    }

    /// Links with these learners, and with no others.
    pub(crate) fn set_learners(&self, learners: Vec<Peer>) {
        if *self.admitted.borrow() != learners {
            self.admitted.send_replace(learners);
        }
    }

    /// The learners whose links are up.
    pub(crate) fn linked_learners(&self) -> Vec<Peer> {
        locked(&self.learners.0)
            .iter()
            .filter(|it| it.outgoing.directions.are_up())
            .map(|it| it.peer.clone())
            .collect()
    }

    /// Closes and refuses the links with these peers, and allows all others.
    pub(crate) fn set_blocked(&self, peers: Vec<ReplicaId>) {
        self.blocked.set(peers);
    }

    /// Returns the members whose links are up.
    pub(crate) fn linked(&self) -> impl Iterator<Item = ReplicaId> + '_ {
        self.outgoing().filter(|(_, link)| link.directions.are_up()).map(|(peer, _)| peer)
    }

    /// Returns the status of each link, in the order of the peers.
    pub(crate) fn states(&self) -> impl Iterator<Item = LinkState> + '_ {
        self.outgoing().map(|(peer, link)| LinkState {
            peer,
            up: link.directions.are_up(),
            mismatch: locked(&link.mismatch).clone(),
            waiting_bytes: link.queue.bytes() + link.bulk.bytes(),
            dropped: link.queue.dropped() + link.bulk.dropped(),
            sent_bytes: link.sent_bytes.load(Relaxed),
        })
    }

    fn outgoing(&self) -> impl Iterator<Item = (ReplicaId, &Outgoing)> {
        let all = (0..).map(ReplicaId).zip(self.peers.iter());
        all.filter_map(|(peer, link)| Some((peer, link.as_deref()?)))
    }
}

/// Starts to dial peers.
struct LinkStarter<R> {
    identity: Identity,
    blocked: Blocked,
    receive: Arc<R>,
}

impl<R: Receive> LinkStarter<R> {
    fn start(&self, peer: &Peer) -> Result<Arc<Outgoing>, rustls::Error> {
        let (up, directions, sent_bytes, mismatch) = Default::default();
        let link = Arc::new(Outgoing {
            queue: SendQueue::new(),
            bulk: SendQueue::new(),
            up,
            reads_new_frames: AtomicBool::new(false),
            directions,
            sent_bytes,
            mismatch,
        });
        let connector = self.identity.connector(peer.key)?;
        let for_bulk = self.identity.bulk_connector(peer.key)?;
        tasks::spawn(bulk::dial_on_demand(
            peer.clone(),
            for_bulk,
            link.clone(),
            self.blocked.clone(),
        ));
        tasks::spawn(keep_dialling(
            peer.clone(),
            connector,
            link.clone(),
            self.blocked.clone(),
            self.receive.clone(),
        ));
        Ok(link)
    }

    /// Keeps links with the admitted learners, until this task ends.
    async fn follow(self, mut admitted: watch::Receiver<Vec<Peer>>, learners: Learners) {
        let learners = ClearOnDrop(learners);
        while admitted.changed().await.is_ok() {
            let link = |peer: &Peer| {
                let tasks = Tasks::new();
                let outgoing = tasks.enter(|| self.start(peer)).ok()?;
                Some(LearnerLink { peer: peer.clone(), outgoing, tasks })
            };
            *locked(&learners.0.0) = admitted.borrow_and_update().iter().filter_map(link).collect();
        }
    }
}

async fn keep_dialling(
    peer: Peer,
    connector: Connector,
    outgoing: Arc<Outgoing>,
    blocked: Blocked,
    receive: Arc<impl Receive>,
) {
    let set_up = |up| {
        outgoing.up.store(up, Relaxed);
        outgoing.queue.set_up(up);
        outgoing.bulk.set_up(up);
    };
    let mut backoff = BACKOFF.0;
    let mut last_reason = String::new();
    loop {
        match blocked.guard(peer.id, dial_timed(&peer.address, &connector)).await.flatten() {
            Ok((link, round_trip)) => {
                receive.round_trip(peer.id, round_trip);
                info!(peer = %peer.id, address = peer.address, "link up");
                *locked(&outgoing.mismatch) = None;
                outgoing.reads_new_frames.store(!tls::has_previous_release(&link), Relaxed);
                set_up(true);
                let _open = outgoing.directions.open(Direction::Outgoing, peer.id, &receive);
                backoff = BACKOFF.0;
                let (Ok(cause) | Err(cause)) =
                    blocked.guard(peer.id, send_all(link, &outgoing.queue)).await;
                set_up(false);
                last_reason = cause.to_string();
                info!(peer = %peer.id, reason = last_reason, "link down");
            }
            // One of both is about to enter the other's epoch.
            Err(error) if code_of(&error, "") == "link-epoch-differs" && backoff < BACKOFF.1 => {}
            // The same error is logged as a warning only once.
            Err(error) if error.to_string() == last_reason => {
                debug!(peer = %peer.id, %error, "peer still not reached");
            }
            Err(error) => {
                last_reason = error.to_string();
                let (address, code) = (&peer.address, code_of(&error, "link-refused"));
                *locked(&outgoing.mismatch) = if tls::has_unknown_key(&error) {
                    Some(UNKNOWN_KEY.to_owned())
                } else {
                    (code != "link-refused").then(|| last_reason.clone())
                };
                warn!(peer = %peer.id, address, %error, code, "peer not reached");
            }
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF.1);
    }
}

async fn dial(address: &str, connector: &Connector) -> io::Result<TlsStream<TcpStream>> {
    dial_timed(address, connector).await.map(|(link, _round_trip)| link)
}

/// Also returns how long the TLS handshake took. TCP's would end at a nearby proxy.
async fn dial_timed(
    address: &str,
    connector: &Connector,
) -> io::Result<(TlsStream<TcpStream>, Duration)> {
    let stream = connect::connect(address).await?;
    stream.set_nodelay(true)?;
    // Frames should wait in the send queue, which drops repeats, and not in the kernel.
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(&stream).set_tcp_notsent_lowat(32 << 10)?;
    #[cfg(target_os = "linux")]
    congestion::ask_for_bbr(&stream);
    let too_slow = |_| io::Error::new(io::ErrorKind::TimedOut, "no handshake in time");
    timeout(HANDSHAKE_TIMEOUT, connector.connect(stream)).await.map_err(too_slow)?
}

/// Sends the queue's frames until the link ends, and returns the cause.
async fn send_all(link: impl AsyncRead + AsyncWrite + Unpin, queue: &SendQueue) -> io::Error {
    let (mut reader, mut writer) = split(link);
    let mut heartbeat = interval(HEARTBEAT);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut frames, mut buffer) = (Vec::new(), Vec::new());
    let replies = read_heartbeats(&mut reader);
    tokio::pin!(replies);
    let mut last_heartbeat = Instant::now();
    loop {
        buffer.clear();
        tokio::select! {
            error = &mut replies => return error,
            () = queue.pushed() => {}
            _ = heartbeat.tick() => put_frame(&mut buffer, &[]),
        }
        loop {
            queue.take(WRITE_BYTES, &mut frames);
            frames.drain(..).for_each(|frame| put_frame(&mut buffer, &frame));
            if buffer.is_empty() {
                break;
            }
            if last_heartbeat.elapsed() >= HEARTBEAT {
                // Without this, a link that stays busy would get no replies and look silent.
                put_frame(&mut buffer, &[]);
                last_heartbeat = Instant::now();
            }
            let written = async {
                writer.write_all(&buffer).await?;
                writer.flush().await
            };
            tokio::select! {
                error = &mut replies => return error,
                done = written => if let Err(error) = done { return error },
            }
            buffer.clear();
        }
    }
}

/// Returns when the peer closes the link, sends data on it, or is silent for too long.
async fn read_heartbeats(reader: &mut (impl AsyncRead + Unpin)) -> io::Error {
    loop {
        match timeout(SILENCE_MAX, read_length(reader)).await {
            Ok(Ok(Some(0))) => {}
            Ok(Ok(Some(_))) => return io::Error::other("the peer sent data on the wrong link"),
            Ok(Ok(None)) => return io::Error::other("the peer closed the link"),
            Ok(Err(error)) => return error,
            Err(_) => return io::Error::new(io::ErrorKind::TimedOut, "the peer is silent"),
        }
    }
}

#[cfg(test)]
mod tests;
