//! The configuration of later epochs. A membership config overrides the members in `quorate.toml`.
//!
//! # Format
//!
//! A config is public, so `copy.agree` in its settings has zeros after `env-file-` and `bundle-`.
//! Comparisons ignore those hashes on both sides.
//!
//! These keys are written only where they are used:
//!
//! - **`recovers`:** In a recovery, `SIZE ROOT` of the last head that survives. If the members
//!   install a program's state, it is `SIZE ROOT ENTRY HASH`.
//! - **`restarts`:** `true` in a split or a recovery of a program without layer 2. A version with
//!   checkpoints takes one at the first index, and starts with this epoch's secret. From there on,
//!   the seed of each start ends in ` policy DIGEST`.
//! - **`rewinds`:** `true` in the ordering group, from the first replacement whose backup is not of
//!   its group's last epoch. The policy then has `# quorate-rewinds/1`, and a named recovery may
//!   follow any epoch of its group.
//! - **`added_urls`:** All URLs that `propose renew --public-url` has added, in order. They also
//!   extend a configured `public_urls`.

use super::{
    Config, ConfigError, ConfigFile, Layer2Membership, halves::Half, public_urls, read_text,
};
use crate::member::{Member, MemberFile, parse_key, parse_members};
use quorate_groups::{draw::Seed, votes_line};
use quorate_host::{LaterEpoch, LaterEpochs};
use quorate_proof::{
    CommentKind, MembershipLine, NextEpoch, Policy, PolicyChain, PolicyChainError, PolicyTree,
    PublicUrl, Strict, Successor, epochs::LostGroups,
};
use quorate_replica::epochs::committee_of;
use quorate_types::{Epoch, Index, PublicKey, ReplicaId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
};

/// The public text from which an epoch's policy follows.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MembershipConfig {
    /// The URLs of all gateways so far. Programs see them, so the list only grows.
    pub public_urls: Vec<String>,
    /// The URLs that proposals have added so far. They also extend a configured list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub added_urls: Vec<String>,
    /// The hash of the common secret, if the chain has one.
    pub secret: Option<String>,
    /// In a recovery: the size and the root of the last head that survives, and then the entry and
    /// the hash of the program's state, if the members install one.
    pub recovers: Option<String>,
    /// Whether a program with checkpoints restarts where this epoch begins, with other random
    /// values. A split or a recovery would otherwise clone those that it has in memory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restarts: bool,
    /// The seed that has assigned the new members, or drawn the halves.
    pub draw: Option<Seed>,
    /// In the ordering group: its policy's lines about lost groups.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub lost: String,
    /// If this epoch replaces a lost group: that group's chain, which ends in the recovery.
    pub replacement: Option<String>,
    /// In the ordering group: whether a replacement may begin in any epoch of its group. It stays
    /// set. Releases up to 0.5.0 cannot read it, so it is set only when a replacement needs it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rewinds: bool,
    /// What a new member needs for its own file. This overrides nothing.
    pub settings: BTreeMap<String, toml::Value>,
    /// The epoch's members.
    pub members: Vec<MemberFile>,
    /// The members of the epoch before.
    pub previous: Vec<MemberFile>,
    /// The sequencers, if the chain has layer 2.
    pub layer2: Option<Layer2Membership>,
    /// The group, from its first split on.
    pub group: Option<Half>,
    /// The destinations of calls, if a change has replaced those in the members' files.
    pub outbox: Option<super::DestinationTables>,
}

impl MembershipConfig {
    /// Reads a successor's config.
    pub fn of(successor: &Successor) -> Result<Self, ConfigError> {
        toml::from_str(&successor.config).map_err(|error| {
            refused(format!("this release cannot read its config: {}", error.message()))
        })
    }

    /// Returns a member's vote key in an epoch. A chain without any change states none.
    #[must_use]
    pub fn vote_key(chain: &PolicyChain, policy: &Policy, member: ReplicaId) -> Option<PublicKey> {
        let members = match chain.successors().find(|next| next.policy == policy.text()) {
            Some(own) => Self::of(own).ok()?.members,
            None => Self::of(chain.successors().next()?).ok()?.previous,
        };
        parse_key(&members.iter().find(|listed| listed.id == member.0)?.vote)
    }

    /// Reads the configs of a chain, from epoch 1 on.
    pub fn all(chain: &PolicyChain) -> Result<Vec<Self>, ConfigError> {
        chain.successors().map(Self::of).collect()
    }
}

/// The error for a proposal that must not be approved.
pub(crate) fn refused(reason: impl std::fmt::Display) -> ConfigError {
    ConfigError::Referenced {
        code: "proposal-invalid",
        message: format!("the change is refused: {reason}"),
    }
}

impl Config {
    /// The current epoch's config, from epoch 1 on.
    #[must_use]
    pub fn membership(&self) -> Option<&MembershipConfig> {
        self.membership.as_deref()
    }

    /// The later epochs, as this configuration's instances see them.
    #[must_use]
    pub fn later_epochs(&self) -> &LaterEpochs {
        &self.later_epochs
    }

