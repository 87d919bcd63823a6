//! C2SP verifier keys: `NAME+ID+KEY`.

use crate::text::{base64, base64_bytes, is_key_name};
use quorate_types::PublicKey;
use sha2::{Digest as _, Sha256};
use std::fmt;
use thiserror::Error;

/// The type of a verifier key.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum KeyKind {
    /// Type 0x01: a log's plain Ed25519 signature over a head.
    Log = 1,
    /// Type 0x04: a timestamped Ed25519 cosignature.
    Cosigner = 4,
}

/// A public key with the name and id by which signed notes refer to it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct VerifierKey {
    /// The name in signature lines.
    pub name: String,
    /// The key's type.
    pub kind: KeyKind,
    /// The first four bytes of SHA-256(name || newline || kind || key).
    pub id: [u8; 4],
    /// The Ed25519 key.
    pub key: PublicKey,
}

/// Why a text is not a verifier key.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
pub enum KeyError {
    /// The text is not a canonical `NAME+ID+BASE64`.
    #[error("not a verifier key of the form NAME+ID+BASE64")]
    Malformed,
    /// The type is neither 0x01 nor 0x04.
    #[error("the verifier key's type is neither 0x01 nor 0x04")]
    Kind,
    /// The id does not match the name, type and key.
    #[error("the verifier key's id is wrong")]
    Id,
}

impl KeyError {
    /// The stable error code.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Malformed => "key-malformed",
            Self::Kind => "key-type",
            Self::Id => "key-id",
        }
    }
}

impl VerifierKey {
    /// Creates a verifier key and computes its id.
    #[must_use]
    pub fn new(name: impl Into<String>, kind: KeyKind, key: PublicKey) -> Self {
        let name = name.into();
        let hash = Sha256::new()
            .chain_update(&name)
            .chain_update([b'\n', kind as u8])
            .chain_update(key.0)
            .finalize();
        Self { name, kind, id: [hash[0], hash[1], hash[2], hash[3]], key }
    }

    /// Parses a verifier key. `Display` reproduces the text. It does not check for a weak key.
    ///
    /// # Errors
    /// [`KeyError`] if the text is malformed, the type is unsupported, or the id does not match.
    pub fn parse(text: &str) -> Result<Self, KeyError> {
        let mut parts = text.splitn(3, '+');
        let mut part = || parts.next().ok_or(KeyError::Malformed);
        let name = part()?;
        let id = part()?;
        let material = part()?;
        if !is_key_name(name) {
            return Err(KeyError::Malformed);
        }
        // A key of another algorithm may have any length, so check the type byte first.
        let material = base64_bytes(material).ok_or(KeyError::Malformed)?;
        let (kind, key) = match material.split_first() {
            Some((1, key)) => (KeyKind::Log, key),
            Some((4, key)) => (KeyKind::Cosigner, key),
            Some(_) => return Err(KeyError::Kind),
            None => return Err(KeyError::Malformed),
        };
        let key = PublicKey(key.try_into().map_err(|_| KeyError::Malformed)?);
        let key = Self::new(name, kind, key);
        let expected_id = format!("{:08x}", u32::from_be_bytes(key.id));
        if id == expected_id { Ok(key) } else { Err(KeyError::Id) }
    }
}

impl fmt::Display for VerifierKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let material = base64([&[self.kind as u8][..], &self.key.0].concat());
        write!(f, "{}+{:08x}+{material}", self.name, u32::from_be_bytes(self.id))
    }
}
