//! Copies the common secret to new members. The membership config names its hash.

use crate::link::Links;
use bytes::Bytes;
use quorate_config::{Config, secrets::save_common_secret};
use quorate_crypto::{CommonSecret, KeyError};
use quorate_replica::shares::RETRY_INTERVAL_MS;
use quorate_system::locked;
use quorate_types::ReplicaId;
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};
use tracing::{info, warn};

const REQUEST: &[u8] = b"quorate-secret/1 ?";
const REPLY: &[u8] = b"quorate-secret/1 !";

pub(crate) struct SecretCopies {
    keys: PathBuf,
    hash: String,
    secret: Mutex<Option<CommonSecret>>,
    links: OnceLock<Links>,
}

impl SecretCopies {
    /// Returns `None` for a chain without a secret.
    pub(crate) fn open(config: &Config) -> Option<Arc<Self>> {
        let keys = config.keys();
        let hash = config
            .first_secret()
            .or_else(|| Some(CommonSecret::read(&keys).ok()?.hash().to_string()))?;
        let secret = Mutex::new(CommonSecret::read(&keys).ok());
        Some(Arc::new(Self { keys, hash, secret, links: OnceLock::new() }))
    }

    /// Asks all peers until the file exists. The program that needs it reports any other error.
    pub(crate) async fn fetch(self: Arc<Self>, links: Links) {
        let links = self.links.get_or_init(|| links);
        let request = Bytes::from([REQUEST, self.hash.as_bytes()].concat());
        while matches!(CommonSecret::read(&self.keys), Err(KeyError::Missing { .. })) {
            links.states().filter(|it| it.up).for_each(|it| links.send(it.peer, request.clone()));
            tokio::time::sleep(Duration::from_millis(RETRY_INTERVAL_MS)).await;
        }
    }

    /// Returns whether the frame is one of this exchange.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        if let Some(hash) = frame.strip_prefix(REQUEST) {
            let secret =
                locked(&self.secret).clone().filter(|it| it.hash().to_string().as_bytes() == hash);
            if let Some((links, secret)) = self.links.get().zip(secret) {
                links.send(from, [REPLY, secret.bytes()].concat().into());
            }
            return true;
        }
        frame.strip_prefix(REPLY).map(|bytes| self.save(bytes)).is_some()
    }

    fn save(&self, bytes: &[u8]) {
        let mut held = locked(&self.secret);
        let copy = CommonSecret::from_peer(bytes).filter(|it| it.hash().to_string() == self.hash);
        let Some(copy) = copy.filter(|_| held.is_none()) else { return };
        match save_common_secret(&copy, &self.keys) {
            Ok(()) => {
                info!("saved the common secret");
                *held = Some(copy);
            }
            Err(error) => warn!(%error, code = error.code(), "the common secret cannot be written"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_secret_with_the_named_hash_is_saved() {
        let (folder, secret) = (tempfile::tempdir().unwrap(), CommonSecret::from_peer(&[1; 32]));
        let (keys, hash) = (folder.path().to_owned(), secret.as_ref().unwrap().hash().to_string());
        let copies = SecretCopies { keys, hash, secret: Mutex::default(), links: OnceLock::new() };
        for (bytes, saved) in [(&[2; 32][..], None), (&[1; 31], None), (&[1; 32], secret)] {
            assert!(copies.receive(ReplicaId(1), &[REPLY, bytes].concat()));
            assert_eq!(CommonSecret::read(folder.path()).ok(), saved);
        }
    }
}
