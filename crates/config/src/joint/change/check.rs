//! What every operator and every node checks before it approves a proposal.

use super::{has_secret, secret_hash, settings};
use crate::{
    config::{Config, ConfigError, ConfigFile, MembershipConfig, epochs::refused, public_urls},
    member::{Member, named_keys, parse_members},
};
use quorate_proof::{
    EpochKind, NextEpoch,
    epochs::{CHAIN_BYTES_MAX, Successor},
};
use quorate_replica::epochs::{
    approval::{REQUEST_BYTES_MAX, is_quorum, required_members},
    departure::enough_stay,
};
use quorate_types::{Tally, Wire};
use std::collections::BTreeSet;

/// More than a member's two approvals take, or its part of a certificate.
const BYTES_PER_MEMBER: usize = 512;
/// More than the rest of a certificate takes.
const CERTIFICATE_BYTES: usize = 4_096;

/// Checks a proposal against this member's files. Returns each successor's configuration.
pub fn check_next(config: &Config, next: &NextEpoch) -> Result<Vec<Config>, ConfigError> {
    next.check(config.policy()).map_err(refused)?;
    let all: Vec<_> = next
        .successors
        .iter()
        .map(|it| check_successor(config, next.kind, it))
        .collect::<Result<_, _>>()?;
    if next.kind == EpochKind::Split {
        super::split::check(config, &all)?;
    }
    super::draw::check(config, &all)?;
    for after in &all {
        check_members(config, after)?;
        super::sequencers::check(config, after)?;
        super::lost::check(config, after)?;
        super::aggregate::check(config, after)?;
        super::outbox::check(config, after)?;
    }
    check_size(config, all.iter().map(|it| it.members().len()).sum(), next).map(|()| all)
}

fn check_successor(
    config: &Config,
    kind: EpochKind,
    successor: &Successor,
) -> Result<Config, ConfigError> {
    let membership = MembershipConfig::of(successor)?;
    if kind == EpochKind::Next
        && membership.group.as_ref() != config.membership().and_then(|it| it.group.as_ref())
    {
        return Err(refused("only a split changes the group"));
    }
    if kind == EpochKind::Recover || membership.recovers.is_some() {
        return Err(refused("a running cluster needs no recovery"));
    }
    if membership.restarts && (kind != EpochKind::Split || !config.layer2().is_empty()) {
        return Err(refused("only a split without layer 2 restarts the program"));
    }
    if let Some(difference) = settings::difference(config.local_file(), &membership.settings) {
        return Err(refused(difference));
    }
    if !membership.members.is_sorted_by_key(|it| it.id) {
        return Err(refused("its members are not in order"));
    }
    let after = config.with_successor(successor)?;
    if !parse_members(&membership.previous)?
        .iter()
        .map(|it| (identity(it), it.aggregate))
        .eq(config.members().iter().map(|it| (identity(it), it.aggregate)))
    {
        return Err(refused("it lists other current members"));
    }
    if has_secret(&after) != has_secret(config) {
        return Err(refused("its members must have shares exactly if the current ones do"));
    }
    if config.program().is_some() && membership.secret != secret_hash(config)? {
        check_new_secret(config)?;
        let is_new = membership.secret.as_ref().is_some_and(|it| !config.secrets().contains(it));
        if !is_new || after.policy().witnesses() != config.policy().witnesses() {
            return Err(refused(
                "another common secret must be new, and the members must stay the same",
            ));
        }
    }
    // Replays take the first epoch's URLs from this list.
    let first = ConfigFile { members: membership.previous, ..config.local_file().clone() };
    if config.membership().is_none() && public_urls::resolve(&first)? != config.public_urls() {
        return Err(refused("it lists other gateways for the current members"));
    }
    super::urls::check(config, &after)?;
    if after.policy().group().is_some() && after.public_urls() != config.public_urls() {
        return Err(refused("groups must keep their public URLs"));
    }
    // An empty list would stand for the gateways, which would then count in old entries too.
    let omits_urls = membership.public_urls.is_empty() && !after.public_urls().is_empty();
    if omits_urls || !after.public_urls().starts_with(config.public_urls()) {
        return Err(refused("it drops or reorders this replica's public URLs"));
    }
    Ok(after)
}

