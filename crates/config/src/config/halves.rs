//! What a split changes in a member's configuration. Its file stays as it is.

use super::{Config, ConfigFile, GroupsTable, MembershipConfig};
use quorate_proof::{GroupId, NextEpoch, PolicyChain, PolicyTree};
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, collections::BTreeMap};

/// A group that comes from a split. The keys are those of [`GroupsTable`].
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Half {
    pub(crate) own: String,
    pub(crate) by: Option<String>,
    pub(crate) shared: Vec<String>,
}

impl Half {
    pub(crate) fn apply(&self, file: &mut ConfigFile) {
        let Self { own, by, shared } = self.clone();
        file.groups = Some(match file.groups.take() {
            Some(table) => GroupsTable { own, by, shared, ..table },
            None => GroupsTable {
                own,
                by,
                shared,
                offset: 0,
                cacert: file.groups_cacert.clone(),
                incidental: file.groups_incidental.clone(),
                rings: Vec::new(),
                gateways: BTreeMap::new(),
            },
        });
    }
}

impl Config {
    /// The chain in which this folder's member goes on . Both halves list it until their split.
    pub(super) fn own_branch<'a>(
        &self,
        tree: &'a PolicyTree,
        joining: Option<&NextEpoch>,
    ) -> Option<&'a PolicyChain> {
        // Otherwise a captured half could list a new member's key first, and then retire it.
        let joined = self.file.joined_group.as_deref().and_then(GroupId::parse);
        let own = self.policy.group_or_root();
        tree.overlapping(joined.filter(|it| it.is_within(own)).unwrap_or(own)).min_by_key(|chain| {
            let listed = self.epochs_as_member(chain);
            let since = listed.iter().position(|it| *it).unwrap_or(usize::MAX);
            let stay = listed.iter().skip(since).take_while(|it| **it).count();
            (joining.is_none_or(|it| it.check(chain.newest()).is_err()), since, Reverse(stay))
        })
    }

    /// Whether each of a chain's policies lists this folder's member.
    fn epochs_as_member(&self, chain: &PolicyChain) -> Vec<bool> {
        let mut keys = vec![self.first_key()];
        for successor in chain.successors() {
            let key = keys[keys.len() - 1];
            keys.push(MembershipConfig::of(successor).map_or(key, |it| it.renewed(key)));
        }
        chain
            .policies()
            .zip(keys)
            .map(|(policy, key)| policy.witnesses().iter().any(|it| Some(it.key) == key))
            .collect()
    }
}
