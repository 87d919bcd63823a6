//! How replicas come to the secret that they have in common.
//!
//! Each adds a share, whose hash stands in the configuration of every member from the beginning. As
//! long as a replica lacks the secret, it asks the others for their shares, over the links on which
//! each has shown who it is. It checks them against their hashes, and keeps the secret that they
//! make with its keys. `quorate init` for one folder writes the secret itself: nobody asks then.

use crate::link::Links;
use bytes::Bytes;
use quorate_config::{Config, secrets::save_common_secret};
use quorate_crypto::{CommonSecret, KeyError, Share};
use quorate_types::{Digest, ReplicaId};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::Duration,
};
use tokio::time::sleep;
use tracing::{info, warn};

/// The first bytes of a frame with a share, which begins no message of a replica.
const PREFIX: &[u8] = b"quorate-share/1 ";

/// What stands between mark and share: whether the sender wants that of the other.
const REQUEST: u8 = b'?';
const REPLY: u8 = b'!';

/// How often those who have not answered are asked.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

type Sender = Box<dyn Fn(ReplicaId, Bytes) + Send + Sync>;

/// A replica's share, and those of the others that came so far.
pub(crate) struct SecretShares {
    keys: PathBuf,
    own: Share,
    hashes: Vec<Digest>,
    /// By replica; `None` once the secret is there.
    collected: Mutex<Option<Vec<Option<Share>>>>,
    send: OnceLock<Sender>,
}

impl SecretShares {
    /// The replica's own share; `None` in clusters that were made without shares.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let hashes = config.members().iter().map(|member| member.share).collect::<Option<_>>()?;
        match Self::read(config.keys(), config.me(), hashes) {
            Ok(shares) => Some(Arc::new(shares)),
            Err(error) => {
                // Most services need no secret; a program that does says so at its start.
                warn!(%error, code = error.code(), "this replica's share cannot be read");
                None
            }
        }
    }

    fn read(keys: PathBuf, me: ReplicaId, hashes: Vec<Digest>) -> Result<Self, KeyError> {
        let own = Share::read(&keys)?;
        let collected = match CommonSecret::read(&keys) {
            Err(KeyError::Missing { .. }) => {
                let share = |i| (i == me.position()).then(|| own.clone());
                Some((0..hashes.len()).map(share).collect())
            }
            // One that cannot be read is not replaced: the program that needs it says why.
            Ok(_) | Err(_) => None,
        };
        Ok(Self { keys, own, hashes, collected: Mutex::new(collected), send: OnceLock::new() })
    }

    /// Asks for shares over these links until the secret is there, and answers who asks.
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

    /// Takes a frame that holds a share; `false` for any other.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some([kind, bytes @ ..]) = frame.strip_prefix(PREFIX) else { return false };
        let hash = self.hashes.get(from.position());
        let Some(share) = hash.and_then(|hash| Share::received(bytes, hash)) else {
            let code = "share-differs";
            warn!(%from, code, "a replica's share is not the one that its hash names");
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

    /// Whose shares are not there yet.
    fn missing(&self) -> Vec<ReplicaId> {
        let collected = self.collected.lock().unwrap_or_else(PoisonError::into_inner);
        let all = (0..).map(ReplicaId).zip(collected.iter().flatten());
        all.filter(|(_, share)| share.is_none()).map(|(replica, _)| replica).collect()
    }

    fn add(&self, from: ReplicaId, share: Share) {
        let mut collected = self.collected.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(shares) = &mut *collected else { return };
        if let Some(entry) = shares.get_mut(from.position()) {
            *entry = Some(share);
        }
        if shares.iter().any(Option::is_none) {
            return;
        }
        match save_common_secret(&CommonSecret::of(shares.iter().flatten()), &self.keys) {
            Ok(()) => {
                info!("the secret of all replicas is there");
                *collected = None;
            }
            Err(error) => {
                // The next answer is the next attempt.
                shares[from.position()] = None;
                warn!(%error, code = error.code(), "the secret of all replicas cannot be written");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tempfile::TempDir;

    /// Replicas with a folder of keys each.
    fn replicas(n: u16) -> Vec<(TempDir, Arc<SecretShares>)> {
        let folders: Vec<_> = (0..n).map(|_| tempfile::tempdir().unwrap()).collect();
        let shares = folders.iter().map(|folder| {
            let share = Share::generate().unwrap();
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
        // The last alone asks; who was asked has its share then, and lacks that of the other.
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
        let other = Share::generate().unwrap();
        let frame = [PREFIX, &[REPLY], other.bytes()].concat();
        assert!(shares.receive(ReplicaId(1), &frame));
        assert!(!shares.receive(ReplicaId(1), PREFIX.split_last().unwrap().1));
        assert!(shares.receive(ReplicaId(9), &replicas[1].1.frame(REPLY)), "no member");
        assert_eq!(shares.missing(), [ReplicaId(1)]);
        assert!(!shares.receive(ReplicaId(1), b"\x01message"));
    }
}
