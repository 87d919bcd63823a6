//! What Hybster replicas say to each other beside PBFT's messages, and what of it is signed.

use super::{Ballot, Header, Prepared, UNSIGNED};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{
    Claim, Domain, VoteSigner,
    counter::{Operation, Request, Value, statement},
};
use quorate_types::{
    Digest, Multisignature, PublicKey, ReplicaId, Signature, Slot, StableCertificate, View,
    Wire as _,
};
use sha2::{Digest as _, Sha256};
use std::sync::Arc;

/// A move of a counter from where it stood to the beginning of a view.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct CounterMove {
    /// The last value before.
    pub from: Value,
    /// The view.
    pub to: View,
    /// A continuing certificate.
    pub signature: Signature,
}

/// What is to be known of a view to vote in it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct ViewSummary {
    /// The view.
    pub view: View,
    /// The slot below which everything is certified.
    pub stable: Slot,
    /// What must be proposed again in the slots after that.
    pub implied: Vec<Digest>,
    /// Under which counter key each replica votes; none for one whose counter was started again.
    pub keys: Vec<Option<PublicKey>>,
    /// The view since which these keys hold.
    pub since: View,
    /// Whether it takes the acknowledgement of all replicas: new keys do.
    pub all: bool,
}

impl ViewSummary {
    /// What an acknowledgement names.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest(Sha256::digest(self.to_wire()).into())
    }

    /// What must be proposed again, with its slots.
    pub fn slots(&self) -> impl Iterator<Item = (Slot, Digest)> + '_ {
        (self.stable.next().0..).map(Slot).zip(self.implied.iter().copied())
    }

    /// What must be proposed again in a slot.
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

/// A view in which replicas vote: enough of them checked how it was opened.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Established {
    /// What they found.
    pub summary: ViewSummary,
    /// What proves its stable slot; absent for genesis alone.
    pub certificate: Option<Arc<StableCertificate>>,
    /// Their acknowledgements.
    pub acks: Vec<Ballot>,
}

/// "I left for this view; here is what I certified, and that it is all."
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct HybsterViewChange {
    /// The view that its maker wants to enter.
    pub view: View,
    /// A stable slot, at or above that of `base`.
    pub stable: Slot,
    /// What proves it; absent for genesis alone.
    pub certificate: Option<Arc<StableCertificate>>,
    /// For the slots above, the proposal that it voted for in the view of `base`, or a decision. A
    /// proposal of its own may lack the certificate, if the counter that made it is gone.
    pub entries: Vec<Prepared>,
    /// The key of its counter.
    pub key: PublicKey,
    /// The signature of the counter's identity over that key, where it has one.
    pub endorsement: Option<Signature>,
    /// The last view in which it could vote; none if it knows of none.
    pub base: Option<Arc<Established>>,
    /// All moves of its counter since.
    pub moves: Vec<CounterMove>,
    /// The keys that it acknowledged since, without hearing whether everybody did.
    pub pending_keys: Vec<KeyAnnouncement>,
    /// Who reports.
    pub signer: ReplicaId,
    /// With its vote key, over everything above.
    pub signature: Signature,
}

/// A [`HybsterViewChange`] as it was written while doubts had no signatures. A restart reads its moves alone.
pub type HybsterViewChangeV1 = (
    (View, Slot, Option<Arc<StableCertificate>>, Vec<Prepared>, PublicKey, Option<Established>),
    Vec<CounterMove>,
    (Vec<(View, ReplicaId)>, ReplicaId, Signature),
);

/// "For this view my counter has this key": what is signed of a report.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct KeyAnnouncement {
    /// The view.
    pub view: View,
    /// The key.
    pub key: PublicKey,
    /// Of the rest of the report.
    pub digest: Digest,
    /// Whose counter it is.
    pub signer: ReplicaId,
    /// With its vote key.
    pub signature: Signature,
}

impl KeyAnnouncement {
    /// What its maker signs.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        domain.statement("quorate-hybster-leave/2", &(instance, self.view, self.key, self.digest))
    }

    /// What it claims.
    #[must_use]
    pub fn claim(&self, domain: &Domain, instance: u32) -> Claim {
        let bytes = self.statement(domain, instance);
        Claim::Vote { signer: self.signer, bytes, signature: self.signature }
    }
}

/// The opening of a view: everyone computes the same [`ViewSummary`] from it.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct HybsterNewView {
    /// The view.
    pub view: View,
    /// Reports for it, by ascending replica.
    pub view_changes: Vec<Arc<HybsterViewChange>>,
    /// Its primary.
    pub signer: ReplicaId,
    /// With its vote key, over everything above.
    pub signature: Signature,
}

/// "I checked this opening, and hold all that it proposes again."
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ack {
    /// The view.
    pub view: View,
    /// Of its summary.
    pub digest: Digest,
    /// By whom.
    pub signer: ReplicaId,
    /// With its vote key.
    pub signature: Signature,
}

/// What a collector shows of a proposal: one text, and who signed it.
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

