//! Defines and checks `[groups]`, which makes a cluster one of a chain's groups.

use super::{Config, ConfigError, ConfigFile, MembershipConfig, invalid};
use crate::{
    config::engine_named,
    member::{MemberFile, organisation, parse_url},
};
use quorate_groups::{RingLine, Rounds};
use quorate_proof::{
    ChainRules, CommentKind, GroupId, Policy, PolicyChain, PolicyTree, TenantRule, Tolerance,
};
use quorate_protocol::{EngineKind, ring::rules::RingSettings};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// Where the service `kv` has its tenants.
pub(crate) const KV_TENANTS: &str = "path:/kv/{tenant}";

/// Only in a chain with groups (`docs/modes/groups.md`). `[[members]]` then lists this group, and
/// the file that `policy` names has the policies of all groups.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct GroupsTable {
    /// This replica's group, such as `g01`, or `order` for the ordering group. Fixed.
    pub own: String,
    /// Where a request names its tenant: `path:/shops/{tenant}` or `header:NAME`. Required, except
    /// in the groups `g` and `order`. Fixed.
    pub by: Option<String>,
    /// The paths that need no tenant. Each may end in `*`. Fixed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub shared: Vec<String>,
    /// What is added to this replica's id for `{i}` in `copy.run`, so that it counts through all
    /// groups.
    #[serde(default)]
    pub offset: u16,
    /// The authorities to trust for other groups' gateways, in PEM, instead of the system's.
    pub cacert: Option<PathBuf>,
    /// The headers that a front end before those gateways may add or change.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub incidental: Vec<String>,
    /// In the ordering group: the name, policy digest, window, blocks per term and vote keys of
    /// each other group. Fixed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rings: Vec<String>,
    /// The URLs of each group's gateways, the preferred one first. Those of a half are optional.
    pub gateways: BTreeMap<String, Vec<String>>,
}

fn refuse<T>(reason: impl ToString) -> Result<T, ConfigError> {
    Err(ConfigError::Groups(reason.to_string()))
}

/// Parses the name of a group.
pub(crate) fn parse_group(field: &str, name: &str) -> Result<GroupId, ConfigError> {
    GroupId::parse(name).ok_or_else(|| {
        invalid(field, name, "expected g and binary digits, such as g0 or g10, or order")
    })
}

impl GroupsTable {
    /// Returns the rule for tenants, if there is one.
    pub fn rule(&self) -> Result<Option<TenantRule>, ConfigError> {
        self.by.as_ref().map(|by| TenantRule::parse(by, &self.shared).or_else(refuse)).transpose()
    }

    /// Checks the table against the rest of the file. Returns the group, and its policy's lines.
    pub(super) fn check(&self, file: &ConfigFile) -> Result<(GroupId, String), ConfigError> {
        let (own, rule) = (parse_group("groups.own", &self.own)?, self.rule()?);

        let orders = own == GroupId::ORDER;
        let is_unfit = |name: &str| !Tolerance::default().is_essential(name, "");
        let problems = [
            (
                !engine_named(&file.engine)?.has_groups(),
                "groups need the engine pbft, dqpbft, one of their linear forms, or ring",
            ),
            (
                orders == self.rings.is_empty()
                    || orders
                        && (file.service != Rounds::NAME
                            || engine_named(&file.engine)? != EngineKind::Pbft),
                "the group `order` has `rings`, the engine pbft and the service rounds",
            ),
            (
                self.rings.iter().any(|it| RingLine::parse(it).is_none()),
                "`groups.rings` is damaged",
            ),
            (!file.layer2.is_empty(), "a chain with groups has no layer 2"),
            (file.rules == ChainRules::V1.number(), "groups need `rules` of 2"),
            (
                file.policy.is_none() && !self.gateways.is_empty(),
                "groups need `policy`, the file with the policies of all groups",
            ),
            (
                file.service == "cart" && own.bits() > 0,
                "`cart` has one stock for everybody, so it cannot be divided",
            ),
            (
                rule.is_none() && (own.bits() > 0 || !self.shared.is_empty()),
                "say where a request names its tenant, as in --by 'path:/shops/{tenant}'",
            ),
            (
                file.service == "kv" && self.by.as_ref().is_some_and(|by| by != KV_TENANTS),
                "the tenants of `kv` are its keys: path:/kv/{tenant}",
            ),
            (
                rule.as_ref().and_then(TenantRule::header).is_some_and(is_unfit),
                "gateways or proxies may change this header, so it cannot name a tenant",
            ),
        ];
        if let Some((_, reason)) = problems.into_iter().find(|it| it.0) {
            return refuse(reason);
        }
        for (group, urls) in &self.gateways {
            if let Some(url) = urls.iter().find(|it| parse_url(it).is_none()) {
                return Err(invalid(
                    format!("groups.gateways.{group}"),
                    url,
                    "expected http://HOST[:PORT]",
                ));
            }
        }
        let rings = self.rings.iter().map(|it| CommentKind::RING.line(it));
        Ok((own, rule.map(|it| it.policy_lines()).into_iter().chain(rings).collect()))
    }
}

impl Config {
    /// Returns the policy that clients pin. With groups, it is the bundle of all their policies.
    pub fn pinned_policy(&self) -> &Policy {
        self.bundle.as_ref().unwrap_or(&self.policy)
    }

