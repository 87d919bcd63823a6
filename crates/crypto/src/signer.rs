//! A replica's signers, which use Ed25519 keys, or MACs in simulations.

use crate::{MacKeyring, SecretKey};
use quorate_types::{PublicKey, ReplicaId, Signature};

/// Signs votes deterministically: the same bytes give the same signature.
#[derive(Clone, Debug)]
pub enum VoteSigner {
    /// The signer in production.
    Ed25519(Box<SecretKey>),
    /// The signer in simulations and engine tests.
    Mac {
        /// The shared keyring.
        keyring: MacKeyring,
        /// The replica that signs.
        replica: ReplicaId,
    },
}

impl VoteSigner {
    /// Signs the bytes of a statement ([`crate::Domain::statement`]).
    #[must_use]
    pub fn sign(&self, bytes: &[u8]) -> Signature {
        match self {
            Self::Ed25519(key) => key.sign(bytes),
            Self::Mac { keyring, replica } => keyring.mac(*replica, bytes),
        }
    }
}

/// The two keys that a replica uses only to sign log heads.
#[derive(Clone, Debug)]
pub struct CosignKeys {
    /// C2SP cosignatures.
    pub cosign: SecretKey,
    /// C2SP log signatures.
    pub log: SecretKey,
}

/// Signs log heads deterministically, so that signing a head again gives the same bytes.
#[derive(Clone, Debug)]
pub enum Cosigner {
    /// The cosigner in production.
    Ed25519(Box<CosignKeys>),
    /// The cosigner in simulations; see [`Cosigner::mac`].
    Mac {
        /// The shared keyring.
        keyring: MacKeyring,
        /// The public key of the cosignatures.
        cosign: PublicKey,
        /// The public key of the log signatures.
        log: PublicKey,
    },
}

impl Cosigner {
    /// Creates a replica's cosigner for a simulation.
    #[must_use]
    pub fn mac(keyring: MacKeyring, replica: ReplicaId) -> Self {
        let (cosign, log) = (keyring.cosign_key(replica), keyring.log_key(replica));
        Self::Mac { keyring, cosign, log }
    }

    /// The public key of the cosignatures.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        match self {
            Self::Ed25519(keys) => keys.cosign.public(),
            Self::Mac { cosign, .. } => *cosign,
        }
    }

    /// Cosigns the bytes of a cosignature message (timestamp and head).
    #[must_use]
    pub fn cosign(&self, message: &[u8]) -> Signature {
        match self {
            Self::Ed25519(keys) => keys.cosign.sign(message),
            Self::Mac { keyring, cosign, .. } => keyring.mac_by(cosign, message),
        }
    }

    /// Creates the log signature over a head's text.
    #[must_use]
    pub fn log_sign(&self, message: &[u8]) -> Signature {
        match self {
            Self::Ed25519(keys) => keys.log.sign(message),
            Self::Mac { keyring, log, .. } => keyring.mac_by(log, message),
        }
    }
}

impl PartialEq for Cosigner {
    fn eq(&self, other: &Self) -> bool {
        self.public() == other.public()
    }
}

impl Eq for Cosigner {}
