//! Verifies claims.

use crate::{
    Claim, MacKeyring, VoteKeys,
    batch::{BATCH_SIZE_MIN, SignedBytes, verify_all, verify_each, verify_parsed, verify_single},
    ordered::ProvenRecord,
    recent::{Fingerprint, RecentSet},
};
use ed25519_zebra::VerificationKey;
use quorate_proof::{
    MembershipLine, Policy, PolicyChain, SignatureCheck, SoundKey, Strict, VerifyError,
    is_sound_key, verify_stable,
};
use quorate_types::{
    Committee, PublicKey, ReplicaId, Signature, StableCertificate,
    bug::{Bug, seeded},
};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The reason why a message is refused.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum MessageFault {
    /// The sender or a claimed signer is not in the committee.
    #[error("{0} is not in the committee")]
    UnknownReplica(ReplicaId),
    /// The message names this replica as its author, but holds no signature by it.
    #[error("its claimed author {0} did not sign it")]
    Unsigned(ReplicaId),
    /// The message is malformed. The reason is for logging.
    #[error("it is malformed: {0}")]
    Malformed(&'static str),
    /// A vote in this replica's name has an invalid signature.
    #[error("a vote in it is not signed by {0}")]
    Vote(ReplicaId),
    /// This client's signature is invalid.
    #[error("a request in it is not signed by {0}")]
    Client(PublicKey),
    /// A certificate is invalid.
    #[error("a certificate in it is invalid")]
    Certificate,
}

/// The reason why a verifier cannot be built from a committee's keys.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum VerifierError {
    /// The number of vote keys, log lines or witness lines differs from the number of replicas.
    #[error("found {found} {what} for {n} replicas")]
    Count {
        /// `vote keys`, `log lines` or `witness lines`.
        what: &'static str,
        /// The number of replicas.
        n: usize,
        /// The number of keys or lines.
        found: usize,
    },
    /// A vote key is not canonical, is not a curve point, or lets anyone forge signatures.
    #[error("the vote key of {0} is not usable")]
    VoteKey(ReplicaId),
    /// Two replicas have the same vote key, so one of them could vote twice.
    #[error("{0} and {1} have the same vote key")]
    SharedVoteKey(ReplicaId, ReplicaId),
}

impl VerifierError {
    /// Returns the stable error code for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Count { .. } => "keys-count",
            Self::VoteKey(_) => "keys-weak",
            Self::SharedVoteKey(..) => "keys-shared",
        }
    }
}

/// Verifies claims for one committee and one policy. Threads may share it.
///
/// Votes and client signatures follow ZIP-215, and are batched if there are several. Certificates
/// are checked strictly and one signature at a time, like everything in a proof. The result depends
/// only on the claim, and not on its batch or on earlier calls.
#[derive(Debug)]
pub struct Verifier {
    committee: Committee,
    policy: Policy,
    ordering: Option<Policy>,
    /// The chain that leads to `policy`.
    policies: Option<Arc<PolicyChain>>,
    scheme: Scheme,
}

#[derive(Debug)]
enum Scheme {
    Ed25519 {
        /// The parsed vote keys, in replica order.
        vote_keys: Vec<VerificationKey>,
        /// The policy's log and witness keys, parsed once.
        policy_keys: BTreeMap<[u8; 32], SoundKey>,
        /// Avoids repeated work: a view change nests votes that were already verified, and a
        /// proposal holds requests that were verified when they were forwarded.
        recent: Mutex<RecentSet<Fingerprint>>,
    },
    Mac(MacKeyring),
}

impl Verifier {
    /// Creates the production verifier. `vote_keys` and the policy's lines are in replica order.
    ///
    /// # Errors
    /// [`VerifierError`] unless each replica has its own valid key.
    pub fn new(
        committee: Committee,
        vote_keys: &[PublicKey],
        policy: Policy,
    ) -> Result<Self, VerifierError> {
        let n = committee.n();
        for (what, found) in [
            ("vote keys", vote_keys.len()),
            ("log lines", policy.logs().len()),
            ("witness lines", policy.witnesses().len()),
        ] {
            if found != n {
                return Err(VerifierError::Count { what, n, found });
            }
        }
        Self::with_keys(committee, vote_keys, policy)
    }

    /// Creates a verifier for the votes of another cluster than that of `policy`.
    ///
    /// # Errors
    /// [`VerifierError`] unless each replica has its own valid key.
    pub fn for_votes(
        committee: Committee,
        keys: &VoteKeys,
        policy: Policy,
    ) -> Result<Self, VerifierError> {
        match keys {
            VoteKeys::Ed25519(keys) => Self::with_keys(committee, keys, policy),
            VoteKeys::Mac(keyring) => Ok(Self::mac(committee, *keyring, policy)),
        }
    }

