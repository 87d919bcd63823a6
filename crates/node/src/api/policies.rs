//! Serves the policies. Those of other groups may change within this group's epoch.

use super::backend::Node;
use quorate_gateway::{GroupGateways, Resource, ResourceBody};
use quorate_proof::{PolicyChain, PolicyTree};
use std::sync::Arc;

impl Node {
    pub(super) fn policy_tree(&self) -> Arc<PolicyTree> {
        self.followed.as_ref().map_or_else(|| self.config.pinned_chain(), |it| it.policies())
    }

    /// Returns `None` for any other resource.
    pub(super) fn policy_page(&self, resource: Resource) -> Option<ResourceBody> {
        let text = match resource {
            Resource::Policy => self
                .policy_tree()
                .current_for_file()
                .as_ref()
                .unwrap_or(self.config.pinned_policy())
                .text()
                .to_owned(),
            Resource::Policies => self.policy_tree().text(),
            Resource::PoliciesOf(group) => self.policy_tree().text_for(group),
            _ => return None,
        };
        Some(ResourceBody { content_type: "text/plain; charset=utf-8", body: text.into() })
    }

    pub(super) fn groups(&self) -> Vec<GroupGateways> {
        let describe = |chain: &PolicyChain| {
            let name = chain.newest().group()?.to_string();
            let forwarding_error = self.router.as_ref().and_then(|it| it.last_error(&name));
            Some(GroupGateways { name, gateways: self.config.gateways_of(chain), forwarding_error })
        };
        self.policy_tree().chains().iter().filter_map(describe).collect()
    }
}
