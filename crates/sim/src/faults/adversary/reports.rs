//! False view-change messages that a trusted counter does not prevent.

use super::{Adversary, Behaviour, forge::unsigned};
use crate::world::process::PeerMessage;
use quorate_protocol::wire::{
    Ballot, Body, Fetch, Header, HybsterViewChange, Message as EngineMessage, Payload, Prepared,
    digest_of,
};
use quorate_replica::Message;
use quorate_types::{Batch, Signature, UnixMillis};
use std::sync::Arc;

impl Adversary {
    /// May remove the votes from this replica's view-change message, or add an invented one.
    pub(super) fn falsify_view_change(
        &mut self,
        instance: u32,
        mut message: Arc<HybsterViewChange>,
    ) -> Arc<HybsterViewChange> {
        let view_change = Arc::make_mut(&mut message);
        if !view_change.entries.is_empty() && self.decides_to(Behaviour::Forget, 800) {
            view_change.entries.clear();
        }
        if self.decides_to(Behaviour::InventPrepared, 800) {
            view_change.entries.extend(self.invented_entry(instance, view_change));
        }
        view_change.signature =
            self.key().sign(&view_change.statement(&self.cluster.domain, instance));
        message
    }

    /// Invents an entry: a proposal without votes if this replica was the last primary, and
    /// otherwise a decision with unsigned votes.
    fn invented_entry(&self, instance: u32, view_change: &HybsterViewChange) -> Option<Prepared> {
        let (committee, view) = (self.cluster.committee, view_change.base.as_ref()?.summary.view);
        let slot =
            view_change.entries.last().map_or(view_change.stable, |it| it.header.slot).next();
        let others = committee.replicas().filter(|it| *it != self.me).map(unsigned);
        let led = self.cluster.leader(instance, view) == self.me;
        Some(Prepared {
            header: Header { view, slot, digest: digest_of(Some(&invalid_batch())) },
            proposal: Ballot { signer: self.me, signature: Signature([0; 64]) },
            prepares: others.filter(|_| !led).collect(),
        })
    }
}

/// Returns the invented payload, if the message requests it.
pub(super) fn invented_payload(message: &PeerMessage) -> Option<PeerMessage> {
    let Message::Engine(EngineMessage { instance, body: Body::Fetch(Fetch { slot, digest }) }) =
        *message
    else {
        return None;
    };
    let body = Body::Payload(Payload { slot, digest, command: Arc::new(invalid_batch()) });
    (digest == digest_of(Some(&invalid_batch())))
        .then_some(Message::Engine(EngineMessage { instance, body }))
}

fn invalid_batch() -> Batch {
    Batch { time: UnixMillis(u64::MAX), items: Vec::new() }
}
