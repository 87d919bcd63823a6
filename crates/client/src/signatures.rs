//! Remembers valid signatures. The responses of one slot share their head, and so its signatures.

use quorate_proof::{SignatureCheck, Strict, sha256};
use quorate_types::{Digest, PublicKey, Signature};
use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

const KNOWN_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct KnownSignatures(Mutex<BTreeSet<Digest>>);

impl SignatureCheck for KnownSignatures {
    fn check(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        // Only the message varies in length.
        let digest = sha256(&[&key.0[..], &signature.0, message].concat());
        let known = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if known().contains(&digest) {
            return true;
        }
        let is_valid = Strict.check(key, message, signature);
        let mut known = known();
        if known.len() == KNOWN_MAX {
            known.clear();
        }
        known.extend(is_valid.then_some(digest));
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes<const N: usize>(hex: &str) -> [u8; N] {
        std::array::from_fn(|at| u8::from_str_radix(&hex[2 * at..][..2], 16).unwrap())
    }

    /// The values are those of test 1 in RFC 8032.
    #[test]
    fn a_known_signature_counts_only_for_its_key_and_message() {
        let key =
            PublicKey(bytes("d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a"));
        let signature = Signature(bytes(
            "e5564300c360ac729086e2cc806e828a84877f1eb8e5d974d873e06522490155\
             5fb8821590a33bacc61e39701cf9b46bd25bf5f0595bbe24655141438e7a100b",
        ));
        let known = KnownSignatures::default();
        for _ in 0..2 {
            assert!(known.check(&key, b"", &signature));
            assert!(!known.check(&key, b"b", &signature));
            assert!(!known.check(&PublicKey([9; 32]), b"", &signature));
        }
    }
}
