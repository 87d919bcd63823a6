//! Reads the committee and its sites from a status, and describes them.

use crate::Failure;
use quorate_gateway::{SiteStatus, Status};
use quorate_proof::Trust;
use quorate_types::Committee;

/// Returns the committee, unless this build does not know its kind.
pub(crate) fn committee(status: &Status) -> Option<Committee> {
    let model = Trust::from_name(&status.fault_model)?.fault_model();
    let committee = Committee::new(status.replicas, model).ok()?;
    match u16::try_from(status.sites.len()).ok()? {
        0 => Some(committee),
        sites => committee.with_sites(sites).ok(),
    }
}

/// Describes a quorum, as `3 replicas` or `3 replicas in each of 2 sites`.
pub(crate) fn quorum_text(committee: Committee) -> String {
    match (committee.site().quorum(), committee.site_majority()) {
        (replicas, 1) => format!("{replicas} replicas"),
        (replicas, sites) => format!("{replicas} replicas in each of {sites} sites"),
    }
}

/// Returns the name of a replica's site.
pub(crate) fn site_of(sites: &[SiteStatus], replica: u16) -> Option<&str> {
    sites.iter().find(|it| it.replicas.contains(&replica)).map(|it| it.name.as_str())
}

/// Describes a view, as `4 (primary r4)` or `4 (primary r4, site b leads)`.
pub(crate) fn view_text(view: u64, primary: u16, sites: &[SiteStatus]) -> String {
    let site = site_of(sites, primary).map_or(String::new(), |it| format!(", site {it} leads"));
    format!("{view} (primary r{primary}{site})")
}

/// Describes a replica's links to the other sites.
pub(crate) fn links_text(sites: &[SiteStatus]) -> Option<String> {
    let describe = |site: &SiteStatus| {
        let state = match (site.silent_ms, site.representatives) {
            (Some(ms), _) => format!("SILENT for {} s", ms / 1000),
            (None, pair) => pair.map(|[own, other]| format!("through r{own}-r{other}"))?,
        };
        let entries = site.entries.map_or(String::new(), |it| format!(", signed {it} entries"));
        Some(format!("{} {state}{entries}", site.name))
    };
    let all: Vec<_> = sites.iter().filter_map(describe).collect();
    (!all.is_empty()).then(|| all.join("; "))
}

/// The failure for a name that is not among `known`.
pub(crate) fn unknown(name: &str, known: &[&str]) -> Failure {
    let known = match known {
        [] => "only the engine steward has sites".to_owned(),
        _ => format!("the sites are {}", known.join(", ")),
    };
    Failure::usage("site-unknown", format!("there is no site {name:?}: {known}"))
}
