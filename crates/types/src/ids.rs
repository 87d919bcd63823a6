//! Identifiers. Each is a newtype, so that a view cannot be passed where a slot is expected.

use borsh::{BorshDeserialize, BorshSerialize};
use std::{fmt, io};

macro_rules! numeric_id {
    ($(#[$doc:meta])* $name:ident, $inner:ty, $prefix:literal) => {
        $(#[$doc])*
        #[derive(
            BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, Hash, Ord, PartialEq,
            PartialOrd,
        )]
        pub struct $name(pub $inner);

        impl $name {
            /// Returns the next value, saturating at the maximum.
            #[must_use]
            pub fn next(self) -> Self {
                Self(self.0.saturating_add(1))
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{}"), self.0)
            }
        }
    };
}

numeric_id!(
    /// A replica's position in its committee. It is displayed as `r0`, `r1` and so on.
    ReplicaId, u16, "r");
numeric_id!(
    /// A period with one primary. Replica `v mod n` is the primary of view `v`.
    View, u64, "");
numeric_id!(
    /// A position in the order of batches. Slot 0 is genesis; the first batch fills slot 1.
    Slot, u64, "");
numeric_id!(
    /// The position of an entry in the log. Entry 0 is genesis. An index is below 2^63.
    Index, u64, "");
numeric_id!(
    /// The period of one policy. It is always 0 while membership is fixed.
    Epoch, u64, "");

impl ReplicaId {
    /// Returns the id as an index into per-replica tables.
    #[must_use]
    pub fn position(self) -> usize {
        usize::from(self.0)
    }
}

/// A chain's permanent identifier: sixteen lower-case hex digits.
#[derive(BorshSerialize, Clone, Copy, Eq, Hash, Ord, PartialEq, PartialOrd)]
pub struct Chain([u8; 16]);

/// The text is not sixteen lower-case hex digits.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct ChainError;

impl fmt::Display for ChainError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a chain id must be sixteen lower-case hex digits")
    }
}

impl std::error::Error for ChainError {}

impl BorshDeserialize for Chain {
    /// Accepts only the digits that [`Chain::parse`] accepts.
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let digits = <[u8; 16]>::deserialize_reader(reader)?;
        Self::from_digits(digits).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

impl Chain {
    /// Derives a chain id from the first eight bytes of a digest.
    #[must_use]
    pub fn of(digest: &crate::Digest) -> Self {
        let mut digits = [0; 16];
        digits.copy_from_slice(&digest.to_string().as_bytes()[..16]);
        Self(digits)
    }

    /// Parses sixteen lower-case hex digits.
    ///
    /// # Errors
    /// [`ChainError`] for any other text.
    pub fn parse(text: &str) -> Result<Self, ChainError> {
        Self::from_digits(text.as_bytes().try_into().map_err(|_| ChainError)?)
    }

    fn from_digits(digits: [u8; 16]) -> Result<Self, ChainError> {
        let hex = |byte: &u8| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if digits.iter().all(hex) { Ok(Self(digits)) } else { Err(ChainError) }
    }

    /// The sixteen digits as ASCII bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// The sixteen digits as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or("????????????????")
    }
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Chain({})", self.as_str())
    }
}

/// The position of a site among the sites of a committee.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct SiteId(pub u16);

impl SiteId {
    /// Returns the id as an index.
    #[must_use]
    pub fn position(self) -> usize {
        usize::from(self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_is_sixteen_lower_case_hex_digits() {
        assert_eq!(
            Chain::parse("5f2c9a17d0e84b63").map(|c| c.to_string()).as_deref(),
            Ok("5f2c9a17d0e84b63")
        );
        for invalid in
            ["", "5f2c9a17d0e84b6", "5F2c9a17d0e84b63", "5f2c9a17d0e84b63 ", "gggggggggggggggg"]
        {
            assert_eq!(Chain::parse(invalid), Err(ChainError), "{invalid}");
        }
    }

    #[test]
    fn a_chain_id_derived_from_a_digest_round_trips() {
        let chain = Chain::of(&crate::Digest([0xa5; 32]));
        assert_eq!(Chain::parse(chain.as_str()), Ok(chain));
    }
}
