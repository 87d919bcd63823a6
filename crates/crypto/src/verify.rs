//! The verify stage, which turns a decoded message into a trusted one.

use crate::{Claim, Claims, Domain, MessageFault, Verifier};
use quorate_types::ReplicaId;

/// A message whose claims are all valid. Only the verify stage can create one.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Verified<M>(M);

impl<M> Verified<M> {
    /// Returns the message.
    pub fn get(&self) -> &M {
        &self.0
    }

    /// Returns the message by value.
    pub fn into_inner(self) -> M {
        self.0
    }

    /// Extracts a part of the message, which is then verified too.
    pub fn map<N>(self, part: impl FnOnce(M) -> N) -> Verified<N> {
        Verified(part(self.0))
    }

    /// Like [`Self::map`], for a part that the message may not have.
    ///
    /// # Errors
    /// Returns the whole message if it has no such part.
    pub fn split<N>(self, part: impl FnOnce(M) -> Result<N, M>) -> Result<Verified<N>, Self> {
        part(self.0).map(Verified).map_err(Self)
    }
}

/// A decoded message that is not verified yet.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Inbound<M> {
    /// The sender, as authenticated by the link.
    pub via: ReplicaId,
    /// The message.
    pub message: M,
}

/// A verified message, with its author and its sender.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Delivery<M> {
    /// The author.
    pub signer: ReplicaId,
    /// The sender.
    pub via: ReplicaId,
    /// The message.
    pub message: Verified<M>,
}

/// A refused message. A correct replica verifies everything that it relays, so the sender is
/// faulty.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ForgedMessage {
    /// The sender, which is to blame.
    pub via: ReplicaId,
    /// The claimed author.
    pub signer: ReplicaId,
    /// The reason for the refusal.
    pub fault: MessageFault,
}

/// Verifies messages together, and returns the results in the same order. A message is refused only
/// for its own claims.
///
/// The caller first filters with `wants`, because every message here costs verification. The cost
/// of `s` distinct signatures is one batch of `s`. Each peer that sent forgeries adds at most about
/// twice the cost of its own signatures.
#[must_use]
pub fn verify_batch<M: Claims>(
    verifier: &Verifier,
    domain: &Domain,
    inbound: Vec<Inbound<M>>,
) -> Vec<Result<Delivery<M>, ForgedMessage>> {
    let claims: Vec<Vec<Claim>> =
        inbound.iter().map(|inbound| claims_of(verifier, domain, inbound)).collect();
    let messages: Vec<(ReplicaId, &[Claim])> =
        inbound.iter().zip(&claims).map(|(inbound, claims)| (inbound.via, &**claims)).collect();
    let faults = verifier.faults(&messages);
    let results = inbound.into_iter().zip(&claims).zip(faults);
    results.map(|((inbound, claims), fault)| decide(verifier, inbound, claims, fault)).collect()
}

/// Verifies one message, like [`verify_batch`].
pub fn verify_one<M: Claims>(
    verifier: &Verifier,
    domain: &Domain,
    inbound: Inbound<M>,
) -> Result<Delivery<M>, ForgedMessage> {
    let claims = claims_of(verifier, domain, &inbound);
    let fault = verifier.fault(inbound.via, &claims);
    decide(verifier, inbound, &claims, fault)
}

fn claims_of<M: Claims>(
    verifier: &Verifier,
    domain: &Domain,
    Inbound { via, message }: &Inbound<M>,
) -> Vec<Claim> {
    let mut claims = Vec::new();
    if member_fault(verifier, *via, message).is_none() {
        message.claims(domain, &mut claims);
    }
    claims
}

/// Accepts or refuses a message, given the `fault` that was found in its claims.
fn decide<M: Claims>(
    verifier: &Verifier,
    Inbound { via, message }: Inbound<M>,
    claims: &[Claim],
    fault: Option<MessageFault>,
) -> Result<Delivery<M>, ForgedMessage> {
    let signer = message.signer();
    let fault = member_fault(verifier, via, &message)
        .or(fault)
        .or_else(|| signer.and_then(|signer| unsigned_fault(signer, claims)));
    let signer = signer.unwrap_or(via);
    match fault {
        None => Ok(Delivery { signer, via, message: Verified(message) }),
        Some(fault) => Err(ForgedMessage { via, signer, fault }),
    }
}

/// Checks that the sender and the author are in the committee.
fn member_fault(
    verifier: &Verifier,
    via: ReplicaId,
    message: &impl Claims,
) -> Option<MessageFault> {
    // A learner may send what nobody signs. The replica decides what it takes.
    let is_linked =
        via.position() < verifier.committee().ids_with_learners() && message.signer().is_none();
    [Some(via).filter(|_| !is_linked), message.signer()]
        .into_iter()
        .flatten()
        .find(|&replica| !verifier.committee().contains(replica))
        .map(MessageFault::UnknownReplica)
}

/// Checks that a message holds at least one signature by its claimed author. Otherwise anyone could
/// send it in that replica's name.
fn unsigned_fault(signer: ReplicaId, claims: &[Claim]) -> Option<MessageFault> {
    let is_by_signer = |claim: &Claim| match claim {
        Claim::Vote { signer: voter, .. } | Claim::Counter { signer: voter, .. } => {
            *voter == signer
        }
        _ => false,
    };
    if claims.iter().any(is_by_signer) { None } else { Some(MessageFault::Unsigned(signer)) }
}
