//! The inputs that a replica takes from its driver, and the effects that it returns.
//!
//! The contract is the same as in `quorate_protocol::protocol`: the driver carries out effects in
//! order, and nothing after an [`Effect::Persist`] leaves before that record is durable.

use crate::{
    epochs::Stance,
    instance::{Hint, Return},
    message::Message,
    pipeline::{certify::Certified, signatures::Signatures},
    reads::ReadInput,
    recovery::{bootstrap::Disks, entries::EntriesRequest, snapshot::Snapshot},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{
    Delivery, Verified,
    counter::{CertifyRequest, CounterCertificate, CounterError},
};
use quorate_proof::PolicyChain;
use quorate_protocol::{
    Accusation, Protocol, To,
    orderer::{FromOrderer, ToOrderer},
};
use quorate_types::{
    Batch, Call, Digest, Epoch, Index, LogItem, Proven, PublicKey, Refusal, ReplicaId, Report,
    Request, Response, Slot, StableCertificate, View,
};
use std::{sync::Arc, time::Duration};

/// A gateway's handle on one submitted request, unique within a process.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Ticket(pub u64);

/// A request from this replica's gateway, with a verified client signature.
#[derive(Clone, Debug)]
pub struct Submission {
    /// The ticket under which the reply comes back.
    pub ticket: Ticket,
    /// The request.
    pub request: Verified<Arc<Request>>,
}

/// Everything that can happen to a replica.
#[derive(Debug)]
pub enum Input<P: Protocol> {
    /// The process has started. This is the first input, and it comes only once.
    Start(Box<Recovered<P::Record>>),
    /// A verified message arrived.
    Deliver(Delivery<Message<P::Message>>),
    /// The gateway submits all of its waiting requests.
    Submit(Vec<Submission>),
    /// The gateway no longer waits for this reply. The request is still ordered.
    Abandon(Ticket),
    /// This replica's service instance has answered an [`Effect::Call`].
    Answered {
        /// The slot of the calls.
        slot: Slot,
        /// One element per call, in order. `None` means that the instance gave no answer.
        answers: Vec<Option<Response>>,
    },
    /// The instance needs partners for the last [`Effect::Call`]. [`Effect::Resume`] follows.
    Returned(Return),
    /// The answer to [`Effect::Attest`].
    Attested {
        /// The request to the trusted counter.
        request: CertifyRequest,
        /// The counter's answer.
        answer: Result<CounterCertificate, CounterError>,
    },
    /// A timer fired.
    Timer(Timer<P::Timer>),
    /// The link to a peer broke or came back.
    Link {
        /// The peer.
        peer: ReplicaId,
        /// Whether the link works now.
        up: bool,
    },
    /// A handshake has measured the round trip to a peer.
    RoundTrip {
        /// The peer.
        peer: ReplicaId,
        /// The time, which may include queues.
        time: Duration,
    },
    /// A message from the external orderer, such as CometBFT.
    FromOrderer(FromOrderer<Batch>),
    /// Reads from the gateway, or answers of the read instance.
    Read(ReadInput),
    /// The driver repeats this twice per second while a change of members is open.
    Approve(Stance),
    /// The next executed slot should become a snapshot, however little was written.
    WantSnapshot,
}

/// What the disk held at start.
#[derive(Debug)]
pub struct Recovered<R> {
    /// The write-ahead log's records, oldest first.
    pub records: Vec<Record<R>>,
    /// Whether the write-ahead log is missing, as it is after a lost disk.
    pub lost: bool,
    /// Whether a note outside the data folder shows that this replica has voted before. If so, this
    /// is not its first start.
    pub has_voted: bool,
    /// How many entries the log holds.
    pub log_size: u64,
    /// The newest readable snapshot that the log reaches.
    pub snapshot: Option<Arc<Snapshot>>,
    /// The intact items of the log after the snapshot, or after genesis if there is none.
    pub items: Vec<LogItem>,
    /// The newest certificate whose head lies within the log.
    pub certificate: Option<Arc<StableCertificate>>,
    /// A random value that identifies this start in a rejoin.
    pub nonce: Digest,
}

/// The names of the timers.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Timer<T> {
    /// A timer of the engine.
    Engine(T),
    /// Check whether requests have waited too long to be ordered.
    Request,
    /// Send this replica's progress to all, and check whether it lags.
    Progress,
    /// Propose the waiting requests, although a fuller batch would be cheaper.
    Batch,
    /// Send the state transfer's request to another peer.
    Sync,
    /// Propose an outcome without waiting for the remaining reports.
    Reports,
    /// A representative has waited long enough for its site's last outcome reports.
    SiteReports,
    /// A batch of reads is due for another attempt, or has waited too long.
    Read,
}

