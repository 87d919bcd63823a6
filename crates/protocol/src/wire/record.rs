//! The records that engines write to the vote log.

use super::{
    Ballot, Established, Header, HybsterViewChange, HybsterViewChangeV1, KeyAnnouncement, NewView,
    Payload, PrePrepare, Prepared, ViewChange,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, ReplicaId, StableCertificate, View};
use std::sync::Arc;

/// What a replica persists. Votes are signed deterministically, so that a record is enough to send
/// the identical vote again.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Record<C: Clone> {
    /// Written before the PrePrepare (primary) or the Prepare (backup) is sent.
    Proposal(PrePrepare<C>),
    /// Written before the Commit is sent.
    Prepared(Prepared),
    /// Written before a decision is passed on that this replica did not vote to commit; noted,
    /// without a barrier, of any other.
    Decided(Header, Vec<Ballot>),
    /// The command of such a decision, unless it was written before.
    Payload(Payload<C>),
    /// No vote is cast at or below this slot; written again after each `Forget`.
    Stable(Arc<StableCertificate>),
    /// This replica left for a view; written before it says so.
    ViewChange(ViewChange),
    /// This replica entered a view; written before it votes there.
    NewView(NewView),
    /// With trusted counters: this replica entered a view; written before it votes there.
    Established(Arc<Established>),
    /// An earlier form of `Acked`, which is only read.
    AckedV1(View, Digest, Vec<(View, ReplicaId)>),
    /// With trusted counters: its counter is about to be moved to this view.
    Leaving(View),
    /// An earlier form of `Leave`, which is only read.
    HybsterViewChangeV1(Box<HybsterViewChangeV1>),
    /// With trusted counters: it acknowledged the opening of a view with this summary, and doubts
    /// these keys.
    Acked(View, Digest, Vec<KeyAnnouncement>),
    /// With trusted counters: its report, which holds all moves of its counter.
    HybsterViewChange(Arc<HybsterViewChange>),
}
