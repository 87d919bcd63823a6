//! The errors of receipt verification.

use super::members::MembersError;
use crate::verify::VerifyError;
use thiserror::Error;

/// Why a receipt is invalid. Verification stops at the first problem.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
pub enum ReceiptError {
    /// The policy names no sequencer, so no receipt can be valid.
    #[error("the policy names no sequencer: this chain has no layer 2")]
    NoLayer,
    /// The policy's layer 2 lines are invalid.
    #[error("{0}")]
    Members(#[from] MembersError),
    /// The named part of the receipt is malformed or not canonical.
    #[error("the receipt is malformed: {0}")]
    Malformed(&'static str),
    /// The receipt names a signer that is not in the policy, or names the same signer twice.
    #[error("{0} is not a sequencer in the policy, or signed twice")]
    Stranger(String),
    /// This signer's signature is invalid.
    #[error("the signature of {0} is invalid")]
    Signature(String),
    /// The receipt is for a different exchange.
    #[error("the receipt is for a different request or response")]
    Other,
    /// The quorum did not execute the batch, or the position is not in the batch.
    #[error("the quorum did not execute this position in that batch")]
    NotExecuted,
    /// The request, the response or the replicas' proof is invalid.
    #[error("{0}")]
    Verify(#[from] VerifyError),
}

impl ReceiptError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::NoLayer => "receipt-no-layer",
            Self::Members(error) => error.code(),
            Self::Malformed(_) => "receipt-malformed",
            Self::Stranger(_) => "receipt-stranger",
            Self::Signature(_) => "receipt-signature",
            Self::Other => "receipt-other",
            Self::NotExecuted => "receipt-not-executed",
            Self::Verify(error) => error.code(),
        }
    }
}
