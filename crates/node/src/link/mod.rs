//! Links between replicas: bytes to and from each peer, authenticated, bounded, self-healing.
//!
//! | file | holds |
//! |---|---|
//! | `tls` | who may speak: TLS 1.3 with the members' raw public keys |
//! | `settings` | what both ends must have alike |
//! | `handshakes` | how many may be in the middle of showing who they are |
//! | `frame` | where a message ends |
//! | `queue` | what waits for a peer |
//! | `twins` | two processes with one peer's keys |
//! | this | dialling again and again, accepting, and moving frames |
//!
//! A replica dials every other one and sends on that connection alone; it receives on those that
//! it accepted. An empty frame each second is answered by an empty frame, so that a dead path is
//! noticed within [`SILENCE_MAX`] rather than by TCP's patience, which a partition stretches to
//! minutes. Another transport (QUIC, say) replaces `tls` and [`dial`]; nothing else knows.

pub(crate) mod frame;
mod handshakes;
mod queue;
mod settings;
mod takeovers;
pub(crate) mod tls;

use bytes::Bytes;
use frame::{put_frame, read_bytes, read_length};
use handshakes::Handshakes;
use queue::SendQueue;
use quorate_config::FRAME_BYTES_MAX;
use quorate_gateway::codes::KEY_FORM;
use quorate_proof::idempotency::has_bare_key;
use quorate_types::{PublicKey, Refusal, ReplicaId, Request};
use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};
use takeovers::Takeovers;
use tls::{Acceptor, Connector, Identity, code_of};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader, split},
    net::{TcpListener, TcpStream},
    runtime::Handle,
    task::AbortHandle,
    time::{Instant, MissedTickBehavior, interval, sleep, timeout},
};
use tracing::{debug, info, warn};

/// The least and the most time between two attempts to reach a peer.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// How long a connection and its handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// How often a link says that it is alive.
const HEARTBEAT: Duration = Duration::from_secs(1);

/// A link that was silent for so long is given up and dialled anew.
const SILENCE_MAX: Duration = Duration::from_secs(4);

/// Strangers are told of so often at most, whatever their number.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(1);

/// One write carries about so many bytes at most.
const WRITE_BYTES: usize = 256 << 10;

/// The code for whoever came without being a member of this chain.
const UNKNOWN_PEER: &str = "link-stranger";

/// Another replica, as a link sees it.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) id: ReplicaId,
    pub(crate) address: String,
    pub(crate) key: PublicKey,
}

/// Who takes what arrives.
pub(crate) trait Receive: Send + Sync + 'static {
    /// Takes a frame from a peer; waits while the peer's share of the inbox is full, which stops
    /// the reading of its link. An error ends the link.
    fn receive(&self, from: ReplicaId, bytes: Bytes)
    -> impl Future<Output = io::Result<()>> + Send;

    /// Hears that a peer can be reached now, or no longer.
    fn link(&self, peer: ReplicaId, up: bool);
}

/// All links of a replica.
#[derive(Clone)]
pub(crate) struct Links {
    peers: Arc<[Option<Outgoing>]>,
}

struct Outgoing {
    queue: Arc<SendQueue>,
    state: Arc<DialState>,
}

/// How the dialling of a peer goes.
#[derive(Default)]
struct DialState {
    up: AtomicBool,
    /// Whether the peer, when it was last reached, ran a release that takes quoted keys only.
    needs_quoted_keys: AtomicBool,
    /// Why the two were not made for the same cluster, if that is what keeps them apart.
    mismatch: Mutex<Option<String>>,
}

impl DialState {
    fn set_mismatch(&self, reason: Option<String>) {
        *self.mismatch.lock().unwrap_or_else(PoisonError::into_inner) = reason;
    }
}

/// How a link does.
#[derive(Clone, Debug)]
pub(crate) struct LinkState {
    /// The peer.
    pub(crate) peer: ReplicaId,
    /// Whether the peer can be reached now.
    pub(crate) up: bool,
    /// Why it is refused, where its settings are others than this replica's.
    pub(crate) mismatch: Option<String>,
    /// Bytes that wait for it.
    pub(crate) waiting_bytes: usize,
    /// Frames that were forgotten because too many waited.
    pub(crate) dropped: u64,
}

