//! The results of a request: a verified response, a refusal, or an error.

use crate::{transport::TransportError, url::Endpoint};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::{
    ClientSignatureError, Coverage, ReceivedResponse, SentRequest, Verdict, VerifyError,
    with_defaults,
};
use quorate_types::{EntryFacts, Proven, Response};
use serde::Deserialize;
use std::time::Duration;
use thiserror::Error;

/// A response whose proof has been verified.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The replicas that signed the response, and its position in the log.
    pub verdict: Verdict,
    /// The request as it was sent, `Idempotency-Key` and signature included.
    pub sent: SentRequest,
    /// The response as it was received. A linked proof has been added as `Quorate-Proof`.
    pub response: ReceivedResponse,
    /// The gateway that responded.
    pub endpoint: Endpoint,
    /// The time from the first attempt to the verdict, including retries.
    pub elapsed: Duration,
    /// The failed attempts before this one: gateways that did not respond, refused, or sent a
    /// response that did not verify.
    pub passed_over: Vec<(Endpoint, SendError)>,
}

impl Answer {
    /// Returns the parts of the response that the proof covers, with the proof. Returns `None` only
    /// for an unverified response, which a [`Client`](crate::Client) never returns.
    #[must_use]
    pub fn proven(&self) -> Option<Proven> {
        proven(&self.response, &self.verdict)
    }
}

/// Returns the covered parts of a verified response, with its proof.
pub(crate) fn proven(response: &ReceivedResponse, verdict: &Verdict) -> Option<Proven> {
    proven_by(response, "quorate-proof", verdict.facts)
}

/// The same for the proof in this header.
pub(crate) fn proven_by(
    response: &ReceivedResponse,
    name: &str,
    facts: EntryFacts,
) -> Option<Proven> {
    let proof = header(response, name)?.trim();
    let proof = proof.strip_prefix(':')?.strip_suffix(':')?;
    let proof = String::from_utf8(STANDARD.decode(proof).ok()?).ok()?;
    Some(Proven { response: covered(response)?, facts, proof })
}

/// Returns the parts of a response that a proof or a receipt covers.
pub(crate) fn covered(response: &ReceivedResponse) -> Option<Response> {
    let coverage = match header(response, "quorate-covers") {
        Some(covers) => Coverage::parse(covers.trim()).ok()?,
        None => Coverage::default(),
    };
    let ReceivedResponse { status, fields, body } = response.clone();
    Some(with_defaults(Response { status, fields, body }, &coverage))
}

/// An error response from the gateway itself. It is neither ordered nor proven.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Refused {
    /// The HTTP status.
    pub status: u16,
    /// The gateway's error code.
    pub code: String,
    /// A one-sentence explanation for a human reader.
    pub detail: String,
    /// The number of seconds to wait before a retry.
    pub retry_after_s: Option<u32>,
    /// The response as it was received.
    pub response: ReceivedResponse,
}

/// The error code for a response from a proxy or load balancer in front of a gateway.
pub const FRONT_END: &str = "front-end";

/// The gateway's error code when too many replicas are unreachable to order a request.
pub(crate) const NO_QUORUM: &str = "no-quorum";

