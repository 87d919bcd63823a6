//! What replicas, gateways and read instances say about reads.

use crate::port::Ticket;
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::ReadKind;
use quorate_types::{Digest, Request, Response, Signature, Slot, UnixMillis};
use std::sync::Arc;

/// A read from this replica's gateway. It gets one reply: `Read` or `NotRead`.
#[derive(Clone, Debug)]
pub struct ReadSubmission {
    /// Identifies the reply.
    pub ticket: Ticket,
    /// How new the answer has to be.
    pub kind: ReadKind,
    /// The request.
    pub request: Arc<Request>,
}

/// An input about reads.
#[derive(Debug)]
pub enum ReadInput {
    /// The gateway has these reads.
    Submit(Vec<ReadSubmission>),
    /// The read instance has answered [`Effect::ReadCalls`](crate::Effect::ReadCalls).
    Answered {
        /// The effect's id.
        id: u64,
        /// The answer to each call, or none at all if the instance cannot read now.
        answers: Vec<Option<Response>>,
    },
}

/// A batch of reads, to be answered from the state after one slot.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ReadBatch {
    /// Identifies the replies.
    pub id: u64,
    /// Whether the reads are `current` ones.
    pub is_current: bool,
    /// The slot.
    pub slot: Slot,
    /// The sender's clock.
    pub time: UnixMillis,
    /// The reads. None has a body or a signature.
    pub requests: Vec<Arc<Request>>,
}

/// A message about reads. Response bodies never travel between replicas.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum ReadMessage {
    /// Asks for a signature.
    Ask(ReadBatch),
    /// Replies to the batch with this id.
    Reply(u64, ReadReply),
}

/// A replica's reply to a batch.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum ReadReply {
    /// The exchange digests, with zeros for reads that it may not answer, and its signature.
    Signed(Vec<Digest>, Signature),
    /// It has executed a later slot.
    Past,
    /// It has not yet executed a request of its own since its start.
    Starting,
    /// It cannot answer, and another attempt would not help.
    Unavailable,
}
