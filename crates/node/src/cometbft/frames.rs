//! Frames of ABCI: a message behind its length, which is a varint.

use bytes::{Buf as _, Bytes, BytesMut};
use thiserror::Error;

/// The longest message that is taken. A block is a third of that at most.
pub(super) const FRAME_BYTES_MAX: usize = 64 << 20;

/// The most bytes of a length that can be taken.
const LENGTH_BYTES_MAX: usize = 4;

/// These bytes are no frame.
#[derive(Clone, Copy, Debug, Eq, Error, PartialEq)]
#[error("a message of more than {FRAME_BYTES_MAX} bytes")]
pub(super) struct TooLong;

/// Takes the first frame's message out of what arrived, if it is whole.
pub(super) fn next_message(arrived: &mut BytesMut) -> Result<Option<Bytes>, TooLong> {
    let mut length = 0_usize;
    for (at, byte) in arrived.iter().enumerate() {
        if at == LENGTH_BYTES_MAX {
            return Err(TooLong);
        }
        length |= usize::from(byte & 0x7f) << (7 * at);
        if length > FRAME_BYTES_MAX {
            return Err(TooLong);
        }
        if byte & 0x80 == 0 {
            let begin = at + 1;
            if arrived.len() < begin + length {
                arrived.reserve(begin + length - arrived.len());
                return Ok(None);
            }
            arrived.advance(begin);
            return Ok(Some(arrived.split_to(length).freeze()));
        }
    }
    Ok(None)
}

#[cfg(test)]
pub(super) mod tests {
    use super::super::abci::{Answer, Ask, CheckTx, Echo, Request, Response};
    use super::*;
    use prost::Message as _;

    /// Numbers that look random and are the same in every run.
    pub(in crate::cometbft) fn numbers(mut seed: u64) -> impl FnMut() -> u64 {
        move || {
            seed = seed.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mixed = (seed ^ (seed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb) >> 11
        }
    }

    #[test]
    fn messages_are_read_as_they_were_written_wherever_the_bytes_are_cut() {
        for seed in 0..200 {
            let mut next = numbers(seed);
            let requests: Vec<Request> = (0..next() % 6)
                .map(|_| {
                    let tx = vec![next() as u8; (next() % 40_000) as usize];
                    Request { ask: Some(Ask::CheckTx(CheckTx { tx: tx.into(), kind: 0 })) }
                })
                .collect();
            let mut stream = Vec::new();
            requests.iter().for_each(|it| it.encode_length_delimited(&mut stream).unwrap());
            let (mut arrived, mut read) = (BytesMut::new(), Vec::new());
            while !stream.is_empty() {
                let cut = (next() as usize % 9_000 + 1).min(stream.len());
                arrived.extend(stream.drain(..cut));
                while let Some(message) = next_message(&mut arrived).unwrap() {
                    read.push(Request::decode(message).unwrap());
                }
            }
            assert_eq!((read, arrived.len()), (requests, 0), "seed {seed}");
        }
    }

    #[test]
    fn any_bytes_are_a_frame_a_part_of_one_or_an_error() {
        for seed in 0..2_000 {
            let mut next = numbers(seed);
            let bytes: Vec<u8> = (0..next() % 64).map(|_| next() as u8).collect();
            let mut arrived = BytesMut::from(&bytes[..]);
            while let Ok(Some(message)) = next_message(&mut arrived) {
                // Whatever it is, reading it ends.
                let _ = Request::decode(message);
            }
            assert!(arrived.len() <= bytes.len());
        }
        let endless = &[0xff_u8; 5][..];
        assert_eq!(next_message(&mut BytesMut::from(endless)), Err(TooLong));
    }

    /// Bytes that CometBFT's own client and server exchange.
    #[test]
    fn requests_and_answers_have_the_form_of_the_protocol() {
        let mut arrived = BytesMut::from(&[0x06, 0x0a, 0x04, 0x0a, 0x02, b'h', b'i', 0x02][..]);
        let message = next_message(&mut arrived).unwrap().unwrap();
        let echo = Echo { message: "hi".to_owned() };
        assert_eq!(Request::decode(message).unwrap().ask, Some(Ask::Echo(echo.clone())));
        assert_eq!(next_message(&mut arrived), Ok(None));
        let answer = Response { answer: Some(Answer::Echo(echo)) };
        assert_eq!(answer.encode_length_delimited_to_vec(), b"\x06\x12\x04\x0a\x02hi");
    }
}