    fn with_keys(
        committee: Committee,
        vote_keys: &[PublicKey],
        policy: Policy,
    ) -> Result<Self, VerifierError> {
        let n = committee.n();
        if vote_keys.len() != n {
            return Err(VerifierError::Count { what: "vote keys", n, found: vote_keys.len() });
        }
        let mut parsed = Vec::with_capacity(n);
        let mut owners = BTreeMap::new();
        for (replica, key) in committee.replicas().zip(vote_keys) {
            if let Some(owner) = owners.insert(key.0, replica) {
                return Err(VerifierError::SharedVoteKey(owner, replica));
            }
            // With a key of small order, anyone could forge a signature over any message.
            match VerificationKey::try_from(key.0) {
                Ok(point) if is_sound_key(key) => parsed.push(point),
                _ => return Err(VerifierError::VoteKey(replica)),
            }
        }
        let lines = policy.logs().iter().chain(policy.witnesses());
        let valid_keys = lines.filter_map(|line| Some((line.key.0, SoundKey::parse(&line.key)?)));
        let scheme = Scheme::Ed25519 {
            vote_keys: parsed,
            policy_keys: valid_keys.collect(),
            recent: Mutex::default(),
        };
        Ok(Self { committee, policy, ordering: None, policies: None, scheme })
    }

    /// Creates a verifier for simulations. It uses MACs for all claims, and no randomness.
    #[must_use]
    pub fn mac(committee: Committee, keyring: MacKeyring, policy: Policy) -> Self {
        Self { committee, policy, ordering: None, policies: None, scheme: Scheme::Mac(keyring) }
    }

    /// Accepts the answers of the ordering group with this policy.
    pub(crate) fn with_ordering(self, ordering: Option<Policy>) -> Self {
        Self { ordering, ..self }
    }

    /// From now on, accepts only the answers of the ordering group under this policy.
    pub fn set_ordering(&mut self, policy: Policy) {
        self.ordering = Some(policy);
    }

    /// Whether a record names another epoch of the ordering group. It is no forgery then.
    #[must_use]
    pub fn is_of_other_epoch(&self, record: &ProvenRecord) -> bool {
        self.ordering
            .as_ref()
            .is_some_and(|it| MembershipLine::epoch_of(it) != Ok(record.answer.facts.epoch))
    }

    pub(crate) fn with_policies(self, policies: Arc<PolicyChain>) -> Self {
        Self { policies: Some(policies), ..self }
    }

    /// Verifies a peer's certificate. Of earlier epochs, only the last end head counts.
    ///
    /// # Errors
    /// If the certificate is invalid.
    pub fn check_certificate(&self, certificate: &StableCertificate) -> Result<(), VerifyError> {
        let end = self.policies.as_ref().and_then(|it| it.end());
        match end.is_some_and(|end| end.head == certificate.head || seeded(Bug::OldPolicyCertifies))
        {
            true => self.check_stored_certificate(certificate),
            false => verify_stable(&self.policy, self, certificate),
        }
    }

    /// Verifies a certificate from this replica's disk, under the policy of its own epoch.
    ///
    /// # Errors
    /// If the certificate is invalid.
    pub fn check_stored_certificate(
        &self,
        certificate: &StableCertificate,
    ) -> Result<(), VerifyError> {
        let epoch = certificate.record.epoch;
        let policy = self.policies.as_ref().and_then(|chain| {
            let is_recovery = chain
                .end_of(epoch)
                .is_some_and(|it| it.is_recovery() && it.certificate.head == certificate.head);
            chain.at(if is_recovery { epoch.next() } else { epoch })
        });
        verify_stable(policy.unwrap_or(&self.policy), self, certificate)
    }

    /// Returns the committee.
    #[must_use]
    pub fn committee(&self) -> Committee {
        self.committee
    }

    /// Returns the policy that certificates must satisfy.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Returns whether all claims are valid.
    #[must_use]
    pub fn check(&self, claims: &[Claim]) -> bool {
        // The sender affects only how signatures are batched.
        self.fault(ReplicaId(0), claims).is_none()
    }

