//! The data that the log stores at one index.

use crate::{digest::Digest, ids::Slot, request::Request, response::Response};
use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

/// A public log entry, with its private exchange if it has one.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct LogItem {
    /// The entry's text: at most six lines, each ending in a newline.
    pub entry: String,
    /// The request and its response. Genesis, marks and rejoins have none.
    pub exchange: Option<Exchange>,
    /// The data needed to recompute the slot's state digest. Only the last entry of a slot has it,
    /// and genesis never does.
    pub opening: Option<Opening>,
}

/// A request and the response that the replicas agreed on, including its default headers.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Exchange {
    /// The request as it was ordered.
    pub request: Arc<Request>,
    /// The response from execution.
    pub response: Response,
}

/// The opening of a state digest: the parts of a slot's [`crate::StateRecord`] that cannot be
/// derived from the log's entries and client signatures.
///
/// With it, anyone who has the log can rebuild the record without executing anything. The entry's
/// state digest then confirms that the log, including its signatures, is what was executed.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Opening {
    /// The slot.
    pub slot: Slot,
    /// The root of the service's state.
    pub service: Digest,
    /// The root of the replay table.
    pub table: Digest,
    /// The hash of the engine's replicated state and of the policy.
    pub engine: Digest,
}
