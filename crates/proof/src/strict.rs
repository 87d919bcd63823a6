//! Strict Ed25519 verification, which applies to every signature in a proof.

use ed25519_dalek::VerifyingKey;
use quorate_types::{PublicKey, Signature};

/// A verifier of the signatures in a proof.
///
/// Production code uses [`Strict`]. The simulator uses a keyed MAC.
pub trait SignatureCheck {
    /// Whether `signature` is a valid signature by `key` over `message`.
    fn check(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool;
}

/// Cofactorless Ed25519 verification of single signatures. S must be below L, and A and R must be
/// canonical and not of small order.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Strict;

impl SignatureCheck for Strict {
    fn check(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        SoundKey::parse(key).is_some_and(|key| key.check(message, signature))
    }
}

/// A parsed, valid public key: a canonically encoded point that is not of small order. Use it for a
/// key that verifies many signatures, because parsing takes a fifth of each verification.
#[derive(Clone, Copy, Debug)]
pub struct SoundKey(VerifyingKey);

impl SoundKey {
    /// Parses a key. Returns `None` if it is not valid.
    #[must_use]
    pub fn parse(key: &PublicKey) -> Option<Self> {
        let point = VerifyingKey::from_bytes(&key.0).ok()?;
        // Decompression accepts a y above the field's prime. Compressing again reveals that.
        let canonical = point.to_edwards().compress().to_bytes() == key.0;
        (canonical && !point.is_weak()).then_some(Self(point))
    }

    /// Whether `signature` is valid for this key and `message`, by the rules of [`Strict`].
    #[must_use]
    pub fn check(&self, message: &[u8], signature: &Signature) -> bool {
        let signature = ed25519_dalek::Signature::from_bytes(&signature.0);
        self.0.verify_strict(message, &signature).is_ok()
    }
}

/// Whether a key is valid: a canonically encoded point that is not of small order.
#[must_use]
pub fn is_sound_key(key: &PublicKey) -> bool {
    SoundKey::parse(key).is_some()
}
