//! Reaches the gateways of a chain's other groups.

use crate::error::RunError;
use quorate_client::{Authorities, Call, Client, Endpoint, Options};
use quorate_config::{Config, GroupsTable};
use quorate_gateway::CLIENT_HOST;
use quorate_groups::Rounds;
use quorate_proof::{Policy, PublicUrl, Tolerance};
use quorate_service::Service;
use std::sync::{Arc, Mutex};

pub(crate) mod followed;
pub(crate) mod sibling;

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

/// Names the gateway as the host, because its front end may select by that. A gateway would refuse
/// an address that is no public URL.
pub(crate) fn addressed(call: &Call, gateway: &Endpoint, public_urls: &[PublicUrl]) -> Call {
    let mut call = call.clone();
    if public_urls.iter().any(|url| url.is_host(gateway.authority()))
        && let Some((name, _)) = call.fields.iter_mut().find(|(name, _)| name == "host")
    {
        *name = CLIENT_HOST.to_owned();
        call.fields.push(("host".to_owned(), gateway.authority().to_owned()));
    }
    call
}

/// Returns the rules for other groups' requests, if this replica belongs to the ordering group.
pub(crate) fn rounds(config: &Config) -> Result<Option<Mutex<Rounds>>, RunError> {
    let Some(policy) = config.policy().ordering_part() else { return Ok(None) };
    let mut rounds =
        Rounds::of(policy).map_err(|error| RunError::new("config-groups", error.to_string()))?;
    config.policies().later().for_each(|(first, policy)| rounds.on_epoch(first, policy.text()));
    Ok(Some(rounds.into()))
}
