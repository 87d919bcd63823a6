//! What a sequencer orders: requests, each with the time that the service sees and an end.

use borsh::{BorshDeserialize, BorshSerialize};
use bytes::Bytes;
use quorate_proof::{ChainRules, sha256};
use quorate_replica::replay::ReplayKey;
use quorate_types::{Digest, Index, Request, UnixMillis, Wire as _, WireError};
use sha2::{Digest as _, Sha256};
use std::fmt;

/// The most bytes of one record: the largest request, and what stands beside its content.
pub const RECORD_BYTES_MAX: usize = (8 << 20) + (128 << 10);

/// What a record has executed.
#[expect(clippy::large_enum_variant, reason = "nearly all records hold a request")]
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub enum Asked {
    /// A request of the sequencer's own client.
    Here(Request),
    /// One that a client sent to the base layer, by its entry there.
    Forced(Index),
}

/// One step of layer 2's order. Its place follows from where it stands.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct Record {
    /// What is executed.
    pub asked: Asked,
    /// The time that the service sees.
    pub time: UnixMillis,
    /// The layer's clock after which the record is void.
    pub deadline: u64,
}

impl Record {
    /// Its bytes: what batches hold and the chain digest covers.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.to_wire().into()
    }

    /// Its bytes with a *claim* behind them, where the service runs outside: the digest of the
    /// exchange that the sequencer's instance gave.
    #[must_use]
    pub fn encode_with(&self, claim: Option<Digest>) -> Bytes {
        let mut bytes = self.to_wire();
        bytes.extend(claim.iter().flat_map(|claim| claim.0));
        bytes.into()
    }

    /// Reads a record, with its claim if it has one.
    #[must_use]
    pub fn decode_claimed(bytes: &[u8]) -> Option<ClaimedRecord> {
        if let Ok(record) = Self::decode(bytes) {
            return Some((record, None));
        }
        let (record, claim) = bytes.split_last_chunk()?;
        Some((Self::decode(record).ok()?, Some(Digest(*claim))))
    }

    /// Reads a record.
    ///
    /// # Errors
    /// [`WireError`] for bytes that are none.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        Self::from_wire(bytes, RECORD_BYTES_MAX)
    }
}

/// A record, and the claim that stood behind it.
pub type ClaimedRecord = (Record, Option<Digest>);

/// The digest over all records through one, from that before it.
#[must_use]
pub fn chain_digest(before: &Digest, record: &[u8]) -> Digest {
    let hash = Sha256::new().chain_update(b"quorate-record/1").chain_update(before.0);
    Digest(hash.chain_update(record).finalize().into())
}

/// By what a request is remembered, and its receipt asked for: it follows from the client and its
/// `Idempotency-Key`, so that it stays the same wherever the request is sent again.
#[derive(
    BorshDeserialize,
    BorshSerialize,
    Clone,
    Copy,
    Debug,
    Default,
    Eq,
    Hash,
    Ord,
    PartialEq,
    PartialOrd,
)]
pub struct RequestId(pub [u8; 16]);

impl RequestId {
    /// The one of a request.
    #[must_use]
    pub fn of(request: &Request) -> Self {
        let key = ReplayKey::under(ChainRules::NEWEST, request).to_wire();
        Self::from_digest(&sha256(&key))
    }

    /// The first half of a digest.
    pub(crate) fn from_digest(digest: &Digest) -> Self {
        Self(std::array::from_fn(|index| digest.0[index]))
    }

    /// Reads 32 lower-case hex digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if !quorate_proof::receipt::soft::is_id(text) {
            return None;
        }
        let byte = |index: usize| u8::from_str_radix(text.get(2 * index..2 * index + 2)?, 16).ok();
        let mut id = [0; 16];
        for (index, slot) in id.iter_mut().enumerate() {
            *slot = byte(index)?;
        }
        Some(Self(id))
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}
