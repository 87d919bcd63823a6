//! The messages that replicas send each other.

use crate::{
    epochs::Approvals, pipeline::signatures::Signatures, reads::ReadMessage,
    recovery::bootstrap::Greeting,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claim, Claims, Domain};
use quorate_proof::aggregate::{Share, Sum};
use quorate_service::Cursor;
use quorate_types::{
    Asked, Digest, Head, Index, LogItem, Multisignature, Rejoin, RejoinReport, ReplicaId, Report,
    Response, Signature, Slot, StableCertificate, UnixMillis,
};
use std::sync::Arc;

/// A message between two replicas. `M` is the engine's message type.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Message<M> {
    /// A message of the ordering engine.
    Engine(M),
    /// Requests for the proposer to order. A replica sends them to all if the proposer ignores
    /// them.
    Forward(Vec<Asked>),
    /// A replica's signature over its log after a slot.
    Cosign(Cosign),
    /// The sender's progress. It is sent periodically, so that a lagging replica notices.
    Progress(Progress),
    /// State transfer.
    Sync(Sync),
    /// A replica that lost its disk asks where it may have voted.
    RejoinAsk {
        /// A random value drawn at this start.
        nonce: Digest,
    },
    /// The answer to [`Message::RejoinAsk`].
    RejoinReport {
        /// The nonce of the question.
        nonce: Digest,
        /// The signed answer.
        report: Box<RejoinReport>,
    },
    /// A rejoin with its quorum of reports, to be ordered.
    RejoinOffer(Rejoin),
    /// The outcome report of the sender's service instance on one slot.
    Report(Report),
    /// The known outcome reports on a slot, for a peer that still waits for them. It gets no reply.
    OutcomeReports(Vec<Report>),
    /// A request for the agreed answer with this digest.
    AskAnswer {
        /// The slot of the call.
        slot: Slot,
        /// The answer's digest.
        digest: Digest,
    },
    /// An instance's answer. The receiver checks it against the agreed digest.
    Answer {
        /// The slot of the call.
        slot: Slot,
        /// The answer.
        response: Box<Response>,
    },
    /// A step of [`crate::bootstrap`]. It is unsigned, because it concerns only the two ends of an
    /// authenticated link.
    Greeting(Greeting),
    /// A quorum's cosignatures, from a collector.
    ExecProof(Arc<ExecProof>),
    /// Reads that are answered without ordering.
    Read(ReadMessage),
    /// The sender's approvals of a change of members. They replace its earlier ones.
    Approvals(Vec<Approvals>),
    /// [`Message::Cosign`] on a chain with aggregate keys.
    CosignWithShare(Cosign, Box<Share>),
    /// [`Message::ExecProof`] on such a chain.
    ExecProofWithSum(Arc<ExecProof>, Arc<Sum>),
    /// The sender's instance has returned, and will execute a slot if it gets partners. This is
    /// neither signed nor stored. Release 0.8.0 cannot read it.
    Ready {
        /// The slot.
        slot: Slot,
    },
}

/// Whether these bytes are a [`Message::Ready`].
#[must_use]
pub fn is_ready(frame: &[u8]) -> bool {
    frame.len() == 1 + size_of::<Slot>()
        && matches!(Message::<()>::try_from_slice(frame), Ok(Message::Ready { .. }))
}

/// A quorum's cosignatures of one head, whose last entry names the state after its slot.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ExecProof {
    /// The log's head after the slot. Its signed size identifies the slot.
    pub head: Head,
    /// The slot's agreed time.
    pub time: UnixMillis,
    /// The signatures over the C2SP cosignature message.
    pub signatures: Multisignature,
}

/// One replica's cosignature of the head after a slot.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Cosign {
    /// The slot.
    pub slot: Slot,
    /// The log's head after the slot.
    pub head: Head,
    /// The slot's agreed time.
    pub time: UnixMillis,
    /// The sender's signature over the C2SP cosignature message.
    pub signature: Signature,
}

/// A replica's claim about its progress. It is unproven, so it only leads to a request for proof.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Progress {
    /// The last slot it executed.
    pub executed: Slot,
    /// Its newest stable slot.
    pub stable: Slot,
}

