//! A sequencer's inputs and effects, and the messages between sequencers.

use crate::{
    message::{BaseAnswer, Evidence},
    record::RequestId,
    sequencer::Checkpoint,
    units::Position,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{
    Policy,
    receipt::{BatchProof, Seal, SoftReceipt},
};
use quorate_service::State;
use quorate_types::{Call, Digest, Index, Refusal, Request, Response, Signature, UnixMillis};
use std::sync::Arc;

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
    /// The state that an [`Effect::ReadBase`] leads to. It comes before the read's records.
    ReadBegan(Box<BaseAnswer>),
    /// One page of that read, and the first entry after the page.
    Derived(Vec<DerivedRecords>, Index),
    /// The end of that read: the last records, and the state after them.
    BaseRead(Vec<DerivedRecords>, Box<BaseAnswer>),
    /// The replicas' map before this entry. It replaces the part of a read up to there.
    Install(State, Index),
    /// The result of [`Effect::ReadHistory`], and the first entry after it.
    History(Vec<DerivedRecords>, Index),
    /// The result of [`Effect::Force`].
    Forced(Ticket, Result<(), Refusal>),
    /// The program's instance has finished its job, or has exited.
    Instance(InstanceEvent),
    /// The result of [`Effect::ReadAcceptance`].
    Acceptance(Index, bool),
    /// A change of members has led to this policy.
    Epoch(Arc<Policy>),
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
    /// Fetch a state of the base layer that is not before this position, and then read its log.
    ReadState(Position),
    /// Read one page of the base layer's log from this entry, for an instance that replays it.
    ReadHistory(Index),
    /// Submit a client's large request to the base layer, which adds it to the forced queue.
    Force(Ticket, Request),
    /// Give the program's instance a job. It has no other one.
    Instance(InstanceJob),
    /// Check in the base layer's log whether a quorum of operators accepts that a replay answers
    /// the batch in this entry differently.
    ReadAcceptance(Index),
    /// Log a message for the operator.
    Log(String),
    /// A line about something that an operator should fix.
    Warn(String),
    /// The records before this position are final.
    Final(Position),
    /// Sync the write-ahead log, then save a checkpoint and drop the writes that it covers.
    Checkpoint(Box<Checkpoint>),
    /// The same, but later writes depend on this checkpoint. None is on disk before it is.
    Installed(Box<Checkpoint>),
}

/// A job for a program's instance.
#[derive(Clone, Debug)]
pub enum InstanceJob {
    /// Try once to start the program from the newest files that were kept.
    Restart,
    /// Execute a request.
    Call {
        /// The request.
        call: Call,
        /// Whether the request has no position yet. A replayed request gets more time.
        is_ahead: bool,
    },
    /// Stop the program, and keep its files.
    Switch {
        /// The first position that the files do not include. All earlier ones are final.
        next: Position,
        /// The time of the last record before it.
        time: UnixMillis,
        /// The version that takes over. `None` keeps the version.
        version: Option<Digest>,
    },
}

/// A report of a program's instance.
#[derive(Clone, Debug)]
pub enum InstanceEvent {
    /// The result of [`InstanceJob::Restart`].
    Restarted {
        /// The first position that the kept files do not include, also if the start failed.
        next: Position,
        /// The version that executes that position, if it is known.
        version: Option<Digest>,
        /// The reason why the program does not run.
        problem: Option<InstanceProblem>,
    },
    /// The answer to [`InstanceJob::Call`], if the instance gave one.
    Answered(Option<Response>),
    /// [`InstanceJob::Switch`] has ended. The next restart shows whether the files were kept.
    Switched,
    /// The program exited between two jobs.
    Exited,
}

/// The reason why a program does not run.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct InstanceProblem {
    /// A stable code that `quorate explain` knows.
    pub code: &'static str,
    /// A description for operators.
    pub reason: String,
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
    /// The forced requests that they refer to. Only the write-ahead log holds them: the receiver
    /// fetches them from the base layer.
    pub forced: Vec<(Index, Request)>,
    /// The sender's seal.
    pub seal: Seal,
    /// The sender's signature.
    pub signature: Signature,
}

impl Piece {
    /// Returns the message that carries this piece.
    pub(crate) fn message(&self) -> PeerMessage {
        PeerMessage::Piece(Self { records: self.records.clone(), forced: Vec::new(), ..*self })
    }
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
    /// The leader will order the forced request of this entry, so the standby can fetch it now.
    Expect(Index),
    /// The leader asks its standby to lead. Both sign the step.
    Yield {
        /// The term in which the leader asks.
        term: u64,
        /// The position after the leader's last record, which is final.
        next: Position,
    },
    /// The standby agrees to lead.
    YieldConsent(Signature),
}
