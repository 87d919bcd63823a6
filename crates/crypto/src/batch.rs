//! ZIP-215 verification of many Ed25519 signatures, single or batched, with the same result.
//!
//! A batch checks that a random linear combination of its signatures' equations is zero. Valid
//! signatures always pass, and a set with an invalid one passes with probability 2^-128. Both forms
//! multiply by the cofactor, so they agree on every signature (ZIP-215; Chalkias, Garillot,
//! Nikolaenko, "Taming the many EdDSAs"). Strict verification has no equivalent batch form, which
//! is why votes do not use it.

use ed25519_zebra::{Signature as ZebraSignature, VerificationKey, VerificationKeyBytes, batch};
use quorate_types::{PublicKey, ReplicaId, Signature};
use rand_core::{TryCryptoRng, TryRng, utils};
use sha2::{Digest as _, Sha256};
use std::convert::Infallible;
use zeroize::Zeroizing;

/// Fewer signatures than this are verified one by one.
///
/// The ignored test `cost_of_one_signature_by_batch_size_slow` measures 47 us per single signature,
/// and 67, 45, 36, 28 and 17 us per signature in batches of 1, 2, 3, 8 and 64 with four keys.
pub(crate) const BATCH_SIZE_MIN: usize = 3;

/// One signature to verify. It is `Ord`, so that duplicates are verified only once.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct SignedBytes<'a> {
    // Compared first, because different signatures nearly always differ in their first bytes.
    pub(crate) signature: &'a Signature,
    pub(crate) key: PublicKey,
    /// The replica that owns the key, if this is a vote.
    pub(crate) voter: Option<ReplicaId>,
    pub(crate) bytes: &'a [u8],
}

/// Verifies one signature by ZIP-215, with a key that is already parsed.
pub(crate) fn verify_parsed(key: &VerificationKey, bytes: &[u8], signature: &Signature) -> bool {
    key.verify(&ZebraSignature::from_bytes(&signature.0), bytes).is_ok()
}

/// Verifies one signature by ZIP-215.
pub(crate) fn verify_single(key: &PublicKey, bytes: &[u8], signature: &Signature) -> bool {
    VerificationKey::try_from(key.0).is_ok_and(|key| verify_parsed(&key, bytes, signature))
}

/// Verifies all signatures in one batch. Returns `None` if no randomness is available.
pub(crate) fn verify_all(signed: &[SignedBytes<'_>]) -> Option<bool> {
    let coefficients = Coefficients::generate().ok()?;
    let mut verifier = batch::Verifier::new();
    for SignedBytes { signature, key, bytes, .. } in signed {
        let signature = ZebraSignature::from_bytes(&signature.0);
        verifier.queue((VerificationKeyBytes::from(key.0), signature, *bytes));
    }
    Some(verifier.verify(coefficients).is_ok())
}

/// Appends each signature's validity to `valid`, for a set that may hold invalid ones. It bisects
/// until a part is small, or both of its halves hold an invalid signature.
///
/// The second condition bounds the cost of a peer that sends only forgeries. A part that fails in
/// both halves is verified one by one. The batches before that point halve in size each time, so
/// they add up to at most twice the whole set.
pub(crate) fn verify_each(
    signed: &[SignedBytes<'_>],
    single: &impl Fn(&SignedBytes<'_>) -> bool,
    valid: &mut Vec<bool>,
) {
    if signed.len() < BATCH_SIZE_MIN {
        valid.extend(signed.iter().map(single));
        return;
    }
    let (left, right) = signed.split_at(signed.len() / 2);
    let all_valid = |part: &[SignedBytes<'_>]| {
        if part.len() < BATCH_SIZE_MIN {
            part.iter().all(single)
        } else {
            verify_all(part).unwrap_or(false)
        }
    };
    match (all_valid(left), all_valid(right)) {
        // This happens if the set was not batched before, or its batch lacked randomness.
        (true, true) => valid.extend(signed.iter().map(|_| true)),
        (true, false) => {
            valid.extend(left.iter().map(|_| true));
            verify_each(right, single, valid);
        }
        (false, true) => {
            verify_each(left, single, valid);
            valid.extend(right.iter().map(|_| true));
        }
        (false, false) => valid.extend(signed.iter().map(single)),
    }
}

/// A signature with its key and its message.
#[derive(Clone, Debug)]
pub struct SignedMessage {
    /// The signer.
    pub key: PublicKey,
    /// What it has signed.
    pub bytes: Vec<u8>,
    /// Its signature.
    pub signature: Signature,
}

/// Returns the position of the first signature that a replica would refuse.
#[must_use]
pub fn first_forged(messages: &[SignedMessage]) -> Option<usize> {
    let signed: Vec<SignedBytes<'_>> = messages
        .iter()
        .map(|one| SignedBytes {
            signature: &one.signature,
            key: one.key,
            voter: None,
            bytes: &one.bytes,
        })
        .collect();
    if signed.len() >= BATCH_SIZE_MIN && verify_all(&signed) == Some(true) {
        return None;
    }
    signed.iter().position(|one| !verify_single(&one.key, one.bytes, one.signature))
}

/// The random coefficients of one batch: SHA-256 over a fresh secret seed and a counter.
///
/// Each batch makes one system call, up front, so no call can fail midway. A coefficient that an
/// attacker knows would let invalid signatures cancel out.
struct Coefficients {
    seed: Zeroizing<[u8; 32]>,
    counter: u64,
}

impl Coefficients {
    fn generate() -> Result<Self, getrandom::Error> {
        let mut seed = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *seed)?;
        Ok(Self { seed, counter: 0 })
    }
}

impl TryCryptoRng for Coefficients {}

impl TryRng for Coefficients {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        utils::next_word_via_fill(self)
    }

    fn try_fill_bytes(&mut self, out: &mut [u8]) -> Result<(), Infallible> {
        for chunk in out.chunks_mut(32) {
            let mut hash = Sha256::new();
            hash.update(*self.seed);
            hash.update(self.counter.to_be_bytes());
            self.counter += 1;
            chunk.copy_from_slice(&hash.finalize()[..chunk.len()]);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
