//! A member's aggregate key, as its files hold it.
//!
//! The member's cosigner key signs it. Otherwise whoever proposes a change could list own keys for
//! other members, and then forge proofs alone.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_crypto::SecretKey;
use quorate_proof::{SignatureCheck as _, Strict, aggregate::AggregateKey};
use quorate_types::{PublicKey, Signature};
use std::fmt;

/// An aggregate key, with a signature that names its owner.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct EndorsedKey {
    pub(crate) key: AggregateKey,
    endorsement: Signature,
}

impl EndorsedKey {
    pub(crate) fn of(cosigner: &SecretKey) -> Self {
        let key = cosigner.aggregate_signer().public();
        Self { key, endorsement: cosigner.sign(&statement(&key)) }
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (key, endorsement) = text.trim().rsplit_once(' ')?;
        let endorsement = Signature(STANDARD.decode(endorsement).ok()?.try_into().ok()?);
        Some(Self { key: AggregateKey::parse(key)?, endorsement })
    }

    pub(super) fn belongs_to(&self, cosigner: &PublicKey) -> bool {
        Strict.check(cosigner, &statement(&self.key), &self.endorsement) && self.key.is_sound()
    }
}

impl fmt::Display for EndorsedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.key, STANDARD.encode(self.endorsement.0))
    }
}

fn statement(key: &AggregateKey) -> Vec<u8> {
    format!("quorate-aggregate-key/1\n{key}\n").into_bytes()
}