    /// Returns the first fault, if any, of each message. A message is its sender and its claims.
    pub(crate) fn faults(&self, messages: &[(ReplicaId, &[Claim])]) -> Vec<Option<MessageFault>> {
        let structural = messages.iter().map(|(_, claims)| self.structural_fault(claims));
        let mut faults: Vec<Option<MessageFault>> = structural.collect();
        match &self.scheme {
            Scheme::Ed25519 { vote_keys, recent, .. } => {
                Ed25519Claims { vote_keys, recent }.find_faults(messages, &mut faults);
            }
            Scheme::Mac(keyring) => {
                for (fault, (_, claims)) in faults.iter_mut().zip(messages) {
                    *fault = fault.or_else(|| mac_fault(keyring, claims));
                }
            }
        }
        for (fault, (_, claims)) in faults.iter_mut().zip(messages) {
            *fault = fault.or_else(|| self.certificate_fault(claims));
        }
        faults
    }

    /// Returns the first fault of one message, if any.
    pub(crate) fn fault(&self, via: ReplicaId, claims: &[Claim]) -> Option<MessageFault> {
        let Scheme::Mac(keyring) = &self.scheme else {
            return self.faults(&[(via, claims)]).pop().flatten();
        };
        self.structural_fault(claims)
            .or_else(|| mac_fault(keyring, claims))
            .or_else(|| self.certificate_fault(claims))
    }

    fn certificate_fault(&self, claims: &[Claim]) -> Option<MessageFault> {
        let is_invalid = |claim: &Claim| match claim {
            Claim::Stable(certificate) => self.check_certificate(certificate).is_err(),
            Claim::Ordered(record) => {
                self.ordering.as_ref().is_none_or(|it| !record.is_valid(it, self))
            }
            _ => false,
        };
        claims.iter().any(is_invalid).then_some(MessageFault::Certificate)
    }

    /// Finds a fault that needs no signature check.
    fn structural_fault(&self, claims: &[Claim]) -> Option<MessageFault> {
        claims.iter().find_map(|claim| match claim {
            Claim::Malformed(reason) => Some(MessageFault::Malformed(reason)),
            Claim::Vote { signer, .. } | Claim::Counter { signer, .. }
                if !self.committee.contains(*signer) =>
            {
                Some(MessageFault::UnknownReplica(*signer))
            }
            _ => None,
        })
    }
}

impl SignatureCheck for Verifier {
    /// Checks a proof's cosignature or log signature strictly. Replicas' certificates for one head
    /// have different signers, so the cache holds single signatures.
    fn check(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        let (policy_keys, recent) = match &self.scheme {
            Scheme::Ed25519 { policy_keys, recent, .. } => (policy_keys, recent),
            Scheme::Mac(keyring) => return keyring.mac_by(key, message) == *signature,
        };
        // The kind differs from that of votes, because ZIP-215 accepts more signatures.
        let cache_key = fingerprint(b"quorate-mark-strict/1", &[&key.0, &signature.0, message]);
        if lock_recent(recent).contains(&cache_key) {
            return true;
        }
        let is_valid = match policy_keys.get(&key.0) {
            Some(known) => known.check(message, signature),
            None => Strict.check(key, message, signature),
        };
        if is_valid {
            lock_recent(recent).insert(cache_key);
        }
        is_valid
    }
}

fn mac_fault(keyring: &MacKeyring, claims: &[Claim]) -> Option<MessageFault> {
    claims.iter().find_map(|claim| match claim {
        Claim::Vote { signer, bytes, signature } => {
            (keyring.mac(*signer, bytes) != *signature).then_some(MessageFault::Vote(*signer))
        }
        Claim::Counter { signer, key, bytes, signature } => {
            (keyring.mac_by(key, bytes) != *signature).then_some(MessageFault::Vote(*signer))
        }
        Claim::Client { key, bytes, signature } => {
            (keyring.mac_by(key, bytes) != *signature).then_some(MessageFault::Client(*key))
        }
        Claim::Stable(_) | Claim::Ordered(_) | Claim::Malformed(_) => None,
    })
}

/// Locks the cache. Poisoning is harmless, because a panic cannot leave a wrong entry in it.
fn lock_recent(recent: &Mutex<RecentSet<Fingerprint>>) -> MutexGuard<'_, RecentSet<Fingerprint>> {
    recent.lock().unwrap_or_else(PoisonError::into_inner)
}

fn fingerprint(kind: &[u8], parts: &[&[u8]]) -> Fingerprint {
    let mut hash = Sha256::new_with_prefix(kind);
    for part in parts {
        hash.update(part);
    }
    hash.finalize().into()
}

/// Verifies the Ed25519 claims of many messages together.
struct Ed25519Claims<'a> {
    vote_keys: &'a [VerificationKey],
    recent: &'a Mutex<RecentSet<Fingerprint>>,
}

/// The status of a signature that occurs in one or more messages.
struct SignatureStatus {
    /// The sender of the first such message.
    via: ReplicaId,
    valid: bool,
}

