//! Aggregate keys. A policy has them in comments, which other verifiers ignore:
//!
//! ```text
//! # quorate-aggregate/1 COSIGNER-NAME base64(KEY) base64(PROOF-OF-POSSESSION)
//! ```

use super::{SIGNATURE_SUITE, Share};
use crate::{
    CommentKind, Policy,
    text::{base64, base64_array},
};
use blst::{
    BLST_ERROR::BLST_SUCCESS,
    min_sig::{PublicKey, SecretKey, Signature},
};
use std::{
    collections::BTreeSet,
    fmt,
    sync::{Arc, OnceLock},
};

const POSSESSION_SUITE: &[u8] = b"BLS_POP_BLS12381G1_XMD:SHA-256_SSWU_RO_POP_";

/// A public key with its proof of possession, both compressed and unchecked.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct AggregateKey {
    /// A point of G2.
    pub key: [u8; 96],
    /// Its signature over itself. Without that, one member's key could cancel those of the others.
    pub possession: [u8; 48],
}

impl AggregateKey {
    /// Reads the key and its proof, in base64 with a space between them.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (key, possession) = text.split_once(' ')?;
        Some(Self { key: base64_array(key)?, possession: base64_array(possession)? })
    }

    /// Returns the policy's line for the cosigner of this name.
    #[must_use]
    pub fn policy_line(&self, cosigner: &str) -> String {
        CommentKind::AGGREGATE.line(format_args!("{cosigner} {self}"))
    }

    /// Whether the key is in its subgroup, is not infinity, and has a valid proof.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        self.check().is_some()
    }

    fn check(&self) -> Option<PublicKey> {
        let key = PublicKey::key_validate(&self.key).ok()?;
        let proof = Signature::sig_validate(&self.possession, true).ok()?;
        (proof.verify(false, &self.key, POSSESSION_SUITE, &[], &key, false) == BLST_SUCCESS)
            .then_some(key)
    }
}

impl fmt::Display for AggregateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", base64(self.key), base64(self.possession))
    }
}

/// A secret key. It is wiped from memory when dropped.
pub struct AggregateSigner(SecretKey);

impl AggregateSigner {
    /// Derives the key from the seed of a cosigner key, so that both are rotated and erased
    /// together.
    #[must_use]
    pub fn derive(seed: &[u8; 32]) -> Self {
        // This fails only for a shorter seed.
        Self(SecretKey::key_gen(seed, b"quorate-aggregate-key/1").unwrap_or_default())
    }

    /// Returns the public key with its proof.
    #[must_use]
    pub fn public(&self) -> AggregateKey {
        let key = self.0.sk_to_pk().compress();
        AggregateKey { key, possession: self.0.sign(&key, POSSESSION_SUITE, &[]).compress() }
    }

    /// Signs a cosignature message.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Share {
        Share(self.0.sign(message, SIGNATURE_SUITE, &[]).serialize())
    }
}

impl fmt::Debug for AggregateSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AggregateSigner").finish_non_exhaustive()
    }
}

/// Whether a policy names any aggregate key.
#[must_use]
pub fn has_keys(policy: &Policy) -> bool {
    CommentKind::AGGREGATE.values(policy.text()).next().is_some()
}

/// A policy's keys by witness, checked at its first aggregate. Clones of the policy share them.
#[derive(Clone, Debug, Default, Eq)]
pub(crate) struct CheckedKeys(Arc<OnceLock<Option<Vec<Option<PublicKey>>>>>);

/// The keys follow from the policy's text, so they make no difference.
impl PartialEq for CheckedKeys {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl CheckedKeys {
    /// Returns `None` if any witness's key is unsound or repeated.
    pub(super) fn of(policy: &Policy) -> Option<&[Option<PublicKey>]> {
        policy.aggregate_keys.0.get_or_init(|| check_all(policy)).as_deref()
    }
}

fn check_all(policy: &Policy) -> Option<Vec<Option<PublicKey>>> {
    let mut keys = vec![None; policy.witnesses().len()];
    let mut seen = BTreeSet::new();
    for line in CommentKind::AGGREGATE.values(policy.text()) {
        let (name, key) = line.trim_end().split_once(' ')?;
        let position = policy.witnesses().iter().position(|it| it.name == name)?;
        let key = AggregateKey::parse(key)?;
        if !seen.insert(key.key) || keys.get_mut(position)?.replace(key.check()?).is_some() {
            return None;
        }
    }
    Some(keys)
}
