//! Applies injected faults to the messages that a replica sends.

use crate::{inbox::PeerMessage, peers::faults::Faults};
use quorate_crypto::{Cosigner, Domain, VoteSigner};
use quorate_gateway::Fault;
use quorate_proof::{cosignature_message, head_text};
use quorate_protocol::{
    To,
    wire::{Body, Header, Message as EngineMessage, Phase, PrePrepare, Vote, digest_of},
};
use quorate_replica::Message;
use quorate_types::{Batch, Committee, ReplicaId, UnixMillis};
use std::sync::Arc;

/// Passes messages on unchanged, or corrupts them as an operator requested.
pub(crate) struct FaultFilter {
    pub(crate) me: ReplicaId,
    pub(crate) committee: Committee,
    pub(crate) domain: Domain,
    pub(crate) signer: VoteSigner,
    pub(crate) cosigner: Cosigner,
    pub(crate) faults: Arc<Faults>,
}

impl FaultFilter {
    /// Appends the messages that are really sent instead of `message`.
    pub(crate) fn outgoing(&self, to: To, message: PeerMessage, out: &mut Vec<(To, PeerMessage)>) {
        match (self.faults.fault(), message) {
            // A signature over another head is evidence that anybody can verify.
            (
                Some(Fault::CorruptResponses),
                Message::Cosign(mut cosign) | Message::CosignWithShare(mut cosign, _),
            ) => {
                cosign.head.root.0[0] ^= 1;
                let text = head_text(self.domain.origin(), &cosign.head);
                let statement = cosignature_message(&text, cosign.time.seconds());
                cosign.signature = self.cosigner.cosign(&statement);
                out.push((to, Message::Cosign(cosign)));
            }
            (Some(Fault::Equivocate), Message::Engine(message)) => {
                self.equivocate(to, message, out);
            }
            (_, message) => out.push((to, message)),
        }
    }

    /// Sends the message to one half of the peers, and a conflicting one to the other half.
    fn equivocate(&self, to: To, message: EngineMessage<Batch>, out: &mut Vec<(To, PeerMessage)>) {
        let (others, other): (Vec<_>, _) = match (&to, self.conflicting(&message)) {
            (To::All, Some(other)) => {
                (self.committee.replicas().filter(|it| *it != self.me).collect(), other)
            }
            (To::Group(site), Some(other)) if self.committee.has_sites() => (site.to_vec(), other),
            _ => return out.push((to, Message::Engine(message))),
        };
        let (some, rest) = others.split_at(others.len() / 2);
        out.push((To::Group(some.into()), Message::Engine(message)));
        out.push((To::Group(rest.into()), Message::Engine(other)));
    }

    /// Builds a correctly signed message of the same kind, view and slot, with another digest.
    fn conflicting(&self, message: &EngineMessage<Batch>) -> Option<EngineMessage<Batch>> {
        let instance = message.instance;
        let sign = |header: Header, phase| {
            Vote::sign(header, phase, self.me, &self.signer, &self.domain, instance)
        };
        let altered = |vote: &Vote, phase| {
            let mut header = vote.header;
            header.digest.0[0] ^= 1;
            sign(header, phase)
        };
        let body = match &message.body {
            Body::PrePrepare(PrePrepare { vote, command: Some(command) }) => {
                let time = UnixMillis(command.time.0.saturating_add(1));
                let command = Batch { time, ..Batch::clone(command) };
                let digest = digest_of(Some(&command));
                let vote = sign(Header { digest, ..vote.header }, Phase::PrePrepare);
                Body::PrePrepare(PrePrepare { vote, command: Some(Arc::new(command)) })
            }
            Body::Prepare(vote) => Body::Prepare(altered(vote, Phase::Prepare)),
            Body::Commit(vote) => Body::Commit(altered(vote, Phase::Commit)),
            _ => return None,
        };
        Some(EngineMessage { instance, body })
    }
}
