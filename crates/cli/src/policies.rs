//! Follows changes of members, from a trusted policy.

mod follow;

pub(crate) use follow::follow;

use crate::{
    Console, Failure, http,
    trust::{pin_failure, trust_failure},
};
use quorate_client::{
    Authorities, Call, Client, Endpoint, Ground, Options, PinError, Pins, TrustError, Trusted,
    plain_with,
};
#[cfg(target_os = "linux")]
use quorate_config::Config;
#[cfg(target_os = "linux")]
use quorate_ledger::FileDisk;
use quorate_proof::{
    MembershipLine, Policy, PolicyChain, PolicyChainError, PolicyTree, ReceivedResponse, Strict,
};
use quorate_types::Epoch;
use std::{path::Path, time::Duration};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

impl From<PolicyChainError> for Failure {
    fn from(error: PolicyChainError) -> Self {
        Self::not_verified(error.code(), error)
    }
}

pub(crate) fn read(path: &Path) -> Result<PolicyTree, Failure> {
    quorate_client::read_chain(path).map_err(pin_failure)
}

/// Returns all that the source of a trusted policy holds.
pub(crate) fn trusted(trusted: &Trusted) -> Result<PolicyTree, Failure> {
    match &trusted.ground {
        // A pipe cannot be read twice.
        Ground::Given(path) if path.is_file() => read(path),
        Ground::Pinned(path) if Policy::parse(trusted.policy.text()).is_err() => read(path),
        _ => Ok(PolicyTree::of(trusted.policy.clone())?),
    }
}

/// Returns a client. Under `ring` it gets the earlier epochs in the policy's file too, because a
/// group's replacement may begin in one of them.
pub(crate) fn client(
    policy: &Policy,
    file: Option<&Path>,
    endpoints: &[Endpoint],
    options: Options,
) -> Result<Client, Failure> {
    let client = Client::new(policy.clone().into(), endpoints.to_vec(), options);
    if let Some(file) = file
        && file.is_file()
        && policy.ordering_part().is_some()
    {
        return Ok(client.with_policies(read(file)?.into()));
    }
    Ok(client)
}

/// Fetches a gateway's chain, which nothing vouches for yet.
pub(crate) async fn served(
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<PolicyTree, Failure> {
    let call = Call::get("/.well-known/quorate/policies", "?");
    let response = plain_with(authorities, endpoint, call, FETCH_TIMEOUT).await;
    let endpoint = endpoint.clone();
    let error = match response {
        Ok(it) if it.status == 200 => {
            return Ok(PolicyTree::parse(&String::from_utf8_lossy(&it.body), &Strict)?);
        }
        Ok(it) => TrustError::Unserved { endpoint, reason: format!("status {}", it.status) },
        Err(source) => TrustError::Transport { endpoint, source },
    };
    Err(trust_failure(error))
}

/// Fetches an entry's proof, which a gateway gives under a head of its current epoch.
pub(crate) async fn fetch_proof(
    endpoint: &Endpoint,
    authorities: &Authorities,
    index: u64,
) -> Result<String, Failure> {
    let response =
        http::get(authorities, endpoint, &format!("/.well-known/quorate/proof/{index}")).await?;
    match response.status {
        200 => Ok(String::from_utf8_lossy(&response.body).into_owned()),
        _ => Err(http::unexpected(endpoint, &response)),
    }
}

/// Moves a configuration past the splits that a backup can prove, into its member's half.
#[cfg(target_os = "linux")]
pub(crate) fn with_backup(config: Config, backup: &Path) -> Result<Config, Failure> {
    let mut chain = PolicyChain::clone(config.policies());
    quorate_audit::files::add_stored_policies(
        &mut chain,
        &FileDisk::open(backup.join("log")).map_err(|it| Failure::failed(it.code(), it))?,
    )?;
    if chain.group() == config.policies().group() {
        return Ok(config);
    }
    config.with_chain(chain).map_err(|it| Failure::usage(it.code(), it))
}

/// Explains why an entry of this epoch may not verify, if a recovery has ended the epoch.
pub(crate) fn recovery_hint(chain: &PolicyChain, epoch: Epoch) -> Option<String> {
    let first = chain.end_of(epoch).filter(|it| it.is_recovery())?.certificate.head.size - 1;
    Some(format!("a recovery has discarded the entries of epoch {epoch} from entry {first} on"))
}

pub(crate) fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    response.fields.iter().find(|it| it.0.eq_ignore_ascii_case(name)).map(|it| it.1.trim())
}

/// Moves the gateways' pins to the newest policy, so that removed keys stop counting for them.
pub(crate) fn advance_pins(tree: &PolicyTree, endpoints: &[Endpoint], console: &Console) {
    let (true, Ok(pins), Ok(current)) = (tree.has_changes(), Pins::of_user(), tree.current())
    else {
        return;
    };
    let is_known = |part: &Policy| {
        let epoch = MembershipLine::epoch_of(part).ok();
        tree.for_origin(part.origin_text()).and_then(|it| it.at(epoch?)) == Some(part)
    };
    let is_earlier = |pinned: Policy| {
        pinned != current
            && tree.chains().iter().all(|chain| {
                pinned.parts().iter().any(|it| chain.group().is_within(it.group_or_root()))
            })
            && pinned.parts().iter().all(is_known)
    };
    for endpoint in endpoints {
        // A development cluster removes its own pin when it ends.
        let is_permanent = pins.path(endpoint).extension().is_some_and(|it| it == "policy");
        if is_permanent
            && pins.find(endpoint).is_ok_and(|it| it.is_some_and(is_earlier))
            && let Err(error) = advance_pin(&pins, endpoint, tree)
        {
            console.warning(error.code(), &error.to_string());
        }
    }
}

/// A client's chain may begin with policies that only the pin's own chain can store.
fn advance_pin(pins: &Pins, endpoint: &Endpoint, tree: &PolicyTree) -> Result<(), PinError> {
    let mut pinned = quorate_client::read_chain(&pins.path(endpoint))?;
    let is_merged = pinned.has_changes() && pinned.merge(tree).is_ok();
    pins.replace_with_chain(endpoint, if is_merged { &pinned } else { tree })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_an_updated_chain_follows_a_replacement_from_an_earlier_epoch() {
        let vectors =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/proof/testdata/epochs");
        let (file, replaced) = (vectors.join("lost-rival.txt"), vectors.join("lost-replaced.txt"));
        let (policy, replaced) =
            (read(&file).unwrap().current().unwrap(), read(&replaced).unwrap());
        for (file, follows) in [(Some(file.as_path()), true), (None, false)] {
            let client = client(&policy, file, &[], Options::default()).unwrap();
            client.follow_policies(replaced.chains()[0].group(), &replaced.text());
            let current = client.policies().unwrap().current().unwrap();
            assert_eq!(current == replaced.current().unwrap(), follows);
        }
    }
}
