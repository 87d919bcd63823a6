//! Forgeries that only signature and quorum checks stop: votes moved to another view, unsigned
//! certificates, decisions by one replica, and proposals by a replica that does not lead.

use super::{Adversary, Behaviour};
use crate::world::process::PeerMessage;
use quorate_protocol::wire::{
    Ballot, Body, Decided, Header, Message as EngineMessage, Phase, PrePrepare, Prepared,
    ViewChange, Vote, digest_of,
};
use quorate_replica::Message;
use quorate_types::{Batch, Digest, ReplicaId, Signature, Slot, StableCertificate, View};
use std::sync::Arc;

impl Adversary {
    /// Records the highest view and slot that replicas vote for.
    pub(super) fn track_progress(&mut self, message: &PeerMessage) {
        let Message::Engine(EngineMessage { instance, body }) = message else { return };
        let (Body::Prepare(vote) | Body::Commit(vote)) = body else { return };
        if *instance == 0 || self.cluster.engine.has_lanes() {
            let newest = self.newest.entry(*instance).or_default();
            *newest = (vote.header.view, vote.header.slot).max(*newest);
        }
    }

    /// Forges messages for the ordering instance or for one of the lanes.
    pub(super) fn forged_messages(&mut self) -> Vec<PeerMessage> {
        let known = self.newest.len() as u64;
        let index = if known > 1 { self.rng.below(known) } else { 0 };
        let chosen = self.newest.iter().nth(usize::try_from(index).unwrap_or(0));
        let Some((&instance, &(view, slot))) = chosen else { return Vec::new() };
        let mut bodies = Vec::new();
        let moved = self.relabelled(instance);
        if !moved.is_empty() && self.decides_to(Behaviour::Relabel, 700) {
            bodies.extend(moved);
        }
        if self.cluster.leader(instance, view) != self.me && self.decides_to(Behaviour::Usurp, 700)
        {
            let slot = Slot(slot.0.saturating_add(self.rng.below(3)));
            let header = self.no_op_header(view, slot);
            let vote = self.signed(instance, header, Phase::PrePrepare);
            bodies.push(Body::PrePrepare(PrePrepare { vote, command: None }));
        }
        if self.decides_to(Behaviour::InventDecisions, 700) {
            let slot = Slot(slot.0.saturating_add(self.rng.below(3)));
            let header = self.no_op_header(view, slot);
            bodies.push(Body::Decided(self.decision(instance, header)));
        }
        bodies.into_iter().map(|body| Message::Engine(EngineMessage { instance, body })).collect()
    }

    fn no_op_header(&self, view: View, slot: Slot) -> Header {
        Header { view, slot, digest: digest_of::<Batch>(None) }
    }

    fn signed(&self, instance: u32, header: Header, phase: Phase) -> Vote {
        Vote::sign(header, phase, self.me, &self.key(), &self.cluster.domain, instance)
    }

    /// Returns other replicas' votes, moved to the next view.
    fn relabelled(&self, instance: u32) -> Vec<Body<Batch>> {
        let moved = |vote: &Vote| Vote {
            header: Header { view: vote.header.view.next(), ..vote.header },
            ..*vote
        };
        let relabel = |message: &Arc<PeerMessage>| match &**message {
            Message::Engine(inner) if inner.instance != instance => None,
            Message::Engine(EngineMessage { body: Body::Prepare(vote), .. }) => {
                Some(Body::Prepare(moved(vote)))
            }
            Message::Engine(EngineMessage { body: Body::Commit(vote), .. }) => {
                Some(Body::Commit(moved(vote)))
            }
            _ => None,
        };
        self.received.iter().filter_map(relabel).take(16).collect()
    }

    /// Forges a decision that has only this replica's vote, or unsigned votes of all replicas.
    fn decision(&mut self, instance: u32, header: Header) -> Decided<Batch> {
        let signature = self.signed(instance, header, Phase::Commit).signature;
        let own = Ballot { signer: self.me, signature };
        let commits = match self.rng.permille(500) {
            true => vec![own],
            false => self.cluster.committee.replicas().map(unsigned).collect(),
        };
        Decided { header, command: None, commits }
    }

    /// May replace the batch of a decision or payload, while keeping the digest.
    pub(super) fn swap_command(&mut self, mut body: Body<Batch>) -> Body<Batch> {
        let command = match &mut body {
            Body::Decided(Decided { command: Some(command), .. }) => command,
            Body::Payload(payload) => &mut payload.command,
            _ => return body,
        };
        if !command.items.is_empty() && self.decides_to(Behaviour::InventDecisions, 500) {
            Arc::make_mut(command).items.clear();
        }
        body
    }

    /// Adds prepared certificates for no-ops that no replica voted for to a view-change message.
    pub(super) fn invent_prepared(&mut self, instance: u32, view_change: &mut ViewChange) {
        let committee = self.cluster.committee;
        let Some(view) = view_change.view.0.checked_sub(1).map(View) else { return };
        let (first, primary) = (view_change.stable.next(), self.cluster.leader(instance, view));
        for slot in (first.0..first.0 + self.rng.range(1, 4)).map(Slot) {
            let others = committee.replicas().filter(|&it| it != primary);
            let invented = Prepared {
                header: self.no_op_header(view, slot),
                proposal: unsigned(primary),
                prepares: others.take(committee.quorum() - 1).map(unsigned).collect(),
            };
            view_change.prepared.retain(|prepared| prepared.header.slot != slot);
            view_change.prepared.push(invented);
        }
        view_change.prepared.sort_by_key(|prepared| prepared.header.slot);
        view_change.signature =
            self.key().sign(&view_change.statement(&self.cluster.domain, instance));
    }

    /// May forge a certificate: with another root, for a later slot, or with a single cosignature.
    pub(super) fn forged_certificate(
        &mut self,
        certificate: Arc<StableCertificate>,
    ) -> Arc<StableCertificate> {
        if !self.decides_to(Behaviour::ForgeCertificates, 600) {
            return certificate;
        }
        let mut forged = StableCertificate::clone(&certificate);
        match self.rng.below(3) {
            0 => forged.head.root.0[0] ^= 0xff,
            1 => {
                let ahead = self.rng.range(1, 100);
                forged.record.slot = Slot(forged.record.slot.0 + ahead);
                forged.head.size += ahead;
            }
            _ => {
                forged.record.service = Digest([0xee; 32]);
                forged.cosignatures.truncate(1);
            }
        }
        Arc::new(forged)
    }
}

/// Returns a vote with an invalid signature.
pub(super) fn unsigned(signer: ReplicaId) -> Ballot {
    Ballot { signer, signature: Signature([0x55; 64]) }
}
