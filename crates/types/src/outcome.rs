//! Calls to service instances, and reports of their responses. The replicas agree on each response,
//! because they cannot assume that all instances respond equally.

use crate::{
    digest::{Digest, Signature},
    ids::{Index, ReplicaId, Slot},
    request::Request,
    time::UnixMillis,
};
use borsh::{BorshDeserialize, BorshSerialize};
use std::sync::Arc;

/// A request that each replica passes to its own service instance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Call {
    /// The index of the log entry that will record the response.
    pub index: Index,
    /// The slot's agreed time.
    pub time: UnixMillis,
    /// The entry's random seed, which is equal at all replicas.
    pub seed: Digest,
    /// The request, reduced to what the exchange covers.
    pub request: Arc<Request>,
}

/// An outcome report: a replica's signed digests of its instance's responses to a slot's calls.
///
/// A report is a vote. A replica makes one per slot, persists it before sending it, and repeats it
/// unchanged after a restart.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Report {
    /// The replica whose instance responded.
    pub reporter: ReplicaId,
    /// The slot of the calls.
    pub slot: Slot,
    /// The digest of each call's response, in order, or `None` if the instance timed out.
    pub answers: Vec<Option<Digest>>,
    /// The signature by the reporter's vote key over the slot and the digests.
    pub signature: Signature,
}

/// The outcome reports from which every replica computes a slot's responses. It is ordered like a
/// request. If a slot has several outcomes, the first one counts.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Outcome {
    /// The slot of the calls.
    pub slot: Slot,
    /// The reports of at least a quorum, one per replica, sorted by reporter.
    pub reports: Vec<Report>,
}

impl Outcome {
    /// Returns the outcome's approximate size in a batch, in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.reports.iter().map(|report| report.answers.len() * 33 + 80).sum()
    }
}
