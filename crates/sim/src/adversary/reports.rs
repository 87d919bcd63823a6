//! What a trusted counter does not keep a replica from reporting in a change of view.

use super::{Adversary, Behaviour, forge::unsigned};
use crate::process::Sent;
use quorate_protocol::wire::{
    Ballot, Body, Fetch, Header, HybsterViewChange, Message as Order, Payload, Prepared, digest_of,
};
use quorate_replica::Message;
use quorate_types::{Batch, Signature, UnixMillis};
use std::sync::Arc;

impl Adversary {
    /// Its own report, without its votes or with one more.
    pub(super) fn misreported(
        &mut self,
        instance: u32,
        mut report: Arc<HybsterViewChange>,
    ) -> Arc<HybsterViewChange> {
        let leave = Arc::make_mut(&mut report);
        if !leave.entries.is_empty() && self.tempted(Behaviour::Forget, 800) {
            leave.entries.clear();
        }
        if self.tempted(Behaviour::InventPrepared, 800) {
            leave.entries.extend(self.invented_entry(instance, leave));
        }
        leave.signature = self.key().sign(&leave.statement(&self.cluster.domain, instance));
        report
    }

    /// As the last primary a proposal that nobody votes for, otherwise a decision without votes.
    fn invented_entry(&self, instance: u32, leave: &HybsterViewChange) -> Option<Prepared> {
        let (committee, view) = (self.cluster.committee, leave.base.as_ref()?.summary.view);
        let slot = leave.entries.last().map_or(leave.stable, |it| it.header.slot).next();
        let others = committee.replicas().filter(|it| *it != self.me).map(unsigned);
        let led = self.cluster.leader(instance, view) == self.me;
        Some(Prepared {
            header: Header { view, slot, digest: digest_of(Some(&unfit())) },
            proposal: Ballot { signer: self.me, signature: Signature([0; 64]) },
            prepares: others.filter(|_| !led).collect(),
        })
    }
}

/// The answer, where a message asks for what was invented.
pub(super) fn invented_payload(message: &Sent) -> Option<Sent> {
    let Message::Engine(Order { instance, body: Body::Fetch(Fetch { slot, digest }) }) = *message
    else {
        return None;
    };
    let body = Body::Payload(Payload { slot, digest, command: Arc::new(unfit()) });
    (digest == digest_of(Some(&unfit()))).then_some(Message::Engine(Order { instance, body }))
}

fn unfit() -> Batch {
    Batch { time: UnixMillis(u64::MAX), items: Vec::new() }
}
