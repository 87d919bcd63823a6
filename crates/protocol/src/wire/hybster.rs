//! Hybster's messages, the statements that they sign, and the requests to a trusted counter.

use super::{
    Ballot, Header, Prepared, UNSIGNED,
    message::{hash_of, stable_claim},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{
    Claim, Domain, VoteSigner,
    counter::{CertifyRequest, CounterOperation, CounterValue, statement},
};
use quorate_types::{
    Digest, Multisignature, PublicKey, ReplicaId, Signature, Slot, StableCertificate, View,
    Wire as _,
};
use std::sync::Arc;

/// A move of a counter from its last value to the beginning of a view.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct CounterMove {
    /// The counter's value before the move.
    pub from: CounterValue,
    /// The view.
    pub to: View,
    /// A continuing certificate.
    pub signature: Signature,
}

/// What a replica must know about a view to vote in it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ViewSummary {
    /// The view.
    pub view: View,
    /// The stable slot above which the view begins.
    pub stable: Slot,
    /// The digests that the primary must propose again in the following slots.
    pub implied: Vec<Digest>,
    /// The counter key of each replica. A replica without one cannot vote.
    pub keys: Vec<Option<PublicKey>>,
    /// The first view in which these keys were valid.
    pub since: View,
    /// Whether all replicas must acknowledge the view. New keys require that.
    pub all: bool,
}

impl ViewSummary {
    /// The digest that an acknowledgement signs.
    #[must_use]
    pub fn digest(&self) -> Digest {
        hash_of(self)
    }

    /// The digests that the primary must propose again, with their slots.
    pub fn slots(&self) -> impl Iterator<Item = (Slot, Digest)> + '_ {
        (self.stable.next().0..).map(Slot).zip(self.implied.iter().copied())
    }

    /// The digest that the primary must propose again in a slot.
    #[must_use]
    pub fn implied_at(&self, slot: Slot) -> Option<Digest> {
        self.implied.get(usize::try_from(slot.0.checked_sub(self.stable.next().0)?).ok()?).copied()
    }

    /// The key of a replica's counter.
    #[must_use]
    pub fn key(&self, replica: ReplicaId) -> Option<PublicKey> {
        self.keys.get(replica.position()).copied().flatten()
    }
}

/// A view in which replicas may vote, because enough of them have checked its new-view message.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Established {
    /// The summary that they acknowledged.
    pub summary: ViewSummary,
    /// The certificate of its stable slot. Only genesis has none.
    pub certificate: Option<Arc<StableCertificate>>,
    /// Their acknowledgements.
    pub acks: Vec<Ballot>,
}

/// Hybster's view-change message: the sender's certified votes, and the proof that none is missing.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct HybsterViewChange {
    /// The view that the sender wants to enter.
    pub view: View,
    /// A stable slot, at or above that of `base`.
    pub stable: Slot,
    /// The certificate of that slot. Only genesis has none.
    pub certificate: Option<Arc<StableCertificate>>,
    /// For each slot above, the proposal that the sender voted for in the view of `base`, or a
    /// decision. The sender's own proposal may lack its certificate if the counter is gone.
    pub entries: Vec<Prepared>,
    /// The key of its counter.
    pub key: PublicKey,
    /// The signature of the counter's identity over that key, if the counter has an identity.
    pub endorsement: Option<Signature>,
    /// The last established view that the sender adopted, if any.
    pub base: Option<Arc<Established>>,
    /// All moves of its counter since that view.
    pub moves: Vec<CounterMove>,
    /// The keys that it has acknowledged since then, without learning whether all replicas did.
    pub pending_keys: Vec<KeyAnnouncement>,
    /// The sender.
    pub signer: ReplicaId,
    /// The signature of its vote key over all fields above.
    pub signature: Signature,
}

/// An earlier form of [`HybsterViewChange`], with unsigned pending keys. A restart reads only its
/// moves.
pub type HybsterViewChangeV1 = (
    (View, Slot, Option<Arc<StableCertificate>>, Vec<Prepared>, PublicKey, Option<Established>),
    Vec<CounterMove>,
    (Vec<(View, ReplicaId)>, ReplicaId, Signature),
);

/// The signed part of a view-change message. It binds the sender to a counter key in a view.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct KeyAnnouncement {
    /// The view.
    pub view: View,
    /// The key.
    pub key: PublicKey,
    /// The hash of the rest of the view-change message.
    pub digest: Digest,
    /// The counter's replica.
    pub signer: ReplicaId,
    /// The signature of its vote key.
    pub signature: Signature,
}

impl KeyAnnouncement {
    /// The statement that the sender signs.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        domain.statement("quorate-hybster-leave/2", &(instance, self.view, self.key, self.digest))
    }

    /// The signatures and certificates to verify.
    #[must_use]
    pub fn claim(&self, domain: &Domain, instance: u32) -> Claim {
        let bytes = self.statement(domain, instance);
        Claim::Vote { signer: self.signer, bytes, signature: self.signature }
    }
}

/// Hybster's new-view message. Every replica computes the same [`ViewSummary`] from it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct HybsterNewView {
    /// The view.
    pub view: View,
    /// The view-change messages for that view, sorted by replica.
    pub view_changes: Vec<Arc<HybsterViewChange>>,
    /// Its primary.
    pub signer: ReplicaId,
    /// The signature of its vote key over all fields above.
    pub signature: Signature,
}

/// Confirms that the sender has checked a new-view message, and holds all commands that it implies.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ack {
    /// The view.
    pub view: View,
    /// The digest of the view's summary.
    pub digest: Digest,
    /// The sender.
    pub signer: ReplicaId,
    /// The signature of its vote key.
    pub signature: Signature,
}

