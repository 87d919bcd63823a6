//! Keeps what a router learns about other groups' members, so that removed keys stay void.

use crate::api::backend::blocking;
use quorate_client::{Client, Endpoint, Url};
use quorate_config::Config;
use quorate_proof::{GroupId, PolicyTree, Strict};
use quorate_system::files;
use std::sync::Arc;
use tokio::sync::Mutex;
use tracing::warn;

pub(super) struct Followed {
    pub(super) config: Config,
    pub(super) client: Client,
    stored: Mutex<Arc<PolicyTree>>,
}

impl Followed {
    pub(super) fn open(config: &Config, client: Client) -> Arc<Self> {
        let mut tree = PolicyTree::clone(&config.pinned_chain());
        let text = std::fs::read_to_string(config.group_policies_path()).unwrap_or_default();
        // A damaged file is fetched again, and the policy file wins over it.
        for chain in PolicyTree::parse(&text, &Strict).iter().flat_map(PolicyTree::chains) {
            if !chain.group().overlaps(config.policies().group()) {
                let _ = tree.merge(&chain.clone().into());
            }
        }
        // A captured half has early keys of its parent. They must not stop the router with a fork.
        for chain in tree.clone().chains() {
            tree = tree.replacing(chain.up_to(u64::MAX));
        }
        let tree = Arc::new(tree);
        Arc::new(Self {
            config: config.clone(),
            client: client.with_policies(tree.clone()),
            stored: tree.into(),
        })
    }

    pub(super) fn policies(&self) -> Arc<PolicyTree> {
        self.client.policies().unwrap_or_else(|| self.config.pinned_chain())
    }

    /// A group's gateways, the preferred one first.
    pub(super) fn endpoints(&self, group: GroupId) -> Vec<Endpoint> {
        let urls = self.policies().for_group(Some(group)).map(|it| self.config.gateways_of(it));
        urls.iter().flatten().filter_map(|it| Some(Url::parse(it).ok()?.endpoint)).collect()
    }

    /// Writes the file if the client has learned of a change.
    pub(super) async fn store(&self) {
        let mut stored = self.stored.lock().await;
        let (tree, config) = (self.policies(), &self.config);
        if Arc::ptr_eq(&tree, &stored) {
            return;
        }
        let (path, text) = (config.group_policies_path(), tree.text());
        if let Ok(Err(error)) = blocking(move || files::write(&path, text)).await {
            warn!(%error, code = "file", "the other groups' policies were not stored");
        }
        *stored = tree;
    }
}
