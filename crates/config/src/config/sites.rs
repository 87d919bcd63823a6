//! Checks the members' sites, and the delays that imitate a wide-area network.

use super::{ConfigError, ConfigFile, bounds::check_range, invalid};
use crate::member::Member;
use quorate_proof::ChainRules;
use quorate_protocol::EngineKind;
use quorate_types::Committee;

/// The maximum of `wan_delay_ms`.
pub const WAN_DELAY_MS_MAX: u64 = 1_000;

/// Returns the names of the members' sites, in order.
pub(super) fn names(members: &[Member]) -> Vec<String> {
    let sites = members.chunk_by(|one, other| one.site == other.site);
    sites.filter_map(|site| site.first()?.site.clone()).collect()
}

/// Divides the committee into the members' sites.
pub(super) fn divide(
    committee: Committee,
    file: &ConfigFile,
    members: &[Member],
    engine: EngineKind,
) -> Result<Committee, ConfigError> {
    check_delay(file)?;
    let refuse = |reason: String| Err(ConfigError::Sites(reason));
    match members.iter().find(|it| it.site.is_some() != engine.has_sites()) {
        Some(Member { name, site: Some(_), .. }) => {
            return refuse(format!("{name} names a site, but only the engine steward has sites"));
        }
        Some(Member { name, .. }) => {
            return refuse(format!("{name} has no `site`, which the engine steward needs"));
        }
        None if !engine.has_sites() => return Ok(committee),
        None => {}
    }
    if !file.layer2.is_empty() {
        return refuse("the engine steward has no layer 2".to_owned());
    }
    if file.rules == ChainRules::V1.number() {
        return refuse("the engine steward needs `rules` of 2".to_owned());
    }
    let names = names(members);
    if let Some((_, name)) = names.iter().enumerate().find(|(at, it)| names[..*at].contains(it)) {
        return refuse(format!("the members of site {name} must have consecutive ids"));
    }
    let size = |name: &String| members.iter().filter(|it| it.site.as_ref() == Some(name)).count();
    match committee.with_sites(u16::try_from(names.len()).unwrap_or(0)) {
        Ok(sites) if names.iter().all(|name| size(name) == sites.site().n()) => Ok(sites),
        _ => {
            let sizes: Vec<_> = names.iter().map(|it| format!("{it} has {}", size(it))).collect();
            refuse(format!(
                "there must be at least 3 sites of equal size, with at least 4 replicas each, but \
                 site {}",
                sizes.join(", ")
            ))
        }
    }
}

fn check_delay(file: &ConfigFile) -> Result<(), ConfigError> {
    if let Some(peer) = file.wan_peers.iter().find(|it| usize::from(**it) >= file.members.len()) {
        return Err(invalid("wan_peers", peer.to_string(), "expected the id of a member"));
    }
    match file.wan_delay_ms {
        Some(ms) if !file.development => {
            Err(invalid("wan_delay_ms", ms.to_string(), "requires `development`"))
        }
        ms => check_range("wan_delay_ms", ms.unwrap_or(0), 0..=WAN_DELAY_MS_MAX),
    }
}
