//! `Recorded -> Certified`: collects a quorum of cosignatures over the head after each slot.
//!
//! The certifier verifies a cosignature only if it has executed the slot and still lacks a quorum.
//! It verifies each one strictly and separately, because the signature goes into a proof. A
//! certified head is also the engine's stable checkpoint. A response leaves only with such a head
//! (rule `no-forged-answer`, rule `no-lost-answer`).
//!
//! With sites, a quorum of this replica's site releases the responses. Only a majority of sites
//! makes the head stable (rule `global-stable`).

mod aggregates;

use crate::{
    config::Config,
    message::{Cosign, ExecProof, Message},
    pipeline::record::Recorded,
    port::{Reply, Ticket},
};
use aggregates::Aggregates;
use quorate_crypto::{Cosigner, Verifier};
use quorate_proof::{
    Policy, SignatureCheck, aggregate::Sum, cosignature_message, head_text, read::ReadStatement,
};
use quorate_protocol::Accusation;
use quorate_types::{
    Committee, Cosignature, Digest, EntryFacts, Epoch, Exchange, Head, Index, QueueUsage,
    ReplicaId, Signature, SiteId, Slot, StableCertificate, Tally, UnixMillis, Wire,
    bug::{Bug, seeded},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A replica executes at most this many windows of slots above the certified one. A rejoin report
/// is trusted for three (see [`crate::rejoin`]).
const OPEN_WINDOWS: u64 = 2;

/// A restart may add this many windows. The log may hold slots that were executed after the newest
/// synced certificate, and the crash lost certificates for at most one and a half windows.
const RECOVERED_WINDOWS: u64 = 2;

/// A replica keeps peers' cosignatures for this many windows ahead of its execution.
const EARLY_WINDOWS: u64 = 2;

/// An entry under a certified head, with everything that a response's proof needs. Only the
/// certifier creates one.
#[derive(Clone, Debug)]
pub struct Certified {
    facts: EntryFacts,
    exchange: Exchange,
    path: Vec<Digest>,
    certificate: Arc<StableCertificate>,
    log_signature: Signature,
    sum: Option<Arc<Sum>>,
}

impl Certified {
    /// The unchecked sum of a quorum's BLS shares for the head.
    #[must_use]
    pub fn sum(&self) -> Option<&Arc<Sum>> {
        self.sum.as_ref()
    }

    /// The values for the proof's headers.
    #[must_use]
    pub fn facts(&self) -> &EntryFacts {
        &self.facts
    }

    /// The request and the response.
    #[must_use]
    pub fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// The inclusion path, from the leaf up.
    #[must_use]
    pub fn path(&self) -> &[Digest] {
        &self.path
    }

    /// The head with its cosignatures.
    #[must_use]
    pub fn certificate(&self) -> &Arc<StableCertificate> {
        &self.certificate
    }

    /// This replica's log signature over the head, which C2SP requires.
    #[must_use]
    pub fn log_signature(&self) -> &Signature {
        &self.log_signature
    }
}

/// A slot whose head lacks a quorum.
#[derive(Debug)]
struct UncertifiedSlot {
    recorded: Recorded,
    message: Vec<u8>,
    tickets: Vec<(Ticket, Index, bool)>,
    signed: BTreeMap<ReplicaId, Signature>,
    /// Cosignatures over another head for this slot. They are evidence once this head is certified.
    different: BTreeMap<ReplicaId, Cosign>,
    /// Whether the certificate of this replica's site has been taken.
    is_site_certified: bool,
}

impl UncertifiedSlot {
    fn signers(&self, committee: Committee) -> Tally {
        Tally::of(committee, self.signed.keys().copied())
    }

    /// The cosignatures of a site, but no more than its quorum.
    fn of_site(&self, committee: Committee, site: SiteId) -> impl Iterator<Item = Cosignature> {
        let signed = self.signed.iter().filter(move |(it, _)| committee.site_of(**it) == site);
        let quorum = signed.take(committee.site().quorum());
        quorum.map(|(&replica, &signature)| Cosignature { replica, signature })
    }
}

/// Builds the reply for an entry of the slot that a certificate ends with.
fn certified(
    recorded: &Recorded,
    index: Index,
    certificate: &Arc<StableCertificate>,
    log_signature: Signature,
    sum: Option<Arc<Sum>>,
) -> Option<Reply> {
    let (facts, exchange, path) = recorded.at(index)?;
    let exchange = exchange.clone();
    let path = path.to_vec();
    let certificate = certificate.clone();
    Some(Reply::Certified(Box::new(Certified {
        facts,
        exchange,
        path,
        certificate,
        log_signature,
        sum,
    })))
}

/// A certificate, with the replies and the evidence that follow from it.
#[derive(Debug)]
pub(crate) struct Stabilised {
    pub(crate) certificate: Arc<StableCertificate>,
    /// Whether the certificate is new. If not, it only convicts a late cosignature.
    pub(crate) new: bool,
    pub(crate) sum: Option<Arc<Sum>>,
    /// The replies that waited for the certificate.
    pub(crate) answers: Vec<(Ticket, Reply)>,
    /// The replicas that signed another head of the same size, with their cosignatures.
    pub(crate) wrong: Vec<(ReplicaId, Cosign)>,
}

impl Stabilised {
    /// The accusations against the replicas that signed another head.
    pub(crate) fn accusations(&self) -> impl Iterator<Item = Accusation> {
        self.wrong.iter().map(|&(replica, cosign)| {
            let evidence = wrong_result(cosign, &self.certificate);
            Accusation { replica, charge: "wrong-result", evidence }
        })
    }
}

/// This replica's result for a slot differs from a correct replica's.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct OwnHeadMismatch(pub(crate) Slot);

/// The result of a step that may complete a certificate.
pub(crate) type Certification = Result<Option<Stabilised>, OwnHeadMismatch>;

/// Collects cosignatures.
pub(crate) struct Certifier {
    me: ReplicaId,
    committee: Committee,
    cosigner: Cosigner,
    verifier: Verifier,
    origin: String,
    /// The uncertified slots. They are boxed, so that changing the map moves only pointers.
    open: BTreeMap<Slot, Box<UncertifiedSlot>>,
    /// Cosignatures for slots that this replica has not executed yet.
    early: BTreeMap<Slot, BTreeMap<ReplicaId, Cosign>>,
    /// Verified proofs for slots that this replica has not executed yet, by size and site.
    proven: BTreeMap<(u64, SiteId), Arc<ExecProof>>,
    invalid_signer: Option<ReplicaId>,
    stable: Option<Arc<StableCertificate>>,
    /// The certificates of the last slots, for checking late cosignatures.
    recent: BTreeMap<Slot, Arc<StableCertificate>>,
    accused: BTreeSet<ReplicaId>,
    epoch: Epoch,
    aggregates: Option<Aggregates>,
    window: u64,
}

impl Certifier {
    pub(crate) fn new(config: &Config, cosigner: Cosigner, verifier: Verifier) -> Self {
        Self {
            me: config.me,
            aggregates: Aggregates::of(verifier.policy(), &cosigner),
            committee: config.committee,
            cosigner,
            verifier,
            origin: config.domain.origin().to_owned(),
            open: BTreeMap::new(),
            early: BTreeMap::new(),
            proven: BTreeMap::new(),
            invalid_signer: None,
            stable: None,
            recent: BTreeMap::new(),
            accused: BTreeSet::new(),
            window: config.window,
            epoch: config.epoch(),
        }
    }

    pub(crate) fn verifier(&self) -> &Verifier {
        &self.verifier
    }

    /// The newest stable slot, or 0 before the first.
    pub(crate) fn stable_slot(&self) -> Slot {
        self.stable.as_ref().map_or(Slot(0), |certificate| certificate.slot())
    }

    /// The newest certificate.
    pub(crate) fn stable(&self) -> Option<&Arc<StableCertificate>> {
        self.stable.as_ref()
    }

    /// Whether one more slot may be executed before another certificate comes.
    pub(crate) fn has_room(&self) -> bool {
        (self.open.len() as u64) < self.window.saturating_mul(OPEN_WINDOWS)
    }

    /// The most uncertified slots that a restart may restore.
    pub(crate) fn recovered_max(&self) -> usize {
        let slots = self.window.saturating_mul(OPEN_WINDOWS + RECOVERED_WINDOWS);
        usize::try_from(slots).unwrap_or(usize::MAX)
    }

    fn proven_max(&self) -> u64 {
        self.window.saturating_mul(self.committee.sites().len() as u64)
    }

    /// The size and the bound of each collection. A slot has at most `items_max` items.
    pub(crate) fn queue_usage(&self, items_max: u64) -> [QueueUsage; 7] {
        let n = self.committee.n() as u64;
        let others = n.saturating_sub(1);
        let open = self.recovered_max() as u64;
        let early = self.window.saturating_mul(EARLY_WINDOWS).saturating_mul(others);
        let tickets = self.open.values().map(|open| open.tickets.len()).sum();
        let signed = self.open.values().map(|it| it.signed.len() + it.different.len()).max();
        let early_count = self.early.values().map(BTreeMap::len).sum();
        [
            QueueUsage::new("certify.open", self.open.len(), open),
            QueueUsage::new("certify.tickets", tickets, open.saturating_mul(items_max)),
            QueueUsage::new("certify.signed-of-a-slot", signed.unwrap_or(0), n),
            QueueUsage::new("certify.early", early_count, early),
            QueueUsage::new("certify.proven", self.proven.len(), self.proven_max()),
            QueueUsage::new("certify.recent", self.recent.len(), self.window),
            QueueUsage::new("certify.accused", self.accused.len(), others),
        ]
    }

    pub(crate) fn check_invariants(&self) {
        assert!(self.open.len() <= self.recovered_max(), "uncertified slots are bounded");
        assert!(self.proven.len() as u64 <= self.proven_max(), "early proofs are bounded");
        assert!(self.recent.len() as u64 <= self.window, "recent certificates are bounded");
        assert!(self.invalid_signer.is_none(), "an invalid cosignature is reported at once");
        let newest = self.open.last_key_value();
        let is_cosigned = newest.is_none_or(|(_, open)| open.signed.contains_key(&self.me));
        assert!(is_cosigned, "a replica cosigns each slot that it executes");
    }

    /// Whether a certified head of this epoch covers an index (rule `newest-policy-only`).
    pub(crate) fn covers(&self, index: Index) -> bool {
        self.stable
            .as_ref()
            .is_some_and(|it| it.head.size > index.0 && it.record.epoch == self.epoch)
    }

    /// Whether a peer's cosignature could still be useful.
    pub(crate) fn wants(&self, from: ReplicaId, cosign: &Cosign) -> bool {
        if cosign.slot <= self.stable_slot() {
            return self.contradicts(from, cosign);
        }
        match self.open.get(&cosign.slot) {
            Some(open)
                if open.is_site_certified
                    && open.recorded.head == cosign.head
                    && !self.committee.are_apart(self.me, from) =>
            {
                false
            }
            Some(open) => !open.signed.contains_key(&from) && !open.different.contains_key(&from),
            None => {
                let last = self.open.last_key_value().map_or(self.stable_slot(), |(s, _)| *s);
                cosign.slot > last
                    && cosign.slot.0 - last.0 <= self.window.saturating_mul(EARLY_WINDOWS)
                    && !self.early.get(&cosign.slot).is_some_and(|votes| votes.contains_key(&from))
            }
        }
    }

    /// Cosigns a recorded slot. The caller sends the cosignature after the slot's `Persist`
    /// effects, so it leaves only when the payload and the commit vote are durable.
    pub(crate) fn open(
        &mut self,
        recorded: Recorded,
        tickets: Vec<(Ticket, Index, bool)>,
    ) -> Cosign {
        let slot = recorded.slot();
        let head = recorded.head;
        let time = recorded.record.time;
        let message = self.message(&head, time);
        let signature = self.cosigner.cosign(&message);
        self.aggregates.iter_mut().for_each(|it| it.sign(slot, self.me, &message));
        let signed = BTreeMap::from([(self.me, signature)]);
        let different = BTreeMap::new();
        let open = UncertifiedSlot {
            recorded,
            message,
            tickets,
            signed,
            different,
            is_site_certified: false,
        };
        self.open.insert(slot, Box::new(open));
        Cosign { slot, head, time, signature }
    }

    /// Returns the message for one of this replica's cosignatures.
    pub(crate) fn cosign_message<M>(&self, cosign: Cosign) -> Message<M> {
        match self.aggregates.as_ref().and_then(|it| it.share(cosign.slot, self.me)) {
            Some(share) => Message::CosignWithShare(cosign, share.into()),
            None => Message::Cosign(cosign),
        }
    }

    /// Keeps the share or the sum of a wanted message.
    pub(crate) fn keep_aggregate<M>(&mut self, from: ReplicaId, message: &Message<M>) {
        let stable = self.stable_slot();
        match (&mut self.aggregates, message) {
            (Some(it), Message::CosignWithShare(cosign, share)) if cosign.slot > stable => {
                it.add_share(cosign.slot, from, **share)
            }
            (Some(it), Message::ExecProofWithSum(proof, sum))
                if sum.signers.len() <= self.committee.n() =>
            {
                it.add_sum(proof.head.size, sum.clone(), self.window)
            }
            _ => {}
        }
    }

    /// Takes the cosignatures that came before this replica executed the slot.
    pub(crate) fn take_early(&mut self, slot: Slot) -> BTreeMap<ReplicaId, Cosign> {
        while let Some(passed) = self.early.first_entry().filter(|votes| *votes.key() <= slot) {
            let (of, votes) = passed.remove_entry();
            if of == slot {
                return votes;
            }
        }
        BTreeMap::new()
    }

    /// Counts a peer's cosignature. [`Self::take_invalid_signer`] then tells whether it was
    /// invalid.
    pub(crate) fn add(&mut self, from: ReplicaId, cosign: Cosign) -> Certification {
        if !self.wants(from, &cosign) {
            return Ok(None);
        }
        if cosign.slot <= self.stable_slot() {
            return Ok(self.convict(from, cosign));
        }
        let Some(open) = self.open.get_mut(&cosign.slot) else {
            self.early.entry(cosign.slot).or_default().insert(from, cosign);
            return Ok(None);
        };
        if cosign.head != open.recorded.head || cosign.time != open.recorded.record.time {
            open.different.insert(from, cosign);
            return self.check_own(cosign.slot);
        }
        if is_signed_by(&self.verifier, from, &open.message, &cosign.signature) {
            open.signed.insert(from, cosign.signature);
        } else {
            self.invalid_signer = Some(from);
        }
        self.stabilise(cosign.slot)
    }

    /// The peer that just sent an invalid cosignature. Only its link identifies it, which proves
    /// nothing to others.
    pub(crate) fn take_invalid_signer(&mut self) -> Option<ReplicaId> {
        self.invalid_signer.take()
    }

    /// Returns the site whose quorum a proof names. Without sites, all replicas are one site.
    pub(crate) fn site_of(&self, proof: &ExecProof) -> Option<SiteId> {
        let mut signers = Tally::new(self.committee);
        let are_distinct = proof.signatures.signers().all(|signer| signers.add(signer));
        signers.only_site().filter(|site| are_distinct && signers.has_site_quorum(*site))
    }

    /// Whether the proof of a collector or of a site could still be useful.
    pub(crate) fn wants_proof(&self, proof: &ExecProof) -> bool {
        let is_counted = |site| {
            let mut open = self.open.values().filter(|it| it.recorded.head == proof.head);
            self.committee.has_sites()
                && open.any(|it| it.signers(self.committee).has_site_quorum(site))
        };
        !self.covers(Index(proof.head.size.saturating_sub(1)))
            && self.site_of(proof).is_some_and(|site| {
                !self.proven.contains_key(&(proof.head.size, site)) && !is_counted(site)
            })
    }

    /// Keeps a collector's proof for [`Self::take_proof`]. Returns `false` if a signature is
    /// invalid.
    pub(crate) fn keep_proof(&mut self, proof: Arc<ExecProof>) -> bool {
        let message = self.message(&proof.head, proof.time);
        let holds =
            |(signer, signature)| is_signed_by(&self.verifier, signer, &message, &signature);
        if !proof.signatures.iter().all(holds) && !seeded(Bug::ExecProofUnchecked) {
            return false;
        }
        if let Some(site) = self.site_of(&proof)
            && self.wants_proof(&proof)
        {
            self.proven.insert((proof.head.size, site), proof);
        }
        if self.proven.len() as u64 > self.proven_max() {
            self.proven.pop_first();
        }
        true
    }

    /// Certifies the first executed slot that has a kept proof.
    pub(crate) fn take_proof(&mut self) -> Certification {
        let executed = self.open.last_key_value().map_or(0, |(_, open)| open.recorded.head.size);
        while let Some(first) = self.proven.first_entry().filter(|it| it.key().0 <= executed) {
            let ((size, _), proof) = first.remove_entry();
            let found = self.open.iter_mut().find(|(_, open)| open.recorded.head.size == size);
            let Some((&slot, open)) = found else { continue };
            let time_s = open.recorded.record.time.seconds();
            if (open.recorded.head, time_s) != (proof.head, proof.time.seconds()) {
                return Err(OwnHeadMismatch(slot));
            }
            open.signed.extend(proof.signatures.iter());
            open.different.retain(|replica, _| !open.signed.contains_key(replica));
            let stabilised = self.stabilise(slot)?;
            if stabilised.is_some() || !self.committee.has_sites() {
                return Ok(stabilised);
            }
        }
        Ok(None)
    }

    /// The newest recent certificate for a slot after `above`, up to `through`.
    pub(crate) fn between(&self, above: Slot, through: Slot) -> Option<&StableCertificate> {
        let (slot, certificate) = self.recent.range(..=through).next_back()?;
        (*slot > above).then_some(certificate)
    }

    /// Adds the engine's state to a slot that was executed from the log.
    pub(crate) fn complete(&mut self, slot: Slot, engine: &Arc<str>) -> Certification {
        match self.open.get_mut(&slot) {
            Some(open) if open.recorded.engine.is_none() => {
                open.recorded.engine = Some(engine.clone());
                self.stabilise(slot)
            }
            _ => Ok(None),
        }
    }

    /// Adopts a peer's verified certificate for an executed slot.
    pub(crate) fn adopt(&mut self, certificate: Arc<StableCertificate>) -> Certification {
        let slot = certificate.slot();
        if slot <= self.stable_slot() {
            return Ok(None);
        }
        if let Some(open) = self.open.get(&slot)
            && open.recorded.head != certificate.head
        {
            return Err(OwnHeadMismatch(slot));
        }
        Ok(Some(self.settle(certificate)))
    }

    /// Continues from a certified slot whose state was installed or restored. Returns the gateways
    /// that wait for entries up to that slot.
    pub(crate) fn restart(&mut self, stable: Arc<StableCertificate>) -> Vec<(Ticket, Index)> {
        self.aggregates.iter_mut().for_each(|it| it.forget_through(&stable));
        self.stable = Some(stable);
        let above = self.stable_slot().next();
        let later = self.open.split_off(&above);
        let settled = std::mem::replace(&mut self.open, later);
        self.early = self.early.split_off(&above);
        let tickets = settled.into_values().flat_map(|open| open.tickets);
        tickets.map(|(ticket, index, _)| (ticket, index)).collect()
    }

    /// This replica's cosignatures for all uncertified slots.
    pub(crate) fn own_cosignatures(&self) -> impl Iterator<Item = Cosign> + '_ {
        self.open.iter().filter_map(|(slot, open)| {
            let signature = *open.signed.get(&self.me)?;
            let head = open.recorded.head;
            let time = open.recorded.record.time;
            Some(Cosign { slot: *slot, head, time, signature })
        })
    }

    /// Whether a late cosignature names another root than the certified one.
    fn contradicts(&self, from: ReplicaId, cosign: &Cosign) -> bool {
        let certified = self.recent.get(&cosign.slot).map(|certificate| certificate.head);
        certified.is_some_and(|head| head.size == cosign.head.size && head.root != cosign.head.root)
            && !self.accused.contains(&from)
    }

    /// Verifies a late cosignature that contradicts a certified head.
    fn convict(&mut self, from: ReplicaId, cosign: Cosign) -> Option<Stabilised> {
        let certificate = self.recent.get(&cosign.slot)?.clone();
        if !self.is_valid_signature(from, &cosign) {
            return None;
        }
        self.accused.insert(from);
        let wrong = vec![(from, cosign)];
        Some(Stabilised { certificate, new: false, sum: None, answers: Vec::new(), wrong })
    }

    fn message(&self, head: &Head, time: UnixMillis) -> Vec<u8> {
        cosignature_message(&head_text(&self.origin, head), time.seconds())
    }

    /// Fails if f + 1 peers validly signed one head that differs from this replica's.
    fn check_own(&self, slot: Slot) -> Certification {
        let Some(open) = self.open.get(&slot) else { return Ok(None) };
        for cosign in open.different.values() {
            let mut same = Tally::new(self.committee);
            for (replica, other) in &open.different {
                let equal = other.head == cosign.head && other.time == cosign.time;
                if equal && self.is_valid_signature(*replica, other) {
                    same.add(*replica);
                }
            }
            if same.has_correct_in_any_site() {
                return Err(OwnHeadMismatch(slot));
            }
        }
        Ok(None)
    }

    pub(crate) fn sign_read(&self, statement: &ReadStatement) -> Signature {
        self.cosigner.cosign(statement.text(&self.origin).as_bytes())
    }

    pub(crate) fn is_read_signed(
        &self,
        by: ReplicaId,
        statement: &ReadStatement,
        signature: &Signature,
    ) -> bool {
        is_signed_by(&self.verifier, by, statement.text(&self.origin).as_bytes(), signature)
    }

    fn is_valid_signature(&self, replica: ReplicaId, cosign: &Cosign) -> bool {
        let message = self.message(&cosign.head, cosign.time);
        is_signed_by(&self.verifier, replica, &message, &cosign.signature)
    }

    /// Returns this site's proof for a slot and the replies that it releases, once.
    pub(crate) fn take_site_proof(
        &mut self,
        slot: Slot,
    ) -> Option<(ExecProof, Vec<(Ticket, Reply)>)> {
        let committee = self.committee;
        let site = self.committee.site_of(self.me);
        let open = self.open.get_mut(&slot).filter(|it| !it.is_site_certified)?;
        open.is_site_certified = open.signers(committee).has_site_quorum(site);
        let cosignatures: Vec<_> =
            open.is_site_certified.then(|| open.of_site(committee, site).collect())?;
        let signatures = cosignatures.iter().map(|it| (it.replica, it.signature)).collect();
        let head = open.recorded.head;
        let time = open.recorded.record.time;
        let mut replies = Vec::new();
        if !open.tickets.is_empty()
            && let Some(certificate) = open.recorded.certificate(cosignatures).map(Arc::new)
        {
            let log_signature = self.cosigner.log_sign(head_text(&self.origin, &head).as_bytes());
            // A repeated request is answered from the log, so it waits for the stable certificate.
            open.tickets.retain(|&(ticket, index, fresh)| {
                let reply = certified(&open.recorded, index, &certificate, log_signature, None);
                match reply {
                    Some(reply) if fresh => {
                        replies.push((ticket, reply));
                        false
                    }
                    _ => true,
                }
            });
        }
        Some((ExecProof { head, time, signatures }, replies))
    }

    fn stabilise(&mut self, slot: Slot) -> Certification {
        let Some(open) = self.open.get(&slot) else { return Ok(None) };
        let committee = self.committee;
        let signers = open.signers(self.committee);
        let own = committee.site_of(self.me);
        let early = seeded(Bug::StableTooEarly) && signers.count() + 1 == committee.quorum_min();
        // A client that trusts only this replica's site needs that site in every certificate.
        let is_complete =
            (signers.is_quorum() || seeded(Bug::OneSiteIsStable)) && signers.has_site_quorum(own);
        if !is_complete && !early {
            return Ok(None);
        }
        let others = committee.sites().filter(|it| *it != own && signers.has_site_quorum(*it));
        let sites = [own].into_iter().chain(others).take(committee.site_majority());
        let mut cosignatures: Vec<_> =
            sites.flat_map(|site| open.of_site(committee, site)).collect();
        cosignatures.sort_unstable_by_key(|it| it.replica);
        let certificate = open.recorded.certificate(cosignatures).map(Arc::new);
        Ok(certificate.map(|certificate| self.settle(certificate)))
    }

    /// Makes all slots up to the certificate's stable, and builds the replies that waited for them.
    fn settle(&mut self, certificate: Arc<StableCertificate>) -> Stabilised {
        self.stable = Some(certificate.clone());
        if certificate.record.epoch == self.epoch {
            self.recent.insert(certificate.slot(), certificate.clone());
        }
        while self.recent.len() as u64 > self.window {
            self.recent.pop_first();
        }
        let text = head_text(&self.origin, &certificate.head);
        let log_signature = self.cosigner.log_sign(text.as_bytes());
        let sum = self.aggregates.as_mut().and_then(|it| it.settle(&certificate));
        let mut answers = Vec::new();
        let mut wrong = Vec::new();
        let stable = certificate.slot();
        while let Some(settled) = self.open.first_entry().filter(|open| *open.key() <= stable) {
            let (slot, open) = settled.remove_entry();
            let exact = slot == certificate.slot();
            for (ticket, index, fresh) in open.tickets {
                let reply = (exact && fresh).then(|| {
                    certified(&open.recorded, index, &certificate, log_signature, sum.clone())
                });
                answers.push((ticket, reply.flatten().unwrap_or(Reply::Earlier(index))));
            }
            wrong.extend(open.different.into_iter().filter(|(replica, cosign)| {
                exact
                    && cosign.head.size == certificate.head.size
                    && cosign.head.root != certificate.head.root
                    && self.is_valid_signature(*replica, cosign)
            }));
        }
        wrong.retain(|(replica, _)| self.accused.insert(*replica));
        Stabilised { certificate, new: true, sum, answers, wrong }
    }
}