/// Why a request got no verified response.
#[derive(Clone, Debug, Error)]
pub enum SendError {
    /// The request cannot be sent to any gateway.
    #[error("{0}")]
    Unsendable(#[from] Unsendable),
    /// The gateway could not be reached, or did not answer in time.
    #[error("{0}")]
    Transport(#[from] TransportError),
    /// The gateway refused the request.
    #[error("{} {}: {}", .0.status, .0.code, .0.detail)]
    Refused(Box<Refused>),
    /// The gateway responded, but the response has no valid proof.
    #[error("{}", .0.reason)]
    NotVerified(Box<NotVerified>),
}

/// Why a request cannot be sent.
#[derive(Clone, Debug, Error)]
pub enum Unsendable {
    /// No random bytes are available for the idempotency key.
    #[error("the operating system provides no random bytes: {0}")]
    Randomness(getrandom::Error),
    /// The request cannot be signed.
    #[error("the request cannot be signed: {0}")]
    Signature(#[from] ClientSignatureError),
    /// The client has no gateway.
    #[error("there is no gateway to send the request to")]
    Nowhere,
}

/// A response without a valid proof.
#[derive(Clone, Debug)]
pub struct NotVerified {
    /// Why verification failed.
    pub reason: Reason,
    /// The request as it was sent.
    pub sent: SentRequest,
    /// The response as it was received.
    pub response: ReceivedResponse,
}

/// Why a response is not verified.
#[derive(Clone, Debug, Error)]
pub enum Reason {
    /// The proof is missing or invalid, or does not match the request and response.
    #[error("{0}")]
    Verify(#[from] VerifyError),
    /// The response links to its proof, and fetching the proof failed.
    #[error("the response's linked proof cannot be fetched: {0}")]
    Linked(TransportError),
    /// The response links to its proof, and the gateway answered the link with this error status.
    #[error("fetching the response's linked proof failed with status {0}")]
    NoLinked(u16),
}

impl SendError {
    /// The error code, for `quorate explain`. For a refusal, it is the gateway's code.
    #[must_use]
    pub fn code(&self) -> &str {
        match self {
            Self::Unsendable(Unsendable::Randomness(_)) => "no-randomness",
            Self::Unsendable(Unsendable::Signature(error)) => error.code(),
            Self::Unsendable(Unsendable::Nowhere) => "no-gateway",
            Self::Transport(error) => error.code(),
            Self::Refused(refused) => &refused.code,
            Self::NotVerified(failed) => failed.reason.code(),
        }
    }

    /// Whether the error is temporary: a later retry at the same gateway may succeed.
    #[must_use]
    pub fn is_passing(&self) -> bool {
        match self {
            Self::Unsendable(_) | Self::NotVerified(_) => false,
            Self::Transport(error) => error.is_passing(),
            // A gateway's 409 is temporary too: a request with the same key is still being ordered.
            Self::Refused(refused) if refused.code == FRONT_END => {
                matches!(refused.status, 408 | 429 | 500..)
            }
            Self::Refused(refused) => matches!(refused.status, 409 | 429 | 503 | 504),
        }
    }

    /// Whether the request itself is at fault, so that no other gateway can help.
    pub(crate) fn is_request_error(&self) -> bool {
        match self {
            Self::Unsendable(_) => true,
            Self::Transport(error) => error.is_request_error(),
            Self::Refused(_) | Self::NotVerified(_) => false,
        }
    }
}

impl Reason {
    /// The stable error code, for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Verify(error) => error.code(),
            Self::Linked(_) | Self::NoLinked(_) => "proof-unavailable",
        }
    }
}

/// The members of a gateway's problem document (RFC 9457) that the client uses.
#[derive(Deserialize)]
struct Problem {
    proven: bool,
    code: String,
    #[serde(default)]
    detail: String,
}

/// Parses a response as a refusal, which must have an error status and name no log entry. A gateway
/// gains nothing by disguising a result as a refusal, because refusals are never trusted.
///
/// An error with no Quorate problem document or header comes from a proxy in front of the gateway.
pub(crate) fn parse_refusal(response: &ReceivedResponse) -> Option<Refused> {
    if response.status < 400 || header(response, "quorate-index").is_some() {
        return None;
    }
    let (code, detail) = match serde_json::from_slice::<Problem>(&response.body) {
        Ok(problem) if problem.proven => return None,
        Ok(problem) => (problem.code, problem.detail),
        Err(_) => (FRONT_END.to_owned(), front_end_detail(response)?),
    };
    let retry_after_s = header(response, "retry-after").and_then(|value| value.parse().ok());
    Some(Refused {
        status: response.status,
        code,
        detail,
        retry_after_s,
        response: response.clone(),
    })
}

fn front_end_detail(response: &ReceivedResponse) -> Option<String> {
    if response.fields.iter().any(|(name, _)| name.to_ascii_lowercase().starts_with("quorate-")) {
        return None;
    }
    let server = header(response, "server").map_or(String::new(), |it| format!(" ({it})"));
    Some(format!(
        "a proxy{server} in front of the gateway sent this error; the gateway may be down"
    ))
}

/// Returns the first value of a header. The name is case-insensitive.
pub(crate) fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    let mut fields = response.fields.iter();
    fields.find(|(field, _)| field.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn response(status: u16, fields: &[(&str, &str)], body: &str) -> ReceivedResponse {
        let fields = fields.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        ReceivedResponse { status, fields, body: Bytes::copy_from_slice(body.as_bytes()) }
    }

    const BODY: &str = r#"{"status":503,"code":"overloaded","detail":"later","proven":false}"#;

    #[test]
    fn an_error_that_says_it_is_unproven_is_a_refusal() {
        let refused = parse_refusal(&response(503, &[("retry-after", "2")], BODY)).unwrap();
        assert_eq!((refused.status, refused.code.as_str()), (503, "overloaded"));
        assert_eq!((refused.detail.as_str(), refused.retry_after_s), ("later", Some(2)));
    }

    #[test]
    fn a_result_is_never_a_refusal() {
        assert_eq!(parse_refusal(&response(200, &[], BODY)), None);
        assert_eq!(parse_refusal(&response(503, &[("quorate-index", "7")], BODY)), None);
        assert_eq!(parse_refusal(&response(404, &[], r#"{"code":"x","proven":true}"#)), None);
        assert_eq!(parse_refusal(&response(200, &[], "<html>")), None);
        assert_eq!(parse_refusal(&response(502, &[("Quorate-Time", "7")], "<html>")), None);
    }

    #[test]
    fn an_error_without_quorate_headers_comes_from_a_front_end() {
        for (status, body) in [(502, "<html>"), (503, ""), (404, r#"{"code":"x","detail":"y"}"#)] {
            let refused = parse_refusal(&response(status, &[("server", "nginx")], body)).unwrap();
            assert_eq!((refused.status, refused.code.as_str()), (status, FRONT_END));
            assert!(refused.detail.contains("(nginx)"), "{}", refused.detail);
            assert_eq!(SendError::Refused(Box::new(refused)).is_passing(), status > 500);
        }
    }
}
