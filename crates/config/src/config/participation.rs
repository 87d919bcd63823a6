//! Finds a folder's member in an epoch. Ids change hands, so it goes by its cosigner key.

use super::{Config, ConfigError, MembershipConfig, read_text, unreadable};
use crate::member::{Member, parse_key};
use quorate_ledger::{FileDisk, log::other_owner};
use quorate_proof::{EpochKind, NextEpoch, Successor};
use quorate_replica::epochs::approval::required_members;
use quorate_types::{PublicKey, ReplicaId};
use serde::{Deserialize, Serialize};
use std::{path::PathBuf, sync::Arc};

/// The part that a folder's member has in the newest known epoch.
#[derive(Clone, Debug, PartialEq)]
pub enum Participation {
    /// It has this id.
    Member(ReplicaId),
    /// It follows the log under this id, until the proposal admits it.
    Learner(ReplicaId, Arc<NextEpoch>),
    /// It was removed.
    Retired,
    /// Another change has overtaken the one that was to admit it.
    Unlisted,
}

/// A proposal in a file.
#[derive(Deserialize, Serialize)]
pub(crate) struct ProposalFile {
    policy: String,
    config: String,
    /// In a split, the policy and the config of the second half.
    second: Option<[String; 2]>,
}

impl ProposalFile {
    pub(crate) fn of(next: &NextEpoch) -> Self {
        let Successor { policy, config } = next.successors[0].clone();
        Self {
            policy,
            config,
            second: next.successors.get(1).cloned().map(|it| [it.policy, it.config]),
        }
    }

    pub(crate) fn into_proposal(self) -> NextEpoch {
        let kind = if self.second.is_some() { EpochKind::Split } else { EpochKind::Next };
        let texts = [[self.policy, self.config]].into_iter().chain(self.second);
        NextEpoch {
            kind,
            successors: texts.map(|[policy, config]| Successor { policy, config }).collect(),
        }
    }
}

impl Config {
    /// The part that this folder's member has.
    #[must_use]
    pub fn participation(&self) -> &Participation {
        &self.participation
    }

    /// Whether this folder's member was removed.
    #[must_use]
    pub fn is_retired(&self) -> bool {
        self.participation == Participation::Retired
    }

    /// The proposal that this folder's member waits for, if it is a learner.
    #[must_use]
    pub fn joining(&self) -> Option<&Arc<NextEpoch>> {
        if let Participation::Learner(_, next) = &self.participation { Some(next) } else { None }
    }

    /// The entry of this folder's member, unless it has none.
    #[must_use]
    pub fn own_member(&self) -> Option<Member> {
        match &self.participation {
            Participation::Member(id) => self.members.get(id.position()).cloned(),
            Participation::Learner(id, next) => self
                .learners(&self.with_successor(&next.successors[0]).ok()?)
                .into_iter()
                .find(|it| it.id == *id),
            Participation::Retired | Participation::Unlisted => None,
        }
    }

    /// The new members that follow this epoch before `after` begins, with the ids of their links.
    #[must_use]
    pub fn learners(&self, after: &Self) -> Vec<Member> {
        let required = required_members(after.policy());
        let new = after
            .members
            .iter()
            .filter(|it| required.contains(&it.id) && self.predecessor(it).is_none());
        let ids = (0..).map(ReplicaId).skip(self.committee.n());
        new.zip(ids).map(|(member, id)| Member { id, ..member.clone() }).collect()
    }

    /// The current member that goes on as a member of the next epoch.
    #[must_use]
    pub fn predecessor(&self, next: &Member) -> Option<&Member> {
        self.member_with(&next.keys.cosign).or_else(|| self.member_with(&next.renews?))
    }

    /// The current member that had this cosigner key, before any rotations.
    #[must_use]
    pub fn member_that_had(&self, cosigner: PublicKey) -> Option<&Member> {
        let configs = MembershipConfig::all(&self.policies).ok()?;
        self.member_with(
            &configs.iter().try_fold(cosigner, |key, config| config.renewed(Some(key)))?,
        )
    }

    /// The id that the log in the data folder names, if it is an earlier one of this member.
    pub(crate) fn earlier_id_of_data(&self) -> Option<u16> {
        let log = Some(self.data().join("log")).filter(|folder| folder.is_dir())?;
        let found = other_owner(&FileDisk::open(log).ok()?, self.owner())?;
        let holders = self
            .policies
            .policies()
            .filter_map(|policy| policy.witnesses().get(found.replica.position()));
        let was_own = holders
            .filter_map(|holder| self.member_that_had(holder.key))
            .any(|member| member.id == self.me());
        (was_own && found.chain == self.chain()).then_some(found.replica.0)
    }

    /// The folder of the keys that this member has proposed to rotate to.
    #[must_use]
    pub fn next_keys(&self) -> PathBuf {
        self.keys().join("next")
    }

    pub(crate) fn joining_path(&self) -> PathBuf {
        self.folder.join("joining.txt")
    }

    pub(crate) fn read_joining(&self) -> Result<Option<NextEpoch>, ConfigError> {
        let Some(path) = Some(self.joining_path()).filter(|it| it.exists()) else {
            return Ok(None);
        };
        let file: ProposalFile = toml::from_str(&read_text(&path)?)
            .map_err(|error| unreadable(&path, &error.message()))?;
        Ok(Some(file.into_proposal()))
    }

    pub(super) fn with_participation(
        self,
        joining: Option<NextEpoch>,
    ) -> Result<Self, ConfigError> {
        let Some(key) = self.own_key()? else { return Ok(self) };
        let participation = if let Some(member) = self.member_with(&key) {
            Participation::Member(member.id)
        } else if self.earlier_members()?.iter().any(|it| it.keys.cosign == key) {
            Participation::Retired
        } else if let Some(next) = joining.filter(|it| it.check(&self.policy).is_ok())
            && let Some(own) = self
                .learners(&self.with_successor(&next.successors[0])?)
                .iter()
                .find(|it| it.keys.cosign == key)
        {
            Participation::Learner(own.id, next.into())
        } else {
            Participation::Unlisted
        };
        Ok(Self { participation, ..self })
    }

    /// The cosigner key that the file gives to this folder's member.
    pub(super) fn first_key(&self) -> Option<PublicKey> {
        let local = self.local_file();
        parse_key(&local.members.iter().find(|it| Some(it.id) == local.replica)?.cosign)
    }

    fn own_key(&self) -> Result<Option<PublicKey>, ConfigError> {
        Ok(MembershipConfig::all(&self.policies)?
            .iter()
            .fold(self.first_key(), |key, it| it.renewed(key)))
    }
}

impl MembershipConfig {
    /// The cosigner key that follows this one, which is the same unless its member rotates it.
    pub(crate) fn renewed(&self, key: Option<PublicKey>) -> Option<PublicKey> {
        let renewed = self
            .members
            .iter()
            .find(|it| it.renews.as_deref().is_some_and(|old| parse_key(old) == key));
        renewed.map_or(key, |it| parse_key(&it.cosign))
    }
}
