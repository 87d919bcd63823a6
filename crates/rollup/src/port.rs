//! A sequencer's inputs and effects, and the messages between sequencers.

use crate::{
    message::{BaseAnswer, Evidence},
    record::RequestId,
    sequencer::Checkpoint,
    units::Position,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::{BatchProof, Seal, SoftReceipt};
use quorate_types::{Call, Digest, Index, Refusal, Request, Response, Signature};

/// Identifies a client that waits for an answer.
pub type Ticket = u64;

/// An event that a sequencer handles.
#[derive(Debug)]
pub enum Input {
    /// A client sent a request.
    Request {
        /// The waiting client.
        ticket: Ticket,
        /// The request, as a gateway admitted it.
        request: Request,
    },
    /// All writes up to this [`Effect::Persist`] are on disk.
    Persisted(u64),
    /// The other sequencer sent a message.
    Message(PeerMessage),
    /// The link to the other sequencer went up or down.
    Link(bool),
    /// The base layer answered a post.
    PostAnswered {
        /// The post's number.
        post: u64,
        /// The answer.
        answer: Box<BaseAnswer>,
        /// The answer's proof.
        proof: Box<BatchProof>,
    },
    /// The result of [`Effect::FetchForced`]. `None` if the request is no longer waiting.
    Fetched(Index, Option<Request>),
    /// The result of [`Effect::ReadLogSize`]. `None` if too few replicas answered.
    LogSize(Option<u64>),
    /// The result of [`Effect::ReadBase`]: the executed records, and the current state.
    BaseRead(Vec<DerivedRecords>, Box<BaseAnswer>),
    /// The instance has completed an [`Effect::Restart`].
    Restarted,
    /// The instance's answer to [`Effect::Call`], if it gave one.
    CallAnswered(Option<Response>),
    /// The result of [`Effect::ReadAcceptance`].
    Acceptance(Index, bool),
    /// Time has passed.
    Timer,
}

/// Consecutive records that one entry of the base layer's log executed.
#[derive(Clone, Debug)]
pub struct DerivedRecords {
    /// The entry.
    pub entry: Index,
    /// The records in order, each with the forced request that it refers to, if any.
    pub records: Vec<(Bytes, Option<(Index, Request)>)>,
    /// The position of the first record.
    pub first: Position,
    /// The proof, if the records are a batch.
    pub proof: Option<BatchProof>,
}

/// An action for the driver, which performs them in order.
#[expect(clippy::large_enum_variant, reason = "each is applied at once")]
#[derive(Debug)]
pub enum Effect {
    /// Answer a client.
    Answer(Ticket, Result<Box<SoftAnswer>, Refusal>),
    /// Write to the write-ahead log, and report when the write is on disk.
    Persist {
        /// The write's number for [`Input::Persisted`].
        number: u64,
        /// The write is needed until a checkpoint passes this position.
        position: Position,
        /// Whether to sync at once. Otherwise the write can wait for the next sync.
        urgent: bool,
        /// The bytes.
        bytes: Bytes,
    },
    /// Send a message to the other sequencer.
    Send(PeerMessage),
    /// Post to the base layer, and retry until it answers.
    Post {
        /// The post's number for [`Input::PostAnswered`].
        post: u64,
        /// The path below [`crate::message::PREFIX`].
        path: &'static str,
        /// The body.
        body: Bytes,
    },
    /// Ask a quorum of replicas for the size of the certified log. This adds no entry.
    ReadLogSize,
    /// Fetch a forced request from the base layer.
    FetchForced(Index),
    /// Read the records that the base layer executed in this entry and later ones.
    ReadBase(Index),
    /// Save this evidence against the other sequencer, and post it to the base layer.
    Convict(Box<Evidence>),
    /// Restart the program's instance, however long that takes.
    Restart,
    /// Have the instance execute a request.
    Call(Call),
    /// Check in the base layer's log whether a quorum of operators accepts that a replay answers
    /// the batch in this entry differently.
    ReadAcceptance(Index),
    /// Log a message for the operator.
    Log(String),
    /// The records before this position are final.
    Final(Position),
    /// Save a checkpoint, and drop the writes that it covers.
    Checkpoint(Box<Checkpoint>),
}

/// A response with its soft receipt.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoftAnswer {
    /// The id for requesting the final receipt.
    pub id: RequestId,
    /// The response, as clients get it.
    pub response: Response,
    /// The receipt.
    pub receipt: SoftReceipt,
}

/// Consecutive records with one seal, as one sequencer sends them to the other.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Piece {
    /// The digest over all earlier records.
    pub before: Digest,
    /// The position of the first record.
    pub first: Position,
    /// The records' bytes.
    pub records: Vec<Bytes>,
    /// The forced requests that they refer to.
    pub forced: Vec<(Index, Request)>,
    /// The sender's seal.
    pub seal: Seal,
    /// The sender's signature.
    pub signature: Signature,
}

/// A message between the two sequencers.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum PeerMessage {
    /// The sender's status, sent periodically.
    Hello {
        /// The newest term that it knows.
        term: u64,
        /// Whether it leads.
        leading: bool,
        /// The position after its last record.
        next: Position,
    },
    /// Requests the records after this point.
    CatchUp {
        /// The next position.
        next: Position,
        /// The digest over all records before it.
        chain: Digest,
    },
    /// Answers a catch-up request: the sender has other records there, or no longer has them.
    Diverged,
    /// Carries records, in order.
    Piece(Piece),
    /// The standby has stored a piece, and signed its seal.
    Ack {
        /// The seal.
        seal: Seal,
        /// The standby's signature.
        signature: Signature,
    },
    /// Proves that a batch is final.
    Settled(Box<BatchProof>),
    /// The leader asks the receiver to become its standby. Both sign the step.
    Pair {
        /// The term in which the leader asks.
        term: u64,
        /// The step's `next`. A leader sends 0.
        next: u64,
        /// The step's `chain`. A leader sends zeros.
        chain: Digest,
    },
    /// The standby agrees to pair.
    Consent {
        /// The term in which it was asked.
        term: u64,
        /// Its signature over the step.
        signature: Signature,
    },
    /// Requests that the sender rolled back, and that must still be executed.
    Offer(Vec<Request>),
    /// The standby has this seal's records, but its instance did not confirm their claims.
    Unconfirmed(Seal),
    /// The sender syncs its disk only after it has sealed, so no seal may say `synced`.
    Unsynced,
}