impl<'a> Ed25519Claims<'a> {
    /// Fills in the faults of messages that have none yet.
    fn find_faults(
        &self,
        messages: &[(ReplicaId, &'a [Claim])],
        faults: &mut [Option<MessageFault>],
    ) {
        let mut distinct: BTreeMap<SignedBytes<'a>, SignatureStatus> = BTreeMap::new();
        for ((via, claims), _) in messages.iter().zip(&*faults).filter(|(_, fault)| fault.is_none())
        {
            for signed in claims.iter().filter_map(|claim| self.signed(claim)) {
                distinct.entry(signed).or_insert(SignatureStatus { via: *via, valid: false });
            }
        }
        self.verify(&mut distinct);
        for ((_, claims), fault) in messages.iter().zip(faults) {
            if fault.is_none() {
                *fault = claims.iter().find_map(|claim| {
                    let valid = distinct.get(&self.signed(claim)?)?.valid;
                    if valid { None } else { signature_fault(claim) }
                });
            }
        }
    }

    fn signed(&self, claim: &'a Claim) -> Option<SignedBytes<'a>> {
        match claim {
            Claim::Vote { signer, bytes, signature } => {
                // `structural_fault` has already refused signers that are not in the committee.
                let key = PublicKey((*self.vote_keys.get(signer.position())?).into());
                Some(SignedBytes { signature, key, voter: Some(*signer), bytes })
            }
            Claim::Client { key, bytes, signature }
            | Claim::Counter { key, bytes, signature, .. } => {
                Some(SignedBytes { signature, key: *key, voter: None, bytes })
            }
            Claim::Stable(_) | Claim::Ordered(_) | Claim::Malformed(_) => None,
        }
    }

    /// Verifies every signature that is not cached, in one batch. If that batch fails, it uses one
    /// batch per peer, so that one peer's forgeries do not slow down the checks for the others.
    fn verify(&self, distinct: &mut BTreeMap<SignedBytes<'_>, SignatureStatus>) {
        let mut unverified = Vec::new();
        {
            let recent = lock_recent(self.recent);
            for (signed, status) in &mut *distinct {
                let cache_key = fingerprint(
                    b"quorate-mark-signature/1",
                    &[&signed.key.0, &signed.signature.0, signed.bytes],
                );
                status.valid = recent.contains(&cache_key);
                if !status.valid {
                    unverified.push((status.via, *signed, cache_key));
                }
            }
        }
        unverified.sort_by_key(|(via, ..)| *via);
        let signed: Vec<SignedBytes<'_>> =
            unverified.iter().map(|(_, signed, _)| *signed).collect();
        let mut valid = Vec::with_capacity(signed.len());
        if signed.len() >= BATCH_SIZE_MIN && verify_all(&signed) == Some(true) {
            valid.resize(signed.len(), true);
        } else {
            let single = |signed: &SignedBytes<'_>| self.single(signed);
            for peer in unverified.chunk_by(|(one, ..), (other, ..)| one == other) {
                let part: Vec<SignedBytes<'_>> =
                    peer.iter().map(|(_, signed, _)| *signed).collect();
                // Do not repeat the batch that has just failed.
                let is_everything = part.len() == signed.len();
                if !is_everything && part.len() >= BATCH_SIZE_MIN && verify_all(&part) == Some(true)
                {
                    valid.extend(part.iter().map(|_| true));
                } else {
                    verify_each(&part, &single, &mut valid);
                }
            }
        }
        let mut recent = lock_recent(self.recent);
        for ((_, signed, cache_key), valid) in unverified.into_iter().zip(valid) {
            if valid {
                recent.insert(cache_key);
                if let Some(status) = distinct.get_mut(&signed) {
                    status.valid = true;
                }
            }
        }
    }

    fn single(&self, signed: &SignedBytes<'_>) -> bool {
        let voter = signed.voter.and_then(|voter| self.vote_keys.get(voter.position()));
        match voter {
            Some(key) => verify_parsed(key, signed.bytes, signed.signature),
            None => verify_single(&signed.key, signed.bytes, signed.signature),
        }
    }
}

/// Returns the fault for a claim whose signature is invalid.
fn signature_fault(claim: &Claim) -> Option<MessageFault> {
    match claim {
        Claim::Vote { signer, .. } | Claim::Counter { signer, .. } => {
            Some(MessageFault::Vote(*signer))
        }
        Claim::Client { key, .. } => Some(MessageFault::Client(*key)),
        Claim::Stable(_) | Claim::Ordered(_) | Claim::Malformed(_) => None,
    }
}
