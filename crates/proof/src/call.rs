//! A service's calls to other services, and their proofs.
//!
//! A replica *fetches* a call from the service's outbox with an ordered request. The certified
//! response describes the call ([`outgoing_call`]). The call carries that exchange in `Call-Proof`,
//! without the body, which is the call's own. A receiver checks it with [`verify_call`].

mod name;
mod outgoing;

pub use name::{CallName, DestinationUrl, OUTBOX_PATH, is_destination_name};
pub use outgoing::{CALL_BODY_BYTES_MAX, InvalidCall, may_set, outgoing_call};

use crate::{
    Policy, ReceivedResponse, SavedError, SentRequest, SignatureCheck, TlogProof, Verdict,
    VerifyError, parse_request, parse_response,
    text::{base64_bytes, byte_sequence, push_byte_sequence},
    verify::{CoveredExchange, proof_header, required_header, single_header, verify_in_part},
    write_request, write_response,
};
use quorate_types::{
    UnixMillis,
    bug::{Bug, seeded},
};
use thiserror::Error;

/// The name of the header that holds a call's proof.
pub const CALL_PROOF: &str = "call-proof";

/// How long a receiver accepts a proof. Each attempt has a new one.
pub const CALL_AGE_MS_MAX: u64 = 300_000;

/// A call that a quorum of the calling service has certified.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct ProvenCall {
    /// The origin of the caller's log. With groups, it names the group.
    pub origin: String,
    /// The call's destination and ID. Execute each origin's ID only once.
    pub name: CallName,
    /// The proven headers. The sending replica alone has chosen all others.
    pub fields: Vec<(String, String)>,
    /// The verdict on the fetch.
    pub verdict: Verdict,
}

/// Why a call is not proven.
#[derive(Clone, Debug, Eq, Error, PartialEq)]
#[non_exhaustive]
pub enum CallError {
    /// The fetch does not verify.
    #[error("{0}")]
    Verify(#[from] VerifyError),
    /// The proof and the call's body are no saved exchange.
    #[error("the call's proof: {0}")]
    Saved(#[from] SavedError),
    /// The proof holds, but this part of the call does not match it.
    #[error("the proof is for a call with another {0}")]
    Differs(String),
    /// The proof is older than [`CALL_AGE_MS_MAX`].
    #[error("the call's proof is more than 5 minutes old")]
    TooOld,
}

impl CallError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Verify(error) => error.code(),
            Self::Saved(error) => error.code(),
            Self::Differs(_) => "call-differs",
            Self::TooOld => "too-old",
        }
    }
}

/// Builds the value of `Call-Proof` from a fetch of the service `host`, and its proven response.
#[must_use]
pub fn call_proof(fetch: &SentRequest, response: &ReceivedResponse, host: &str) -> String {
    let mut saved = [write_request(fetch, host), write_response(response, &fetch.method)].concat();
    saved.truncate(saved.len() - response.body.len());
    let mut value = String::new();
    push_byte_sequence(&mut value, &saved);
    value
}

/// Checks that the policy's service has made this call to `to`, at most 5 minutes before `now`.
///
/// # Errors
/// [`CallError`] for the first problem found.
pub fn verify_call(
    policy: &Policy,
    check: &impl SignatureCheck,
    call: &SentRequest,
    to: &DestinationUrl,
    now: UnixMillis,
) -> Result<ProvenCall, CallError> {
    let proven = ReceivedCall::parse(call)?.verify_at_any_age(policy, check, to)?;
    let age_ms = now.0.saturating_sub(proven.verdict.facts.time.0);
    if age_ms <= CALL_AGE_MS_MAX { Ok(proven) } else { Err(CallError::TooOld) }
}

/// A call with its unverified proof, for those who must first choose among policies.
#[derive(Clone, Debug)]
pub struct ReceivedCall<'a> {
    call: &'a SentRequest,
    fetch: SentRequest,
    response: ReceivedResponse,
    origin: String,
}

impl<'a> ReceivedCall<'a> {
    /// Reads a call's `Call-Proof`.
    ///
    /// # Errors
    /// [`CallError`] if that is missing or malformed.
    pub fn parse(call: &'a SentRequest) -> Result<Self, CallError> {
        let malformed = || VerifyError::Malformed(CALL_PROOF);
        let value = required_header(&call.fields, CALL_PROOF)?;
        let saved = byte_sequence(value).and_then(base64_bytes).ok_or_else(malformed)?;
        let (fetch, rest) = split_head(&saved).ok_or_else(malformed)?;
        // Otherwise a sender could move the start of the body into the proof.
        let (head, _) = split_head(rest).filter(|it| it.1.is_empty()).ok_or_else(malformed)?;
        let fetch = parse_request(fetch)?;
        let response = parse_response(&[head, &call.body].concat(), &fetch.method)?;
        let proof = TlogProof::parse(&proof_header(&response)?).map_err(VerifyError::from)?;
        Ok(Self { call, fetch, response, origin: proof.checkpoint.origin })
    }

    /// The origin that the proof's head names.
    #[must_use]
    pub fn origin(&self) -> &str {
        &self.origin
    }

    /// The response to the fetch.
    #[must_use]
    pub fn response(&self) -> &ReceivedResponse {
        &self.response
    }

    /// Like [`verify_call`], without a limit on the proof's age.
    ///
    /// # Errors
    /// [`CallError`] for the first problem found.
    pub fn verify_at_any_age(
        self,
        policy: &Policy,
        check: &impl SignatureCheck,
        to: &DestinationUrl,
    ) -> Result<ProvenCall, CallError> {
        let Self { call, fetch, response, origin } = self;
        let differs = |part: &str| CallError::Differs(part.to_owned());
        // A fetch has no tenant, so any group may have certified it.
        let part = policy.for_origin(&origin).ok_or(VerifyError::Origin)?;
        let verdict = verify_in_part(part, check, &fetch, &response)?;
        let name = if fetch.method == "GET" { CallName::of_path(&fetch.path) } else { None };
        let name = name.ok_or_else(|| differs("source than the outbox"))?;
        if fetch.query != to.fetch_query() {
            return Err(differs("destination"));
        }
        // Anybody can add headers that the exchange does not cover.
        let covered = CoveredExchange::new(&fetch, &response)?.into_response();
        let proven = outgoing_call(to, &covered).map_err(|_| differs("form"))?;
        if call.method != proven.method {
            return Err(differs("method"));
        }
        if (&call.path, &call.query) != (&proven.path, &proven.query)
            && !seeded(Bug::CallTargetUnchecked)
        {
            return Err(differs("target"));
        }
        let about_body = ["content-type", "content-encoding", "content-range"];
        for name in proven.fields.iter().map(|it| it.0.as_str()).chain(about_body) {
            if single_header(&call.fields, name)? != single_header(&proven.fields, name)? {
                return Err(differs(&format!("header `{name}`")));
            }
        }
        Ok(ProvenCall { origin, name, fields: proven.fields, verdict })
    }
}

/// Splits a saved message after the empty line.
fn split_head(saved: &[u8]) -> Option<(&[u8], &[u8])> {
    saved.split_at_checked(saved.windows(4).position(|it| it == b"\r\n\r\n")? + 4)
}
