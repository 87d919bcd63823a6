//! Divides a group's members into two halves, and checks such a proposal.

use super::assemble;
use crate::{
    config::{
        Config, ConfigError, MembershipConfig, epochs::refused, groups::KV_TENANTS, halves::Half,
        outbox,
    },
    member::{MemberFile, organisation},
};
use quorate_proof::{GroupId, NextEpoch, TenantRule, epochs::EpochKind};
use quorate_replica::epochs::departure::enough_stay;
use quorate_types::{FaultModel, ReplicaId};
use std::collections::BTreeSet;

/// How a group splits.
#[derive(Clone, Debug, Default)]
pub struct Split {
    /// The members of the second half. By default each organisation's go to both in turn.
    pub second: BTreeSet<ReplicaId>,
    /// At the first split: where a request names its tenant.
    pub by: Option<String>,
    /// At the first split: the paths that need no tenant.
    pub shared: Vec<String>,
}

impl Split {
    /// The halves, and how they would find a request's tenant. This refuses what more members
    /// cannot cure.
    pub fn shards(&self, config: &Config) -> Result<([GroupId; 2], TenantRule), ConfigError> {
        let (groups, (by, shared)) = (children(config)?, self.tenants(config)?);
        let rule = TenantRule::parse(&by, &shared)
            .map_err(|error| ConfigError::Groups(error.to_string()))?;
        let mut file = config.file().clone();
        file.members.iter_mut().for_each(|member| member.aggregate = None);
        Half { own: groups[0].to_string(), by: Some(by), shared }.apply(&mut file);
        check_covered(&Config::check_either(file, config.folder().to_owned())?)?;
        Ok((groups, rule))
    }

    fn tenants(&self, config: &Config) -> Result<(String, Vec<String>), ConfigError> {
        let (file, refuse) = (config.file(), |reason: &str| ConfigError::Groups(reason.to_owned()));
        let (by, shared) = file.groups.clone().map(|it| (it.by, it.shared)).unwrap_or_default();
        let by = self.by.clone().or(by).or((file.service == "kv").then(|| KV_TENANTS.to_owned()));
        let by = by.ok_or_else(|| {
            refuse("say where a request names its tenant, as in --by 'path:/shops/{tenant}'")
        })?;
        let shared = if self.shared.is_empty() { shared } else { self.shared.clone() };
        match config.policy().shard() {
            Some(shard) if TenantRule::parse(&by, &shared).as_ref() != Ok(&shard.rule) => {
                Err(refuse("--by and --shared never change once there are two groups; omit them"))
            }
            _ => Ok((by, shared)),
        }
    }

    pub(super) fn assemble(
        &self,
        config: &Config,
        whole: &MembershipConfig,
        without: &BTreeSet<ReplicaId>,
    ) -> Result<NextEpoch, ConfigError> {
        let (groups, _) = self.shards(config)?;
        let (by, shared) = self.tenants(config)?;
        let named = |group: GroupId| {
            Some(Half { own: group.to_string(), by: Some(by.clone()), shared: shared.clone() })
        };

        let halves = match &whole.draw {
            Some(seed) => seed.halves(whole.members.clone(), |it| {
                config.members()[usize::from(it.id)].keys.cosign
            }),
            None => self.divide(&whole.members)?,
        };
        check_sizes(config, halves.each_ref().map(Vec::len))?;
        let half = |(group, mut members): (GroupId, Vec<MemberFile>)| {
            let mut exempt = BTreeSet::new();
            for (id, member) in (0..).zip(&mut members) {
                exempt.extend(without.contains(&ReplicaId(member.id)).then_some(ReplicaId(id)));
                (member.id, member.aggregate) = (id, None);
            }
            let group = named(group);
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
    check_sends_nothing(config)?;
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

fn check_sends_nothing(config: &Config) -> Result<(), ConfigError> {
    if config.program().is_some_and(|plan| plan.running_rules().check_group().is_err()) {
        return Err(refused("a service with --mail cannot split: both halves would send its mail"));
    }
    let reason = "a group with an outbox cannot split: both halves would run each of its jobs";
    config.destinations().map_or(Ok(()), |_| Err(outbox::unsupported(reason)))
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

/// A split cannot add a header to the proofs, because old entries would replay differently.
fn check_covered(half: &Config) -> Result<(), ConfigError> {
    let covered = half
        .instance()
        .map_or(Ok(()), |it| half.check_tenant_is_covered(&it.answers.request_fields));
    covered.map_err(|error| refused(format!("{error}; only `init --request-field` can add one")))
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
    halves.iter().chain([config]).try_for_each(check_sends_nothing)?;
    halves.iter().try_for_each(check_covered)?;
    let mut shared = halves.iter().filter_map(Config::membership).map(|half| MembershipConfig {
        members: Vec::new(),
        group: None,
        ..half.clone()
    });
    if shared.next() != shared.next() {
        return Err(refused("its halves differ in more than their members"));
    }
    match halves.iter().find(|it| !enough_stay(config.policy(), it.policy())) {
        Some(half) => Err(too_small(format!(
            "{} of {} members are too few to be sure that a \
         correct one holds the state; make both halves equal in size, with one more member if \
         need be",
            half.committee().n(),
            config.committee().n()
        ))),
        None => Ok(()),
    }
}
