//! Verifies signatures once, so that a driver can do that work on its other threads.
//!
//! Every verdict is that of [`Strict`](quorate_proof::Strict), whatever the cache holds. Signatures
//! are not verified in batches: a batch follows ZIP-215, which accepts some signatures that strict
//! verification refuses, and the verdicts are part of logged responses.

use crate::record::{Record, RecordRequest};
use bytes::Bytes;
use quorate_crypto::RecentSet;
use quorate_proof::{SignatureCheck, SoundKey, signature_base};
use quorate_types::{Digest, PublicKey, Request, Signature};
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// The most parsed keys that are kept.
const KEYS_MAX: usize = 4_096;

/// Strict verification with a bounded memory. Threads may share it, and verify at the same time.
#[derive(Debug, Default)]
pub struct SignatureCache {
    /// Recent verdicts, each with a hash over the key, the signature and the message.
    verdicts: Mutex<RecentSet<(Digest, bool)>>,
    /// Parsing a key takes a fifth of a verification.
    keys: Mutex<BTreeMap<[u8; 32], SoundKey>>,
}

impl SignatureCache {
    fn verdict(&self, digest: Digest) -> Option<bool> {
        let verdicts = locked(&self.verdicts);
        [true, false].into_iter().find(|verdict| verdicts.contains(&(digest, *verdict)))
    }

    fn parse(&self, key: &PublicKey) -> Option<SoundKey> {
        if let Some(parsed) = locked(&self.keys).get(&key.0) {
            return Some(*parsed);
        }
        let (parsed, mut keys) = (SoundKey::parse(key)?, locked(&self.keys));
        if keys.len() >= KEYS_MAX {
            keys.clear();
        }
        keys.insert(key.0, parsed);
        Some(parsed)
    }
}

impl SignatureCheck for SignatureCache {
    fn check(&self, key: &PublicKey, message: &[u8], signature: &Signature) -> bool {
        let digest = digest(key, message, signature);
        self.verdict(digest).unwrap_or_else(|| {
            let verdict = self.parse(key).is_some_and(|key| key.check(message, signature));
            locked(&self.verdicts).insert((digest, verdict));
            verdict
        })
    }
}

/// Only the message has a variable length, so no two inputs have the same bytes.
fn digest(key: &PublicKey, message: &[u8], signature: &Signature) -> Digest {
    let hash = Sha256::new().chain_update(key.0).chain_update(signature.0).chain_update(message);
    Digest(hash.finalize().into())
}

/// A panic cannot leave a wrong entry behind, so a poisoned lock is still usable.
fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Verifies the signatures of one service's clients. Clones share their verdicts.
#[derive(Clone, Debug)]
pub struct ClientSignatures {
    authority: Arc<str>,
    pub(crate) cache: Arc<SignatureCache>,
}

impl ClientSignatures {
    pub(crate) fn new(authority: &str) -> Self {
        Self { authority: authority.into(), cache: Arc::default() }
    }

    /// Whether a request is unsigned or has a valid signature.
    pub fn verify(&self, request: &Request) -> bool {
        request.signature.as_ref().is_none_or(|signed| {
            let base = signature_base(request, &self.authority, signed);
            base.is_ok_and(|base| self.cache.check(&signed.key, base.as_bytes(), &signed.signature))
        })
    }

    /// Returns the signed requests in these records.
    pub fn signed_requests(records: &[Bytes]) -> impl Iterator<Item = Request> {
        records.iter().filter_map(|bytes| match Record::decode_claimed(bytes)?.0.request {
            RecordRequest::Inline(request) if request.signature.is_some() => Some(request),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_crypto::{Role, SecretKey};
    use quorate_proof::Strict;

    #[test]
    fn every_verdict_is_the_strict_one_also_from_the_cache() {
        let [one, other] = [1, 2].map(|seed| SecretKey::from_seed(Role::Client, &[seed; 32]));
        // With the neutral point as key and as R, and S = 0, ZIP-215 accepts any message.
        let neutral = |index| u8::from(index == 0);
        let keys = [one.public(), other.public(), PublicKey(std::array::from_fn(neutral))];
        let signatures =
            [one.sign(b"a"), other.sign(b"b"), Signature(std::array::from_fn(neutral))];
        let (cache, mut accepted) = (SignatureCache::default(), 0);
        for key in &keys {
            for signature in &signatures {
                for message in [b"a", b"b"] {
                    let strict = Strict.check(key, message, signature);
                    assert_eq!(cache.verdict(digest(key, message, signature)), None);
                    assert_eq!(cache.check(key, message, signature), strict);
                    assert_eq!(cache.verdict(digest(key, message, signature)), Some(strict));
                    assert_eq!(cache.check(key, message, signature), strict);
                    accepted += u32::from(strict);
                }
            }
        }
        assert_eq!(accepted, 2);
    }
}
