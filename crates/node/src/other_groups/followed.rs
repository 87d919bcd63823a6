//! Keeps what a member learns about other groups' members, so that removed keys stay void.

use super::addressed;
use crate::error::RunError;
use quorate_client::{Call, Client, Endpoint, Url};
use quorate_config::{Config, MembershipConfig};
use quorate_gateway::codes::ORDER_DOWN;
use quorate_proof::{GroupId, Policy, PolicyTree, Strict, epochs::LostGroups};
use quorate_protocol::wire::{GroupRecord, RingRequest};
use quorate_system::files;
use quorate_types::{Proven, Refusal, Wire};
use std::{sync::Arc, time::Duration};
use tokio::sync::Mutex;
use tracing::warn;

const FOLLOW_PERIOD: Duration = Duration::from_secs(10);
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
        // A damaged file is fetched again, and the policy file wins over it. The ordering group
        // goes first, because it vouches for replacements.
        for chain in PolicyTree::parse(&text, &Strict).iter().flat_map(PolicyTree::chains).rev() {
            if !chain.group().overlaps(config.policies().group()) {
                let _ = tree.merge(&chain.clone().into());
            }
        }
        // A captured half has early keys of its parent. They must not stop the router with a fork.
        let client = client.with_settled_policies(tree);
        let stored = client.policies().unwrap_or_else(|| config.pinned_chain()).into();
        let followed = Self { config: config.clone(), client, stored };
        followed.take_replacements();
        Ok(Some(followed.into()))
    }

    /// A lost group's gateways cannot tell of its replacement, so the ordering group's configs do.
    fn take_replacements(&self) {
        let tree = self.policies();
        for successor in tree.for_group(Some(GroupId::ORDER)).iter().flat_map(|it| it.successors())
        {
            if let Some((group, _)) = LostGroups::of(&successor.policy).replaced.pop()
                && let Ok(MembershipConfig { replacement: Some(text), .. }) =
                    MembershipConfig::of(successor)
            {
                self.client.follow_policies(group, &text);
            }
        }
    }

    /// Whether the ordering group has given this member's group to others.
    pub(crate) fn is_replaced(&self) -> bool {
        let (own, lost) = (self.config.policies(), self.policies().lost_groups());
        let is_named = |digest| lost.replaced.iter().any(|it| it.1 == digest);
        let waits = own
            .proofs()
            .rfind(|proof| proof.is_recovery())
            .is_some_and(|recovery| !is_named(recovery.next.digest()));
        !waits
            && lost
                .replacement(own.group())
                .is_some_and(|digest| own.policies().all(|it| it.digest() != digest))
    }

    /// Reads a group's proven record.
    pub async fn record(&self, group: GroupId) -> Result<GroupRecord, Refusal> {
        let (client, mut refusal) =
            (self.client.for_ordering_group(), ORDER_DOWN.refusal("there is no ordering group"));
        let call = Call::from_request(
            quorate_groups::request(group, &RingRequest::Read),
            &self.config.file().name,
        );
        for (gateway, client) in self.endpoints(GroupId::ORDER).iter().zip(client.iter().cycle()) {
            match client
                .forward(
                    gateway,
                    addressed(&call, gateway, self.config.public_urls()),
                    1,
                    FETCH_TIMEOUT,
                )
                .await
            {
                Ok(Proven { response, .. }) if response.status == 200 => {
                    return GroupRecord::from_wire(&response.body, response.body.len())
                        .map_err(|it| ORDER_DOWN.refusal(it.to_string()));
                }
                Err(error) if error.code() != "order-request" => {
                    if refusal.status != 400 {
                        refusal.detail = format!("{gateway}: {error}")
                    }
                }
                _ => {
                    refusal = Refusal::new(
                        400,
                        "proposal-invalid",
                        format!("the ordering group knows no group {group}, or that has split"),
                    )
                }
            }
        }
        Err(refusal)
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

    /// Keeps the pages of the ordering group current. It has no router that would.
    pub(crate) async fn follow_all(self: Arc<Self>) {
        for turn in 0_usize.. {
            tokio::time::sleep(FOLLOW_PERIOD).await;
            for chain in self.policies().chains().iter().filter(|it| it.group() != GroupId::ORDER) {
                self.update(chain.group(), turn).await;
            }
            self.store().await;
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
        if Arc::ptr_eq(&self.policies(), &stored) {
            return;
        }
        self.take_replacements();
        let (tree, config) = (self.policies(), &self.config);
        let (path, text) = (config.group_policies_path(), tree.text());
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || files::write(&path, text)).await
        {
            warn!(%error, code = "file", "the other groups' policies were not stored");
        }
        *stored = tree;
    }
}
