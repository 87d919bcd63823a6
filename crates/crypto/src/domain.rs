//! What ties a signature to one chain and one kind of statement.

use crate::{Claim, CounterKeys};
use borsh::BorshSerialize;
use quorate_types::{PublicKey, ReplicaId, Signature};
use std::sync::Arc;

/// What most statements take beside their kind and origin, at most: a vote takes 60 bytes.
const PAYLOAD_BYTES_TYPICAL: usize = 96;

/// The chain for which votes are signed: a vote of one chain means nothing in another.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Domain {
    origin: String,
    authority: String,
    counters: Option<CounterKeys>,
    identities: Arc<[PublicKey]>,
}

impl Domain {
    /// The domain of a chain by its origin, `NAME/quorate/CHAIN/MODEL`.
    #[must_use]
    pub fn new(origin: &str) -> Self {
        let authority = origin.split('/').next().unwrap_or_default().to_owned();
        Self { origin: origin.to_owned(), authority, counters: None, identities: Arc::default() }
    }

    /// The same, where votes are signed by trusted counters, whose keys an engine keeps here.
    #[must_use]
    pub fn trusting(self, counters: CounterKeys) -> Self {
        Self { counters: Some(counters), ..self }
    }

    /// The keys of trusted counters, where votes are signed by these.
    #[must_use]
    pub fn counters(&self) -> Option<&CounterKeys> {
        self.counters.as_ref()
    }

    /// The same, where a counter's key needs the endorsement of its identity; these are by replica.
    #[must_use]
    pub fn identifying(self, identities: &[PublicKey]) -> Self {
        Self { identities: identities.into(), ..self }
    }

    /// What an identity signs to say that a key was made inside its counter.
    #[must_use]
    pub fn endorsement(&self, key: &PublicKey) -> Vec<u8> {
        self.statement("quorate-counter-key/1", key)
    }

    /// What a replica claims by naming a key as its counter's; nothing without identities.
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
            None => Claim::Broken("a counter's key that its identity did not endorse"),
        })
    }

    /// The origin.
    #[must_use]
    pub fn origin(&self) -> &str {
        &self.origin
    }

    /// NAME: the public authority that all replicas serve.
    #[must_use]
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// The bytes that a replica signs to state `content` as a `kind` (`quorate-pbft-prepare/1`):
    /// the wire form of (kind, origin, content).
    #[must_use]
    pub fn statement(&self, kind: &str, payload: &impl BorshSerialize) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(kind.len() + self.origin.len() + PAYLOAD_BYTES_TYPICAL);
        // Appending to a Vec cannot fail; see `Wire::to_wire`.
        let _ = kind.serialize(&mut bytes);
        let _ = self.origin.serialize(&mut bytes);
        let _ = payload.serialize(&mut bytes);
        bytes
    }
}
