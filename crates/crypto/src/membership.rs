//! The members of a cluster during one epoch.

use crate::{MacKeyring, Verifier, VerifierError};
use quorate_proof::{Policy, PolicyChain};
use quorate_types::{Committee, PublicKey};
use std::sync::Arc;

/// The replicas and their public keys. All replicas hold the same value.
#[derive(Clone, Debug)]
pub struct Membership {
    /// The number of replicas, and how many of them may be faulty.
    pub committee: Committee,
    /// The keys that verify the replicas' votes.
    pub vote_keys: VoteKeys,
    /// The policies from the first epoch to this one.
    pub policies: Arc<PolicyChain>,
    /// Under the engine `ring`, the policy of the ordering group.
    pub ordering: Option<Policy>,
}

/// The keys that verify votes.
#[derive(Clone, Debug)]
pub enum VoteKeys {
    /// One public key per replica, in the order of their ids.
    Ed25519(Vec<PublicKey>),
    /// Keyed hashes, which replace all signatures in a simulation.
    Mac(MacKeyring),
}

impl Membership {
    /// Creates a verifier for these members' votes and certificates.
    ///
    /// # Errors
    /// [`VerifierError`] unless each replica has one valid key of each kind.
    pub fn verifier(&self) -> Result<Verifier, VerifierError> {
        let policy = self.policies.newest().clone();
        let verifier = match &self.vote_keys {
            VoteKeys::Ed25519(keys) => Verifier::new(self.committee, keys, policy)?,
            VoteKeys::Mac(keyring) => Verifier::mac(self.committee, *keyring, policy),
        };
        Ok(verifier.with_ordering(self.ordering.clone()).with_policies(self.policies.clone()))
    }
}
