//! Drives the exchange of the common secret's shares ([`quorate_replica::shares`]) with links and
//! key files.

use crate::{link::Links, peers::carrier::Sender};
use quorate_config::{Config, secrets::save_common_secret};
use quorate_crypto::{CommonSecret, KeyError, SecretShare};
use quorate_replica::shares::{
    RETRY_INTERVAL_MS, ShareEffect, ShareExchange, ShareFrame, ShareInput,
};
use quorate_system::locked;
use quorate_types::{Digest, ReplicaId};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};
use tokio::time::sleep;
use tracing::{info, warn};

/// A replica's exchange of shares, and the folder for the secret.
pub(crate) struct SecretShares {
    keys: PathBuf,
    exchange: Mutex<ShareExchange>,
    send: OnceLock<Sender>,
}

impl SecretShares {
    /// Loads the replica's share. Returns `None` in clusters that were created without shares.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        if config.membership().is_some() || config.joining().is_some() {
            // Other members' shares would give another secret.
            return None;
        }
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
        // An unreadable secret is not replaced. The program that needs it reports the error.
        let has_secret = !matches!(CommonSecret::read(&keys), Err(KeyError::Missing { .. }));
        let exchange = Mutex::new(ShareExchange::new(me, own, hashes, has_secret));
        Ok(Self { keys, exchange, send: OnceLock::new() })
    }

    /// Requests shares until the secret exists, and enables replies to the peers' requests.
    pub(crate) async fn gather(self: Arc<Self>, links: Links) {
        let sender = links.clone();
        let _ = self.send.set(Box::new(move |to, frame| sender.send(to, frame)));
        while !self.missing().is_empty() {
            let up: Vec<_> = links.states().filter(|link| link.up).map(|link| link.peer).collect();
            self.handle(ShareInput::Tick(&up));
            sleep(Duration::from_millis(RETRY_INTERVAL_MS)).await;
        }
    }

    /// Handles a frame with a share. Returns `false` for any other frame.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        let Some(frame) = ShareFrame::parse(frame) else { return false };
        self.handle(ShareInput::Frame(from, frame));
        true
    }

    fn missing(&self) -> Vec<ReplicaId> {
        locked(&self.exchange).missing()
    }

    fn handle(&self, input: ShareInput<'_>) {
        let (mut effects, mut frames) = (Vec::new(), Vec::new());
        // The lock is held during a write, so that the secret is not written twice.
        let mut exchange = locked(&self.exchange);
        exchange.handle(input, &mut effects);
        for effect in effects {
            match effect {
                ShareEffect::Send(to, frame) => frames.push((to, frame)),
                ShareEffect::Save(secret) => match save_common_secret(&secret, &self.keys) {
                    Ok(()) => {
                        info!("saved the common secret");
                        exchange.handle(ShareInput::Saved, &mut Vec::new());
                    }
                    Err(error) => {
                        warn!(%error, code = error.code(), "the common secret cannot be written");
                    }
                },
                ShareEffect::Differs(from) => {
                    let code = "share-differs";
                    warn!(%from, code, "a replica's share does not match its hash");
                }
            }
        }
        drop(exchange);
        if let Some(send) = self.send.get() {
            frames.into_iter().for_each(|(to, frame)| send(to, frame));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use tempfile::TempDir;

    const PREFIX: &[u8] = b"quorate-share/1 ";
    const REQUEST: u8 = b'?';
    const REPLY: u8 = b'!';

    impl SecretShares {
        fn frame(&self, kind: u8) -> Vec<u8> {
            [PREFIX, &[kind], SecretShare::read(&self.keys).unwrap().bytes()].concat()
        }
    }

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
