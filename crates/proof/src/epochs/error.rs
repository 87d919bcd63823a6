//! Why a policy chain is refused.

use crate::{PolicyError, VerifyError};
use quorate_types::Epoch;

/// Why a policy chain cannot be read or extended.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum PolicyChainError {
    /// The text exceeds [`super::CHAIN_BYTES_MAX`].
    #[error("the policy chain has more than 16 MiB")]
    TooLong,
    /// A line is missing or malformed.
    #[error(
        "line {number} of the policy chain must be `{expected}`; an editor must not \
         wrap, indent or pad its lines"
    )]
    Line {
        /// The line's number, from 1.
        number: usize,
        /// Its form.
        expected: &'static str,
    },
    /// A policy is invalid.
    #[error(transparent)]
    Policy(#[from] PolicyError),
    /// A policy's membership line is repeated, malformed, or of a later release.
    #[error("the policy's line `# quorate-membership` is malformed, or from a later release")]
    Membership,
    /// A successor does not fit the policy before it.
    #[error("the end of epoch {epoch} is invalid: {reason}")]
    Link {
        /// The epoch that would end.
        epoch: Epoch,
        /// What does not fit.
        reason: &'static str,
    },
    /// No quorum has certified the end of an epoch.
    #[error("the end of epoch {epoch} is not certified: {source}")]
    Certificate {
        /// The epoch that would end.
        epoch: Epoch,
        /// What is wrong with the certificate.
        source: VerifyError,
    },
    /// Two chains have no policy in common.
    #[error("the policy chain does not contain the trusted policy")]
    Unrelated,
    /// Quorums have certified two different ends of one epoch.
    #[error("epoch {0} has two different certified ends: more than f of its keys are compromised")]
    Fork(Epoch),
}

impl PolicyChainError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::TooLong => "policy-too-long",
            Self::Line { .. } | Self::Membership => "policy-chain-malformed",
            Self::Policy(error) => error.code(),
            Self::Link { .. } | Self::Certificate { .. } => "policy-chain-invalid",
            Self::Unrelated => "policy-changed",
            Self::Fork(_) => "policy-fork",
        }
    }
}
