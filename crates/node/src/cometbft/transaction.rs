//! The transactions in CometBFT's blocks: a batch, its outline, or the block's time.
//!
//! # Format
//!
//! The first byte gives the kind:
//!
//! - **1:** a batch.
//! - **2:** the block's time.
//! - **3, 4:** a batch without its large bodies: 3 as submitted, 4 from a proposer that has them.
//! - **5:** an envelope, which occurs only in mempools: member, height, hash, their signature as
//!   `quorate-cometbft-transaction/1`, and a transaction.
//!
//! Replicas tell each other CometBFT's progress and block headers in body pieces with the offset
//! 2^64 - 1 (`crates/node/src/cometbft/peers.rs`).

use quorate_replica::bodies::{LARGE_BYTES, Outline};
use quorate_types::{Batch, UnixMillis, Wire};

/// The first byte of a batch.
const BATCH: u8 = 1;

/// The first byte of a block's time.
const TIME: u8 = 2;

/// The first byte of an offered outline, and of a vouched one.
const OFFERED: u8 = 3;
const VOUCHED: u8 = 4;

/// The longest batch that is read.
pub(super) const BATCH_BYTES_MAX: usize = 16 << 20;

/// The longest outline. A block must have room for it twice: offered and vouched.
const OUTLINE_BYTES_MAX: usize = 9 << 20;

/// The bytes of a block that each transaction takes in addition to its own.
pub(super) const OVERHEAD: usize = 6;

/// A parsed transaction.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Transaction {
    /// A batch that a replica submitted.
    Batch(Batch),
    /// The proposer's clock. It is the first transaction of a block, and the pool refuses it.
    Time(UnixMillis),
    /// A batch with large bodies that a replica submitted, and a number that differs per attempt.
    Offered(u64, Outline),
    /// An outline whose bodies the proposer has. The pool refuses it.
    Vouched(Outline),
}

impl Transaction {
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Batch(batch) => [&[BATCH][..], &batch.to_wire()].concat(),
            Self::Time(time) => [&[TIME][..], &time.0.to_be_bytes()].concat(),
            Self::Offered(attempt, outline) => (OFFERED, *attempt, outline.clone()).to_wire(),
            Self::Vouched(outline) => (VOUCHED, outline.clone()).to_wire(),
        }
    }

    /// Parses a transaction. Returns `None` for any other bytes.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        match bytes.split_first()? {
            (&BATCH, payload) => Batch::from_wire(payload, BATCH_BYTES_MAX).ok().map(Self::Batch),
            (&TIME, payload) => {
                let time = payload.try_into().map(u64::from_be_bytes).ok()?;
                Some(Self::Time(UnixMillis(time)))
            }
            (&OFFERED, payload) => {
                let (attempt, outline) =
                    <(u64, Outline)>::from_wire(payload, OUTLINE_BYTES_MAX).ok()?;
                outline.is_bounded().then_some(Self::Offered(attempt, outline))
            }
            (&VOUCHED, payload) => {
                let outline = Outline::from_wire(payload, OUTLINE_BYTES_MAX).ok();
                outline.filter(Outline::is_bounded).map(Self::Vouched)
            }
            _ => None,
        }
    }

    /// Checks the first byte for a transaction that can fill a slot.
    pub(super) fn may_fill_slot(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(&(BATCH | VOUCHED)))
    }

    /// Parses an offered outline. Rejects other transactions without decoding them.
    pub(super) fn offered(bytes: &[u8]) -> Option<Outline> {
        match bytes.starts_with(&[OFFERED]).then(|| Self::read(bytes))?? {
            Self::Offered(_, outline) => Some(outline),
            _ => None,
        }
    }

    /// Parses a vouched outline, in the same way.
    pub(super) fn vouched(bytes: &[u8]) -> Option<Outline> {
        match bytes.starts_with(&[VOUCHED]).then(|| Self::read(bytes))?? {
            Self::Vouched(outline) => Some(outline),
            _ => None,
        }
    }
}

/// Returns the bytes that an outline counts for in a block. Even a short body costs a sync.
pub(super) fn weight(outline: &Outline) -> usize {
    outline.bytes().max(outline.names().count() * LARGE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_replica::bodies::{Body, Encoded, encode};

    #[test]
    fn transactions_are_read_back_and_other_bytes_are_refused() {
        let batch = Transaction::Batch(Batch { time: UnixMillis(7), items: Vec::new() });
        let time = Transaction::Time(UnixMillis(1 << 40));
        let large = bytes::Bytes::from(vec![7; LARGE_BYTES + 1]);
        let name = Body::new(large.clone()).name();
        let Encoded::Outline(outline) = encode(&large, |_| Some(name)) else {
            panic!("it is large")
        };
        let (offered, vouched) =
            (Transaction::Offered(9, outline.clone()), Transaction::Vouched(outline));
        for transaction in [&batch, &time, &offered, &vouched] {
            let mut bytes = transaction.to_bytes();
            assert_eq!(Transaction::read(&bytes).as_ref(), Some(transaction));
            bytes.push(0);
            assert_eq!(Transaction::read(&bytes), None, "with trailing bytes");
            bytes.truncate(bytes.len() - 2);
            assert_eq!(Transaction::read(&bytes), None, "cut off");
        }
        for junk in [&b""[..], b"k=v", b"\x00", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff"] {
            assert_eq!(Transaction::read(junk), None);
        }
    }
}