/// Whether an entry is its reporter's own proposal, without a certificate.
#[must_use]
pub fn is_uncertified(entry: &Prepared, sender: ReplicaId) -> bool {
    entry.proposal == Ballot { signer: sender, signature: UNSIGNED } && entry.prepares.is_empty()
}

/// What a counter is asked to certify as a vote.
#[must_use]
pub fn vote_request(instance: u32, header: Header) -> Request {
    let new = Value { view: header.view, slot: header.slot };
    Request { instance, operation: Operation::Share, new, message: header.to_wire() }
}

/// What a counter is asked to move on.
#[must_use]
pub fn move_request(instance: u32, new: Value) -> Request {
    Request { instance, operation: Operation::Continuing, new, message: Vec::new() }
}

/// That a counter with this key certified a vote.
#[must_use]
pub fn vote_claim(
    domain: &Domain,
    instance: u32,
    header: Header,
    (signer, key): (ReplicaId, Option<PublicKey>),
    signature: Signature,
) -> Claim {
    let Some(key) = key else { return Claim::Broken("a vote of a counter that nobody knows") };
    let bytes = statement(domain.origin(), &vote_request(instance, header), Value::default());
    Claim::Counter { signer, key, bytes, signature }
}

fn stable_claim(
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
        _ => out.push(Claim::Broken("a stable slot without its certificate")),
    }
}

impl Ack {
    fn statement(domain: &Domain, instance: u32, view: View, digest: Digest) -> Vec<u8> {
        domain.statement("quorate-hybster-ack/1", &(instance, view, digest))
    }

    /// Signs an acknowledgement.
    #[must_use]
    pub fn sign(
        (domain, instance): (&Domain, u32),
        (view, digest): (View, Digest),
        signer: ReplicaId,
        key: &VoteSigner,
    ) -> Self {
        let signature = key.sign(&Self::statement(domain, instance, view, digest));
        Self { view, digest, signer, signature }
    }

    /// What it claims.
    #[must_use]
    pub fn claim(&self, domain: &Domain, instance: u32) -> Claim {
        let bytes = Self::statement(domain, instance, self.view, self.digest);
        Claim::Vote { signer: self.signer, bytes, signature: self.signature }
    }
}

impl Established {
    /// What it claims.
    pub fn claims(&self, domain: &Domain, instance: u32, out: &mut Vec<Claim>) {
        let (view, digest) = (self.summary.view, self.summary.digest());
        let ack = |ack: &Ballot| Ack { view, digest, signer: ack.signer, signature: ack.signature };
        out.extend(self.acks.iter().map(|it| ack(it).claim(domain, instance)));
        stable_claim(instance, self.summary.stable, self.certificate.as_ref(), out);
    }
}

impl HybsterViewChange {
    /// What its maker signs.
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
        let mut bytes = Vec::new();
        // Appending to a Vec cannot fail; see `Wire::to_wire`.
        let _ = (fields, rest).serialize(&mut bytes);
        let digest = Digest(Sha256::digest(&bytes).into());
        KeyAnnouncement { view, key, digest, signer, signature }
    }

    /// What it claims.
    pub fn claims(&self, domain: &Domain, instance: u32, out: &mut Vec<Claim>) {
        out.push(self.announcement().claim(domain, instance));
        out.extend(domain.endorsement_claim(self.signer, &self.key, self.endorsement));
        out.extend(self.pending_keys.iter().map(|it| it.claim(domain, instance)));
        stable_claim(instance, self.stable, self.certificate.as_ref(), out);
        for link in &self.moves {
            let request = move_request(instance, Value::begin(link.to));
            let bytes = statement(domain.origin(), &request, link.from);
            let (signer, key, signature) = (self.signer, self.key, link.signature);
            out.push(Claim::Counter { signer, key, bytes, signature });
        }
        let Some(base) = &self.base else { return };
        base.claims(domain, instance, out);
        for entry in self.entries.iter().filter(|entry| !is_uncertified(entry, self.signer)) {
            let votes = std::iter::once(&entry.proposal).chain(&entry.prepares);
            out.extend(votes.map(|vote| {
                let voter = (vote.signer, base.summary.key(vote.signer));
                vote_claim(domain, instance, entry.header, voter, vote.signature)
            }));
        }
    }
}

impl HybsterNewView {
    /// What its maker signs: the view, and the hash of the reports.
    #[must_use]
    pub fn statement(&self, domain: &Domain, instance: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        // Appending to a Vec cannot fail; see `Wire::to_wire`.
        let _ = (&self.view_changes, &self.signer).serialize(&mut bytes);
        let digest = Digest(Sha256::digest(&bytes).into());
        domain.statement("quorate-hybster-opening/1", &(instance, self.view, digest))
    }

    /// What it claims.
    pub fn claims(&self, domain: &Domain, instance: u32, out: &mut Vec<Claim>) {
        let bytes = self.statement(domain, instance);
        out.push(Claim::Vote { signer: self.signer, bytes, signature: self.signature });
        self.view_changes.iter().for_each(|view_change| view_change.claims(domain, instance, out));
    }
}
