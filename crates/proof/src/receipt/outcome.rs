//! The Merkle leaf that represents one layer 2 exchange in a seal or a batch.

use super::error::ReceiptError;
use crate::{
    coverage::Coverage,
    exchange::{exchange_base, exchange_digest},
    policy::Policy,
    text::push_base64,
    tree::leaf_hash,
    verify::{
        ReceivedResponse, SentRequest, check_bound_headers, covered_request, covered_response,
        single_header,
    },
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Salt, UnixMillis};

/// The result of executing one position. Its text is a leaf in the trees of seals and batches.
///
/// ```text
/// quorate-outcome/1
/// place 17
/// time 1760000000123
/// exchange BASE64 OF THE SALTED DIGEST
/// ```
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Outcome {
    /// The position in the layer 2 order.
    pub place: u64,
    /// The time that the service saw.
    pub time: UnixMillis,
    /// The salted hash of the request and response, from [`exchange_digest`].
    pub exchange: Digest,
}

impl Outcome {
    /// The leaf's hash.
    #[must_use]
    pub fn leaf(&self) -> Digest {
        let mut text = String::with_capacity(120);
        text.push_str("quorate-outcome/1\nplace ");
        text.push_str(&self.place.to_string());
        text.push_str("\ntime ");
        text.push_str(&self.time.0.to_string());
        text.push_str("\nexchange ");
        push_base64(&mut text, &self.exchange.0);
        text.push('\n');
        leaf_hash(text.as_bytes())
    }
}

/// Computes the outcome that a request and its response imply at a position. Also returns whether
/// the request has an idempotency key, which rules out a replay of an older response.
///
/// # Errors
/// [`ReceiptError::Verify`] if the request and response do not form a valid exchange.
pub fn outcome_of(
    policy: &Policy,
    (sent, received): (&SentRequest, &ReceivedResponse),
    (place, time, salt): (u64, UnixMillis, Salt),
) -> Result<(Outcome, bool), ReceiptError> {
    let coverage = match single_header(&received.fields, "quorate-covers")? {
        Some(value) => Coverage::parse(value).map_err(crate::VerifyError::from)?,
        None => Coverage::default(),
    };
    let request = covered_request(sent, &coverage)?;
    let response = covered_response(&sent.method, received, &coverage)?;
    let base = exchange_base(&policy.origin().name, &request, &response, &coverage);
    let base = base.map_err(crate::VerifyError::from)?;
    check_bound_headers(policy, &coverage, sent, &salt, &response)?;
    let key = request.field("idempotency-key");
    let fresh = key.and_then(crate::idempotency::key_text).is_some();
    Ok((Outcome { place, time, exchange: exchange_digest(&salt, &base) }, fresh))
}
