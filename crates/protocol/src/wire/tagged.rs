//! A record with the number of its protocol instance.
//!
//! Records of instance 0 have no tag, so an engine with a single instance writes plain records.

use borsh::{BorshDeserialize, BorshSerialize};
use std::io;

/// No plain record begins with this byte, because records are enums with few variants.
const TAG: u8 = 0xff;

/// A record of an instance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Tagged<R> {
    /// The protocol instance.
    pub instance: u32,
    /// The record.
    pub record: R,
}

impl<R: BorshSerialize> BorshSerialize for Tagged<R> {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        if self.instance != 0 {
            (TAG, self.instance).serialize(writer)?;
        }
        self.record.serialize(writer)
    }
}

impl<R: BorshDeserialize> BorshDeserialize for Tagged<R> {
    fn deserialize_reader<B: io::Read>(reader: &mut B) -> io::Result<Self> {
        let first = u8::deserialize_reader(reader)?;
        if first != TAG {
            let record = R::deserialize_reader(&mut io::Read::chain(&[first][..], reader))?;
            return Ok(Self { instance: 0, record });
        }
        let instance = u32::deserialize_reader(reader)?;
        if instance == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a tag without an instance"));
        }
        Ok(Self { instance, record: R::deserialize_reader(reader)? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::Wire as _;

    #[test]
    fn a_record_of_instance_0_has_no_tag() {
        let record = Some(7_u64);
        let only = Tagged { instance: 0, record };
        assert_eq!(only.to_wire(), record.to_wire());
        for instance in [0, 1, 1025] {
            let tagged = Tagged { instance, record };
            assert_eq!(Tagged::from_wire(&tagged.to_wire(), 64), Ok(tagged));
        }
        let untrue = (TAG, 0_u32, record).to_wire();
        assert!(Tagged::<Option<u64>>::from_wire(&untrue, 64).is_err());
    }
}
