//! Epochs: the periods in which one policy is in force, and the proofs that link them.
//!
//! An epoch's last entry names the next policy, and a quorum of the old members cosigns it. So a
//! client that trusts one policy can follow all later changes of members: see [`PolicyChain`].

mod chain;
mod error;
mod line;
mod lost;
mod saved;
mod split;
mod text;
mod tree;

pub use chain::PolicyChain;
pub use error::PolicyChainError;
pub use line::MembershipLine;
pub use lost::LostGroups;
pub use saved::{EpochEnd, SavedProof, SavedProofError, SavedVerdict, named_epoch, verify_saved};
pub use text::CHAIN_BYTES_MAX;
pub use tree::PolicyTree;

use crate::{Entry, Policy, SignatureCheck, TlogProof, sha256, verify_proof_text};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, StableCertificate};

/// How an epoch follows from the one before.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum EpochKind {
    /// A quorum of the previous members has decided on it.
    Next,
    /// Too many members were lost, and new ones continue from a backup. They certify the end
    /// themselves, so this counts only in a chain that the user gives, or if [`LostGroups`] names
    /// it.
    Recover,
    /// A quorum has decided that two groups continue the log, each with half of the tenants.
    Split,
}

impl EpochKind {
    /// The kind's word in policies and chains.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Next => "next",
            Self::Recover => "recover",
            Self::Split => "split",
        }
    }

    fn successors(self) -> usize {
        if self == Self::Split { 2 } else { 1 }
    }

    fn parse(word: &str) -> Option<Self> {
        [Self::Next, Self::Recover, Self::Split].into_iter().find(|kind| kind.word() == word)
    }
}

/// The texts that define an epoch.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Successor {
    /// The policy.
    pub policy: String,
    /// The membership config from which the policy follows. Verifiers only hash it.
    pub config: String,
}

/// A proposal for what follows the current epoch.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct NextEpoch {
    /// How it follows.
    pub kind: EpochKind,
    /// The epochs that begin.
    pub successors: Vec<Successor>,
}

impl NextEpoch {
    /// The digest that approvals sign, and that the epoch's last entry names.
    #[must_use]
    pub fn digest(&self) -> Digest {
        let digest = |it: &Successor| sha256(it.policy.as_bytes());
        if let [only] = &self.successors[..] {
            return digest(only);
        }
        let mut bytes = b"quorate-split/1".to_vec();
        bytes.extend(self.successors.iter().flat_map(|it| digest(it).0));
        sha256(&bytes)
    }

    /// Checks that the proposal follows `current`, and returns the policies of its successors.
    ///
    /// # Errors
    /// [`PolicyChainError`] names the first condition that fails.
    pub fn check(&self, current: &Policy) -> Result<Vec<Policy>, PolicyChainError> {
        let epoch = MembershipLine::epoch_of(current)?;
        let broken = |reason| PolicyChainError::Link { epoch, reason };
        if self.successors.len() != self.kind.successors() {
            return Err(broken("it has the wrong number of successors"));
        }
        let policies: Vec<_> = self
            .successors
            .iter()
            .map(|it| self.check_line(it, current))
            .collect::<Result<_, _>>()?;
        match &policies[..] {
            [only]
                if only.origin_text() == current.origin_text()
                    && only.shard() == current.shard()
                    && !only.witnesses().is_empty() => {}
            [first, second] => split::check(current, [first, second]).map_err(broken)?,
            _ => return Err(broken("the next policy has another origin, or other tenants")),
        }
        Ok(policies)
    }

    fn check_line(
        &self,
        successor: &Successor,
        current: &Policy,
    ) -> Result<Policy, PolicyChainError> {
        let epoch = MembershipLine::epoch_of(current)?;
        let broken = |reason| Err(PolicyChainError::Link { epoch, reason });
        let policy = Policy::parse(&successor.policy)?;
        let Some(line) = MembershipLine::of(&policy)? else {
            return broken("the next policy names no epoch");
        };
        if line.previous != current.digest() || line.epoch != epoch.next() {
            return broken("the next policy follows another one");
        }
        if line.kind != self.kind || line.config != sha256(successor.config.as_bytes()) {
            return broken("the next policy names another kind or config");
        }

        if line.exempt.iter().any(|it| it.position() >= policy.witnesses().len()) {
            return broken("the next policy exempts a replica that it does not list");
        }
        Ok(policy)
    }
}

/// The proof that an epoch has ended, and of what follows it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct EpochProof {
    /// The certificate of the epoch's last slot. Replicas may hold different cosignatures for it.
    pub certificate: StableCertificate,
    /// What the certified entry names.
    pub next: NextEpoch,
}

impl EpochProof {
    /// Whether no member of the ended epoch vouches for it.
    #[must_use]
    pub fn is_recovery(&self) -> bool {
        self.next.kind == EpochKind::Recover
    }

    /// Whether the text proves this end head to be a prefix of a head that `policy` certifies.
    #[must_use]
    pub fn is_confirmed(&self, text: &str, policy: &Policy, check: &impl SignatureCheck) -> bool {
        let Ok(entry) = Entry::parse(&self.certificate.last_entry) else {
            return false;
        };
        let Ok(proof) = TlogProof::parse(text) else {
            return false;
        };
        // A prefix's last leaf has only left siblings, and they stay the same in a larger tree.
        let index = proof.index.0;
        let last = proof.checkpoint.head.size - 1;
        let levels = (0..u64::BITS).filter(|level| (index >> level) ^ 1 <= last >> level);
        let left = levels.zip(&proof.path).filter(|(level, _)| index >> level & 1 == 1);
        left.map(|it| it.1).eq(&self.certificate.path)
            && verify_proof_text(policy, check, &entry, text).is_ok()
    }
}
