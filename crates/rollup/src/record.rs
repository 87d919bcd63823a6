//! The unit that a sequencer orders: a request with a time and a deadline.
//!
//! With a program, a layer 2 record ends with the digest that the sequencer claims, and a batch's
//! response has the line `unconfirmed`. From version 2 of the layer on, that response ends with the
//! line `version`.

use crate::units::LayerTime;
use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{ChainRules, Frontier, receipt::soft::is_id, sha256};
use quorate_replica::replay::ReplayKey;
use quorate_types::{Digest, Index, Request, Sha256, UnixMillis, Wire as _};
use std::fmt;

/// The largest record that is decoded: the largest body, plus room for the rest of the request.
pub const RECORD_BYTES_MAX: usize = (8 << 20) + (128 << 10);

/// The request that a record executes.
#[expect(clippy::large_enum_variant, reason = "nearly all records hold a request")]
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum RecordRequest {
    /// A request that a client sent to the sequencer.
    Inline(Request),
    /// A request that a client sent to the base layer, by its log entry.
    Forced(Index),
}

/// One item in the order of layer 2. Its position is implicit.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Record {
    /// The request.
    pub request: RecordRequest,
    /// The time that the service sees.
    pub time: UnixMillis,
    /// The time after which the record is void, unless it is final.
    pub deadline: LayerTime,
}

impl Record {
    /// Returns the bytes that batches hold and that the chain digest covers.
    pub fn encode(&self) -> Bytes {
        self.encode_with(None)
    }

    /// Like [`Self::encode`], followed by the *claim* if the service is a program. The claim is the
    /// digest of the exchange with the sequencer's instance.
    pub fn encode_with(&self, claim: Option<Digest>) -> Bytes {
        match claim {
            Some(claim) => encode_exactly(&(self, claim.0)),
            None => encode_exactly(self),
        }
    }

    /// Decodes a record, with its claim if it has one.
    pub fn decode_claimed(bytes: &[u8]) -> Option<ClaimedRecord> {
        if let Ok(record) = Self::from_wire(bytes, RECORD_BYTES_MAX) {
            return Some((record, None));
        }
        let (record, claim) = bytes.split_last_chunk()?;
        Some((Self::from_wire(record, RECORD_BYTES_MAX).ok()?, Some(Digest(*claim))))
    }

    /// Returns the log entry that an encoded record refers to, if its request is forced.
    pub(crate) fn forced_entry(bytes: &[u8]) -> Option<Index> {
        match Self::decode_claimed(bytes)?.0.request {
            RecordRequest::Forced(entry) => Some(entry),
            RecordRequest::Inline(_) => None,
        }
    }
}

/// A record and its claim.
pub type ClaimedRecord = (Record, Option<Digest>);

/// Returns the bytes of `to_wire`, in one allocation of their size. A buffer that grows is copied
/// several times, and ends up to twice as large.
pub(crate) fn encode_exactly(value: &impl BorshSerialize) -> Bytes {
    let mut bytes = Vec::with_capacity(borsh::object_length(value).unwrap_or(0));
    // Appending to a Vec cannot fail.
    let _ = value.serialize(&mut bytes);
    bytes.into()
}

/// Extends the chain digest `before` by one record.
pub fn chain_digest(before: &Digest, record: &[u8]) -> Digest {
    Sha256::of(&[b"quorate-record/1", &before.0, record])
}

/// Extends the chain digest `before` by several records.
pub(crate) fn fold_digest(before: Digest, records: &[Bytes]) -> Digest {
    records.iter().fold(before, |digest, record| chain_digest(&digest, record))
}

/// Returns the Merkle root over the hashes of outcomes.
pub(crate) fn merkle_root(leaves: &[Digest]) -> Digest {
    let mut frontier = Frontier::new();
    leaves.iter().for_each(|leaf| frontier.push(*leaf));
    frontier.root()
}

/// Identifies a request in the key table and in receipts. It is derived from the client and its
/// `Idempotency-Key`, so a retry has the same id wherever it is sent.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Default, Eq, Hash, PartialEq)]
pub struct RequestId(pub [u8; 16]);

impl RequestId {
    /// Returns the id of a request.
    pub fn of(request: &Request) -> Self {
        let key = ReplayKey::under(ChainRules::NEWEST, request).to_wire();
        Self::from_digest(&sha256(&key))
    }

    /// Returns the first half of a digest.
    pub(crate) fn from_digest(digest: &Digest) -> Self {
        Self(std::array::from_fn(|index| digest.0[index]))
    }

    /// Parses 32 lower-case hex digits.
    pub fn parse(text: &str) -> Option<Self> {
        let id = u128::from_str_radix(text, 16).ok()?;
        is_id(text).then_some(Self(id.to_be_bytes()))
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
