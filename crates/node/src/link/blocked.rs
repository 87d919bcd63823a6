//! The peers that an injected fault cuts off.

use quorate_types::ReplicaId;
use std::io;
use tokio::sync::watch;

#[derive(Clone, Default)]
pub(super) struct Blocked(watch::Sender<Vec<ReplicaId>>);

impl Blocked {
    pub(super) fn set(&self, peers: Vec<ReplicaId>) {
        self.0.send_replace(peers);
    }

    pub(super) fn check(&self, peer: ReplicaId) -> io::Result<()> {
        if self.0.borrow().contains(&peer) { Err(error()) } else { Ok(()) }
    }

    /// Does a link's work until its peer is blocked.
    pub(super) async fn guard<T>(
        &self,
        peer: ReplicaId,
        work: impl Future<Output = T>,
    ) -> io::Result<T> {
        let mut peers = self.0.subscribe();
        tokio::select! {
            biased;
            _ = peers.wait_for(|peers| peers.contains(&peer)) => Err(error()),
            result = work => Ok(result),
        }
    }
}

fn error() -> io::Error {
    io::Error::other("`quorate fault` has cut this link")
}
