//! The messages between replicas, and the statements that they sign.

use super::{
    Ack, Collected, Command, Established, HybsterNewView, HybsterViewChange, ReinstateVote,
    SiteMessage, vote_claim,
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claim, Claims, Domain, ProvenRecord, VoteSigner};
use quorate_types::{
    Digest, ReplicaId, Sha256, Signature, Slot, StableCertificate, View, Wire,
    bug::{Bug, seeded},
};
use std::{collections::BTreeSet, io::BufWriter, slice, sync::Arc};

/// A message of one protocol instance.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Message<C: Clone> {
    /// The instance. Every signature covers it, so a vote of one lane is invalid in another.
    pub instance: u32,
    /// The message's body.
    pub body: Body<C>,
}

/// The kinds of message. Each engine's module documentation says when it sends them.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Body<C: Clone> {
    /// The primary proposes.
    PrePrepare(PrePrepare<C>),
    /// A backup accepts the proposal.
    Prepare(Vote),
    /// A replica holds a prepared certificate.
    Commit(Vote),
    /// A decision with its proof.
    Decided(Decided<C>),
    /// PBFT: a replica has left for a view.
    ViewChange(ViewChange),
    /// PBFT: the primary starts its view.
    NewView(NewView),
    /// A replica's progress, so that peers can send what it lacks.
    Status(Status),
    /// Asks for a payload.
    Fetch(Fetch),
    /// A payload.
    Payload(Payload<C>),
    /// The newest stable slot, for a replica that lags.
    Stable(Arc<StableCertificate>),
    /// Hybster: a replica has left for a view.
    HybsterViewChange(Arc<HybsterViewChange>),
    /// Hybster: the primary proposes how its view starts.
    HybsterNewView(Arc<HybsterNewView>),
    /// Hybster: a replica has checked a new-view message.
    Ack(Ack),
    /// Hybster: the proof that replicas may vote in a view.
    Established(Arc<Established>),
    /// Hybster with a collector: a quorum's votes for a proposal.
    Collected(Collected),
    /// DQBFT: the statuses of several instances, each with its instance's number.
    Statuses(Arc<Vec<(u32, Status)>>),
    /// DQBFT: votes to give a lane back to its owner.
    ReinstateVotes(Arc<[ReinstateVote]>),
    /// A message between the sites of Steward.
    Steward(SiteMessage<C>),
    /// Ring: the votes for a block so far, on their way to the next member.
    Poll(Prepared),
    /// Ring: an answer of the ordering group.
    GroupRecord(Arc<ProvenRecord>),
    /// Linear PBFT: a collector's prepared certificate.
    Prepares(Prepared),
}

/// The three votes on a slot.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Phase {
    /// The primary's proposal, which is its vote for it.
    PrePrepare,
    /// A backup's vote for the proposal.
    Prepare,
    /// A vote to commit.
    Commit,
}

impl Phase {
    /// The kind of statement that a vote of this phase signs.
    #[must_use]
    pub fn kind(self) -> &'static str {
        match self {
            Self::PrePrepare => "quorate-pbft-preprepare/1",
            Self::Prepare => "quorate-pbft-prepare/1",
            Self::Commit => "quorate-pbft-commit/1",
        }
    }
}

/// What a vote is for. Every vote signs the digest, so it cannot count for another command.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Header {
    /// The view in which it was proposed.
    pub view: View,
    /// The slot that it would fill.
    pub slot: Slot,
    /// The digest of the command, or of the no-op.
    pub digest: Digest,
}

impl Header {
    /// What a vote of this phase signs.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32, phase: Phase) -> Vec<u8> {
        if seeded(Bug::ViewNotSigned) {
            return domain.statement(phase.kind(), &(instance, self.slot, self.digest));
        }
        domain.statement(phase.kind(), &(instance, self))
    }
}