/// Everything that a replica can ask for.
#[derive(Clone, Debug)]
pub enum Effect<P: Protocol> {
    /// Make the record durable before carrying out any later effect.
    Persist {
        /// The slot that the record is about, if any.
        slot: Option<Slot>,
        /// The record.
        record: Record<P::Record>,
    },
    /// Write the record in order, but do not wait until it is durable.
    Note {
        /// The slot that the record is about, if any.
        slot: Option<Slot>,
        /// The record.
        record: Record<P::Record>,
    },
    /// The replica starts to vote, after a lost disk or at the first start. Sync the log, then
    /// record this durably before any later effect (`Wal::rejoined`).
    Rejoined,
    /// Make the log durable before carrying out any later effect.
    SyncLog,
    /// The epoch is over. Store this chain durably, and start a replica for its newest policy.
    EndEpoch(Arc<PolicyChain>),
    /// Bootstrap has found that the disk was lost. The state of the service instance is unknown.
    DiskLost,
    /// Sync the log, then drop records of the write-ahead log as `Wal::rotate` does.
    Forget {
        /// The lowest slot still needed.
        below: Slot,
    },
    /// Append to the log of entries and exchanges. This needs no sync, because the replica can
    /// recreate the items from the write-ahead log.
    Append {
        /// The index of the first item.
        from: Index,
        /// The items.
        items: Arc<Vec<LogItem>>,
    },
    /// Cut the log. The replica appends the removed slots again later.
    Truncate {
        /// How many entries stay.
        size: u64,
    },
    /// Keep the certificate: its head proves every entry below its size.
    Certify(Arc<StableCertificate>),
    /// Keep the hash of the clients' signatures up to a size of the log. Peers continue from this
    /// seal after earlier exchanges are pruned. No later effect waits for it.
    Seal {
        /// The number of entries. It is the end of a slot.
        size: u64,
        /// The hash of the signatures in those entries.
        signatures: Signatures,
    },
    /// Sync the log, then save a snapshot, off the request path.
    Snapshot(Arc<Snapshot>),
    /// Send a message to peers.
    Send {
        /// The receivers.
        to: To,
        /// The message.
        message: Message<P::Message>,
    },
    /// Ask this replica's trusted counter for a certificate; see
    /// [`quorate_protocol::Effect::Attest`].
    Attest(CertifyRequest),
    /// Read a range of the log with [`crate::entries::answer`], and send it.
    SendPage {
        /// The receiver.
        to: ReplicaId,
        /// The range that it requested.
        request: EntriesRequest,
    },
    /// Arm a timer, which replaces its earlier deadline, or disarm it.
    Timer {
        /// The timer.
        timer: Timer<P::Timer>,
        /// The delay from now. `None` disarms the timer.
        after: Option<Duration>,
    },
    /// Pass these calls to the service instance, one after the other, and return
    /// [`Input::Answered`]. The log already holds all earlier slots. The instance does not execute
    /// the slot's other entries. Slots come in order, each at most once after a start.
    Call {
        /// The slot.
        slot: Slot,
        /// The calls. There is at least one.
        calls: Arc<Vec<Call>>,
    },
    /// A hint: these calls will follow those of the last [`Effect::Call`]. The instance may execute
    /// them now, and the driver holds the answers until their own call (rule `execute-ahead`).
    CallAhead(Hint),
    /// The wait that [`Input::Returned`] has begun is over.
    Resume {
        /// The slot of the calls.
        slot: Slot,
        /// Whether enough other instances execute them. If not, this one gives no answers.
        may_execute: bool,
    },
    /// The replicas have agreed on the answers to a slot's calls. An instance that did not do what
    /// was agreed no longer holds the service's state.
    Agreed {
        /// The slot.
        slot: Slot,
        /// For each call, whether this replica's instance is known to have done what was agreed.
        matched: Vec<bool>,
    },
    /// How a replica's instance compares with the agreed answers. This is not an accusation.
    Compared {
        /// The slot.
        slot: Slot,
        /// The replica that runs the instance.
        replica: ReplicaId,
        /// The result of the comparison.
        comparison: Comparison,
    },
    /// Reply to a gateway.
    Reply {
        /// The request's ticket.
        ticket: Ticket,
        /// The reply.
        reply: Reply,
    },
    /// The replica works in a view, or waits for one.
    View {
        /// The view.
        view: View,
        /// The view's primary, or `None` during the view change.
        primary: Option<ReplicaId>,
    },
    /// A peer provably broke a protocol, or signed a wrong result.
    Accuse(Accusation),
    /// The replica has become ready (`true`), or has stopped being ready.
    Ready(bool),
    /// Send a message to the external orderer.
    ToOrderer(ToOrderer<Batch>),
    /// End the process with this reason, because the replica cannot mask the fault.
    Halt(String),
    /// Have the read instance answer calls, and report that with [`ReadInput::Answered`].
    ReadCalls {
        /// Identifies the answers.
        id: u64,
        /// The size of the log that the instance must have executed, and no more.
        size: u64,
        /// The reads.
        calls: Vec<Call>,
    },
}