    fn list_epochs(&self, chain: &PolicyChain) -> Result<Vec<LaterEpoch>, ConfigError> {
        let (local, mut epochs, mut known) = (self.local_file(), Vec::new(), Vec::new());
        let configs = MembershipConfig::all(chain)?;
        let first_secret = configs.first().and_then(|it| it.secret.clone());
        for (proof, config) in chain.proofs().zip(configs) {
            if epochs.is_empty() {
                known = public_urls::resolve(&ConfigFile {
                    members: config.previous,
                    ..local.clone()
                })?;
            }
            let may_grow = local.public_urls.is_empty() && local.layer2.is_empty();
            let urls = if may_grow { &config.public_urls } else { &config.added_urls };
            let urls = urls.iter().filter_map(|url| PublicUrl::parse(url));
            let new_urls: Vec<_> = urls.filter(|url| !known.contains(url)).collect();
            known.extend_from_slice(&new_urls);
            let first = Index(proof.certificate.head.size);
            let policy = chain.covering(first.next().0).clone();
            let quorum = committee_of(&policy).unwrap_or(self.committee).quorum_min();
            let secret_dir =
                self.secret_folder(&config.secret.unwrap_or_default(), first_secret.as_ref());
            epochs.push(LaterEpoch {
                secret_dir,
                first,
                policy,
                quorum,
                new_urls,
                restarts: config.restarts,
            });
        }
        Ok(epochs)
    }

    /// Whether all members of this epoch must meet before it begins.
    #[must_use]
    pub fn begins_together(&self) -> bool {
        self.policies.proofs().next_back().map_or(self.file.bootstrap, |it| it.is_recovery())
    }

    /// The file without what later epochs override.
    #[must_use]
    pub fn local_file(&self) -> &ConfigFile {
        self.local.as_deref().unwrap_or(&self.file)
    }

    /// The members of all earlier epochs.
    pub fn earlier_members(&self) -> Result<Vec<Member>, ConfigError> {
        let configs = MembershipConfig::all(&self.policies)?;
        let members = configs.iter().map(|it| parse_members(&it.previous));
        Ok(members.collect::<Result<Vec<_>, _>>()?.concat())
    }

    /// The members under a policy, if that is one of this chain's.
    #[must_use]
    pub fn members_under(&self, policy: &Policy) -> Option<Vec<Member>> {
        let epoch = MembershipLine::epoch_of(policy)
            .ok()
            .filter(|it| self.policies.at(*it).map(Policy::text) == Some(policy.text()))?;
        let Some(end) = self.policies.end_of(epoch) else { return Some(self.members.clone()) };
        parse_members(&MembershipConfig::of(end.next.successors.first()?).ok()?.previous).ok()
    }

    /// The current member with this cosigner key.
    #[must_use]
    pub fn member_with(&self, cosigner: &PublicKey) -> Option<&Member> {
        self.members.iter().find(|it| it.keys.cosign == *cosigner)
    }

    /// Applies a membership config. The result's policy lacks the membership line.
    pub(crate) fn with_membership(
        &self,
        membership: MembershipConfig,
    ) -> Result<Self, ConfigError> {
        let config = self.with_members(&membership.members, Some(&membership))?;
        let votes = self
            .engine
            .has_ordering_group()
            .then(|| votes_line(config.members.iter().map(|it| it.keys.vote)));
        let rewinds = membership.rewinds.then(|| CommentKind::REWINDS.version_line(1));
        let policy = Policy::parse(
            &(votes.unwrap_or_default()
                + &rewinds.unwrap_or_default()
                + &LostGroups::of(&membership.lost).policy_lines()
                + config.policy.text()),
        )
        .map_err(PolicyChainError::from)?;
        Ok(Self { membership: Some(membership.into()), policy, ..config })
    }

    pub(super) fn with_members(
        &self,
        members: &[MemberFile],
        membership: Option<&MembershipConfig>,
    ) -> Result<Self, ConfigError> {
        let local = self.local_file().clone();
        let mut file = ConfigFile { members: members.to_vec(), ..local.clone() };
        if let Some(MembershipConfig { public_urls, added_urls, layer2, group, outbox, .. }) =
            membership
        {
            if outbox.is_some() {
                file.outbox.destinations.clone_from(outbox);
            }
            layer2.iter().for_each(|it| it.apply(&mut file));
            group.iter().for_each(|it| it.apply(&mut file));
            if file.public_urls.is_empty() {
                file.public_urls.clone_from(public_urls);
            } else {
                file.public_urls.extend_from_slice(added_urls);
            }
        }
        let configs = MembershipConfig::all(&self.policies)?;
        let published = configs
            .iter()
            .chain(membership)
            .flat_map(|config| config.members.iter().chain(&config.previous));
        let published =
            BTreeSet::from_iter(published.map(|member| (&member.name, &member.address)));
        for member in &mut file.members {
            // Operators may reach each other through tunnels or private networks.
            let is_same = |it: &&MemberFile| {
                it.cosign.eq_ignore_ascii_case(&member.cosign)
                    || member.renews.is_some()
                        && (&it.name, &it.share) == (&member.name, &member.share)
            };
            if let Some(known) = local.members.iter().find(is_same) {
                if !published.contains(&(&known.name, &known.address)) {
                    member.address.clone_from(&known.address);
                }
                member.operations.clone_from(&known.operations);
            }
        }
        // All members must judge the first counters of an epoch alike.
        file.counter_identities =
            members.iter().filter_map(|it| it.counter_identity.clone()).collect();
        file.wan_peers.retain(|it| usize::from(*it) < members.len());

        Ok(Self { local: Some(local.into()), ..Self::check_either(file, self.folder.clone())? })
    }

