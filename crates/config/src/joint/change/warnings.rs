//! The risks of a valid proposal, which operators should know before they accept it.

use super::{draw, restart};
use crate::{
    config::Config,
    member::{named_keys, organisation},
};
use quorate_proof::PolicyTree;
use quorate_replica::epochs::approval::required_members;
use quorate_types::{FaultModel, ReplicaId};
use std::collections::BTreeMap;

/// Lists the warnings about a checked proposal, for a replica that is linked with `connected`.
#[must_use]
pub fn warnings(config: &Config, successors: &[Config], connected: &[ReplicaId]) -> Vec<String> {
    let mut all = match successors {
        [only] => {
            [member_warnings(config, only, connected), address_warnings(config, only)].concat()
        }
        halves => split_warnings(config, halves),
    };
    if config.policies().text().len() > quorate_proof::epochs::CHAIN_BYTES_MAX / 2 {
        all.push(
            "the policy chain has over half of its 16 MiB; then no change is possible".to_owned(),
        );
    }
    if draw::is_omitted(config, successors) {
        all.push(
            "this group has placed members by a draw before, but this proposal has none".to_owned(),
        );
    }
    if draw::seed_of(successors).is_some() {
        all.push(
            "check that the seed appeared after the keys. A draw is final: if a member does not \
             become ready, keep the seed and use --without"
                .to_owned(),
        );
    }
    all
}

/// Names the new members that have a key of another group. A refusal would let a captured group
/// veto the changes of others.
#[must_use]
pub fn shared_keys(config: &Config, successors: &[Config], known: &PolicyTree) -> Vec<String> {
    let mut all = Vec::new();
    for new in successors
        .iter()
        .flat_map(Config::members)
        .filter(|member| config.member_with(&member.keys.cosign).is_none())
    {
        let keys = Vec::from_iter(named_keys(std::slice::from_ref(new)).map(|(_, key)| key));
        for chain in
            known.chains().iter().filter(|chain| !chain.group().overlaps(config.policies().group()))
        {
            let mut listed =
                chain.policies().flat_map(|policy| policy.witnesses().iter().chain(policy.logs()));
            if listed.any(|other| keys.contains(&other.key)) {
                all.push(format!(
                    "{} has a key of {}; each group needs its own",
                    new.name,
                    chain.group()
                ));
            }
        }
    }
    all
}

fn member_warnings(config: &Config, after: &Config, connected: &[ReplicaId]) -> Vec<String> {
    let mut all = concentrations(after);
    let staying =
        after.members().iter().filter(|member| config.member_with(&member.keys.cosign).is_some());
    let staying_count = staying.count();
    if config.program().is_some()
        && config.layer2().is_empty()
        && staying_count < config.members().len()
    {
        all.push(
            "whoever held the old keys knows the programs' secret; afterwards, run `propose \
             renew --new-secret`"
                .to_owned(),
        );
    }
    for removed in
        config.members().iter().filter(|member| after.member_with(&member.keys.cosign).is_none())
    {
        let id = removed.id;

        let runs = id == config.me() || connected.contains(&id);
        if runs
            && after.committee() == config.committee()
            && !required_members(after.policy()).contains(&id)
        {
            all.push(format!(
                "{id} still runs, and its place is empty until the new member has joined"
            ));
        }
    }
    if config.committee().model() == FaultModel::Hybrid && staying_count < config.members().len() {
        all.push(
            "keep the leaving member's data until it has retired: if the next epoch stalls, \
             `quorate restore --keep-votes` needs its backup"
                .to_owned(),
        );
    }
    if required_members(after.policy()).len() == after.committee().quorum() {
        all.push(
            "until the exempt members have joined, one more fault stops the cluster".to_owned(),
        );
    }
    all
}

/// Names the operator's own addresses that may stall a new member, or hide a move. Warnings are
/// public, so they omit those addresses.
fn address_warnings(config: &Config, after: &Config) -> Vec<String> {
    let (mut all, before) = (Vec::new(), super::listed(config));
    let brings_member = after.members().iter().any(|member| config.predecessor(member).is_none());
    for (listed, member) in super::listed(after).iter().zip(after.members()) {
        let advice = if before.iter().all(|old| old.address != listed.address) {
            "if that entry is outdated, correct it and restart"
        } else if brings_member {
            "if it has moved, its operator must first run `propose renew --address`"
        } else {
            continue;
        };
        if member.address != listed.address {
            all.push(format!(
                "the proposal lists {} at {}, but this replica's [addresses] or [[members]] has \
                 another address; {advice}",
                listed.name, listed.address
            ));
        }
    }
    all
}

fn split_warnings(config: &Config, halves: &[Config]) -> Vec<String> {
    let mut all = Vec::new();
    for half in halves {
        all.extend(
            concentrations(half)
                .iter()
                .map(|text| format!("in {}, {text}", half.policy().group_or_root())),
        );
    }
    all.push(
        "afterwards, give clients the new policy: with an older one, a half that has its keys can \
         forge the other's responses"
            .to_owned(),
    );
    if config.committee().model() == FaultModel::Hybrid {
        all.push(
            "a half's only holder of the last writes may be faulty; if it stalls, give \
             `quorate restore --keep-votes` a backup of the other half"
                .to_owned(),
        );
    }
    all.extend(restart::split_warning(config, halves));
    all.extend(restart::hold_warning(config, halves));
    let by = halves.first().and_then(|half| half.file().groups.as_ref()?.by.as_ref());
    if by.is_some_and(|by| by.to_ascii_lowercase().starts_with("header:"))
        && !config.file().instance.read_routes.is_empty()
    {
        all.push(
            "requests to read routes will be refused without the tenant's header, and the log does \
             not show whether they have it".to_owned(),
        );
    }
    if config.program().is_some() {
        all.push(
            "both halves know the programs' secret; afterwards, run `propose renew \
             --new-secret` in each"
                .to_owned(),
        );
    }
    all
}

/// Names each organisation that has more members than may be faulty, unless it has them all.
fn concentrations(config: &Config) -> Vec<String> {
    let (mut counts, committee) = (BTreeMap::<_, usize>::new(), config.committee().site());
    config
        .members()
        .iter()
        .for_each(|it| *counts.entry((organisation(&it.name), &it.site)).or_default() += 1);
    let (f, n) = (committee.f(), committee.n());
    counts
        .into_iter()
        .filter(|(_, count)| (f + 1..n).contains(count))
        .map(|((name, _), count)| format!("{name} has {count} members, but only {f} may be faulty"))
        .collect()
}
