//! Keyed hashes that replace signatures in simulations.

use ed25519_dalek::SigningKey;
use quorate_proof::{Origin, Policy, PolicyError, flat_policy, sites_policy};
use quorate_types::{Committee, PublicKey, ReplicaId, Signature};
use sha2::{Digest as _, Sha256};

/// One secret for all signers. A MAC is as cheap as a hash, and any holder of the secret can forge
/// it.
///
/// A vote's MAC covers its replica id, and any other MAC covers a public key, so one signer's MAC
/// is invalid for another. The public keys are curve points, so that a policy accepts them.
#[derive(Clone, Copy, Debug)]
pub struct MacKeyring {
    seed: u64,
}

/// Returns the policy of a simulated committee, whose sites have only numbers.
///
/// # Errors
/// [`PolicyError`] if a key is weak or repeated.
pub fn simulated_policy(
    origin: &Origin,
    members: &[(String, PublicKey, PublicKey)],
    committee: Committee,
) -> Result<Policy, PolicyError> {
    let names: Vec<_> = committee.sites().map(|site| format!("site{}", site.0)).collect();
    Policy::parse(&match committee.has_sites() {
        true => sites_policy(origin, members, &names, committee.site().quorum()),
        false => flat_policy(origin, members, committee.quorum()),
    })
}

impl MacKeyring {
    /// Creates the keyring for a seed.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self { seed }
    }

    /// Returns the MAC of `replica`'s vote over `bytes`.
    #[must_use]
    pub fn mac(&self, replica: ReplicaId, bytes: &[u8]) -> Signature {
        self.tag(b"quorate-simulation-mac/1", &replica.0.to_be_bytes(), bytes)
    }

    /// Returns the MAC over `bytes` by the holder of `key`: a cosigner, log, counter or client.
    #[must_use]
    pub fn mac_by(&self, key: &PublicKey, bytes: &[u8]) -> Signature {
        self.tag(b"quorate-simulation-mac-by-key/1", &key.0, bytes)
    }

    /// Returns the public key of a replica's cosignatures.
    #[must_use]
    pub fn cosign_key(&self, replica: ReplicaId) -> PublicKey {
        self.public(b"cosign", replica.0.into())
    }

    /// Returns the public key of a replica's log signatures.
    #[must_use]
    pub fn log_key(&self, replica: ReplicaId) -> PublicKey {
        self.public(b"log", replica.0.into())
    }

    /// Returns the public key of the client with the given number.
    #[must_use]
    pub fn client_key(&self, client: u64) -> PublicKey {
        self.public(b"client", client)
    }

    /// Returns the flat policy that requires a quorum of the committee, with this keyring's keys.
    ///
    /// # Errors
    /// [`PolicyError`], which would be a bug in the keyring.
    pub fn policy(&self, origin: &Origin, committee: Committee) -> Result<Policy, PolicyError> {
        let member = |replica| {
            let name = format!("simulation.localhost/{replica}");
            (name, self.cosign_key(replica), self.log_key(replica))
        };
        let members: Vec<_> = committee.replicas().map(member).collect();
        simulated_policy(origin, &members, committee)
    }

    fn public(&self, role: &[u8], number: u64) -> PublicKey {
        let mut hash = Sha256::new();
        hash.update(b"quorate-simulation-key/1");
        hash.update(self.seed.to_be_bytes());
        hash.update(number.to_be_bytes());
        hash.update(role);
        PublicKey(SigningKey::from_bytes(&hash.finalize().into()).verifying_key().to_bytes())
    }

    fn tag(&self, kind: &[u8], signer: &[u8], bytes: &[u8]) -> Signature {
        let mut hash = Sha256::new();
        hash.update(kind);
        hash.update(self.seed.to_be_bytes());
        hash.update(signer);
        hash.update(bytes);
        let mut signature = [0; Signature::SIZE];
        signature[..32].copy_from_slice(&hash.finalize());
        Signature(signature)
    }
}
