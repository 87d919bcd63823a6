//! ABCI framing: each message follows its length, which is a varint.

use bytes::{Buf as _, Bytes, BytesMut};
use thiserror::Error;

/// The longest accepted message. A block is at most a third of this.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 20;

/// The longest accepted length prefix.
const LENGTH_BYTES_MAX: usize = 4;

/// The length prefix exceeds the limit.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[error("a message of more than {FRAME_BYTES_MAX} bytes")]
pub(super) struct FrameTooLong;

/// Removes the first message from the buffer, if it is complete.
pub(super) fn next_message(buffer: &mut BytesMut) -> Result<Option<Bytes>, FrameTooLong> {
    let mut length = 0_usize;
    for (at, byte) in buffer.iter().enumerate() {
        if at == LENGTH_BYTES_MAX {
            return Err(FrameTooLong);
        }
        length |= usize::from(byte & 0x7f) << (7 * at);
        if length > FRAME_BYTES_MAX {
            return Err(FrameTooLong);
        }
        if byte & 0x80 == 0 {
            let begin = at + 1;
            if buffer.len() < begin + length {
                buffer.reserve(begin + length - buffer.len());
                return Ok(None);
            }
            buffer.advance(begin);
            return Ok(Some(buffer.split_to(length).freeze()));
        }
    }
    Ok(None)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::abci::{CheckTx, Echo, Request, RequestKind, Response, ResponseKind};
    use super::*;
    use prost::Message as _;

    /// Returns a deterministic generator of pseudo-random numbers.
    pub(in crate::cometbft) fn random_numbers(mut seed: u64) -> impl FnMut() -> u64 {
        move || {
            seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 11
        }
    }

    #[test]
    fn messages_are_read_back_wherever_the_stream_is_split() {
        for seed in 0..200 {
            let mut next = random_numbers(seed);
            let requests: Vec<Request> = (0..next() % 6)
                .map(|_| {
                    let tx = vec![next() as u8; (next() % 40_000) as usize];
                    Request { kind: Some(RequestKind::CheckTx(CheckTx { tx: tx.into(), kind: 0 })) }
                })
                .collect();
            let mut stream = Vec::new();
            requests.iter().for_each(|it| it.encode_length_delimited(&mut stream).unwrap());
            let (mut buffer, mut decoded) = (BytesMut::new(), Vec::new());
            while !stream.is_empty() {
                let cut = (next() as usize % 9_000 + 1).min(stream.len());
                buffer.extend(stream.drain(..cut));
                while let Some(message) = next_message(&mut buffer).unwrap() {
                    decoded.push(Request::decode(message).unwrap());
                }
            }
            assert_eq!((decoded, buffer.len()), (requests, 0), "seed {seed}");
        }
    }

    #[test]
    fn any_bytes_are_a_frame_a_part_of_one_or_an_error() {
        for seed in 0..2_000 {
            let mut next = random_numbers(seed);
            let bytes: Vec<u8> = (0..next() % 64).map(|_| next() as u8).collect();
            let mut buffer = BytesMut::from(&bytes[..]);
            while let Ok(Some(message)) = next_message(&mut buffer) {
                // Decoding must terminate for any message.
                let _ = Request::decode(message);
            }
            assert!(buffer.len() <= bytes.len());
        }
        let endless = &[0xff_u8; 5][..];
        assert_eq!(next_message(&mut BytesMut::from(endless)), Err(FrameTooLong));
    }

    /// Uses bytes that CometBFT's own client and server exchange.
    #[test]
    fn requests_and_responses_have_the_wire_format_of_abci() {
        let mut buffer = BytesMut::from(&[0x06, 0x0a, 0x04, 0x0a, 0x02, b'h', b'i', 0x02][..]);
        let message = next_message(&mut buffer).unwrap().unwrap();
        let echo = Echo { message: "hi".to_owned() };
        assert_eq!(Request::decode(message).unwrap().kind, Some(RequestKind::Echo(echo.clone())));
        assert_eq!(next_message(&mut buffer), Ok(None));
        let answer = Response { kind: Some(ResponseKind::Echo(echo)) };
        assert_eq!(answer.encode_length_delimited_to_vec(), b"\x06\x12\x04\x0a\x02hi");
    }
}