/// A collector's certificate: one header, and the signatures of its voters.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Collected {
    /// The proposal.
    pub header: Header,
    /// A quorum's votes for it.
    pub votes: Multisignature,
}

impl Collected {
    /// The votes, one by one.
    pub fn ballots(&self) -> impl Iterator<Item = Ballot> + '_ {
        self.votes.iter().map(|(signer, signature)| Ballot { signer, signature })
    }
}

/// Whether an entry is the sender's own proposal without a certificate.
#[must_use]
pub fn is_uncertified(entry: &Prepared, sender: ReplicaId) -> bool {
    entry.proposal == Ballot { signer: sender, signature: UNSIGNED } && entry.prepares.is_empty()
}

/// The request that makes a counter certify a vote.
#[must_use]
pub fn vote_request(instance: u32, header: Header) -> CertifyRequest {
    let new = CounterValue { view: header.view, slot: header.slot };
    CertifyRequest { instance, operation: CounterOperation::Share, new, message: header.to_wire() }
}

/// The request that moves a counter to a value.
#[must_use]
pub fn move_request(instance: u32, new: CounterValue) -> CertifyRequest {
    CertifyRequest { instance, operation: CounterOperation::Continuing, new, message: Vec::new() }
}

/// The claim that the counter with this key certified a vote.
#[must_use]
pub fn vote_claim(
    domain: &Domain,
    instance: u32,
    header: Header,
    Ballot { signer, signature }: Ballot,
    key: Option<PublicKey>,
) -> Claim {
    let Some(key) = key else { return Claim::Malformed("a vote of an unknown counter") };
    let bytes =
        statement(domain.origin(), &vote_request(instance, header), CounterValue::default());
    Claim::Counter { signer, key, bytes, signature }
}

impl Ack {
    fn statement(domain: &Domain, instance: u32, view: View, digest: Digest) -> Vec<u8> {
        domain.statement("quorate-hybster-ack/1", &(instance, view, digest))
    }

    /// Signs an acknowledgement.
    #[must_use]
    pub fn sign(
        domain: &Domain,
        instance: u32,
        view: View,
        digest: Digest,
        signer: ReplicaId,
        key: &VoteSigner,
    ) -> Self {
        let signature = key.sign(&Self::statement(domain, instance, view, digest));
        Self { view, digest, signer, signature }
    }

    /// The signatures and certificates to verify.
    #[must_use]
    pub fn claim(&self, domain: &Domain, instance: u32) -> Claim {
        let bytes = Self::statement(domain, instance, self.view, self.digest);
        Claim::Vote { signer: self.signer, bytes, signature: self.signature }
    }
}

impl Established {
    /// The signatures and certificates to verify.
    pub fn claims(&self, domain: &Domain, instance: u32, out: &mut Vec<Claim>) {
        let view = self.summary.view;
        let digest = self.summary.digest();
        let ack = |ack: &Ballot| Ack { view, digest, signer: ack.signer, signature: ack.signature };
        out.extend(self.acks.iter().map(|it| ack(it).claim(domain, instance)));
        stable_claim(instance, self.summary.stable, self.certificate.as_ref(), out);
    }
}

impl HybsterViewChange {
    /// The statement that the sender signs.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        self.announcement().statement(domain, instance)
    }

    /// Its view and key, with the hash of the rest.
    #[must_use]
    pub fn announcement(&self) -> KeyAnnouncement {
        let Self { view, key, signer, signature, .. } = *self;
        let fields = (&self.stable, &self.certificate, &self.entries, &self.base);
        let rest = (&self.endorsement, &self.moves, &self.pending_keys, &self.signer);
        KeyAnnouncement { view, key, digest: hash_of(&(fields, rest)), signer, signature }
    }

    /// The signatures and certificates to verify.
    pub fn claims(&self, domain: &Domain, instance: u32, out: &mut Vec<Claim>) {
        out.push(self.announcement().claim(domain, instance));
        out.extend(domain.endorsement_claim(self.signer, &self.key, self.endorsement));
        out.extend(self.pending_keys.iter().map(|it| it.claim(domain, instance)));
        stable_claim(instance, self.stable, self.certificate.as_ref(), out);
        for link in &self.moves {
            let request = move_request(instance, CounterValue::start_of(link.to));
            let bytes = statement(domain.origin(), &request, link.from);
            let signer = self.signer;
            let key = self.key;
            let signature = link.signature;
            out.push(Claim::Counter { signer, key, bytes, signature });
        }
        let Some(base) = &self.base else { return };
        base.claims(domain, instance, out);
        for entry in self.entries.iter().filter(|entry| !is_uncertified(entry, self.signer)) {
            let votes = std::iter::once(&entry.proposal).chain(&entry.prepares);
            let key = |vote: &Ballot| base.summary.key(vote.signer);
            out.extend(votes.map(|it| vote_claim(domain, instance, entry.header, *it, key(it))));
        }
    }
}

impl HybsterNewView {
    /// What the primary signs: the view, and the hash of the view-change messages.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        let digest = hash_of(&(&self.view_changes, &self.signer));
        domain.statement("quorate-hybster-opening/1", &(instance, self.view, digest))
    }

    /// The signatures and certificates to verify.
    pub fn claims(&self, domain: &Domain, instance: u32, out: &mut Vec<Claim>) {
        let bytes = self.statement(domain, instance);
        out.push(Claim::Vote { signer: self.signer, bytes, signature: self.signature });
        self.view_changes.iter().for_each(|view_change| view_change.claims(domain, instance, out));
    }
}
