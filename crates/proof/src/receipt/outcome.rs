//! The Merkle leaf that represents one layer 2 exchange in a seal or a batch.

use super::error::ReceiptError;
use crate::{
    exchange::exchange_digest,
    policy::Policy,
    text::base64,
    tree::leaf_hash,
    verify::{CoveredExchange, ReceivedResponse, SentRequest},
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
        let place = self.place;
        let time = self.time;
        let exchange = base64(self.exchange);
        let text = format!("quorate-outcome/1\nplace {place}\ntime {time}\nexchange {exchange}\n");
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
    let covered = CoveredExchange::new(sent, received)?;
    let exchange = exchange_digest(&salt, &covered.base(policy)?);
    covered.check_bound_headers(policy, sent, &salt)?;
    Ok((Outcome { place, time, exchange }, covered.is_fresh()))
}
