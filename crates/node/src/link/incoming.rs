//! Reads the connections that peers have dialled, and answers their heartbeats.

use super::{
    HEARTBEAT, Outgoing, Receive, SILENCE_MAX,
    accept::Accepted,
    blocked::Blocked,
    directions::Direction,
    frame::{read_length, read_more},
    learners::Learners,
    takeovers::Takeovers,
    tls,
};
use crate::tasks::Tasks;
use quorate_system::locked;
use quorate_types::ReplicaId;
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, BufReader, split},
    task::AbortHandle,
    time::{Instant, timeout},
};
use tracing::warn;

pub(super) struct IncomingLinks<R> {
    receive: Arc<R>,
    blocked: Blocked,
    peers: Vec<Option<Arc<Outgoing>>>,
    learners: Learners,
    /// The newest link of each peer, by whether it is for bulk. A peer that dials again has lost
    /// the one before.
    current: Mutex<BTreeMap<(ReplicaId, bool), IncomingLink>>,
}

/// A peer's newest link.
struct IncomingLink {
    link: AbortHandle,
    from: SocketAddr,
    takeovers: Takeovers,
}

impl<R: Receive> IncomingLinks<R> {
    pub(super) fn new(
        receive: Arc<R>,
        blocked: Blocked,
        peers: Vec<Option<Arc<Outgoing>>>,
        learners: Learners,
    ) -> Self {
        Self { receive, blocked, peers, learners, current: Mutex::default() }
    }

    pub(super) fn begin(&self, from: ReplicaId, accepted: Accepted) {
        let Accepted { address, stream, round_trip } = accepted;
        let (receive, blocked) = (Arc::clone(&self.receive), self.blocked.clone());
        let member =
            self.peers.get(from.position()).cloned().flatten().map(|it| (it, Tasks::current()));
        let Some((peer, tasks)) = member.or_else(|| self.learners.get(from)) else { return };
        receive.round_trip(from, round_trip);
        let is_bulk = tls::is_for_bulk(&stream);
        let open = (!is_bulk).then(|| peer.directions.open(Direction::Incoming, from, &receive));
        let task = tasks.spawn(async move {
            let _open = open;
            // A peer that stops or leaves its epoch just closes. The other direction reports it.
            if let Ok(Err(error)) = blocked.guard(from, receive_all(from, stream, &*receive)).await
                && error.kind() != io::ErrorKind::UnexpectedEof
            {
                warn!(peer = %from, %error, code = "link-broken", "a link was closed");
            }
        });
        let mut current = locked(&self.current);

        let mut takeovers = Takeovers::default();
        if let Some(previous) = current.remove(&(from, is_bulk)) {
            takeovers = previous.takeovers;
            if !previous.link.is_finished() && takeovers.count(Instant::now()) {
                let (one, other) = (previous.from, address);
                let code = "link-key-twice";
                warn!(peer = %from, %one, %other, code, "two processes seem to use a peer's keys");
            }
            previous.link.abort();
        }
        current.extend(
            task.map(|link| ((from, is_bulk), IncomingLink { link, from: address, takeovers })),
        );
    }
}

pub(super) async fn receive_all(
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
        let mut bytes = Vec::new();
        while bytes.len() < length {
            read_more(&mut reader, &mut bytes, length).await?;
            // On a slow link, one frame can keep the peer's heartbeats back for longer than it
            // waits.
            answer_heartbeat(&mut writer, &mut answered).await?;
        }
        if length > 0 {
            receive.receive(from, bytes.into()).await?;
        } else {
            answer_heartbeat(&mut writer, &mut answered).await?;
        }
    }
    Ok(())
}

/// The peer gets at most two replies per heartbeat interval, however much it sends.
async fn answer_heartbeat(
    writer: &mut (impl AsyncWrite + Unpin),
    answered: &mut Instant,
) -> io::Result<()> {
    if answered.elapsed() >= HEARTBEAT / 2 {
        *answered = Instant::now();
        writer.write_all(&[0; 4]).await?;
        writer.flush().await?;
    }
    Ok(())
}
