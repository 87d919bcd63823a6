//! Copies common secrets to members that lack them. Membership configs name their hashes.

use crate::link::Links;
use bytes::Bytes;
use quorate_config::{Config, secrets::save_common_secret};
use quorate_crypto::{CommonSecret, KeyError};
use quorate_replica::shares::RETRY_INTERVAL_MS;
use quorate_system::locked;
use quorate_types::ReplicaId;
use std::{
    collections::BTreeSet,
    path::PathBuf,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};
use tracing::{info, warn};

const REQUEST: &[u8] = b"quorate-secret/1 ?";
const REPLY: &[u8] = b"quorate-secret/1 !";

pub(crate) struct SecretCopies {
    config: Config,
    first: Option<String>,
    /// The hashes of the secrets that this replica needs, and may lack.
    wanted: Mutex<BTreeSet<String>>,
    links: OnceLock<Links>,
}

impl SecretCopies {
    pub(crate) fn open(config: &Config) -> Arc<Self> {
        let hashes = config.secrets();
        let (first, wanted) = (hashes.first().cloned(), Mutex::new(hashes.into_iter().collect()));
        Arc::new(Self { config: config.clone(), first, wanted, links: OnceLock::new() })
    }

    /// Returns whether this replica has a secret. Otherwise it fetches it.
    pub(crate) fn require(&self, hash: &str) -> bool {
        let is_held = self.read(hash).is_some();
        locked(&self.wanted).extend((!is_held).then(|| hash.to_owned()));
        is_held
    }

    /// Asks all peers while a file is missing. The program that needs it reports any other error.
    pub(crate) async fn fetch(self: Arc<Self>, links: Links) {
        let links = self.links.get_or_init(|| links);
        loop {
            locked(&self.wanted).retain(|it| {
                matches!(CommonSecret::read(&self.folder(it)), Err(KeyError::Missing { .. }))
            });
            for hash in locked(&self.wanted).iter() {
                let request = Bytes::from([REQUEST, hash.as_bytes()].concat());
                links.linked().for_each(|peer| links.send(peer, request.clone()));
            }
            tokio::time::sleep(Duration::from_millis(RETRY_INTERVAL_MS)).await;
        }
    }

    /// Returns whether the frame is one of this exchange.
    pub(crate) fn receive(&self, from: ReplicaId, frame: &[u8]) -> bool {
        if let Some(hash) = frame.strip_prefix(REQUEST) {
            let secret =
                str::from_utf8(hash).ok().filter(|it| it.len() == 64).and_then(|it| self.read(it));
            if let Some((links, secret)) = self.links.get().zip(secret) {
                links.send(from, [REPLY, secret.bytes()].concat().into());
            }
            return true;
        }
        frame.strip_prefix(REPLY).map(|bytes| self.save(bytes)).is_some()
    }

    fn folder(&self, hash: &str) -> PathBuf {
        self.config.secret_folder(hash, self.first.as_ref())
    }

    fn read(&self, hash: &str) -> Option<CommonSecret> {
        CommonSecret::read(&self.folder(hash)).ok().filter(|it| it.hash().to_string() == hash)
    }

    fn save(&self, bytes: &[u8]) {
        let Some(copy) = CommonSecret::from_peer(bytes) else { return };
        let (hash, mut wanted) = (copy.hash().to_string(), locked(&self.wanted));
        if !wanted.contains(&hash) {
            return;
        }
        match save_common_secret(&copy, &self.folder(&hash)) {
            Ok(()) => {
                info!("saved the common secret");
                wanted.remove(&hash);
            }
            Err(error) => warn!(%error, code = error.code(), "the common secret cannot be written"),
        }
    }
}
