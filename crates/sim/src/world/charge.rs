//! Counts the operations of [`crate::world::cost`] that an input causes.
//!
//! This is the only module that counts operations. The caller decides which cores perform them.

use crate::world::{
    cost::{Cpu, Operation, Work},
    process::{Action, PeerMessage, Process},
};
use quorate_crypto::{Claim, Claims, Domain};
use quorate_protocol::wire::{Body, RingRequest};
use quorate_replica::{
    Message, packing,
    reads::{ReadMessage, ReadReply},
};
use quorate_types::{ReplicaId, Request, Wire};

/// Returns the work to decode a message and, if the replica wants it, to verify its new signatures.
pub(crate) fn receive(
    cpu: &mut Cpu,
    process: &Process,
    from: ReplicaId,
    message: &PeerMessage,
) -> Work {
    let (mut work, mut claims) = (Work::default(), Vec::new());
    work.add(Operation::DecodeByte, length(message));
    if process.replica().wants(from, message) {
        message.claims(process.domain(), &mut claims);
    }
    if !claims.is_empty() {
        work.add(Operation::HashCall, 1);
        work.add(Operation::HashByte, length(message));
    }
    verify(cpu, &claims, &mut work);
    work
}

/// Returns the work to verify the messages of one round together, as the node's driver does. Other
/// threads have already decoded them.
pub(crate) fn round<'a>(
    cpu: &mut Cpu,
    domain: &Domain,
    messages: impl Iterator<Item = &'a PeerMessage>,
) -> Work {
    let (mut work, mut claims) = (Work::default(), Vec::new());
    for message in messages {
        message.claims(domain, &mut claims);
        work.add(Operation::HashByte, length(message));
    }
    verify(cpu, &claims, &mut work);
    work
}

/// Returns the work to verify a client's request.
pub(crate) fn accept_request(cpu: &mut Cpu, domain: &Domain, request: &Request) -> Work {
    let (mut work, mut claims) = (Work::default(), Vec::new());
    request.claims(domain, &mut claims);
    verify(cpu, &claims, &mut work);
    work
}

pub(crate) fn verify(cpu: &mut Cpu, claims: &[Claim], work: &mut Work) {
    let mut signatures = 0;
    for claim in claims {
        match claim {
            Claim::Vote { signature, .. }
            | Claim::Counter { signature, .. }
            | Claim::Client { signature, .. } => {
                signatures += u64::from(cpu.is_new_signature(signature));
            }
            Claim::Stable(certificate) => {
                let all = certificate.cosignatures.iter();
                let new = all.filter(|it| cpu.is_new_signature(&it.signature)).count();
                work.add(Operation::VerifyStrict, new as u64);
            }
            Claim::Ordered(record) => {
                let signatures =
                    record.answer.proof.lines().filter(|it| it.starts_with('\u{2014}'));
                work.add(Operation::VerifyStrict, signatures.count() as u64);
            }
            Claim::Malformed(_) => {}
        }
    }
    work.add_claims(signatures);
}

/// Returns the work to handle an input, excluding its actions. `message` is set for a delivery.
pub(crate) fn step(message: Option<&PeerMessage>) -> Work {
    let mut work = Work::default();
    work.add(Operation::Step, 1);
    let cosignatures = match message {
        Some(Message::Cosign(_) | Message::Read(ReadMessage::Reply(_, ReadReply::Signed(..)))) => 1,
        Some(Message::ExecProof(proof)) => proof.signatures.signers().len(),
        _ => 0,
    };
    work.add(Operation::VerifyStrict, cosignatures as u64);
    work
}

/// Adds the protocol thread's work for one action.
pub(crate) fn add_action(me: ReplicaId, add_action: &Action, work: &mut Work) {
    let message = match add_action {
        Action::Appended { items, .. } => {
            return work.add(Operation::Execute, items.len() as u64);
        }
        Action::Order(request) => {
            return work.add(
                Operation::Sign,
                match request {
                    RingRequest::Polls(polls) => polls.len() as u64,
                    RingRequest::Complaint(_) => 1,
                    RingRequest::Read => 0,
                },
            );
        }
        Action::Send { message, .. } => message,
        _ => return,
    };
    work.add(Operation::EncodeByte, length(message));
    let signatures = match &**message {
        Message::Cosign(_) => 2,
        Message::Read(ReadMessage::Ask(_) | ReadMessage::Reply(_, ReadReply::Signed(..))) => 1,
        Message::RejoinReport { .. } => 1,
        Message::Engine(it) if matches!(it.body, Body::Poll(_)) => 1,
        message => u64::from(message.signer() == Some(me)),
    };
    work.add(Operation::Sign, signatures);
}

/// Returns a message's length on the wire, in bytes, without encoding it.
pub(crate) fn length(message: &PeerMessage) -> u64 {
    borsh::object_length(message).map_or(0, |length| length as u64)
}

/// Returns the length with which a node sends a message.
pub(crate) fn packed_length(message: &PeerMessage) -> u64 {
    let packed = packing::is_repetitive(message).then(|| packing::pack(&message.to_wire()));
    packed.flatten().map_or_else(|| length(message), |it| it.len() as u64)
}
