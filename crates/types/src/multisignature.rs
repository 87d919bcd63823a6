//! Signatures of several replicas over one message, with a bitmap of the signers.

use crate::{committee::Committee, digest::Signature, ids::ReplicaId};
use borsh::{BorshDeserialize, BorshSerialize};
use std::{collections::BTreeMap, io};

/// Signatures over one message, at most one per replica. This type does not verify them.
///
/// The encoding is one byte for the bitmap's length, the bitmap, and 64 bytes for each set bit. Bit
/// `i % 8` of byte `i / 8` represents replica `i`, and the bitmap's last byte is never zero.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Multisignature(BTreeMap<ReplicaId, Signature>);

impl Multisignature {
    /// Returns the signers with their signatures, in ascending order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (ReplicaId, Signature)> + '_ {
        self.0.iter().map(|(replica, signature)| (*replica, *signature))
    }

    /// Returns the signers, in ascending order.
    pub fn signers(&self) -> impl ExactSizeIterator<Item = ReplicaId> + '_ {
        self.0.keys().copied()
    }
}

impl FromIterator<(ReplicaId, Signature)> for Multisignature {
    /// Skips replica ids that are too large for any committee.
    fn from_iter<I: IntoIterator<Item = (ReplicaId, Signature)>>(signatures: I) -> Self {
        Self(signatures.into_iter().filter(|(replica, _)| replica.0 < Committee::MOST).collect())
    }
}

impl BorshSerialize for Multisignature {
    fn serialize<W: io::Write>(&self, writer: &mut W) -> io::Result<()> {
        write_bitmap(self.signers(), writer)?;
        self.0.values().try_for_each(|signature| signature.serialize(writer))
    }
}

impl BorshDeserialize for Multisignature {
    fn deserialize_reader<R: io::Read>(reader: &mut R) -> io::Result<Self> {
        let signers = read_bitmap(reader)?.into_iter();
        signers.map(|replica| Ok((replica, Signature::deserialize_reader(reader)?))).collect()
    }
}

/// Writes a bitmap of signers, with its length.
///
/// # Errors
/// If the writer fails, or an id is too large for any bitmap.
pub fn write_bitmap(
    signers: impl Iterator<Item = ReplicaId>,
    writer: &mut impl io::Write,
) -> io::Result<()> {
    let mut bitmap = Vec::<u8>::new();
    for index in signers.map(ReplicaId::position) {
        bitmap.resize(bitmap.len().max(index / 8 + 1), 0);
        bitmap[index / 8] |= 1 << (index % 8);
    }
    u8::try_from(bitmap.len()).map_err(io::Error::other)?.serialize(writer)?;
    writer.write_all(&bitmap)
}

/// Reads a bitmap, and returns its signers in ascending order.
///
/// # Errors
/// If the bitmap is cut off, ends in zero, or is too long for any committee.
pub fn read_bitmap(reader: &mut impl io::Read) -> io::Result<Vec<ReplicaId>> {
    let mut bitmap = vec![0; usize::from(u8::deserialize_reader(reader)?)];
    reader.read_exact(&mut bitmap)?;
    if bitmap.last() == Some(&0) || bitmap.len() * 8 > usize::from(Committee::MOST) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a bitmap is too long"));
    }
    let bits = bitmap.iter().flat_map(|byte| (0..8).map(move |bit| byte >> bit & 1 == 1));
    Ok(bits.zip(0..).filter_map(|(is_set, id)| is_set.then_some(ReplicaId(id))).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::Wire as _;

    fn signed_by(signers: &[u16]) -> Multisignature {
        signers.iter().map(|it| (ReplicaId(*it), Signature([it.to_le_bytes()[0]; 64]))).collect()
    }

    #[test]
    fn the_encoding_is_a_bitmap_followed_by_the_signatures_in_order() {
        let wire = [&[2, 0b101, 0b10][..], &[0; 64], &[2; 64], &[9; 64]].concat();
        assert_eq!(signed_by(&[9, 0, 2, 2]).to_wire(), wire);
        let widest = signed_by(&[Committee::MOST - 1, Committee::MOST]);
        assert_eq!(widest.signers().len(), 1);
        assert_eq!(Multisignature::from_wire(&widest.to_wire(), 1000), Ok(widest));
    }

    #[test]
    fn only_canonical_two_byte_bitmaps_are_decoded() {
        for bits in 0..=u16::MAX {
            let wire = [&[2][..], &bits.to_le_bytes(), &[7; 128]].concat();
            let read = Multisignature::from_wire(&wire, 1000).ok().map(|it| it.to_wire());
            assert_eq!(read, (bits.count_ones() == 2 && bits > 255).then_some(wire), "{bits:b}");
        }
        let beyond = [&[129][..], &[0; 128], &[1], &[7; 64]].concat();
        assert!(Multisignature::from_wire(&beyond, 1000).is_err());
    }
}
