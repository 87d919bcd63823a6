//! The two kinds of response: one that a quorum has certified, and a gateway's unproven refusal.

use crate::{
    digest::{Digest, Salt},
    ids::{Epoch, Index},
    response::Response,
    time::UnixMillis,
};
use borsh::{BorshDeserialize, BorshSerialize};

/// The values of a log entry that a response carries in its `Quorate-*` headers.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct EntryFacts {
    /// The entry's index in the log.
    pub index: Index,
    /// The policy's epoch.
    pub epoch: Epoch,
    /// The agreed time.
    pub time: UnixMillis,
    /// The state root after the entry's slot.
    pub state: Digest,
    /// The salt of the exchange.
    pub salt: Salt,
}

/// A response with its proof, ready to be written as HTTP.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Proven {
    /// The response, with its default headers and all covered headers.
    pub response: Response,
    /// The values of the response's log entry.
    pub facts: EntryFacts,
    /// The whole C2SP tlog-proof text.
    pub proof: String,
}

/// An error response from the gateway itself. It is neither ordered nor proven.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Refusal {
    /// The status: 400, 401, 408, 409, 413, 414, 415, 421, 429, 431, 501, 503 or 504.
    pub status: u16,
    /// A stable code that `quorate explain` knows.
    pub code: &'static str,
    /// A one-sentence explanation for a human reader.
    pub detail: String,
    /// The number of seconds to wait before a retry, for 429 and 503.
    pub retry_after_s: Option<u32>,
}

impl Refusal {
    /// Creates a refusal without `Retry-After`.
    #[must_use]
    pub fn new(status: u16, code: &'static str, detail: impl Into<String>) -> Self {
        Self { status, code, detail: detail.into(), retry_after_s: None }
    }

    /// Sets `Retry-After`.
    #[must_use]
    pub fn retry_after(mut self, seconds: u32) -> Self {
        self.retry_after_s = Some(seconds);
        self
    }
}
