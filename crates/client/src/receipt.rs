//! The results of a request on a chain with layer 2: a quorum's proof, or a sequencer's promise.

use crate::{
    answer::{Answer, SendError, covered, header, proven},
    client::Call,
    url::Endpoint,
};
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Strict, Verdict,
    receipt::{FinalVerdict, ReceiptError, SoftVerdict, final_receipt, verify_final, verify_soft},
};
use quorate_types::{Proven, Response, UnixMillis};
use std::time::Duration;
use thiserror::Error;

/// The error code of a sequencer that is not the leader.
pub const NOT_LEADING: &str = "layer2-not-leading";

/// The error code for a final receipt that did not arrive.
pub const NOT_FINAL: &str = "layer2-not-final";

/// Who has signed a response.
#[derive(Clone, Debug)]
pub enum Assurance {
    /// A quorum signed this exchange. On a chain with layer 2, a replica's gateway answers 202 with
    /// such a proof. It shows only that the request was forced, and `Location` has its response.
    Proof(Verdict),
    /// A quorum signed a batch that contains this exchange.
    Final(FinalVerdict),
    /// Only sequencers signed it. This is a promise, and it can become void.
    Soft(Box<SoftVerdict>),
}

impl Assurance {
    /// Verifies the final receipt of a sequencer's response, or else its soft receipt.
    ///
    /// # Errors
    /// [`ReceiptError`] for the first problem found. An invalid final receipt is an error even if
    /// the soft receipt is valid.
    pub fn of_receipt(
        policy: &Policy,
        sent: &SentRequest,
        response: &ReceivedResponse,
    ) -> Result<Self, ReceiptError> {
        Ok(match final_receipt(response)? {
            Some(it) => Self::Final(verify_final(policy, &Strict, (sent, response), &it)?),
            None => Self::Soft(Box::new(verify_soft(policy, &Strict, sent, response)?)),
        })
    }

    /// Returns the quorum's verdict, or `None` for a promise.
    #[must_use]
    pub fn verdict(&self) -> Option<&Verdict> {
        match self {
            Self::Proof(verdict) | Self::Final(FinalVerdict { verdict, .. }) => Some(verdict),
            Self::Soft(_) => None,
        }
    }

    /// Returns the time that the quorum agreed on, or that the sequencer signed.
    #[must_use]
    pub fn time(&self) -> UnixMillis {
        match self {
            Self::Proof(verdict) | Self::Final(FinalVerdict { verdict, .. }) => verdict.facts.time,
            Self::Soft(soft) => soft.receipt.time,
        }
    }
}

/// A response with a valid proof or receipt. Unlike an [`Answer`], it may be only a promise.
#[derive(Clone, Debug)]
pub struct LayeredAnswer {
    /// Who signed the response.
    pub assurance: Assurance,
    /// The request as the proof or receipt covers it.
    pub sent: SentRequest,
    /// The response as it was received.
    pub response: ReceivedResponse,
    /// The sequencer or gateway that responded.
    pub endpoint: Endpoint,
    /// The time from the first attempt to the verdict, including retries.
    pub elapsed: Duration,
    /// The failed attempts before this one.
    pub passed_over: Vec<(Endpoint, LayeredError)>,
}

impl LayeredAnswer {
    /// Returns the parts of the response that are signed. Returns `None` only for an unverified
    /// response, which a [`Client`](crate::Client) never returns.
    #[must_use]
    pub fn covered(&self) -> Option<Response> {
        covered(&self.response)
    }

    /// Like [`Answer::proven`]. Returns `None` for a sequencer's response, which has a receipt.
    #[must_use]
    pub fn proven(&self) -> Option<Proven> {
        let Assurance::Proof(verdict) = &self.assurance else { return None };
        proven(&self.response, verdict)
    }
}

impl From<Answer> for LayeredAnswer {
    fn from(answer: Answer) -> Self {
        let Answer { verdict, sent, response, endpoint, elapsed, passed_over } = answer;
        let passed_over = passed_over.into_iter().map(|(at, error)| (at, error.into())).collect();
        Self {
            assurance: Assurance::Proof(verdict),
            sent,
            response,
            endpoint,
            elapsed,
            passed_over,
        }
    }
}

