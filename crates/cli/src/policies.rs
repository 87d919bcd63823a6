//! Follows changes of members, from a trusted policy.

use crate::{
    Failure,
    trust::{pin_failure, trust_failure},
};
use quorate_client::{Authorities, Call, Endpoint, Ground, TrustError, Trusted, plain_with};
use quorate_proof::{PolicyChain, PolicyChainError, Strict};
use std::{path::Path, time::Duration};

const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

impl From<PolicyChainError> for Failure {
    fn from(error: PolicyChainError) -> Self {
        Self::not_verified(error.code(), error)
    }
}

pub(crate) fn read(path: &Path) -> Result<PolicyChain, Failure> {
    quorate_client::read_chain(path).map_err(pin_failure)
}

/// Returns all that the source of a trusted policy holds.
pub(crate) fn trusted(trusted: &Trusted) -> Result<PolicyChain, Failure> {
    match &trusted.ground {
        // A pipe cannot be read twice.
        Ground::Given(path) if path.is_file() => read(path),
        _ => Ok(PolicyChain::of(trusted.policy.clone())?),
    }
}

/// Fetches a gateway's chain, which nothing vouches for yet. An earlier release serves none.
pub(crate) async fn served(
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<Option<PolicyChain>, Failure> {
    let call = Call::get("/.well-known/quorate/policies", "?");
    let response = plain_with(authorities, endpoint, call, FETCH_TIMEOUT).await;
    let endpoint = endpoint.clone();
    let error = match response {
        Ok(it) if it.status == 200 => {
            return Ok(Some(PolicyChain::parse(&String::from_utf8_lossy(&it.body), &Strict)?));
        }
        Ok(it) if it.status == 404 => return Ok(None),
        Ok(it) => TrustError::Unserved { endpoint, reason: format!("status {}", it.status) },
        Err(source) => TrustError::Transport { endpoint, source },
    };
    Err(trust_failure(error))
}

/// Extends a trusted chain with what a gateway can prove.
pub(crate) async fn follow(
    chain: &mut PolicyChain,
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<(), Failure> {
    let served = served(endpoint, authorities).await?.ok_or_else(|| {
        Failure::failed("policy-unserved", format!("{endpoint} serves no policy chain"))
            .hint("name the gateway of a replica that runs this release")
    })?;
    Ok(chain.merge(&served)?)
}