impl Links {
    /// Starts to dial every peer, and to accept their links from `listener`.
    ///
    /// # Errors
    /// When the identity makes no TLS configuration.
    pub(crate) fn start(
        runtime: &Handle,
        listener: TcpListener,
        identity: &Identity,
        peers: &[Peer],
        receive: Arc<impl Receive>,
    ) -> Result<Self, rustls::Error> {
        let size = peers.iter().map(|peer| peer.id.position() + 1).max().unwrap_or(0);
        let mut outgoing: Vec<Option<Outgoing>> = (0..size).map(|_| None).collect();
        for peer in peers {
            let queue = Arc::new(SendQueue::new());
            let state = Arc::new(DialState::default());
            let connector = identity.connector(peer.id, peer.key)?;
            let dialling = keep_dialling(
                peer.clone(),
                connector,
                queue.clone(),
                state.clone(),
                receive.clone(),
            );
            runtime.spawn(dialling);
            outgoing[peer.id.position()] = Some(Outgoing { queue, state });
        }
        let members = peers.iter().map(|peer| (peer.id, peer.key)).collect();
        let incoming = IncomingLinks {
            acceptor: identity.acceptor(members)?,
            receive,
            current: Mutex::new((0..size).map(|_| None).collect()),
            refusals: Mutex::default(),
        };
        runtime.spawn(keep_accepting(listener, Arc::new(incoming)));
        Ok(Self { peers: outgoing.into() })
    }

    /// Queues a frame for a peer. Never waits; see [`SendQueue`].
    pub(crate) fn send(&self, to: ReplicaId, bytes: Bytes) {
        if bytes.is_empty() || bytes.len() > FRAME_BYTES_MAX {
            warn!(to = %to, bytes = bytes.len(), "a message that no link carries is dropped");
            return;
        }
        if let Some(Some(peer)) = self.peers.get(to.position()) {
            peer.queue.push(bytes);
        }
    }

    /// Refuses a request that a peer of an earlier release would neither vote for nor execute.
    ///
    /// # Errors
    /// `key-form` for an `Idempotency-Key` without quotes, while a cluster is being upgraded.
    pub(crate) fn check_understood(&self, request: &Request) -> Result<(), Refusal> {
        if !has_bare_key(request) {
            return Ok(());
        }
        let is_earlier = |peer: &Option<Outgoing>| {
            peer.as_ref().is_some_and(|peer| peer.state.needs_quoted_keys.load(Relaxed))
        };
        self.peers.iter().position(is_earlier).map_or(Ok(()), |peer| {
            let detail = format!("the Idempotency-Key needs quotes until r{peer} is upgraded");
            Err(KEY_FORM.refusal(detail))
        })
    }

    /// How many peers ran an earlier release when they were last linked.
    pub(crate) fn earlier_releases(&self) -> usize {
        self.peers.iter().flatten().filter(|it| it.state.needs_quoted_keys.load(Relaxed)).count()
    }

    /// How all links do, by peer.
    pub(crate) fn states(&self) -> impl Iterator<Item = LinkState> + '_ {
        (0..).map(ReplicaId).zip(self.peers.iter()).filter_map(|(peer, outgoing)| {
            let outgoing = outgoing.as_ref()?;
            Some(LinkState {
                peer,
                up: outgoing.state.up.load(Relaxed),
                mismatch: outgoing.state.mismatch.lock().ok().and_then(|reason| reason.clone()),
                waiting_bytes: outgoing.queue.bytes(),
                dropped: outgoing.queue.dropped(),
            })
        })
    }
}

async fn keep_dialling(
    peer: Peer,
    connector: Connector,
    queue: Arc<SendQueue>,
    state: Arc<DialState>,
    receive: Arc<impl Receive>,
) {
    let set_up = |up| {
        state.up.store(up, Relaxed);
        queue.set_up(up);
        receive.link(peer.id, up);
    };
    let mut backoff = BACKOFF.0;
    let mut last_reason = String::new();
    loop {
        match dial(&peer, &connector).await {
            Ok(link) => {
                info!(peer = %peer.id, address = peer.address, "link up");
                state.set_mismatch(None);
                state.needs_quoted_keys.store(!tls::takes_bare_keys(&link), Relaxed);
                set_up(true);
                backoff = BACKOFF.0;
                let cause = send_all(link, &queue).await;
                set_up(false);
                last_reason = cause.to_string();
                info!(peer = %peer.id, reason = last_reason, "link down");
            }
            // A peer that stays away is news once, not at every attempt.
            Err(error) if error.to_string() == last_reason => {
                debug!(peer = %peer.id, %error, "peer still not reached");
            }
            Err(error) => {
                last_reason = error.to_string();
                let (address, code) = (&peer.address, code_of(&error, "link-refused"));
                state.set_mismatch((code != "link-refused").then(|| last_reason.clone()));
                warn!(peer = %peer.id, address, %error, code, "peer not reached");
            }
        }
        sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF.1);
    }
}

async fn dial(
    peer: &Peer,
    connector: &Connector,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let connecting = async {
        let stream = TcpStream::connect(&peer.address).await?;
        stream.set_nodelay(true)?;
        connector.connect(stream).await
    };
    let too_slow = |_| io::Error::new(io::ErrorKind::TimedOut, "no handshake in time");
    timeout(HANDSHAKE_TIMEOUT, connecting).await.map_err(too_slow)?
}

/// Sends what the queue gives until the link ends; tells why it did.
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
                // Else a link that is busy for long would pass for a silent one.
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