/// Why a request got neither a proof nor an acceptable receipt.
#[derive(Clone, Debug, Error)]
pub enum LayeredError {
    /// An error that a chain without layer 2 can have too.
    #[error("{0}")]
    Send(#[from] SendError),
    /// A sequencer responded, but its receipt is not acceptable.
    #[error("{}", .0.reason)]
    Receipt(Box<RejectedReceipt>),
}

/// A sequencer's response without an acceptable receipt.
#[derive(Clone, Debug)]
pub struct RejectedReceipt {
    /// What is wrong with the receipt.
    pub reason: Rejection,
    /// The request as it was sent.
    pub sent: SentRequest,
    /// The response as it was received.
    pub response: ReceivedResponse,
}

/// Why a receipt is not acceptable.
#[derive(Clone, Debug, Error)]
pub enum Rejection {
    /// The receipt is invalid, or is for another exchange.
    #[error("{0}")]
    Invalid(#[from] ReceiptError),
    /// The request asked for a final receipt, and the response has only a soft one.
    #[error("the response has only a soft receipt, but the request asked for a final one")]
    OnlySoft,
}

impl LayeredError {
    /// The error code, for `quorate explain`. For a refusal, it is the server's code.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Send(error) => error.code(),
            Self::Receipt(rejected) => match &rejected.reason {
                Rejection::Invalid(error) => error.code(),
                Rejection::OnlySoft => NOT_FINAL,
            },
        }
    }

    /// Whether the error is temporary: a later retry at the same server may succeed.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        matches!(self, Self::Send(error) if error.is_passing())
    }

    /// Whether a server responded, but without a valid proof or an acceptable receipt.
    #[must_use]
    pub fn is_unverified(&self) -> bool {
        matches!(self, Self::Receipt(_) | Self::Send(SendError::NotVerified(_)))
    }
}

impl Call {
    /// Asks a sequencer to respond only when it has the final receipt. Other preferences stay.
    #[must_use]
    pub fn waiting_for_final(mut self) -> Self {
        // A front end may drop either form.
        const PREFERENCE: &str = "proof=final, wait=final";
        match self.fields.iter_mut().find(|(name, _)| name.eq_ignore_ascii_case("prefer")) {
            Some((_, value)) => *value = format!("{value}, {PREFERENCE}"),
            None => self.fields.push(("prefer".to_owned(), PREFERENCE.to_owned())),
        }
        self
    }
}

/// Whether a request has `Prefer: proof=final` or `wait=final` (RFC 7240).
pub(crate) fn waits_for_final(sent: &SentRequest) -> bool {
    let headers = sent.fields.iter().filter(|(name, _)| name.eq_ignore_ascii_case("prefer"));
    let preferences = headers.flat_map(|(_, value)| value.split(','));
    preferences.filter_map(|it| it.split(';').next()?.split_once('=')).any(|(name, value)| {
        ["proof", "wait"].iter().any(|known| name.trim().eq_ignore_ascii_case(known))
            && value.trim().trim_matches('"') == "final"
    })
}

/// Whether a response claims to come from a sequencer.
pub(crate) fn has_receipt(response: &ReceivedResponse) -> bool {
    ["quorate-soft", "quorate-final"].iter().any(|name| header(response, name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(call: Call) -> bool {
        waits_for_final(&SentRequest { fields: call.fields, ..SentRequest::default() })
    }

    #[test]
    fn waiting_for_the_final_receipt_keeps_the_other_preferences() {
        let preferring = |value: &str| Call {
            fields: vec![("Prefer".to_owned(), value.to_owned())],
            ..Call::get("/", "?")
        };
        assert!(!waits(Call::get("/", "?")) && !waits(preferring("return=final, wait=5")));
        assert!(waits(preferring("wait=5, Proof = \"final\"; a=b")));
        assert!(waits(Call::get("/", "?").waiting_for_final()));
        let both = preferring("return=minimal").waiting_for_final();
        assert_eq!(both, preferring("return=minimal, proof=final, wait=final"));
    }
}
