//! What goes into a member of layer 2, and what comes out.

use crate::{
    member::Checkpoint,
    message::{BaseAnswer, Evidence},
    record::RequestId,
};
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::receipt::{BatchProof, Seal, SoftReceipt};
use quorate_types::{Call, Digest, Index, Refusal, Request, Response, Signature};

/// Who waits for an answer.
pub type Ticket = u64;

/// Something that happens to a member. Times are its driver's, in milliseconds, and only grow.
#[derive(Debug)]
pub enum Input {
    /// A client asks.
    Request {
        /// Who waits.
        ticket: Ticket,
        /// The request, as a gateway admitted it.
        request: Request,
    },
    /// Everything up to this [`Effect::Persist`] is on the disk.
    Persisted(u64),
    /// The other member says something.
    Message(PeerMessage),
    /// The link to the other member is up or down.
    Link(bool),
    /// The base layer answered a post.
    PostAnswered {
        /// Which.
        post: u64,
        /// What it said, with the proof.
        answer: Box<BaseAnswer>,
        /// The proof.
        proof: Box<BatchProof>,
    },
    /// A forced request, which [`Effect::FetchForced`] asked for; none where it waits no longer.
    Fetched(Index, Option<Request>),
    /// How many entries the base layer's certified log has, which [`Effect::ReadLogSize`] asked for; none
    /// where too few replicas answered.
    LogSize(Option<u64>),
    /// What the base layer executed, which [`Effect::ReadBase`] asked for.
    BaseRead(Vec<DerivedRecords>, Box<BaseAnswer>),
    /// The instance is at its beginning, as [`Effect::Restart`] asked.
    Restarted,
    /// What the instance answered to [`Effect::Call`], if anything.
    CallAnswered(Option<Response>),
    /// Whether operators accept a difference in this entry, which [`Effect::ReadAcceptance`] asked.
    Acceptance(Index, bool),
    /// Time passes.
    Timer,
}

/// One entry of the base layer's log, as far as it is about layer 2.
#[derive(Clone, Debug)]
pub struct DerivedRecords {
    /// Where it stands.
    pub entry: Index,
    /// The records that it executed, in order, and the forced requests that some of them name.
    pub records: Vec<(Bytes, Option<(Index, Request)>)>,
    /// The place of the first of them.
    pub first: u64,
    /// The proof, where the entry was a batch.
    pub proof: Option<BatchProof>,
}

/// What a member wants done, in order.
#[expect(clippy::large_enum_variant, reason = "each is carried out at once")]
#[derive(Debug)]
pub enum Effect {
    /// Answer a client.
    Answer(Ticket, Result<Box<SoftAnswer>, Refusal>),
    /// Write this to the disk, and tell when it is there.
    Persist {
        /// What [`Input::Persisted`] calls it.
        number: u64,
        /// Needed until a checkpoint lies behind this place.
        position: u64,
        /// Whether somebody waits for it; else it can go with the next write.
        urgent: bool,
        /// The bytes.
        bytes: Bytes,
    },
    /// Tell the other member.
    Send(PeerMessage),
    /// Have the base layer order this, again and again until it answers.
    Post {
        /// Names the post in [`Input::PostAnswered`].
        post: u64,
        /// Where, below [`crate::message::PREFIX`].
        path: &'static str,
        /// The content.
        body: Bytes,
    },
    /// Ask a quorum of replicas how long the certified log is, which adds nothing to it.
    ReadLogSize,
    /// Ask the base layer for a forced request.
    FetchForced(Index),
    /// Read what the base layer executed since an entry.
    ReadBase(Index),
    /// The other member signed what excludes each other: keep it, and show it to the base layer.
    Convict(Box<Evidence>),
    /// Start the instance of a service that runs outside anew, however long that takes.
    Restart,
    /// Have that instance execute a request.
    Call(Call),
    /// Ask the base layer's log whether a quorum of operators accepts that the answer to the batch
    /// in this entry differs in a replay.
    ReadAcceptance(Index),
    /// Something that an operator should know.
    Log(String),
    /// Requests up to this place are final.
    Final(u64),
    /// Save this: what was written before is needed no more as far as it is in it.
    Checkpoint(Box<Checkpoint>),
}

/// A soft answer: the response, and the word of those who promise it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SoftAnswer {
    /// By what its final receipt is asked for.
    pub id: RequestId,
    /// The response, as clients get it.
    pub response: Response,
    /// The receipt.
    pub receipt: SoftReceipt,
}

/// Records on their way to the standby.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Piece {
    /// The digest before the first.
    pub before: Digest,
    /// The place of the first.
    pub first: u64,
    /// Their bytes.
    pub records: Vec<Bytes>,
    /// Forced requests among them.
    pub forced: Vec<(Index, Request)>,
    /// What the sequencer says of them.
    pub seal: Seal,
    /// Its signature.
    pub signature: Signature,
}

/// What the two members say to each other.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum PeerMessage {
    /// Every now and then: how far the sender is, and whether it leads.
    Hello {
        /// The newest epoch that it knows.
        term: u64,
        /// Whether it leads.
        leading: bool,
        /// The place behind its last record.
        next: u64,
    },
    /// To the leader: send what comes behind this.
    CatchUp {
        /// The next place.
        next: u64,
        /// The digest before it.
        chain: Digest,
    },
    /// The leader has other records there, or none any more.
    Diverged,
    /// Records, in order.
    Piece(Piece),
    /// The standby has them, and says the same of them.
    Ack {
        /// What it signed.
        seal: Seal,
        /// Its signature.
        signature: Signature,
    },
    /// A batch is final.
    Settled(Box<BatchProof>),
    /// The leader wants this one as its standby; both sign the step.
    Pair {
        /// The epoch in which the leader asks.
        term: u64,
        /// The next place on the base layer.
        next: u64,
        /// The digest before it.
        chain: Digest,
    },
    /// The standby agrees.
    Consent {
        /// The epoch in which it was asked.
        term: u64,
        /// Its signature over the step.
        signature: Signature,
    },
    /// Requests that the sender ordered in vain: they are still to be executed.
    Offer(Vec<Request>),
    /// The standby has the records of this seal, and its instance did not confirm their claims.
    Unconfirmed(Seal),
    /// The sender syncs its disk only after it has sealed, so no seal may say `synced`.
    Unsynced,
}
