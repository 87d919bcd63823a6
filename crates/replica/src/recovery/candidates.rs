//! Decides when to take a snapshot, and keeps the newest ones for peers.
//!
//! After enough writes, the state is set aside as a candidate. The candidate becomes a snapshot if
//! its own slot gets a certificate.

use super::snapshot::Snapshot;
use crate::{
    pipeline::{log::Log, record::Recorded, signatures::Signatures},
    port::{Effect, Effects},
};
use quorate_proof::Frontier;
use quorate_protocol::Protocol;
use quorate_service::State;
use quorate_types::{
    QueueUsage, Slot, StableCertificate,
    bug::{Bug, seeded},
};
use std::{collections::VecDeque, sync::Arc};

/// The most snapshots, and the most candidates, that a replica keeps. A peer may still be fetching
/// the snapshot before the newest.
const SNAPSHOTS_MAX: usize = 2;

/// The state after a slot that is not certified yet.
struct Candidate {
    slot: Slot,
    frontier: Frontier,
    service: State,
    replay: State,
    signatures: Signatures,
}

/// The newest snapshots and candidates, oldest first.
pub(crate) struct Snapshots {
    /// The fewest bytes of exchanges between two candidates.
    interval_bytes: u64,
    bytes_since_candidate: u64,
    candidates: VecDeque<Candidate>,
    kept: VecDeque<Arc<Snapshot>>,
    /// The previous epoch's end slot. Peers would refuse an older snapshot's certificate.
    base_slot: Slot,
}

impl Snapshots {
    pub(super) fn new(interval_bytes: u64, base_slot: Slot) -> Self {
        let candidates = VecDeque::new();
        let kept = VecDeque::new();
        Self { interval_bytes, bytes_since_candidate: 0, candidates, kept, base_slot }
    }

    /// Whether a later epoch has nothing to offer its new members yet.
    pub(super) fn lacks_first(&self) -> bool {
        self.base_slot > Slot(0) && self.kept.is_empty() && self.candidates.is_empty()
    }

    pub(super) fn newest(&self) -> Option<&Arc<Snapshot>> {
        self.kept.back()
    }

    pub(super) fn at(&self, slot: Slot) -> Option<&Arc<Snapshot>> {
        self.kept.iter().find(|snapshot| snapshot.slot() == slot)
    }

    pub(super) fn queue_usage(&self) -> [QueueUsage; 2] {
        [
            QueueUsage::new("replica.candidates", self.candidates.len(), SNAPSHOTS_MAX as u64),
            QueueUsage::new("replica.snapshots", self.kept.len(), SNAPSHOTS_MAX as u64),
        ]
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.candidates.len() <= SNAPSHOTS_MAX, "candidates are bounded");
        assert!(self.kept.len() <= SNAPSHOTS_MAX, "snapshots are bounded");
        assert!(self.candidates.iter().is_sorted_by_key(|it| it.slot), "candidates are in order");
    }

    /// Makes the next executed slot a candidate.
    pub(super) fn want(&mut self) {
        self.bytes_since_candidate = u64::MAX;
    }

    /// Sets the state aside if enough was written since the last candidate.
    pub(crate) fn on_executed(&mut self, recorded: &Recorded, log: &Log) {
        let exchanges = recorded.items.iter().filter_map(|item| item.exchange.as_ref());
        let bytes: usize =
            exchanges.map(|it| it.request.body.len() + it.response.body.len() + 256).sum();
        self.bytes_since_candidate = self.bytes_since_candidate.saturating_add(bytes as u64);
        let Some(execution) = log.execution() else { return };
        // A larger state is saved less often, so that snapshots stay a fraction of all writes.
        let state_bytes = execution.state().bytes() + execution.replay().map().bytes();
        if self.bytes_since_candidate < self.interval_bytes.max(state_bytes / 2)
            && !self.lacks_first()
        {
            return;
        }
        self.bytes_since_candidate = 0;
        self.candidates.push_back(Candidate {
            slot: recorded.slot(),
            frontier: log.frontier().clone(),
            service: execution.state().clone(),
            replay: execution.replay().map().clone(),
            signatures: execution.signatures(),
        });
        if self.candidates.len() > SNAPSHOTS_MAX {
            self.candidates.pop_front();
        }
    }

    /// Turns the candidate of the certified slot into a snapshot, and drops older candidates.
    pub(crate) fn on_certified<P: Protocol>(
        &mut self,
        certificate: &Arc<StableCertificate>,
        out: &mut Effects<P>,
    ) {
        while self.candidates.front().is_some_and(|it| it.slot <= certificate.slot())
            && let Some(candidate) = self.candidates.pop_front()
        {
            if candidate.slot != certificate.slot() && !seeded(Bug::SnapshotOfAnotherSlot) {
                // The candidate's slot got no certificate of its own, so take another one soon.
                self.bytes_since_candidate = self.interval_bytes;
                continue;
            }
            let Candidate { frontier, service, mut replay, signatures, .. } = candidate;
            if seeded(Bug::SnapshotWithoutReplayTable) {
                replay = State::new();
            }
            let certificate = certificate.clone();
            self.save(Snapshot { certificate, frontier, service, replay, signatures }, out);
        }
    }

    /// Keeps a new snapshot, and has the driver write it.
    pub(crate) fn save<P: Protocol>(&mut self, snapshot: Snapshot, out: &mut Effects<P>) {
        let snapshot = Arc::new(snapshot);
        self.keep(snapshot.clone());
        out.push(Effect::Seal { size: snapshot.frontier.size(), signatures: snapshot.signatures });
        out.push(Effect::Snapshot(snapshot));
    }

    pub(crate) fn keep(&mut self, snapshot: Arc<Snapshot>) {
        self.kept.extend((snapshot.slot() >= self.base_slot).then_some(snapshot));
        if self.kept.len() > SNAPSHOTS_MAX {
            self.kept.pop_front();
        }
    }
}
