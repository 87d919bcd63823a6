//! Finds the size of the certified log, without adding an entry (rule `date-by-request`).
//!
//! Replicas push their certificates. A replica counts once it confirms that its last one was still
//! current after the question. A quorum includes a correct replica that signed the newest head.
//! With trusted counters, only all replicas do.

use super::context::{Context, Heard};
use crate::base::wire::{FromReplica, ToReplica};
use quorate_types::{FaultModel, ReplicaId};

/// How long the replicas have to confirm.
const TIMEOUT_MS: u64 = 1_000;

#[derive(Debug)]
pub(super) struct SizeQuery {
    id: u64,
    deadline: u64,
    /// For each replica that has confirmed, whether its certificate counts.
    answers: Vec<Option<bool>>,
}

impl SizeQuery {
    pub(super) fn start(cx: &mut Context) -> Self {
        let id = cx.new_id();
        cx.broadcast(&ToReplica::AskCurrent(id), |_| true);
        Self { id, deadline: cx.now + TIMEOUT_MS, answers: vec![None; cx.committee.n()] }
    }

    /// Returns the largest verified size, or `Some(None)` if too few replicas confirmed in time.
    pub(super) fn poll(&mut self, cx: &mut Context, heard: Heard<'_>) -> Option<Option<u64>> {
        if let Some((replica, FromReplica::Current(id))) = heard
            && *id == self.id
            && let Some(answer @ None) = self.answers.get_mut(replica.position())
        {
            *answer = Some(counts(cx, replica));
            let counted: Vec<_> = self.answers.iter().map(|it| *it == Some(true)).collect();
            let is_enough = match cx.committee.model() {
                FaultModel::Bft => cx.checker.policy().is_satisfied(&counted),
                FaultModel::Hybrid => !counted.contains(&false),
            };
            if is_enough {
                return Some(Some(cx.checker.size()));
            }
        }
        (cx.now >= self.deadline).then_some(None)
    }
}

/// Whether a replica's last certificate counts. One that adds nothing needs no verification.
fn counts(cx: &mut Context, replica: ReplicaId) -> bool {
    let Some(certificate) = cx.links.certificate(replica) else { return false };
    let is_valid =
        certificate.head.size <= cx.checker.size() || cx.checker.certificate(certificate).is_ok();
    if !is_valid {
        cx.warn(replica, "sent a certificate that does not verify");
    }
    is_valid
}
