//! The messages between a sequencer and a replica. A decoded message is untrusted input.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_replica::checkpoints::{PackedState, ProgramSecret};
use quorate_service::{Cursor, Page};
use quorate_types::{
    ClientSignature, Exchange, Index, Proven, Refusal, Request, Slot, StableCertificate,
};
use std::sync::Arc;

/// The largest message: a page that ends with the largest request and the largest response.
pub const MESSAGE_BYTES_MAX: usize = 72 << 20;

/// The most entries in a page. Each has its own signatures, which the sequencer must verify.
pub const PAGE_ENTRIES_MAX: u64 = 128;

/// A sequencer's message to a replica.
#[expect(clippy::large_enum_variant, reason = "each is encoded at once")]
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum ToReplica {
    /// Asks the replica to have a request ordered.
    Order {
        /// The id that [`FromReplica::Ordered`] repeats.
        id: u64,
        /// The request.
        request: Request,
    },
    /// Asks for one page of the log.
    AskEntries {
        /// The first entry.
        from: Index,
        /// The first entry that is not wanted.
        until: u64,
    },
    /// Asks for the client's signature on the request of an entry.
    AskSignature(Index),
    /// Asks the replica to pin its newest certified state.
    AskSnapshot,
    /// Asks for one page of the pinned state.
    AskState {
        /// The state's slot.
        slot: Slot,
        /// Where the page begins.
        from: Cursor,
    },
    /// Asks for a part of a program's checkpoint.
    AskCheckpointPart {
        /// The checkpoint.
        state: PackedState,
        /// The part's offset.
        from: u64,
    },
    /// Asks for the program's secret.
    AskSecret,
    /// Asks for [`FromReplica::Current`] with this id.
    AskCurrent(u64),
}

/// A replica's message to a sequencer.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum FromReplica {
    /// The replica's newest certificate.
    Certificate(Arc<StableCertificate>),
    /// Answers [`ToReplica::Order`].
    Ordered {
        /// The order's id.
        id: u64,
        /// The quorum's response, or the replica's own refusal.
        result: Result<Proven, Refused>,
    },
    /// Answers [`ToReplica::AskEntries`].
    Entries {
        /// The first entry.
        from: Index,
        /// Consecutive entries. There are none if the replica cannot prove the first one yet.
        entries: Vec<ProvenEntry>,
    },
    /// The replica no longer has the exchange of the entry that it was asked for.
    Pruned(Index),
    /// Answers [`ToReplica::AskSignature`]. No proof covers this.
    Signature(Index, Option<ClientSignature>),
    /// The certificate of the state that the replica has pinned.
    Snapshot(Arc<StableCertificate>),
    /// Answers [`ToReplica::AskState`].
    State {
        /// The state's slot.
        slot: Slot,
        /// Where the page begins.
        from: Cursor,
        /// The page of the service's map.
        page: Box<Page>,
    },
    /// The checkpoints of the program that the replica holds.
    Checkpoints(Vec<PackedState>),
    /// Answers [`ToReplica::AskCheckpointPart`].
    CheckpointPart {
        /// The checkpoint.
        state: PackedState,
        /// The part's offset.
        from: u64,
        /// The part.
        bytes: Vec<u8>,
    },
    /// Answers [`ToReplica::AskSecret`].
    Secret(ProgramSecret),
    /// The last certificate on this link was still the replica's newest when the question with this
    /// id arrived. A certificate alone shows no such thing, because it may have waited in a buffer.
    Current(u64),
}

/// A replica's refusal to have a request ordered. No proof covers it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Refused {
    /// The HTTP status.
    pub status: u16,
    /// The error code.
    pub code: String,
    /// An explanation for a human reader.
    pub detail: String,
}

impl From<Refusal> for Refused {
    fn from(refusal: Refusal) -> Self {
        Self { status: refusal.status, code: refusal.code.to_owned(), detail: refusal.detail }
    }
}

/// An entry of the log with its proof.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ProvenEntry {
    /// The entry's text.
    pub entry: String,
    /// Its request and response, if it has them.
    pub exchange: Option<Exchange>,
    /// The C2SP proof text.
    pub proof: String,
}
