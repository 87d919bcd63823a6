//! Repeats the draw that a proposal names.

use crate::{
    config::{Config, ConfigError, MembershipConfig, epochs::refused},
    init::InitError,
    joint::roster::Roster,
    member::{Member, parse_members},
};
use quorate_groups::draw::Seed;
use std::path::Path;

/// Reads the file of a node that waits for its group.
pub fn read_candidate(path: &Path) -> Result<Member, InitError> {
    Ok(parse_members(&[Roster::read_replica(path)?.to_entry(0, "")])?.remove(0))
}

/// The seed of a checked proposal.
pub fn seed_of(successors: &[Config]) -> Option<&Seed> {
    successors.iter().find_map(|it| it.membership()?.draw.as_ref())
}

/// Whether a proposal places members without a draw, although this group has drawn before.
pub fn is_omitted(config: &Config, successors: &[Config]) -> bool {
    let places = successors.len() > 1 || newcomers(config, successors).next().is_some();
    let earlier = MembershipConfig::all(config.policies()).unwrap_or_default();
    places && seed_of(successors).is_none() && earlier.iter().any(|it| it.draw.is_some())
}

fn newcomers<'a>(config: &Config, successors: &'a [Config]) -> impl Iterator<Item = &'a Member> {
    successors.iter().flat_map(Config::members).filter(|it| config.predecessor(it).is_none())
}

pub(super) fn check(config: &Config, successors: &[Config]) -> Result<(), ConfigError> {
    let (Some(seed), group) = (seed_of(successors), config.policies().group()) else {
        return Ok(());
    };
    let keys = |config: &Config| Vec::from_iter(config.members().iter().map(|it| it.keys.cosign));
    if successors.len() > 1 {
        let is_drawn = successors.iter().map(keys).eq(seed.halves(keys(config), |it| *it));
        return is_drawn.then_some(()).ok_or_else(|| refused("its seed draws other halves"));
    }
    match newcomers(config, successors).find(|it| !seed.assigns(&it.keys.cosign, group)) {
        Some(Member { name, .. }) => Err(refused(format!(
            "its seed does not assign {name} to {group}; see `quorate groups assign`"
        ))),
        None => Ok(()),
    }
}