/// A signed vote.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct Vote {
    /// What it is for.
    pub header: Header,
    /// The voter.
    pub signer: ReplicaId,
    /// The signature over [`Header::statement`].
    pub signature: Signature,
}

impl Vote {
    /// Signs a vote.
    #[must_use]
    pub fn sign(
        header: Header,
        phase: Phase,
        me: ReplicaId,
        key: &VoteSigner,
        domain: &Domain,
        instance: u32,
    ) -> Self {
        let signature = key.sign(&header.statement(domain, instance, phase));
        Self { header, signer: me, signature }
    }

    pub(crate) fn ballot(&self) -> Ballot {
        Ballot { signer: self.signer, signature: self.signature }
    }

    pub(crate) fn claim(&self, domain: &Domain, instance: u32, phase: Phase) -> Claim {
        if let Some(counters) = domain.counters() {
            let key = counters.key(instance, self.header.view, self.signer);
            return vote_claim(domain, instance, self.header, self.ballot(), key);
        }
        let bytes = self.header.statement(domain, instance, phase);
        Claim::Vote { signer: self.signer, bytes, signature: self.signature }
    }
}

/// A vote inside a certificate, whose header all votes share.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ballot {
    /// The voter.
    pub signer: ReplicaId,
    /// The signature over the certificate's header.
    pub signature: Signature,
}

impl Ballot {
    pub(crate) fn vote(&self, header: Header) -> Vote {
        Vote { header, signer: self.signer, signature: self.signature }
    }
}

/// The digest of a command, or of the no-op: SHA-256 over a tag and the command's wire form.
#[must_use]
pub fn digest_of<C: Wire>(command: Option<&C>) -> Digest {
    let mut hash = Sha256::default();
    match command {
        None => hash.update(b"quorate-pbft-noop/1"),
        Some(command) => {
            hash.update(b"quorate-pbft-command/1");
            // Many small fields are hashed together, and a large body is not copied. Writing into a
            // hash never fails.
            let _ = command.serialize(&mut BufWriter::new(&mut hash));
        }
    }
    hash.finish()
}

/// The primary's proposal, with the command: `None` is a no-op.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct PrePrepare<C: Clone> {
    /// The primary's vote for it.
    pub vote: Vote,
    /// The command for the slot.
    pub command: Option<Arc<C>>,
}

/// Proof that a slot was prepared: the proposal and a quorum that voted for it, its primary among
/// them. No two can exist for one view and slot with different digests.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Prepared {
    /// What was prepared.
    pub header: Header,
    /// The primary's PrePrepare.
    pub proposal: Ballot,
    /// The backups' Prepares.
    pub prepares: Vec<Ballot>,
}

impl Prepared {
    pub(super) fn votes(&self) -> impl Iterator<Item = (Phase, Vote)> + '_ {
        let prepares =
            self.prepares.iter().map(|ballot| (Phase::Prepare, ballot.vote(self.header)));
        std::iter::once((Phase::PrePrepare, self.proposal.vote(self.header))).chain(prepares)
    }
}

/// A decision: the command and a quorum of `Commit` votes of one view. It stays valid in every
/// later view.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Decided<C: Clone> {
    /// What was decided.
    pub header: Header,
    /// The command; `None` is a no-op.
    pub command: Option<Arc<C>>,
    /// The Commits.
    pub commits: Vec<Ballot>,
}

/// PBFT's view-change message. It holds headers and certificates, but no payloads.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ViewChange {
    /// The view that the sender wants to enter. It no longer votes in any lower view.
    pub view: View,
    /// Its newest stable slot.
    pub stable: Slot,
    /// The certificate of that slot. Only genesis has none.
    pub certificate: Option<Arc<StableCertificate>>,
    /// Its prepared certificate of the highest view for every slot above `stable` that has one,
    /// by ascending slot.
    pub prepared: Vec<Prepared>,
    /// The sender.
    pub signer: ReplicaId,
    /// The signature over all fields above.
    pub signature: Signature,
}

