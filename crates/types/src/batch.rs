//! The batch: the value that the replicas order in one slot.

use crate::{
    digest::{Digest, Signature},
    head::StableCertificate,
    ids::{Index, ReplicaId, Slot, View},
    outcome::Outcome,
    request::Request,
    time::UnixMillis,
};
use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

/// The items of one slot, with the time at which the primary proposed them.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Batch {
    /// The primary's clock at the proposal. Execution uses max(previous slot's time + 1, this).
    pub time: UnixMillis,
    /// The items, in execution order.
    pub items: Vec<Item>,
}

impl Batch {
    /// Returns the approximate size of the items, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.items.iter().map(Item::bytes).fold(0, usize::saturating_add)
    }
}

/// One element of a batch.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Item {
    /// A client's request.
    Request(Asked),
    /// A request to vote again from a replica that lost its disk (rule `rejoin-before-voting`).
    Rejoin(Rejoin),
    /// The outcome reports for the calls of an earlier slot.
    Outcome(Outcome),
    /// A reference to a batch that a lane decided. The engine replaces it with that batch's items.
    Reference(Reference),
    /// A reference to a lane whose view is above the logged one. It starts the lane's probation.
    Strike(Reference, crate::View),
}

impl Item {
    /// Returns the item's approximate size in a batch, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        match self {
            Self::Request(asked) => asked.request.bytes(),
            Self::Rejoin(_) | Self::Reference(_) | Self::Strike(..) => 0,
            Self::Outcome(outcome) => outcome.bytes(),
        }
    }
}

/// A reference to a decided position in a lane.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Reference {
    /// The lane's instance number; see [`crate::lanes`].
    pub instance: u32,
    /// The position in the lane.
    pub number: Slot,
    /// The digest of the decided batch.
    pub digest: Digest,
}

/// A client's request, with the log index that determines when it expires.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Asked {
    /// The request.
    pub request: Arc<Request>,
    /// The size of the certified log in which the gateway found no response to this request.
    /// Execution skips the request if the replay table no longer reaches back to this index (rule
    /// `bounded-deduplication`).
    pub since: Index,
}

/// A request to vote again from a replica that lost its disk. Its reports bound the slots and views
/// in which the replica may have voted.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Rejoin {
    /// The rejoining replica.
    pub replica: ReplicaId,
    /// A random value that the replica drew at its start. An ordered nonce is never accepted again.
    pub nonce: Digest,
    /// The reports from a quorum of other replicas.
    pub reports: Vec<RejoinReport>,
}

/// A replica's signed reply to the nonce of a rejoining replica.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct RejoinReport {
    /// The replica that signed the report.
    pub reporter: ReplicaId,
    /// The last slot that the reporter executed.
    pub executed: Slot,
    /// The highest view that the reporter has entered or is changing to.
    pub view: View,
    /// The reporter's newest certificate, which backs the reported slot, or `None` at genesis.
    pub stable: Option<Arc<StableCertificate>>,
    /// The vote key's signature over (nonce, replica, executed slot, view, stable slot).
    pub signature: Signature,
}

impl RejoinReport {
    /// Returns the slot that the certificate proves stable, or slot 0 if there is no certificate.
    #[must_use]
    pub fn stable_slot(&self) -> Slot {
        self.stable.as_ref().map_or(Slot(0), |certificate| certificate.slot())
    }
}
