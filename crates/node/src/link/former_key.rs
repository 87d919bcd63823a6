//! Brings the policy chain to members that know only this member's former TLS key.
//!
//! After a rotation, this member may be the only correct holder of the epoch proof. The former key
//! gets no link: a handshake between two epochs ends with the chain.

use super::{BACKOFF, Links, Peer, dial, tls::Identity};
use quorate_system::files::sync_parent;
use std::{fs, path::PathBuf};
use tokio::time::sleep;
use tracing::{info, warn};

impl Links {
    /// Dials each peer as `former` until it has had a link in this epoch. Then erases the key.
    pub(crate) async fn hand_over_chain(
        self,
        former: Identity,
        mut behind: Vec<Peer>,
        key: PathBuf,
    ) {
        while !behind.is_empty() {
            sleep(BACKOFF.1).await;
            behind.retain(|peer| !self.states().any(|link| link.up && link.peer == peer.id));
            for peer in &behind {
                if let Ok(connector) = former.connector(peer.key) {
                    let _ = self.blocked.guard(peer.id, dial(&peer.address, &connector)).await;
                }
            }
        }
        match fs::remove_file(&key).and_then(|()| sync_parent(&key)) {
            Ok(()) => info!("all members know the new keys; erased the former TLS key"),
            Err(error) => warn!(path = %key.display(), %error, code = "key-io", "erase this key"),
        }
    }
}
