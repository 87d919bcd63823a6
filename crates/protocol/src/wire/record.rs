//! The records that engines write to the vote log.

use super::{
    Ballot, Established, Header, HybsterViewChange, HybsterViewChangeV1, KeyAnnouncement, NewView,
    Payload, PrePrepare, Prepared, ViewChange,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::ProvenRecord;
use quorate_types::{Digest, ReplicaId, StableCertificate, View};
use std::sync::Arc;

/// What an engine persists. Signatures are deterministic, so a record is enough to send the same
/// vote again.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Record<C: Clone> {
    /// Written before the PrePrepare (primary) or the Prepare (backup) is sent.
    Proposal(PrePrepare<C>),
    /// Written before the Commit is sent.
    Prepared(Prepared),
    /// A decision. The engine waits until it is durable, unless its own durable vote covers it.
    Decided(Header, Vec<Ballot>),
    /// A command that no earlier record holds.
    Payload(Payload<C>),
    /// The newest stable certificate. The engine writes it again after each `Forget`.
    Stable(Arc<StableCertificate>),
    /// PBFT: this replica has left for a view. Written before the message is sent.
    ViewChange(ViewChange),
    /// PBFT: this replica has entered a view. Written before it votes there.
    NewView(NewView),
    /// Hybster: an established view. Written before this replica votes there.
    Established(Arc<Established>),
    /// An earlier form of `Acked`, which is only read.
    AckedV1(View, Digest, Vec<(View, ReplicaId)>),
    /// Hybster: this replica is about to move its counter to this view.
    Leaving(View),
    /// An earlier form of `HybsterViewChange`, which is only read.
    HybsterViewChangeV1(Box<HybsterViewChangeV1>),
    /// Hybster: this replica has acknowledged the summary with this digest for the view. The list
    /// holds the keys that it does not yet know all replicas to have accepted.
    Acked(View, Digest, Vec<KeyAnnouncement>),
    /// Hybster: this replica's view-change message, which holds all moves of its counter.
    HybsterViewChange(Arc<HybsterViewChange>),
    /// Ring: an answer of the ordering group. Written before this member acts on it.
    GroupRecord(Arc<ProvenRecord>),
}