impl<P: Protocol> Effect<P> {
    /// Accuses a peer of what it sent over its authenticated link. Only this replica saw that, so
    /// there is no evidence for others.
    pub(crate) fn accuse_unproven(replica: ReplicaId, charge: &'static str) -> Self {
        Self::Accuse(Accusation { replica, charge, evidence: Vec::new() })
    }
}

/// The effects of one input, in order.
pub(crate) type Effects<P> = Vec<Effect<P>>;

/// How one replica's instance compares with the agreed answers to a slot.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Comparison {
    /// It gave an answer to every call, and none differs from an agreed one.
    Agrees,
    /// It gave no answer to some call.
    Silent,
    /// It gave an answer that differs from the agreed one.
    Differs,
}

/// A record of the write-ahead log.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Record<R> {
    /// A record of the engine.
    Engine(R),
    /// This replica's outcome report, with the answers themselves, which peers may need.
    Report {
        /// The report as it is sent.
        report: Report,
        /// A response for each digest.
        answers: Vec<Option<Response>>,
    },
    /// The agreed answers to a slot. After a power loss, the replica executes the end of its log
    /// again from these records. Otherwise it could need an ordered outcome for each slot that n
    /// equal reports had settled, and the window has no room for so many.
    Settled {
        /// The slot.
        slot: Slot,
        /// The answer to each call, or `None` if this replica's instance gave the agreed one.
        answers: Vec<Option<Response>>,
        /// The n equal reports that settled the slot. They prove the answers to a peer that lacks
        /// one of them when the window is full. This is empty if an ordered outcome holds the
        /// reports.
        reports: Vec<Report>,
    },
    /// The disks that this replica has known since the first start.
    Disks(Disks),
    /// What binds this vote log to an epoch (rule `named-disk`).
    Epoch {
        /// The random name by which ready approvals refer to it.
        disk: Digest,
        /// The last epoch in which the replica began or rejoined.
        begun_in: Epoch,
    },
    /// A record of the engine, from epoch 1 on.
    EngineIn(Epoch, R),
    /// The counter keys with which an epoch began. The next end slot drops them from the state.
    FirstKeys(Epoch, Vec<Option<PublicKey>>),
}

impl<R> Record<R> {
    pub(crate) fn of_engine(epoch: Epoch, record: R) -> Self {
        if epoch == Epoch(0) { Self::Engine(record) } else { Self::EngineIn(epoch, record) }
    }
}

/// A reply to a gateway.
#[derive(Clone, Debug)]
pub enum Reply {
    /// The request has a new, certified entry.
    Certified(Box<Certified>),
    /// The certified entry at this index answered the request. Read the exchange from the log.
    Earlier(Index),
    /// The request was not executed now.
    Refused(Refusal),
    /// The answer to a read, with a read proof.
    Read(Box<Proven>),
    /// The read was not answered. The gateway orders it instead.
    NotRead,
}
