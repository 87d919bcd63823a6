//! The vote that gives a lane back to its owner.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_crypto::{Claim, Domain, VoteSigner};
use quorate_types::{ReplicaId, Signature, View};

/// A vote to make a lane's owner its primary again.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct ReinstateVote {
    /// The lane's instance number.
    pub instance: u32,
    /// The view that the owner would lead.
    pub view: View,
    /// The voter.
    pub signer: ReplicaId,
    /// The signature of its vote key.
    pub signature: Signature,
}

impl ReinstateVote {
    /// Signs a vote.
    #[must_use]
    pub fn sign(
        (instance, view): (u32, View),
        signer: ReplicaId,
        key: &VoteSigner,
        domain: &Domain,
    ) -> Self {
        Self { instance, view, signer, signature: key.sign(&statement(domain, instance, view)) }
    }

    /// The signature to verify.
    #[must_use]
    pub fn claim(&self, domain: &Domain) -> Claim {
        let bytes = statement(domain, self.instance, self.view);
        Claim::Vote { signer: self.signer, bytes, signature: self.signature }
    }
}

fn statement(domain: &Domain, instance: u32, view: View) -> Vec<u8> {
    domain.statement("quorate-dqbft-wish/1", &(instance, view))
}
