//! Idempotency keys and request signing keys.

use quorate_proof::idempotency::SECRET_PREFIX;
use quorate_types::{PublicKey, Signature};
use std::{fmt, sync::Arc};

/// Generates an `Idempotency-Key` value of 128 random bits, as a quoted string. It begins with
/// `secret-`, so a retry gets the response whatever headers a front end adds.
///
/// # Errors
/// If the operating system provides no random bytes.
pub fn idempotency_key() -> Result<String, getrandom::Error> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes)?;
    Ok(format!("\"{SECRET_PREFIX}{:032x}\"", u128::from_be_bytes(bytes)))
}

/// Formats 128 bits as a quoted `Idempotency-Key` value.
#[must_use]
pub fn quoted_key(bits: u128) -> String {
    format!("\"{bits:032x}\"")
}

type Sign = dyn Fn(&[u8]) -> Signature + Send + Sync;

/// An Ed25519 key that signs requests. It calls a function, so the secret can be stored anywhere.
#[derive(Clone)]
pub struct RequestSigner {
    key: PublicKey,
    sign: Arc<Sign>,
}

impl RequestSigner {
    /// Creates a signer for `key`. `sign` must produce RFC 8032 signatures with its secret key.
    pub fn new(key: PublicKey, sign: impl Fn(&[u8]) -> Signature + Send + Sync + 'static) -> Self {
        Self { key, sign: Arc::new(sign) }
    }

    /// The public key, which identifies the client.
    #[must_use]
    pub fn key(&self) -> PublicKey {
        self.key
    }

    /// Signs a message.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Signature {
        (self.sign)(message)
    }
}

impl fmt::Debug for RequestSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RequestSigner({})", self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_a_quoted_string_of_128_bits_and_no_two_are_equal() {
        let (one, two) = (idempotency_key().unwrap(), idempotency_key().unwrap());
        assert_eq!(one.len(), 41);
        assert!(one.starts_with("\"secret-") && one.ends_with('"'));
        assert_ne!(one, two);
        assert_eq!(quoted_key(10), "\"0000000000000000000000000000000a\"");
    }
}