pub(super) fn check_new_secret(config: &Config) -> Result<(), ConfigError> {
    if config.program().is_none() || !has_secret(config) || !config.layer2().is_empty() {
        return Err(refused(
            "only a program with a common secret and without layer 2 can get a new one",
        ));
    }
    match config.membership() {
        Some(_) => Ok(()),
        None => {
            Err(refused("the first change must keep the common secret; run `propose renew` first"))
        }
    }
}

/// Says why the next members make no valid configuration.
pub(super) fn explain(error: ConfigError) -> ConfigError {
    match error {
        ConfigError::Referenced { code: "outbox-unsupported", .. } => error,
        ConfigError::Quorum(error) => {
            refused(format!("the next members are no valid cluster: {error}"))
        }
        error => refused(format!("with the next members, {error}")),
    }
}

/// What a member cannot change without becoming another.
fn identity(member: &Member) -> impl PartialEq {
    (&member.name, &member.site, member.keys, member.share, member.renews)
}

fn check_members(config: &Config, after: &Config) -> Result<(), ConfigError> {
    let (committee, required) = (config.committee(), required_members(after.policy()));
    if after.members().iter().filter(|it| config.predecessor(it).is_none()).count() > committee.n()
    {
        return Err(refused(format!("at most {} members can join at once", committee.n())));
    }
    let all = [&config.earlier_members()?, config.members()].concat();
    // Only the first policies count, or a captured group could list a key to veto this change.
    let tree = config.pinned_chain();
    let of_groups =
        tree.root().parts().iter().flat_map(|part| part.witnesses().iter().chain(part.logs()));
    let used: BTreeSet<_> =
        named_keys(&all).map(|(_, key)| key).chain(of_groups.map(|it| it.key)).collect();

    let mut continued = BTreeSet::new();
    let identity_of =
        |config: &Config, it: &Member| config.counter_identities().get(it.id.position()).copied();
    for new in after.members() {
        let old = config.predecessor(new);
        if old.map_or(new.renews.is_some(), |old| old.name != new.name || !continued.insert(old.id))
        {
            return Err(refused(format!("{} claims the place of another member", new.name)));
        }
        if old
            .and_then(|old| identity_of(config, old))
            .is_some_and(|it| Some(it) != identity_of(after, new))
        {
            return Err(refused(format!("it changes the counter identity of {}", new.name)));
        }
        if old.is_some_and(|old| identity(old) == identity(new)) {
            continue;
        }
        if old.is_some() && !required.contains(&new.id) {
            return Err(refused("a member that rotates its keys cannot be exempt"));
        }

        let name = &new.name;
        if named_keys(std::slice::from_ref(new)).any(|(_, key)| used.contains(&key)) {
            return Err(refused(format!("{name} has a key that a member has, or once had")));
        }
    }
    // Otherwise no correct member of the next epoch is sure to hold the end state.
    if !enough_stay(config.policy(), after.policy()) {
        return Err(refused(
            "too few members stay to be sure that a correct one holds the state; remove or \
             replace fewer at once",
        ));
    }
    let (next, ready) = (after.committee(), Tally::of(after.committee(), required.iter().copied()));
    if next.sites().filter(|it| !ready.has_site_quorum(*it)).count() > 1 {
        return Err(refused(
            "at most f members of each site can be exempt, besides one whole site",
        ));
    }
    if !is_quorum(after.policy(), required) {
        return Err(refused("the members that are not exempt must form a quorum"));
    }
    Ok(())
}

fn check_size(config: &Config, members: usize, next: &NextEpoch) -> Result<(), ConfigError> {
    let bytes = next.to_wire().len() + BYTES_PER_MEMBER * members;
    let bytes_max = config.file().limits.body_bytes_max.min(REQUEST_BYTES_MAX);
    // The ordering group gets the proof in base64, with the ended policy.
    let posted = config
        .ordering_policy()
        .map(|_| (bytes + CERTIFICATE_BYTES + config.policy().text().len()) / 3 * 4);
    if let Some(bytes) = posted.or(Some(bytes)).filter(|it| *it > bytes_max) {
        return Err(refused(format!("its request needs {bytes} bytes, but may have {bytes_max}")));
    }
    let in_base64 = (bytes + CERTIFICATE_BYTES) / 3 * 4;
    if config.policies().text().len() + in_base64 > CHAIN_BYTES_MAX {
        return Err(refused("the policy chain would exceed 16 MiB"));
    }
    Ok(())
}
