//! Divides a group's members into two halves, and checks such a proposal.

use super::assemble;
use crate::{
    config::{Config, ConfigError, MembershipConfig, epochs::refused, halves::Half},
    init::groups::organisation,
    member::MemberFile,
};
use quorate_proof::{GroupId, NextEpoch, epochs::EpochKind};
use quorate_replica::epochs::departure::enough_stay;
use quorate_types::{FaultModel, ReplicaId};
use std::collections::BTreeSet;

/// How a group splits.
#[derive(Clone, Debug, Default)]
pub struct Split {
    /// The members of the second half. By default each organisation's go to both in turn.
    pub second: BTreeSet<ReplicaId>,
}

impl Split {
    pub(super) fn assemble(
        &self,
        config: &Config,
        whole: &MembershipConfig,
        without: &BTreeSet<ReplicaId>,
    ) -> Result<NextEpoch, ConfigError> {
        let groups = children(config)?;
        let table = config.file().groups.as_ref().ok_or_else(|| {
            refused(
                "the chain has no \
         groups",
            )
        })?;
        let (by, shared) = (table.by.clone(), table.shared.clone());
        let halves = self.divide(&whole.members)?;
        check_sizes(config, halves.each_ref().map(Vec::len))?;
        let half = |(group, mut members): (GroupId, Vec<MemberFile>)| {
            let mut exempt = BTreeSet::new();
            for (id, member) in (0..).zip(&mut members) {
                exempt.extend(without.contains(&ReplicaId(member.id)).then_some(ReplicaId(id)));
                member.id = id;
            }
            let group =
                Some(Half { own: group.to_string(), by: by.clone(), shared: shared.clone() });
            (MembershipConfig { members, group, ..whole.clone() }, exempt)
        };
        assemble(config, EpochKind::Split, groups.into_iter().zip(halves).map(half))
    }

    fn divide(&self, members: &[MemberFile]) -> Result<[Vec<MemberFile>; 2], ConfigError> {
        if let Some(id) = self.second.last().filter(|it| it.position() >= members.len()) {
            return Err(refused(format!("there is no member {id}")));
        }
        let mut second = self.second.clone();
        if second.is_empty() {
            let mut dealt = Vec::from_iter(members);
            dealt.sort_by_key(|it| organisation(&it.name));
            second.extend(dealt.iter().skip(1).step_by(2).map(|it| ReplicaId(it.id)));
        }
        Ok(members.iter().cloned().partition(|it| !second.contains(&ReplicaId(it.id))).into())
    }
}

fn children(config: &Config) -> Result<[GroupId; 2], ConfigError> {
    match config.policies().group() {
        GroupId::ORDER => Err(refused("the ordering group cannot split")),
        group => group.children().ok_or_else(|| {
            refused(format!(
                "a group's name may have at most \
         {} digits",
                GroupId::SPLITS_MAX
            ))
        }),
    }
}

fn check_sizes(config: &Config, sizes: [usize; 2]) -> Result<(), ConfigError> {
    let (least, n) =
        (if config.committee().model() == FaultModel::Bft { 4 } else { 3 }, config.committee().n());
    match sizes {
        _ if n < 2 * least => Err(too_small(format!(
            "a split needs {} members, and the group has \
         {n}; first add {} with `quorate propose add`",
            2 * least,
            2 * least - n
        ))),
        [first, second] if first.min(second) < least => Err(too_small(format!(
            "each half needs \
         {least} members, but they would have {first} and {second}"
        ))),
        _ => Ok(()),
    }
}

fn too_small(message: String) -> ConfigError {
    ConfigError::Referenced { code: "split-too-small", message }
}

/// Checks that the halves divide the current members, and that each has the state.
pub(super) fn check(config: &Config, halves: &[Config]) -> Result<(), ConfigError> {
    let keys = |all: &[Config]| {
        BTreeSet::from_iter(all.iter().flat_map(Config::members).map(|it| it.keys.cosign))
    };
    if keys(halves) != keys(std::slice::from_ref(config)) {
        return Err(refused("a split must keep all members, and add none"));
    }
    if halves.iter().any(|it| it.public_urls() != config.public_urls()) {
        return Err(refused("a split must keep the public URLs"));
    }
    match halves.iter().find(|it| !enough_stay(config.policy(), it.policy())) {
        Some(half) => Err(too_small(format!(
            "{} of {} members are too few to be sure that a \
         correct one holds the state; make both halves equal in size",
            half.committee().n(),
            config.committee().n()
        ))),
        None => Ok(()),
    }
}
