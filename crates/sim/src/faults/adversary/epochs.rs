//! What a Byzantine replica does when members change.

use super::{Adversary, Behaviour, Outgoing};
use crate::world::cluster::{Cluster, GENESIS};
use quorate_proof::{
    Entry, EntryKind, cosignature_message, engine_digest, head_text, state_digest,
};
use quorate_replica::{
    Message,
    epochs::{Approvals, MEMBERS_PATH},
    message::Sync,
};
use quorate_types::{
    Asked, Batch, Cosignature, Digest, Head, Index, Item, ReplicaId, Request, Slot,
    StableCertificate, StateRecord,
};
use std::{sync::Arc, time::Duration};

impl Adversary {
    /// Signs for another epoch from now on.
    pub(crate) fn enter_epoch(&mut self, me: ReplicaId, cluster: &Arc<Cluster>) {
        if self.cluster.epoch() == cluster.epoch() {
            return;
        }
        self.me = me;
        let previous = std::mem::replace(&mut self.cluster, cluster.clone());
        self.previous = Some(previous).filter(|it| it.epoch() < cluster.epoch());
        self.old_messages = self.received.iter().cloned().collect();
        (self.proposals, self.reports, self.newest, self.rejoin) = Default::default();
    }

    /// Repeats old votes, certificates and approvals, and forges a certificate with old keys.
    pub(super) fn send_from_old_epoch(
        &mut self,
        slot: Slot,
        to: &[ReplicaId],
        outgoing: &mut Vec<Outgoing>,
    ) {
        let Some(previous) = self.previous.clone() else { return };
        let mut messages = Vec::new();
        if !self.old_messages.is_empty() && self.decides_to(Behaviour::Replay, 500) {
            messages = std::mem::take(&mut self.old_messages);
        }
        if self.decides_to(Behaviour::ForgeCertificates, 300) {
            let forged = forged_certificate(&previous, slot.next());
            messages.push(Arc::new(Message::Sync(Sync::Certificate(forged.into()))));
        }
        for message in messages {
            outgoing.extend(to.iter().map(|&to| Outgoing {
                to,
                message: message.clone(),
                after: Duration::ZERO,
            }));
        }
    }

    /// Lets its approvals expire before a request with them could be ordered.
    pub(super) fn shorten_approvals(&mut self, mut all: Vec<Approvals>) -> Vec<Approvals> {
        if !self.decides_to(Behaviour::ProposeOddly, 700) {
            return all;
        }
        let (origin, cosigner) =
            (self.cluster.domain.origin(), self.cluster.keys.cosigner(self.me));
        for Approvals { next, approvals } in &mut all {
            for approval in approvals {
                approval.expires.0 -= 59_800;
                *approval = approval.signed(origin, &next.digest(), cosigner);
            }
        }
        all
    }
}

/// A request with the deciding request's salt, and another kind of epoch.
pub(super) fn decoy(batch: &Batch) -> Option<Item> {
    let deciding = batch.items.iter().find_map(|item| match item {
        Item::Request(asked) if asked.request.path == MEMBERS_PATH => Some(asked),
        _ => None,
    })?;
    let body = [&[1], deciding.request.body.get(1..)?].concat().into();
    let request = Arc::new(Request { body, ..Request::clone(&deciding.request) });
    Some(Item::Request(Asked { request, since: deciding.since }))
}

/// Certifies an invented log of one entry with all keys of a cluster.
fn forged_certificate(cluster: &Cluster, slot: Slot) -> StableCertificate {
    let (epoch, time) = (cluster.epoch(), GENESIS);
    let record = StateRecord {
        slot,
        next_index: Index(1),
        epoch,
        time,
        service: Digest::ZERO,
        replay: Digest::ZERO,
        engine: engine_digest(&cluster.policy.digest(), ""),
    };
    let entry =
        Entry { index: Index(0), epoch, time, state: state_digest(&record), kind: EntryKind::Mark };
    let head = Head { size: 1, root: entry.leaf() };
    let message = cosignature_message(&head_text(cluster.domain.origin(), &head), time.seconds());
    let cosign = |replica| Cosignature {
        replica,
        signature: cluster.keys.cosigner(replica).cosign(&message),
    };
    let cosignatures = cluster.committee.replicas().map(cosign).collect();
    StableCertificate { head, cosignatures, last_entry: entry.text(), path: Vec::new(), record }
}
