//! Fixed-size byte strings: digests, salts, signatures, public keys.

use borsh::{BorshDeserialize, BorshSerialize};
use std::fmt;

macro_rules! byte_array {
    ($(#[$doc:meta])* $name:ident, $size:literal) => {
        $(#[$doc])*
        #[derive(
            BorshDeserialize, BorshSerialize, Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd,
        )]
        pub struct $name(pub [u8; $size]);

        const _: () = assert!($size % size_of::<u128>() == 0, "it is displayed in such parts");

        impl $name {
            /// The size in bytes.
            pub const SIZE: usize = $size;
        }

        impl AsRef<[u8]> for $name {
            fn as_ref(&self) -> &[u8] {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let mut parts = self.0.as_chunks().0.iter().copied().map(u128::from_be_bytes);
                parts.try_for_each(|part| write!(f, "{part:032x}"))
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                let [a, b, c, d, ..] = self.0;
                write!(f, concat!(stringify!($name), "({:02x}{:02x}{:02x}{:02x}..)"), a, b, c, d)
            }
        }
    };
}

byte_array!(
    /// A SHA-256 hash.
    Digest, 32);
byte_array!(
    /// Sixteen random bytes that prevent guessing an exchange from its log entry.
    Salt, 16);
byte_array!(
    /// An Ed25519 public key.
    PublicKey, 32);
byte_array!(
    /// An Ed25519 signature, or a MAC of the same size in simulation.
    Signature, 64);

impl Digest {
    /// All zero bytes: a placeholder that is never the digest of a value.
    pub const ZERO: Self = Self([0; 32]);
}

#[cfg(test)]
mod tests {
    use super::Digest;

    #[test]
    fn a_digest_is_displayed_with_two_digits_for_each_byte() {
        let digest = Digest(std::array::from_fn(|at| u8::try_from(at % 16).unwrap()));
        assert_eq!(digest.to_string(), "000102030405060708090a0b0c0d0e0f".repeat(2));
    }
}