/// Whether a signature over a cosignature message is valid under a replica's key.
fn is_signed_by(verifier: &Verifier, by: ReplicaId, message: &[u8], signature: &Signature) -> bool {
    let key = verifier.policy().witnesses().get(by.position());
    key.is_some_and(|key| SignatureCheck::check(verifier, &key.key, message, signature))
}

/// The evidence for `wrong-result`: a cosignature, and the certificate that it contradicts.
pub(crate) fn wrong_result(cosign: Cosign, certificate: &StableCertificate) -> Vec<Vec<u8>> {
    // A cosignature covers whole seconds. Clearing the rest makes every changed byte of the
    // evidence invalidate it.
    let time = UnixMillis(cosign.time.seconds().saturating_mul(1000));
    vec![Cosign { time, ..cosign }.to_wire(), certificate.to_wire()]
}

/// Whether evidence for `wrong-result` holds: the accused validly cosigned a head that has a
/// certified size but another root. Both pieces are in wire form, as in an accusation.
///
/// The check works offline, and needs only the policy.
#[must_use]
pub fn is_valid_wrong_result(
    policy: &Policy,
    check: &impl SignatureCheck,
    accused: ReplicaId,
    cosign: &[u8],
    certificate: &[u8],
) -> bool {
    let Ok(cosign) = Cosign::from_wire(cosign, 4096) else { return false };
    let Ok(certificate) = StableCertificate::from_wire(certificate, 1 << 20) else { return false };
    let Some(key) = policy.witnesses().get(accused.position()) else { return false };
    let text = head_text(policy.origin_text(), &cosign.head);
    let message = cosignature_message(&text, cosign.time.seconds());
    cosign.slot == certificate.slot()
        && cosign.time.0 % 1000 == 0
        && cosign.head.size == certificate.head.size
        && cosign.head.root != certificate.head.root
        && check.check(&key.key, &message, &cosign.signature)
        && quorate_proof::verify_stable(policy, check, &certificate).is_ok()
}
