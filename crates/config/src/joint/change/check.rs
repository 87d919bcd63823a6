//! What every operator and every node checks before it approves a proposal.

use super::{has_secret, secret_hash, settings};
use crate::{
    config::{Config, ConfigError, MembershipConfig, epochs::refused},
    member::{Member, named_keys, parse_members},
};
use quorate_proof::{NextEpoch, epochs::CHAIN_BYTES_MAX};
use quorate_replica::{
    epochs::approval::{REQUEST_BYTES_MAX, is_quorum, required_members},
    epochs::departure::enough_stay,
};
use quorate_types::Wire;
use std::collections::BTreeSet;

/// More than a member's two approvals take, or its part of a certificate.
const BYTES_PER_MEMBER: usize = 512;
/// More than the rest of a certificate takes.
const CERTIFICATE_BYTES: usize = 4_096;

/// Checks a proposal against this member's files. Returns the configuration that it leads to.
pub fn check_next(config: &Config, next: &NextEpoch) -> Result<Config, ConfigError> {
    config.check_changeable()?;
    next.check(config.policy()).map_err(refused)?;
    let successor = &next.successors[0];
    let membership = MembershipConfig::of(successor)?;
    if let Some(difference) = settings::difference(config.local_file(), &membership.settings) {
        return Err(refused(difference));
    }
    let after = config.with_successor(successor)?;
    if !parse_members(&membership.previous)?
        .iter()
        .map(identity)
        .eq(config.members().iter().map(identity))
    {
        return Err(refused("it lists other current members"));
    }
    let is_other_secret = config.program().is_some() && membership.secret != secret_hash(config)?;
    if is_other_secret || has_secret(&after) != has_secret(config) {
        return Err(refused("it names another common secret"));
    }
    if !after.public_urls().starts_with(config.public_urls()) {
        return Err(refused("it drops or reorders this replica's public URLs"));
    }
    check_members(config, &after)?;
    check_size(config, &after, next).map(|()| after)
}

/// What a member cannot change without becoming another.
fn identity(member: &Member) -> impl PartialEq {
    (member.id, &member.name, &member.site, member.keys, member.share)
}

fn check_members(config: &Config, after: &Config) -> Result<(), ConfigError> {
    let (committee, required) = (config.committee(), required_members(after.policy()));
    if after.committee() != committee {
        return Err(refused("this release cannot change the number of members"));
    }
    let all = [&config.earlier_members()?, config.members()].concat();
    let used: BTreeSet<_> = named_keys(&all).map(|(_, key)| key).collect();

    for (old, new) in config.members().iter().zip(after.members()) {
        if identity(old) == identity(new) {
            continue;
        }

        let name = &new.name;
        if named_keys(std::slice::from_ref(new)).any(|(_, key)| used.contains(&key)) {
            return Err(refused(format!("{name} has a key that a member has, or once had")));
        }
    }
    // Otherwise no correct member of the next epoch is sure to hold the end state.
    if !enough_stay(config.policy(), after.policy()) {
        return Err(refused("too few members stay; replace fewer at once"));
    }
    if !is_quorum(after.policy(), required) {
        return Err(refused("the members that are not exempt must form a quorum"));
    }
    Ok(())
}

fn check_size(config: &Config, after: &Config, next: &NextEpoch) -> Result<(), ConfigError> {
    let bytes = next.to_wire().len() + BYTES_PER_MEMBER * after.members().len();
    let bytes_max = config.file().limits.body_bytes_max.min(REQUEST_BYTES_MAX);
    if bytes > bytes_max {
        return Err(refused(format!("its request needs {bytes} bytes, but may have {bytes_max}")));
    }
    let in_base64 = (bytes + CERTIFICATE_BYTES) / 3 * 4;
    if config.policies().text().len() + in_base64 > CHAIN_BYTES_MAX {
        return Err(refused("the policy chain would exceed 16 MiB"));
    }
    Ok(())
}
