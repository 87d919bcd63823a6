//! Compresses new-view messages, which repeat each vote up to once per member of a quorum.
//!
//! A packed frame is a prefix, the unpacked length in four big-endian bytes, and a Zstandard frame.

use crate::Message;
use quorate_protocol::wire::{self, Body};
use quorate_types::Batch;

const PREFIX: &[u8] = b"quorate-packed/1 ";

/// Smaller messages are not worth packing.
const BYTES_MIN: usize = 16 << 10;

/// Limits the work that a faulty peer can cause with few bytes.
const RATIO_MAX: usize = 256;

/// Whether messages of this kind get much smaller.
#[must_use]
pub fn is_repetitive(message: &Message<wire::Message<Batch>>) -> bool {
    let Message::Engine(message) = message else { return false };
    matches!(message.body, Body::NewView(_) | Body::HybsterNewView(_))
}

/// Packs an encoded message. Returns `None` if it should travel as it is.
#[must_use]
pub fn pack(bytes: &[u8]) -> Option<Vec<u8>> {
    if bytes.len() <= BYTES_MIN {
        return None;
    }
    let length = u32::try_from(bytes.len()).ok()?;
    let compressed = zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL).ok()?;
    let frame = [PREFIX, &length.to_be_bytes(), &compressed].concat();
    (frame.len() < bytes.len() && Packed::parse(&frame, bytes.len()).is_some()).then_some(frame)
}

/// A packed frame whose length is within the limits.
#[derive(Clone, Copy, Debug)]
pub struct Packed<'a> {
    length: usize,
    compressed: &'a [u8],
}

impl<'a> Packed<'a> {
    /// Reads a frame's head. Returns `None` for any other frame, and for one that is too large.
    #[must_use]
    pub fn parse(frame: &'a [u8], bytes_max: usize) -> Option<Self> {
        let (length, compressed) = frame.strip_prefix(PREFIX)?.split_first_chunk()?;
        let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
        (length <= bytes_max.min(frame.len().saturating_mul(RATIO_MAX)))
            .then_some(Self { length, compressed })
    }

    /// Returns the message, unless the frame is damaged or names another length.
    #[must_use]
    pub fn unpack(self) -> Option<Vec<u8>> {
        let bytes = zstd::bulk::decompress(self.compressed, self.length).ok()?;
        (bytes.len() == self.length).then_some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, test_runner::RngSeed};

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn a_frame_unpacks_only_to_its_own_length(
            votes in prop::collection::vec(any::<u8>(), 600..2_000),
            (at, flipped) in (0..40_usize, 1..=255_u8),
        ) {
            let message = votes.repeat(30);
            let mut frame = pack(&message).unwrap();
            let unpack = |frame: &[u8], max| Packed::parse(frame, max)?.unpack();
            prop_assert!(frame.len() * 20 < message.len());
            prop_assert_eq!(unpack(&frame, message.len() - 1), None);
            prop_assert_eq!(&unpack(&frame, message.len()).unwrap(), &message);
            frame[at] ^= flipped;
            prop_assert!(unpack(&frame, 1 << 20).is_none_or(|it| it.len() == message.len()));
        }
    }

    #[test]
    fn a_small_message_and_one_that_no_peer_would_unpack_stay_as_they_are() {
        assert_eq!((pack(&[7; 4_000]), pack(&vec![0; 1 << 20])), (None, None));
    }
}