/// Ends when the peer closed the link, spoke out of turn, or was silent for too long.
async fn read_heartbeats(reader: &mut (impl AsyncRead + Unpin)) -> io::Error {
    loop {
        match timeout(SILENCE_MAX, read_length(reader)).await {
            Ok(Ok(Some(0))) => {}
            Ok(Ok(Some(_))) => return io::Error::other("the peer spoke on the wrong link"),
            Ok(Ok(None)) => return io::Error::other("the peer closed the link"),
            Ok(Err(error)) => return error,
            Err(_) => return io::Error::new(io::ErrorKind::TimedOut, "the peer is silent"),
        }
    }
}

struct IncomingLinks<R> {
    acceptor: Acceptor,
    receive: Arc<R>,
    /// The newest link of each peer. A peer that dials again has lost the one before.
    current: Mutex<Vec<Option<IncomingLink>>>,
    refusals: Mutex<RefusalLog>,
}

/// A peer's newest link.
struct IncomingLink {
    link: AbortHandle,
    from: SocketAddr,
    takeovers: Takeovers,
}

/// Those who came without a member's key.
#[derive(Default)]
struct RefusalLog {
    logged_at: Option<Instant>,
    untold: u64,
}

async fn keep_accepting(listener: TcpListener, incoming: Arc<IncomingLinks<impl Receive>>) {
    let handshakes = Arc::new(Handshakes::default());
    loop {
        let (stream, address) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                // No descriptors, most likely: they come back when connections end.
                warn!(%error, code = "link-accept", "a link could not be accepted");
                sleep(Duration::from_millis(100)).await;
                continue;
            }
        };
        let mut permit = handshakes.begin(address.ip());
        let incoming = Arc::clone(&incoming);
        tokio::spawn(async move {
            let _ = stream.set_nodelay(true);
            let handshake = tokio::select! {
                handshake = timeout(HANDSHAKE_TIMEOUT, incoming.acceptor.accept(stream)) => handshake,
                () = permit.evicted() => {
                    let reason = "its handshake was given up for newer ones";
                    incoming.refuse(address, UNKNOWN_PEER, reason);
                    return;
                }
            };
            drop(permit);
            match handshake {
                Ok(Ok((from, link))) => incoming.begin(from, address, link),
                Ok(Err(error)) => incoming.refuse(address, code_of(&error, UNKNOWN_PEER), error),
                Err(_) => incoming.refuse(address, UNKNOWN_PEER, "it shook no hands in time"),
            }
        });
    }
}

impl<R: Receive> IncomingLinks<R> {
    fn begin(
        &self,
        from: ReplicaId,
        address: SocketAddr,
        link: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) {
        let receive = Arc::clone(&self.receive);
        let task = tokio::spawn(async move {
            if let Err(error) = receive_all(from, link, &*receive).await {
                warn!(peer = %from, %error, code = "link-broken", "a link was ended");
            }
        });
        let mut current = self.current.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(newest) = current.get_mut(from.position()) else { return };
        let mut takeovers = Takeovers::default();
        if let Some(previous) = newest.take() {
            takeovers = previous.takeovers;
            if !previous.link.is_finished() && takeovers.count(Instant::now()) {
                let (one, other) = (previous.from, address);
                let code = "link-key-twice";
                warn!(peer = %from, %one, %other, code, "two processes seem to use a peer's keys");
            }
            previous.link.abort();
        }
        *newest = Some(IncomingLink { link: task.abort_handle(), from: address, takeovers });
    }

    /// Tells of a stranger, now and then: a log that strangers can fill is a weapon.
    fn refuse(&self, address: SocketAddr, code: &str, reason: impl std::fmt::Display) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        if refusals.logged_at.is_some_and(|logged_at| logged_at.elapsed() < REFUSAL_LOG_INTERVAL) {
            refusals.untold += 1;
            debug!(%address, %reason, code, "a link was refused");
            return;
        }
        let suppressed = std::mem::take(&mut refusals.untold);
        refusals.logged_at = Some(Instant::now());
        warn!(%address, %reason, untold = suppressed, code, "a link was refused");
    }
}

async fn receive_all(
    from: ReplicaId,
    link: impl AsyncRead + AsyncWrite + Unpin,
    receive: &impl Receive,
) -> io::Result<()> {
    let (reader, mut writer) = split(link);
    let mut reader = BufReader::with_capacity(64 << 10, reader);
    let mut answered = Instant::now();
    let silent = |_| io::Error::new(io::ErrorKind::TimedOut, "the peer is silent");
    while let Some(length) =
        timeout(SILENCE_MAX, read_length(&mut reader)).await.map_err(silent)??
    {
        if length > 0 {
            let bytes = read_bytes(&mut reader, length).await?;
            receive.receive(from, bytes).await?;
        }
        // At most two answers a heartbeat, whatever the peer asks for.
        if length == 0 && answered.elapsed() >= HEARTBEAT / 2 {
            answered = Instant::now();
            writer.write_all(&[0; 4]).await?;
            writer.flush().await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
