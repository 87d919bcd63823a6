//! What transactions of CometBFT hold: a batch, its outline, or the time of a block.

use quorate_replica::bodies::{LARGE_BYTES, Outline};
use quorate_types::{Batch, UnixMillis, Wire};

/// The first byte of a batch.
const BATCH: u8 = 1;

/// The first byte of a block's time.
const TIME: u8 = 2;

/// The first byte of an outline that waits, and of one that counts.
const OFFERED: u8 = 3;
const VOUCHED: u8 = 4;

/// The longest batch that is read.
pub(super) const BATCH_BYTES_MAX: usize = 16 << 20;

/// The longest outline: a block has room for it twice, as it waited and as it counts.
const OUTLINE_BYTES_MAX: usize = 9 << 20;

/// How many bytes of a block a transaction takes beside its own.
pub(super) const OVERHEAD: usize = 6;

/// A transaction that can be read.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(super) enum Transaction {
    /// What a replica wants to have ordered.
    Batch(Batch),
    /// The clock of who proposed the block. Its first transaction, which no client can send.
    Time(UnixMillis),
    /// A batch with large bodies that a replica wants to have ordered, and which try that is.
    Offered(u64, Outline),
    /// The same by a proposer who has the bodies; no client can send it.
    Vouched(Outline),
}

impl Transaction {
    /// Its bytes.
    pub(super) fn to_bytes(&self) -> Vec<u8> {
        match self {
            Self::Batch(batch) => {
                let payload = batch.to_wire();
                let mut bytes = Vec::with_capacity(payload.len() + 1);
                bytes.push(BATCH);
                bytes.extend(payload);
                bytes
            }
            Self::Time(time) => [&[TIME][..], &time.0.to_be_bytes()].concat(),
            Self::Offered(attempt, outline) => (OFFERED, *attempt, outline.clone()).to_wire(),
            Self::Vouched(outline) => (VOUCHED, outline.clone()).to_wire(),
        }
    }

    /// Reads one; `None` for anything else.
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

    /// Whether these bytes can fill a slot, judged by their first one.
    pub(super) fn may_fill_slot(bytes: &[u8]) -> bool {
        matches!(bytes.first(), Some(&(BATCH | VOUCHED)))
    }

    /// The outline, if these are the bytes of one that waits. No batch is read to find that out.
    pub(super) fn offered(bytes: &[u8]) -> Option<Outline> {
        match bytes.starts_with(&[OFFERED]).then(|| Self::read(bytes))?? {
            Self::Offered(_, outline) => Some(outline),
            _ => None,
        }
    }

    /// The same for one that counts.
    pub(super) fn vouched(bytes: &[u8]) -> Option<Outline> {
        match bytes.starts_with(&[VOUCHED]).then(|| Self::read(bytes))?? {
            Self::Vouched(outline) => Some(outline),
            _ => None,
        }
    }
}

/// The bytes that an outline counts for in a block. Each body costs a sync, however short it is.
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
        let Encoded::Outline(outline) = encode(&large, |_| name) else { panic!("it is large") };
        let (offered, vouched) =
            (Transaction::Offered(9, outline.clone()), Transaction::Vouched(outline));
        for transaction in [&batch, &time, &offered, &vouched] {
            let mut bytes = transaction.to_bytes();
            assert_eq!(Transaction::read(&bytes).as_ref(), Some(transaction));
            bytes.push(0);
            assert_eq!(Transaction::read(&bytes), None, "with more behind it");
            bytes.truncate(bytes.len() - 2);
            assert_eq!(Transaction::read(&bytes), None, "cut off");
        }
        for junk in [&b""[..], b"k=v", b"\x00", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff"] {
            assert_eq!(Transaction::read(junk), None);
        }
    }
}