/// The messages of state transfer. The receiver can verify every answer.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Sync {
    /// Send your newest stable certificate.
    AskCertificate,
    /// The newest stable certificate of the sender.
    Certificate(Arc<StableCertificate>),
    /// Send entries and exchanges from an index on, with a path to the head of size `size`.
    AskPage {
        /// The first requested index.
        from: Index,
        /// The size of the certified log that the sender is fetching.
        size: u64,
    },
    /// A range of the log.
    Page(Page),
    /// Send the description of your newest snapshot.
    AskManifest,
    /// The newest snapshot's description.
    Manifest(Manifest),
    /// Send a piece of a snapshot's state.
    AskState {
        /// The snapshot's slot.
        slot: Slot,
        /// The map that holds the piece.
        map: StateMap,
        /// Where the piece begins.
        from: Cursor,
    },
    /// A piece of a snapshot's state.
    State {
        /// The snapshot's slot.
        slot: Slot,
        /// The map that holds the piece.
        map: StateMap,
        /// Where the piece begins.
        from: Cursor,
        /// The items, with their proof against the map's root.
        page: Box<quorate_service::Page>,
    },
    /// The sender has no snapshot to offer, or no longer the one whose state was asked for.
    NoSnapshot,
    /// Send only entries from an index on. The sender lacks the hash of the signatures before it.
    AskEntries {
        /// The first requested index.
        from: Index,
        /// The size of the certified log that the sender is fetching.
        size: u64,
    },
    /// A range of the log without its exchanges, which were pruned or not requested.
    Entries(Entries),
}

/// A range of entries without their exchanges; see [`crate::entries`].
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Entries {
    /// The entries, without exchanges.
    pub page: Page,
    /// The hash of the signatures up to the last entry. If it is set, that entry ends its slot and
    /// has its opening.
    pub signatures: Option<Signatures>,
}

/// A range of the log with one inclusion path. The path proves every entry in the range to a
/// receiver that holds all earlier ones.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Page {
    /// The index of the first item.
    pub from: Index,
    /// The size of the certified log.
    pub size: u64,
    /// The items, at least one.
    pub items: Vec<LogItem>,
    /// The inclusion path of the last item's leaf in the log of `size`.
    pub path: Vec<Digest>,
}

/// The description of a snapshot. Its certificate proves the roots of both maps.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Manifest {
    /// The certificate of the snapshot's state record.
    pub certificate: Arc<StableCertificate>,
}

/// The two maps of the replicated state.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[borsh(use_discriminant = false)]
pub enum StateMap {
    /// The service's keys and values.
    Service,
    /// The replay table.
    Replay,
}

impl<M> Message<M> {
    /// Extracts the engine's message, or returns any other message as the error.
    #[allow(clippy::result_large_err, reason = "the error is the argument itself")]
    pub fn into_engine(self) -> Result<M, Self> {
        match self {
            Self::Engine(message) => Ok(message),
            own => Err(own),
        }
    }
}

impl<M: Claims> Claims for Message<M> {
    fn signer(&self) -> Option<ReplicaId> {
        match self {
            Self::Engine(message) => message.signer(),
            Self::Report(report) => Some(report.reporter),
            // A rejoin report names its signer, but `Rejoining` verifies it only when it counts it.
            _ => None,
        }
    }

    /// Cosignatures, certificates and pages make no claims here. The stage that needs one verifies
    /// it, and only if it is still useful.
    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        match self {
            Self::Engine(message) => message.claims(domain, out),
            Self::Forward(requests) => {
                requests.iter().for_each(|asked| asked.request.claims(domain, out));
            }
            Self::RejoinOffer(rejoin) => rejoin.claims(domain, out),
            Self::Report(report) => report.claims(domain, out),
            Self::OutcomeReports(reports) => reports.iter().for_each(|it| it.claims(domain, out)),
            Self::Cosign(_)
            | Self::Progress(_)
            | Self::Sync(_)
            | Self::RejoinAsk { .. }
            | Self::RejoinReport { .. }
            | Self::AskAnswer { .. }
            | Self::Answer { .. }
            | Self::Ready { .. }
            | Self::ExecProof(_)
            | Self::CosignWithShare(..)
            | Self::ExecProofWithSum(..)
            | Self::Read(_)
            | Self::Approvals(_)
            | Self::Greeting(_) => {}
        }
    }
}
