//! Keeps what a member learns about other groups' members, so that removed keys stay void.

use crate::{api::backend::blocking, error::RunError};
use quorate_client::{Client, Endpoint, Url};
use quorate_config::Config;
use quorate_proof::{GroupId, Policy, PolicyTree, Strict};
use quorate_system::files;
use quorate_types::Refusal;
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;
use tracing::warn;

const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The policies and the gateways of all groups.
pub struct Followed {
    pub(crate) config: Config,
    pub(crate) client: Client,
    stored: Mutex<Arc<PolicyTree>>,
}

impl Followed {
    /// Returns `None` if the chain has no groups.
    pub fn open(config: &Config) -> Result<Option<Arc<Self>>, RunError> {
        let Some(table) = &config.file().groups else { return Ok(None) };
        let client = super::client(config, table, config.pinned_policy())?;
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
        Ok(Some(Arc::new(Self {
            config: config.clone(),
            client: client.with_policies(tree.clone()),
            stored: tree.into(),
        })))
    }

    /// What is known so far.
    pub fn policies(&self) -> Arc<PolicyTree> {
        self.client.policies().unwrap_or_else(|| self.config.pinned_chain())
    }

    /// A group's gateways, the preferred one first.
    pub(crate) fn endpoints(&self, group: GroupId) -> Vec<Endpoint> {
        let urls = self.policies().for_group(Some(group)).map(|it| self.config.gateways_of(it));
        urls.iter().flatten().filter_map(|it| Some(Url::parse(it).ok()?.endpoint)).collect()
    }

    /// The newest known policy of the ordering group.
    pub(crate) fn ordering_policy(&self) -> Option<Policy> {
        Some(self.policies().for_group(Some(GroupId::ORDER))?.newest().clone())
    }

    /// Asks a group for its policies. Its gateways take turns, because one may hide a change.
    pub(crate) async fn update(&self, group: GroupId, turn: usize) {
        let known = self.endpoints(group);
        for asked in known.iter().cycle().skip(turn % known.len().max(1)).take(known.len()) {
            if self.client.update_policies(asked, Some(group), FETCH_TIMEOUT).await.is_ok() {
                break;
            }
        }
    }

    /// Checks that the ordering group, if this group needs one, would take its epoch proof.
    pub async fn check_order_follows(&self) -> Result<(), Refusal> {
        let follows = || {
            self.config.ordering_policy().is_none()
                || self
                    .policies()
                    .for_group(Some(GroupId::ORDER))
                    .is_some_and(|it| it.epoch().0 > 0)
        };
        for gateway in self.endpoints(GroupId::ORDER).iter().take_while(|_| !follows()) {
            let _ = self.client.update_policies(gateway, Some(GroupId::ORDER), FETCH_TIMEOUT).await;
        }
        let detail = "the ordering group follows changes only after its first epoch; run \
         `quorate propose renew` there, or check that it can be reached";
        follows().then_some(()).ok_or_else(|| Refusal::new(409, "members-needs-upgrade", detail))
    }

    /// Writes the file if the client has learned of a change.
    pub(crate) async fn store(&self) {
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
