//! The keys of a run: either MAC keys, or Ed25519 keys as in production.

use quorate_crypto::{
    CosignKeys, Cosigner, Counter, MacKeyring, Membership, Role, SecretKey, VoteKeys, VoteSigner,
};
use quorate_proof::{Origin, Policy, PolicyChain, PolicyError, sha256};
use quorate_types::{Committee, PublicKey, ReplicaId, Signature};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The signature scheme of a run.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Signatures {
    /// Keyed hashes, which make a seed about a hundred times faster.
    #[default]
    Macs,
    /// Ed25519, as in production.
    Real,
}

/// The keys of all replicas and clients, derived from a seed.
#[derive(Clone, Debug)]
pub struct Keys {
    pub(crate) signatures: Signatures,
    seed: u64,
    /// Each replica's signers. They are cached, because a public key costs a few hundred MACs.
    replicas: Vec<(VoteSigner, Cosigner)>,
}

impl Keys {
    /// Derives the keys for a committee of `n` replicas.
    #[must_use]
    pub fn new(signatures: Signatures, seed: u64, n: u16) -> Self {
        Self::numbered_from(0, signatures, seed, n)
    }

    /// Derives the keys of a group whose first member has this number in the whole chain.
    pub(crate) fn numbered_from(first: u16, signatures: Signatures, seed: u64, n: u16) -> Self {
        Self::numbered((first..first + n).collect(), signatures, seed)
    }

    /// The keys of other members in the same run.
    pub(crate) fn with_numbers(&self, numbers: Vec<u16>) -> Self {
        Self::numbered(numbers, self.signatures, self.seed)
    }

    fn numbered(numbers: Vec<u16>, signatures: Signatures, seed: u64) -> Self {
        let keyring = MacKeyring::new(seed);
        let replica = |(replica, &number): (ReplicaId, &u16)| match signatures {
            Signatures::Macs => {
                (VoteSigner::Mac { keyring, replica }, Cosigner::mac(keyring, ReplicaId(number)))
            }
            Signatures::Real => {
                let key = |role| secret(seed, role, number.into());
                let heads = CosignKeys { cosign: key(Role::Cosign), log: key(Role::Log) };
                let vote = VoteSigner::Ed25519(Box::new(key(Role::Vote)));
                (vote, Cosigner::Ed25519(Box::new(heads)))
            }
        };
        Self {
            signatures,
            seed,
            replicas: (0..).map(ReplicaId).zip(&numbers).map(replica).collect(),
        }
    }

    /// Returns the signer of a replica's votes.
    ///
    /// # Panics
    /// If the replica is not in the committee.
    #[must_use]
    pub fn vote_signer(&self, replica: ReplicaId) -> VoteSigner {
        self.replicas[replica.position()].0.clone()
    }

    /// Returns the signer of a replica's log heads.
    ///
    /// # Panics
    /// If the replica is not in the committee.
    #[must_use]
    pub fn cosigner(&self, replica: ReplicaId) -> &Cosigner {
        &self.replicas[replica.position()].1
    }

    /// Creates a trusted counter for a chain. Each number gives a different key.
    #[must_use]
    pub fn counter(&self, origin: &str, number: u64) -> Counter {
        let seed = sha256(&[&self.seed.to_be_bytes()[..], &number.to_be_bytes()].concat()).0;
        match self.signatures {
            Signatures::Macs => Counter::mac(origin, MacKeyring::new(self.seed), &seed),
            Signatures::Real => Counter::new(origin, &seed),
        }
    }

    /// Returns the signer of a client.
    #[must_use]
    pub fn client(&self, number: u64) -> ClientSigner {
        match self.signatures {
            Signatures::Macs => {
                let keyring = MacKeyring::new(self.seed);
                ClientSigner::Mac(keyring, keyring.client_key(number))
            }
            Signatures::Real => ClientSigner::Key(secret(self.seed, Role::Client, number)),
        }
    }

    /// Builds the flat policy for these keys, which requires a quorum of all replicas.
    ///
    /// # Errors
    /// [`PolicyError`], which would mean that the keys are invalid.
    pub fn policy(&self, origin: &Origin, committee: Committee) -> Result<Policy, PolicyError> {
        quorate_crypto::simulated_policy(origin, &self.members(), committee)
    }

    /// Returns each replica's name, cosigner key and log key.
    pub(crate) fn members(&self) -> Vec<(String, PublicKey, PublicKey)> {
        let member = |(number, (_, cosigner)): (usize, &(VoteSigner, Cosigner))| {
            let (cosign, log) = match cosigner {
                Cosigner::Ed25519(keys) => (keys.cosign.public(), keys.log.public()),
                Cosigner::Mac { cosign, log, .. } => (*cosign, *log),
            };
            (format!("simulation.localhost/r{number}"), cosign, log)
        };
        self.replicas.iter().enumerate().map(member).collect()
    }

    /// Builds the membership of the first epoch.
    #[must_use]
    pub fn membership(&self, committee: Committee, policies: Arc<PolicyChain>) -> Membership {
        let key = |(vote, _): &(VoteSigner, Cosigner)| match vote {
            VoteSigner::Ed25519(key) => Some(key.public()),
            VoteSigner::Mac { .. } => None,
        };
        let vote_keys = match self.replicas.iter().take(committee.n()).map(key).collect() {
            Some(keys) => VoteKeys::Ed25519(keys),
            None => VoteKeys::Mac(MacKeyring::new(self.seed)),
        };
        Membership { committee, vote_keys, policies, ordering: None }
    }
}

/// A client's signing key.
#[derive(Clone, Debug)]
pub enum ClientSigner {
    /// A keyed hash.
    Mac(MacKeyring, PublicKey),
    /// Ed25519.
    Key(SecretKey),
}

impl ClientSigner {
    /// Returns the client's public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        match self {
            Self::Mac(_, key) => *key,
            Self::Key(secret) => secret.public(),
        }
    }

    /// Signs `bytes`.
    #[must_use]
    pub fn sign(&self, bytes: &[u8]) -> Signature {
        match self {
            Self::Mac(keyring, key) => keyring.mac_by(key, bytes),
            Self::Key(secret) => secret.sign(bytes),
        }
    }
}

fn secret(seed: u64, role: Role, number: u64) -> SecretKey {
    let name = format!("quorate-simulation/{seed}/{}/{number}", role.as_str());
    SecretKey::from_seed(role, &sha256(name.as_bytes()).0)
}
