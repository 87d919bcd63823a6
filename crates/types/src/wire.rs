//! The binary encoding of everything that leaves a process: strict Borsh, without trailing bytes.
//!
//! Borsh is canonical: a value has one encoding, and the decoder accepts no other. So a digest of
//! the bytes identifies the value, and a message that was modified in transit is either refused or
//! decodes to a different message.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use std::{
    fmt,
    io::{self, Read},
};

/// Why bytes cannot be decoded.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum WireError {
    /// The input is longer than the caller's limit.
    TooLong {
        /// The length of the input, in bytes.
        bytes: usize,
        /// The limit, in bytes.
        most: usize,
    },
    /// The input is truncated, has trailing bytes, or is not canonical.
    Malformed(String),
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong { bytes, most } => write!(f, "{bytes} bytes exceed the limit of {most}"),
            Self::Malformed(reason) => write!(f, "malformed: {reason}"),
        }
    }
}

impl std::error::Error for WireError {}

/// A body's length is untrusted, so a longer body gets more memory only as its bytes arrive.
const RESERVED_BYTES_MAX: usize = 33 << 20;

/// Decodes a body as Borsh does, but copies it only once.
pub(crate) fn read_body(reader: &mut impl Read) -> io::Result<Bytes> {
    let length = u32::deserialize_reader(reader)?;
    let mut body = Vec::with_capacity(RESERVED_BYTES_MAX.min(length as usize));
    if reader.take(length.into()).read_to_end(&mut body)? < length as usize {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "Unexpected length of input"));
    }
    Ok(body.into())
}

/// A value with a frozen binary encoding.
pub trait Wire: BorshSerialize + BorshDeserialize {
    /// Encodes the value.
    fn to_wire(&self) -> Vec<u8> {
        // A buffer that grows would copy a large body again.
        let mut bytes = Vec::with_capacity(borsh::object_length(self).unwrap_or(0));
        // Writing to a Vec fails only for a collection of 2^32 elements, which the limits rule out.
        // Every decoder would refuse the resulting bytes.
        let _ = self.serialize(&mut bytes);
        bytes
    }

    /// Decodes a value that fills `bytes` exactly.
    ///
    /// # Errors
    /// [`WireError`] if the input is truncated, has trailing bytes, is not canonical, or is longer
    /// than `bytes_max`.
    fn from_wire(bytes: &[u8], bytes_max: usize) -> Result<Self, WireError> {
        if bytes.len() > bytes_max {
            return Err(WireError::TooLong { bytes: bytes.len(), most: bytes_max });
        }
        Self::try_from_slice(bytes).map_err(|error| WireError::Malformed(error.to_string()))
    }
}

impl<T: BorshSerialize + BorshDeserialize> Wire for T {}

#[cfg(test)]
mod tests {
    use super::Wire as _;
    use crate::Response;
    use std::collections::BTreeMap;

    #[test]
    fn a_body_is_decoded_only_with_all_the_bytes_that_it_announces() {
        for length in [0, 1, 70_000, super::RESERVED_BYTES_MAX + 1] {
            let response = Response::new(200).with_body("text/plain", vec![7; length]);
            let bytes = response.to_wire();
            assert_eq!(Response::from_wire(&bytes, usize::MAX), Ok(response));
            assert!(Response::from_wire(&bytes[..bytes.len() - 1], usize::MAX).is_err());
        }
        assert!(Response::from_wire(&[200, 0, 0, 0, 0, 0, 255, 255, 255, 255, 7], 100).is_err());
    }

    #[test]
    fn a_map_is_decoded_only_with_sorted_unique_keys() {
        let read = |bytes: &[u8]| BTreeMap::<u8, u8>::from_wire(bytes, 100);
        assert_eq!(read(&[2, 0, 0, 0, 1, 10, 2, 20]), Ok(BTreeMap::from([(1, 10), (2, 20)])));
        assert!(read(&[2, 0, 0, 0, 2, 20, 1, 10]).is_err(), "out of order");
        assert!(read(&[2, 0, 0, 0, 1, 10, 1, 20]).is_err(), "duplicate key");
    }
}