impl ViewChange {
    /// What the sender signs: the view, and the hash of the rest.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        let fields = (&self.stable, &self.certificate, &self.prepared, &self.signer);
        domain.statement("quorate-pbft-view-change/1", &(instance, self.view, hash_of(&fields)))
    }
}

/// PBFT's new-view message. Every replica computes from it what the primary must propose again.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct NewView {
    /// The view.
    pub view: View,
    /// A quorum of view-change messages for that view.
    pub view_changes: Vec<ViewChange>,
    /// Its primary.
    pub signer: ReplicaId,
    /// The signature over all fields above.
    pub signature: Signature,
}

impl NewView {
    /// What the primary signs: the view, and the hash of the view-change messages.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        let fields = (&self.view_changes, &self.signer);
        domain.statement("quorate-pbft-new-view/1", &(instance, self.view, hash_of(&fields)))
    }
}

/// A replica's progress.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Status {
    /// The view that it is in or waits for.
    pub view: View,
    /// Whether it has entered that view.
    pub active: bool,
    /// Whether it suspects the primary of this view.
    pub suspects: bool,
    /// Whether it asks for the decisions that it lacks.
    pub pull: bool,
    /// Counts the sender's statuses, so that peers can take turns at retransmission.
    pub round: u32,
    /// Its newest stable slot.
    pub stable: Slot,
    /// Its last committed slot.
    pub committed: Slot,
    /// Its stage in each slot from `committed + 1` on. It knows nothing about later slots.
    pub stages: Vec<Stage>,
}

/// How far a replica has got with a slot in the current view.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Stage {
    /// It has no proposal.
    Nothing,
    /// It has the proposal.
    Proposed,
    /// It has a prepared certificate.
    Prepared,
    /// It has the decision.
    Decided,
}

/// Asks for the command with this digest.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Fetch {
    /// The slot in which it was proposed.
    pub slot: Slot,
    /// Its digest.
    pub digest: Digest,
}

/// A command that was asked for by its digest.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Payload<C: Clone> {
    /// The slot in which it was proposed.
    pub slot: Slot,
    /// The command.
    pub command: Arc<C>,
    /// Its digest.
    pub digest: Digest,
}

pub(super) fn hash_of(fields: &impl BorshSerialize) -> Digest {
    let mut bytes = Vec::new();
    // Appending to a Vec cannot fail; see `Wire::to_wire`.
    let _ = fields.serialize(&mut bytes);
    Sha256::of(&[&bytes])
}

/// Claims that the certificate proves the stable slot. Only genesis needs none.
pub(super) fn stable_claim(
    instance: u32,
    stable: Slot,
    certificate: Option<&Arc<StableCertificate>>,
    out: &mut Vec<Claim>,
) {
    match certificate {
        None if stable == Slot(0) => {}
        Some(certificate) if certificate.position(instance) == Some(stable) => {
            out.push(Claim::Stable(Arc::clone(certificate)));
        }
        _ => out.push(Claim::Malformed("a stable slot without its certificate")),
    }
}

fn claim_view_changes(domain: &Domain, instance: u32, all: &[ViewChange], out: &mut Vec<Claim>) {
    for message in all {
        let bytes = message.statement(domain, instance);
        out.push(Claim::Vote { signer: message.signer, bytes, signature: message.signature });
        stable_claim(instance, message.stable, message.certificate.as_ref(), out);
    }
    // View-change messages share most of their votes, so each vote is checked once.
    let votes: BTreeSet<_> =
        all.iter().flat_map(|it| &it.prepared).flat_map(Prepared::votes).collect();
    out.extend(votes.iter().map(|(phase, vote)| vote.claim(domain, instance, *phase)));
}

pub(super) fn claim_digest_matches<C: Wire>(
    command: Option<&C>,
    digest: Digest,
    out: &mut Vec<Claim>,
) {
    if digest_of(command) != digest && !seeded(Bug::DigestUnchecked) {
        out.push(Claim::Malformed("the command is not the one that the digest names"));
    }
}

