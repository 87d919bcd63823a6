//! Derives the secret that all replicas have in common.
//!
//! Each replica contributes a share, whose hash is in every member's configuration from the start.
//! While a replica lacks the secret, it requests the peers' shares over the authenticated links. It
//! checks them against their hashes, and stores the resulting secret with its keys. If `quorate
//! init` creates all replicas in one folder, it writes the secret itself.

use crate::{link::Links, peers::carrier::Sender};
use bytes::Bytes;
use quorate_config::{Config, secrets::save_common_secret};
use quorate_crypto::{CommonSecret, KeyError, SecretShare};
use quorate_system::locked;
use quorate_types::{Digest, ReplicaId};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};
use tokio::time::sleep;
use tracing::{info, warn};

/// The prefix of a frame with a share. No message of a replica begins with it.
const PREFIX: &[u8] = b"quorate-share/1 ";

/// The byte between prefix and share, which says whether the sender wants the receiver's share.
const REQUEST: u8 = b'?';
const REPLY: u8 = b'!';

/// How often missing shares are requested.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A replica's own share, and the shares that it has received.
pub(crate) struct SecretShares {
    keys: PathBuf,
    own: SecretShare,
    hashes: Vec<Digest>,
    /// The shares by replica; `None` once the secret exists.
    collected: Mutex<Option<Vec<Option<SecretShare>>>>,
    send: OnceLock<Sender>,
}

impl SecretShares {
    /// Loads the replica's share. Returns `None` in clusters that were created without shares.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let hashes = config.members().iter().map(|member| member.share).collect::<Option<_>>()?;
        match Self::read(config.keys(), config.me(), hashes) {
            Ok(shares) => Some(Arc::new(shares)),
            Err(error) => {
                // Most services need no secret. A program that does reports that at its start.
                warn!(%error, code = error.code(), "this replica's share cannot be read");
                None
            }
        }
    }

    fn read(keys: PathBuf, me: ReplicaId, hashes: Vec<Digest>) -> Result<Self, KeyError> {
        let own = SecretShare::read(&keys)?;
        let collected = match CommonSecret::read(&keys) {
            Err(KeyError::Missing { .. }) => {
                let share = |i| (i == me.position()).then(|| own.clone());
                Some((0..hashes.len()).map(share).collect())
            }
            // An unreadable secret is not replaced. The program that needs it reports the error.
            Ok(_) | Err(_) => None,
        };
        Ok(Self { keys, own, hashes, collected: Mutex::new(collected), send: OnceLock::new() })
    }

    /// Requests shares until the secret exists, and enables replies to the peers' requests.
    pub(crate) async fn gather(self: Arc<Self>, links: Links) {
        let sender = links.clone();
        let _ = self.send.set(Box::new(move |to, frame| sender.send(to, frame)));
        loop {
            let missing = self.missing();
            if missing.is_empty() {
                return;
            }
            for link in links.states().filter(|link| link.up && missing.contains(&link.peer)) {
                links.send(link.peer, self.frame(REQUEST));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Handles a frame with a share. Returns `false` for any other frame.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some([kind, bytes @ ..]) = frame.strip_prefix(PREFIX) else { return false };
        let hash = self.hashes.get(from.position());
        let Some(share) = hash.and_then(|hash| SecretShare::from_peer(bytes, hash)) else {
            let code = "share-differs";
            warn!(%from, code, "a replica's share does not match its hash");
            return true;
        };
        if *kind == REQUEST
            && let Some(send) = self.send.get()
        {
            send(from, self.frame(REPLY));
        }
        self.add(from, share);
        true
    }

    fn frame(&self, kind: u8) -> Bytes {
        [PREFIX, &[kind], self.own.bytes()].concat().into()
    }

    /// Returns the replicas whose shares are missing.
    fn missing(&self) -> Vec<ReplicaId> {
        let collected = locked(&self.collected);
        let all = (0..).map(ReplicaId).zip(collected.iter().flatten());
        all.filter(|(_, share)| share.is_none()).map(|(replica, _)| replica).collect()
    }

    fn add(&self, from: ReplicaId, share: SecretShare) {
        let mut collected = locked(&self.collected);
        let Some(shares) = &mut *collected else { return };
        if let Some(entry) = shares.get_mut(from.position()) {
            *entry = Some(share);
        }
        if shares.iter().any(Option::is_none) {
            return;
        }
        match save_common_secret(&CommonSecret::from_shares(shares.iter().flatten()), &self.keys) {
            Ok(()) => {
                info!("saved the common secret");
                *collected = None;
            }
            Err(error) => {
                // Requesting this share again triggers the next attempt.
                shares[from.position()] = None;
                warn!(%error, code = error.code(), "the common secret cannot be written");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    /// Creates replicas, each with a folder of keys.
    fn replicas(n: u16) -> Vec<(TempDir, Arc<SecretShares>)> {
        let folders: Vec<_> = (0..n).map(|_| tempfile::tempdir().unwrap()).collect();
        let shares = folders.iter().map(|folder| {
            let share = SecretShare::generate().unwrap();
            share.create(folder.path()).unwrap();
            share.hash()
        });
        let hashes: Vec<_> = shares.collect();
        let open = |(i, folder): (u16, TempDir)| {
            let keys = folder.path().to_owned();
            let shares = SecretShares::read(keys, ReplicaId(i), hashes.clone()).unwrap();
            (folder, Arc::new(shares))
        };
        (0..n).zip(folders).map(open).collect()
    }

    #[test]
    fn replicas_that_exchange_shares_derive_the_same_secret() {
        let replicas = replicas(3);
        for (i, (_, asked)) in replicas.iter().enumerate() {
            let all: Vec<_> = replicas.iter().map(|(_, shares)| Arc::clone(shares)).collect();
            let me = ReplicaId(u16::try_from(i).unwrap());
            let send = move |to: ReplicaId, frame: Bytes| {
                assert!(all[to.position()].receive(me, &frame));
            };
            assert!(asked.send.set(Box::new(send)).is_ok());
        }
        // Only the last replica asks. The other two then have its share, but not each other's.
        let (_, last) = &replicas[2];
        assert_eq!(last.missing(), [ReplicaId(0), ReplicaId(1)]);
        for i in [0, 1] {
            assert!(replicas[i].1.receive(ReplicaId(2), &last.frame(REQUEST)));
        }
        assert!(last.missing().is_empty());
        assert_eq!(replicas[0].1.missing(), [ReplicaId(1)]);
        assert!(replicas[1].1.receive(ReplicaId(0), &replicas[0].1.frame(REQUEST)));
        let secrets: Vec<_> =
            replicas.iter().map(|(folder, _)| CommonSecret::read(folder.path()).unwrap()).collect();
        assert!(secrets.iter().all(|secret| *secret == secrets[0]));
    }

    #[test]
    fn a_share_chosen_later_is_refused_and_other_frames_are_ignored() {
        let replicas = replicas(2);
        let (_, shares) = &replicas[0];
        let other = SecretShare::generate().unwrap();
        let frame = [PREFIX, &[REPLY], other.bytes()].concat();
        assert!(shares.receive(ReplicaId(1), &frame));
        assert!(!shares.receive(ReplicaId(1), PREFIX.split_last().unwrap().1));
        assert!(shares.receive(ReplicaId(9), &replicas[1].1.frame(REPLY)), "no member");
        assert_eq!(shares.missing(), [ReplicaId(1)]);
        assert!(!shares.receive(ReplicaId(1), b"\x01message"));
    }
}