    /// Returns this replica's short name: `r2`, or `g1-r2` with groups.
    pub fn label(&self) -> String {
        self.policy.group().map_or(self.me().to_string(), |group| format!("{group}-{}", self.me()))
    }

    /// Keeps the bundle in a policy file, if the chain has groups. Returns this group's policy.
    pub(super) fn take_bundle(&mut self, text: String, path: &Path) -> Result<String, ConfigError> {
        let Some(GroupsTable { own, gateways, .. }) = &self.file.groups else { return Ok(text) };
        let bundle =
            Policy::parse(&text).or_else(|error| refuse(format!("{}: {error}", path.display())))?;
        let part = bundle.parts().iter().find(|it| it.group() == self.policy.group());
        let Some(part) = part.filter(|_| bundle.group().is_none()).map(|it| it.text().to_owned())
        else {
            return refuse(format!(
                "{} must have the policies of all groups, including {own}",
                path.display()
            ));
        };
        let names: Vec<_> =
            bundle.parts().iter().filter_map(|it| Some(it.group()?.to_string())).collect();
        let is_known = |name: &String| {
            GroupId::parse(name).is_some_and(|group| {
                bundle.parts().iter().any(|it| group.is_within(it.group_or_root()))
            })
        };
        if !names.iter().all(|it| gateways.contains_key(it))
            || !gateways.keys().all(is_known)
            || gateways.values().any(Vec::is_empty)
        {
            return refuse(format!(
                "`groups.gateways` must list URLs for exactly {}, and may list their halves",
                names.join(", ")
            ));
        }
        self.tree = Some(PolicyTree::of(bundle.clone())?.into());
        self.bundle = Some(bundle);
        Ok(part)
    }

    /// The file in which a replica keeps what it has learned about other groups' members.
    #[must_use]
    pub fn group_policies_path(&self) -> PathBuf {
        self.data().join("group-policies.txt")
    }

    /// A group's gateways: the configured ones without those of former members, and then the
    /// others.
    #[must_use]
    pub fn gateways_of(&self, chain: &PolicyChain) -> Vec<String> {
        let table = self.file.groups.as_ref().zip(chain.newest().group());
        let mut urls = table
            .and_then(|(table, group)| table.gateways.get(&group.to_string()).cloned())
            .unwrap_or_default();
        // A later release may write configs that this one cannot read.
        let configs = MembershipConfig::all(chain).unwrap_or_default();
        let Some(newest) = configs.last() else { return urls };
        let lists =
            |members: &[MemberFile], url: &String| members.iter().any(|it| it.gateway == *url);
        urls.retain(|url| {
            lists(&newest.members, url) || !configs.iter().any(|it| lists(&it.previous, url))
        });
        let members = newest.members.iter().take(chain.newest().witnesses().len());
        let name = self.members.get(self.me().position()).map_or("", |it| &it.name);
        let published = preferred(members.collect(), self.me().position(), name);
        urls.extend(Vec::from_iter(
            published.filter(|it| !urls.contains(it) && parse_url(it).is_some()),
        ));
        urls
    }

    /// Describes this group for the ordering group's policy.
    pub fn ring_line(&self) -> RingLine {
        RingLine {
            group: self.policy.group().unwrap_or(GroupId::ROOT),
            policy: self.policy.digest(),
            window: self.file.ordering.window,
            term_blocks: RingSettings::TERM_BLOCKS,
            vote_keys: self.members.iter().map(|it| it.keys.vote).collect(),
        }
    }

    /// Returns the policy of the group that orders this replica's blocks, if another one does.
    pub fn ordering_policy(&self) -> Option<&Policy> {
        self.pinned_policy().ordering_part().filter(|_| self.engine.has_ordering_group())
    }

    /// Checks that the ordering group knows this group as it is configured. With a larger window, a
    /// digest could leave the group record before anybody has executed its block.
    pub(super) fn check_ring(&self) -> Result<(), ConfigError> {
        let Some(policy) = self.ordering_policy() else { return Ok(()) };
        let own = self.ring_line();
        match RingLine::all(policy)
            .or_else(refuse)?
            .into_iter()
            .find(|it| own.group.is_within(it.group))
        {
            Some(RingLine { window, .. }) if window != own.window => refuse(format!(
                "under the engine ring, the policy fixes ordering.window at {window}"
            )),
            Some(_) if self.membership.is_some() => Ok(()),
            Some(it) if it.policy == own.policy && it.vote_keys == own.vote_keys => Ok(()),
            _ => refuse("the ordering group knows this group with another policy or other keys"),
        }
    }

    /// Checks that proofs cover a header that names the tenant. Otherwise a retry with another
    /// tenant would get the first one's response.
    pub fn check_tenant_is_covered(&self, covered: &[String]) -> Result<(), ConfigError> {
        match self.policy.shard().and_then(|it| it.rule.header()) {
            Some(name) if !covered.iter().any(|it| it == name) => {
                refuse(format!("the service must cover the header {name}, which names the tenant"))
            }
            _ => Ok(()),
        }
    }
}

/// Orders a group's gateways for another group's member: first those of its organisation.
pub(crate) fn preferred(
    mut members: Vec<&MemberFile>,
    id: usize,
    name: &str,
) -> impl Iterator<Item = String> {
    let turn = id.checked_rem(members.len()).unwrap_or(0);
    members.rotate_left(turn);
    members.sort_by_key(|it| organisation(&it.name) != organisation(name));
    members.into_iter().map(|it| it.gateway.clone())
}
