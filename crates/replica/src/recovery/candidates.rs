//! When a state becomes a snapshot: it is set aside after enough writes, and kept once certified.

use crate::{
    pipeline::{record::Recorded, signatures::Signatures},
    port::Effect,
    recovery::snapshot::Snapshot,
    replica::{Effects, Replica, SNAPSHOTS_MAX},
};
use quorate_proof::Frontier;
use quorate_protocol::Protocol;
use quorate_types::{
    Batch, Slot, StableCertificate,
    bug::{Bug, seeded},
};
use std::sync::Arc;

/// The state after a slot that is not certified yet.
pub(crate) struct Candidate {
    slot: Slot,
    frontier: Frontier,
    service: quorate_service::State,
    replay: quorate_service::State,
    signatures: Signatures,
}

impl<P: Protocol<Command = Batch>> Replica<P> {
    pub(crate) fn consider_snapshot(&mut self, recorded: &Recorded) {
        let bytes: usize = recorded
            .items
            .iter()
            .filter_map(|item| item.exchange.as_ref())
            .map(|exchange| exchange.request.body.len() + exchange.response.body.len() + 256)
            .sum();
        self.bytes_since_snapshot = self.bytes_since_snapshot.saturating_add(bytes as u64);
        let Some(execution) = &self.execution else { return };
        // A larger state is saved more rarely, so that saving stays a fraction of the writing.
        let bytes = execution.state().bytes() + execution.replay().map().bytes();
        let threshold = self.config.limits.snapshot_bytes.max(bytes / 2);
        if self.bytes_since_snapshot < threshold {
            return;
        }
        self.bytes_since_snapshot = 0;
        let candidate = Candidate {
            slot: recorded.slot(),
            frontier: self.recorder.frontier().clone(),
            service: execution.state().clone(),
            replay: execution.replay().map().clone(),
            signatures: execution.signatures(),
        };
        self.candidates.push_back(candidate);
        if self.candidates.len() > SNAPSHOTS_MAX {
            self.candidates.pop_front();
        }
    }

    /// A candidate whose very slot was certified becomes a snapshot.
    pub(crate) fn keep_snapshot(
        &mut self,
        certificate: &Arc<StableCertificate>,
        out: &mut Effects<P>,
    ) {
        while let Some(candidate) = self.candidates.front() {
            if candidate.slot > certificate.slot() {
                return;
            }
            let Some(candidate) = self.candidates.pop_front() else { return };
            if candidate.slot == certificate.slot() || seeded(Bug::SnapshotOfAnotherSlot) {
                let snapshot = Arc::new(Snapshot {
                    certificate: certificate.clone(),
                    frontier: candidate.frontier,
                    service: candidate.service,
                    replay: match seeded(Bug::SnapshotWithoutReplayTable) {
                        true => quorate_service::State::new(),
                        false => candidate.replay,
                    },
                    signatures: candidate.signatures,
                });
                self.keep(snapshot.clone());
                let (size, signatures) = (snapshot.frontier.size(), snapshot.signatures);
                out.push(Effect::Seal { size, signatures });
                out.push(Effect::Snapshot(snapshot));
            } else {
                // Passed over by a later certificate: take another soon.
                self.bytes_since_snapshot = self.config.limits.snapshot_bytes;
            }
        }
    }

    /// Keeps a snapshot for peers, and the one before, which somebody may be fetching.
    pub(crate) fn keep(&mut self, snapshot: Arc<Snapshot>) {
        self.snapshots.push_back(snapshot);
        if self.snapshots.len() > SNAPSHOTS_MAX {
            self.snapshots.pop_front();
        }
    }
}