    /// Applies a successor, whose policy must follow from its config and from this file.
    pub(crate) fn with_successor(&self, successor: &Successor) -> Result<Self, ConfigError> {
        let next = self.with_membership(MembershipConfig::of(successor)?)?;
        let policy = Policy::parse(&successor.policy).map_err(PolicyChainError::from)?;
        let line = MembershipLine::of(&policy)?.ok_or(PolicyChainError::Membership)?;
        if line.text() + next.policy.text() != successor.policy {
            return Err(next.mismatch_error(
                format!("epoch {}", line.epoch),
                &policy.digest(),
                None,
            ));
        }
        Ok(Self { policy, ..next })
    }

    /// Moves to the newest epoch that the policy file or the data folder knows.
    pub(crate) fn in_newest_epoch(mut self) -> Result<Self, ConfigError> {
        let given = self.file.policy.as_ref().map(|name| self.folder.join(name));
        // A sequencer has no log.
        let folder = self.data().join(if self.file.sequencer.is_some() { "" } else { "log" });
        let stored = Some(folder.join(quorate_ledger::policies::FILE)).filter(|it| it.exists());
        let is_chain = |path: &Path| {
            read_text(path).is_ok_and(|it| {
                PolicyChain::is_chain_text(&it)
                    || CommentKind::MEMBERSHIP.find(&it).next().is_some()
            })
        };
        if stored.is_none() && !given.as_deref().is_some_and(is_chain) {
            return self.check_policy().map(|()| self);
        }
        let mut chain = match &given {
            Some(path) => read_chain(path)?,
            None => PolicyChain::clone(&self.policies).into(),
        };
        if let Some(path) = &stored {
            // A replica stores a recovery only from its policy file, which another group's recovery
            // may have replaced since.
            let merge = if self.file.sequencer.is_some() {
                PolicyTree::merge
            } else {
                PolicyTree::merge_trusted
            };
            merge(&mut chain, &read_chain(path)?).map_err(|error| in_file(path, &error))?;
        }
        let joining = self.read_joining()?;
        self.with_tree(chain, joining)
    }

    /// Moves to the newest epoch of a verified chain.
    pub fn with_chain(self, chain: PolicyChain) -> Result<Self, ConfigError> {
        let joining = self.read_joining()?;
        let tree = PolicyTree::clone(&self.pinned_chain()).replacing(chain);
        self.with_tree(tree, joining)
    }

    /// `joining` is the proposal that admits this folder's member, if it is new.
    pub(crate) fn with_tree(
        mut self,
        tree: PolicyTree,
        joining: Option<NextEpoch>,
    ) -> Result<Self, ConfigError> {
        let Some(chain) = self
            .own_branch(&tree, joining.as_ref())
            .filter(|it| it.at(Epoch(0)).is_some())
            .cloned()
        else {
            let message = "a replica's policy file must begin at epoch 0 of its group; \
                           write it with `quorate policy chain`"
                .to_owned();
            return Err(ConfigError::Referenced { code: "config-policy-differs", message });
        };
        let Some(successor) = chain.successors().next_back() else {
            if let Some(next) = &joining {
                // A new member's own file lists the next members.
                self =
                    self.with_members(&MembershipConfig::of(&next.successors[0])?.previous, None)?;
            }
            let path = self.folder.join(self.file.policy.clone().unwrap_or_default());
            self.check_policy_text(tree.root().text().to_owned(), path)?;
            return self.with_groups(tree).with_participation(joining);
        };
        self.policies = Arc::new(chain.clone());
        let current = self.with_successor(successor)?;
        current.later_epochs.set(self.list_epochs(&chain)?.into());
        let current = Self { policies: self.policies, ..current }.with_groups(tree);
        current.check_ring()?;
        current.with_participation(joining)
    }

    fn with_groups(self, tree: PolicyTree) -> Self {
        let bundle = self
            .file
            .groups
            .as_ref()
            .map(|_| tree.current_for_file().unwrap_or_else(|_| tree.root().clone()));
        Self { bundle, tree: Some(tree.into()), ..self }
    }
}

pub(crate) fn read_chain(path: &Path) -> Result<PolicyTree, ConfigError> {
    PolicyTree::parse(&read_text(path)?, &Strict).map_err(|error| in_file(path, &error))
}

fn in_file(path: &Path, error: &PolicyChainError) -> ConfigError {
    ConfigError::Referenced { code: error.code(), message: format!("{}: {error}", path.display()) }
}
