//! Domain separation, which binds a signature to one chain and one kind of statement.
//!
//! # Rule `votes-name-the-epoch`
//!
//! From epoch 1 on, every vote signs the policy's digest.

use crate::{Claim, CounterKeys};
use borsh::BorshSerialize;
use quorate_proof::{MembershipLine, Policy};
use quorate_types::{
    Digest, PublicKey, ReplicaId, Signature,
    bug::{Bug, seeded},
};
use std::sync::Arc;

/// The capacity to reserve besides a statement's kind and origin. A vote takes 60 bytes.
const PAYLOAD_BYTES_TYPICAL: usize = 96;

/// The chain for which votes are signed. A vote for one chain is invalid in any other.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Domain {
    origin: String,
    /// What statements name: the origin, and from epoch 1 on the policy.
    scope: String,
    authority: String,
    counters: Option<CounterKeys>,
    identities: Arc<[PublicKey]>,
}

impl Domain {
    /// Creates the domain of the chain with the origin `NAME/quorate/CHAIN/MODEL`.
    #[must_use]
    pub fn new(origin: &str) -> Self {
        let authority = origin.split('/').next().unwrap_or_default().to_owned();
        Self {
            origin: origin.to_owned(),
            scope: origin.to_owned(),
            authority,
            counters: None,
            identities: Arc::default(),
        }
    }

    /// The domain of an epoch's votes. They count in no other epoch.
    #[must_use]
    pub fn of(policy: &Policy) -> Self {
        match MembershipLine::of(policy) != Ok(None) && !seeded(Bug::VotesOmitEpoch) {
            true => Self::of_later_epoch(policy.origin_text(), &policy.digest()),
            false => Self::new(policy.origin_text()),
        }
    }

    /// Like [`Self::of`], from the digest of a policy that is not the first.
    #[must_use]
    pub fn of_later_epoch(origin: &str, policy: &Digest) -> Self {
        Self { scope: format!("{origin} {policy}"), ..Self::new(origin) }
    }

    /// The origin, and after the first epoch the policy's digest.
    #[must_use]
    pub fn scope(&self) -> &str {
        &self.scope
    }

    /// Adds the table in which an engine keeps the keys of the trusted counters that sign votes.
    #[must_use]
    pub fn with_counters(self, counters: CounterKeys) -> Self {
        Self { counters: Some(counters), ..self }
    }

    /// Returns the keys of the trusted counters, if counters sign the votes.
    #[must_use]
    pub fn counters(&self) -> Option<&CounterKeys> {
        self.counters.as_ref()
    }

    /// Requires each counter key to be endorsed by its identity. `identities` is in replica order.
    #[must_use]
    pub fn with_identities(self, identities: &[PublicKey]) -> Self {
        Self { identities: identities.into(), ..self }
    }

    /// Returns the bytes that an identity signs to attest that its counter generated `key`.
    #[must_use]
    pub fn endorsement(&self, key: &PublicKey) -> Vec<u8> {
        Self::new(&self.origin).statement("quorate-counter-key/1", key)
    }

    /// Returns the claim that `key` belongs to the counter of `signer`, or `None` without
    /// identities.
    #[must_use]
    pub fn endorsement_claim(
        &self,
        signer: ReplicaId,
        key: &PublicKey,
        signature: Option<Signature>,
    ) -> Option<Claim> {
        let identity = *self.identities.get(signer.position())?;
        Some(match signature {
            Some(signature) => {
                Claim::Counter { signer, key: identity, bytes: self.endorsement(key), signature }
            }
            None => Claim::Malformed("a counter key is not endorsed by its identity"),
        })
    }

    /// Returns the origin.
    #[must_use]
    pub fn origin(&self) -> &str {
        &self.origin
    }

    /// Returns the origin's NAME: the public authority that all replicas serve.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the bytes to sign for a statement of a `kind` such as `quorate-pbft-prepare/1`. They
    /// are the wire format of (kind, origin, payload).
    #[must_use]
    pub fn statement(&self, kind: &str, payload: &impl BorshSerialize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(kind.len() + self.scope.len() + PAYLOAD_BYTES_TYPICAL);
        // Appending to a Vec cannot fail; see `Wire::to_wire`.
        let _ = (kind, &self.scope, payload).serialize(&mut bytes);
        bytes
    }
}