impl<C: Command> Claims for Message<C> {
    fn signer(&self) -> Option<ReplicaId> {
        match &self.body {
            Body::PrePrepare(proposal) => Some(proposal.vote.signer),
            Body::Prepare(vote) | Body::Commit(vote) => Some(vote.signer),
            Body::ViewChange(view_change) => Some(view_change.signer),
            Body::NewView(new_view) => Some(new_view.signer),
            Body::HybsterViewChange(view_change) => Some(view_change.signer),
            Body::HybsterNewView(new_view) => Some(new_view.signer),
            Body::Ack(ack) => Some(ack.signer),
            Body::Established(_) | Body::Collected(_) | Body::Steward(_) => None,
            Body::Poll(_) | Body::Prepares(_) | Body::GroupRecord(_) => None,
            Body::Decided(_) | Body::Status(_) | Body::Statuses(..) | Body::Fetch(_) => None,
            Body::Payload(_) | Body::Stable(_) | Body::ReinstateVotes(_) => None,
        }
    }

    fn claims(&self, domain: &Domain, out: &mut Vec<Claim>) {
        let instance = self.instance;
        match &self.body {
            Body::PrePrepare(PrePrepare { vote, command }) => {
                claim_digest_matches(command.as_deref(), vote.header.digest, out);
                out.push(vote.claim(domain, instance, Phase::PrePrepare));
                if let Some(command) = command {
                    command.claims(domain, out);
                }
            }
            Body::Prepare(vote) => out.push(vote.claim(domain, instance, Phase::Prepare)),
            Body::Commit(vote) => out.push(vote.claim(domain, instance, Phase::Commit)),
            // A quorum checked the command's own signatures before it voted.
            Body::Decided(Decided { header, command, commits }) => {
                claim_digest_matches(command.as_deref(), header.digest, out);
                let votes = commits.iter().map(|ballot| ballot.vote(*header));
                out.extend(votes.map(|vote| vote.claim(domain, instance, Phase::Commit)));
            }
            Body::ViewChange(it) => claim_view_changes(domain, instance, slice::from_ref(it), out),
            Body::NewView(new_view @ NewView { signer, signature, .. }) => {
                let bytes = new_view.statement(domain, instance);
                out.push(Claim::Vote { signer: *signer, bytes, signature: *signature });
                claim_view_changes(domain, instance, &new_view.view_changes, out);
            }
            Body::HybsterViewChange(view_change) => view_change.claims(domain, instance, out),
            Body::HybsterNewView(new_view) => new_view.claims(domain, instance, out),
            Body::Ack(ack) => out.push(ack.claim(domain, instance)),
            Body::Established(established) => established.claims(domain, instance, out),
            Body::Collected(collected) => {
                let votes = collected.ballots().map(|ballot| ballot.vote(collected.header));
                out.extend(votes.map(|vote| vote.claim(domain, instance, Phase::Commit)));
            }
            // In PBFT a quorum has prepared or decided the digest, and has checked the command's
            // signatures. In Hybster a single view-change message can cause the fetch.
            Body::Payload(Payload { command, digest, .. }) => {
                claim_digest_matches(Some(&**command), *digest, out);
                if domain.counters().is_some() {
                    command.claims(domain, out);
                }
            }
            Body::Poll(it) | Body::Prepares(it) => {
                out.extend(it.votes().map(|(phase, vote)| vote.claim(domain, instance, phase)))
            }
            Body::GroupRecord(record) => record.claims(domain, out),
            Body::Steward(message) => message.claims(domain, instance, out),
            Body::Stable(certificate) => out.push(Claim::Stable(Arc::clone(certificate))),
            Body::ReinstateVotes(votes) => out.extend(votes.iter().map(|vote| vote.claim(domain))),
            Body::Status(_) | Body::Statuses(..) | Body::Fetch(_) => {}
        }
    }
}
