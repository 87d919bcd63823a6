//! Finds the policy that the client verifies responses against.

use crate::{
    client::fetch_from,
    pins::{PinError, Pins, read_policy},
    tls::Authorities,
    transport::{Transport, TransportError},
    url::Endpoint,
};
use quorate_proof::{Policy, PolicyError};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};
use thiserror::Error;

/// A policy, with the reason for trusting it.
#[derive(Clone, Debug)]
pub struct Trusted {
    /// The policy.
    pub policy: Policy,
    /// The source of the policy.
    pub ground: Ground,
}

/// The source of a trusted policy.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Ground {
    /// The caller specified this file.
    Given(PathBuf),
    /// The policy was pinned for this host and port, in this file.
    Pinned(PathBuf),
}

/// Why no policy is available.
#[derive(Debug, Error)]
pub enum TrustError {
    /// A policy file or a pin cannot be used.
    #[error("{0}")]
    Pin(#[from] PinError),
    /// There is no file and no pin. A faulty gateway could serve keys of its own.
    #[error("no policy was given, and none is pinned for {0}")]
    Needed(Endpoint),
    /// The gateway does not serve its policy.
    #[error("{endpoint} does not serve its policy: {reason}")]
    Unserved {
        /// The gateway.
        endpoint: Endpoint,
        /// A description of the gateway's response.
        reason: String,
    },
    /// The gateway cannot be reached.
    #[error("{endpoint}: {source}")]
    Transport {
        /// The gateway.
        endpoint: Endpoint,
        /// The transport error.
        source: TransportError,
    },
    /// The gateway serves an invalid policy.
    #[error("{endpoint} serves an invalid policy: {source}")]
    Malformed {
        /// The gateway.
        endpoint: Endpoint,
        /// The parse error.
        source: PolicyError,
    },
}

impl TrustError {
    /// The stable error code, for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Pin(error) => error.code(),
            Self::Needed(_) => "policy-needed",
            Self::Unserved { .. } => "policy-unserved",
            Self::Transport { source, .. } => source.code(),
            Self::Malformed { source, .. } => source.code(),
        }
    }

    /// Whether the policy itself is at fault, as opposed to the attempt to get it.
    #[must_use]
    pub fn is_about_policy(&self) -> bool {
        match self {
            Self::Pin(error) => {
                matches!(error, PinError::NoText { .. } | PinError::Malformed { .. })
            }
            Self::Malformed { .. } => true,
            Self::Needed(_) | Self::Unserved { .. } | Self::Transport { .. } => false,
        }
    }
}

/// Finds the policy for an endpoint: `file` if that is given, or else the pin.
///
/// # Errors
/// [`TrustError`] if there is neither, or the policy cannot be read or parsed.
pub fn trusted_policy(
    file: Option<&Path>,
    pins: &Pins,
    endpoint: &Endpoint,
) -> Result<Trusted, TrustError> {
    if let Some(path) = file {
        let policy = read_policy(path)?;
        return Ok(Trusted { policy, ground: Ground::Given(path.to_owned()) });
    }
    let policy = pins.find(endpoint)?.ok_or_else(|| TrustError::Needed(endpoint.clone()))?;
    Ok(Trusted { policy, ground: Ground::Pinned(pins.path(endpoint)) })
}

/// Fetches the policy that a gateway serves. Nothing proves that it is the right one.
///
/// # Errors
/// [`TrustError`] if the policy cannot be fetched or parsed.
pub async fn served_policy(
    endpoint: &Endpoint,
    authorities: &Authorities,
) -> Result<Policy, TrustError> {
    let bytes_max = quorate_proof::policy::POLICY_BYTES_MOST;
    let transport = Transport::new(authorities, false, bytes_max);
    let path = "/.well-known/quorate/policy";
    let response = fetch_from(&transport, endpoint, path, Duration::from_secs(10).into())
        .await
        .map_err(|source| TrustError::Transport { endpoint: endpoint.clone(), source })?;
    let unserved = |reason| TrustError::Unserved { endpoint: endpoint.clone(), reason };
    if response.status != 200 {
        return Err(unserved(format!("status {}", response.status)));
    }
    let text = std::str::from_utf8(&response.body).map_err(|_| unserved("not text".to_owned()))?;
    Policy::parse(text)
        .map_err(|source| TrustError::Malformed { endpoint: endpoint.clone(), source })
}
