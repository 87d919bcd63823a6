//! Reaches the gateways of a chain's other groups.

use crate::error::RunError;
use quorate_client::{Authorities, Client, Endpoint, Options, Url};
use quorate_config::{Config, GroupsTable};
use quorate_groups::Rounds;
use quorate_proof::{GroupId, Policy, Tolerance};
use std::sync::Arc;

/// Returns a client for other groups' gateways.
pub(crate) fn client(
    config: &Config,
    table: &GroupsTable,
    policy: &Policy,
) -> Result<Client, RunError> {
    let path = table.cacert.as_ref().map(|it| config.folder().join(it));
    let authorities = path.as_ref().map_or_else(Authorities::of_system, Authorities::of_file);
    if path.is_some() {
        authorities
            .check()
            .map_err(|error| RunError::new("tls-authorities", format!("groups.cacert: {error}")))?;
    }
    let tolerance =
        table.incidental.iter().fold(Tolerance::default(), |all, it| all.with_incidental(it));
    let client = Client::new(
        Arc::new(policy.clone()),
        Vec::new(),
        Options { authorities, ..Options::default() },
    );
    Ok(client.tolerating(tolerance))
}

/// Returns a group's gateways, the preferred one first.
pub(crate) fn endpoints(table: &GroupsTable, group: GroupId) -> Result<Vec<Endpoint>, RunError> {
    let urls = table.gateways.get(&group.to_string()).into_iter().flatten();
    urls.map(|url| {
        Url::parse(url).map(|it| it.endpoint).map_err(|error| {
            RunError::new("config-value", format!("groups.gateways: {url}: {error}"))
        })
    })
    .collect()
}

/// Returns the rules for other groups' requests, if this replica belongs to the ordering group.
pub(crate) fn rounds(config: &Config) -> Result<Option<Rounds>, RunError> {
    let rounds =
        (config.policy().group() == Some(GroupId::ORDER)).then(|| Rounds::of(config.policy()));
    rounds.transpose().map_err(|error| RunError::new("config-groups", error.to_string()))
}
