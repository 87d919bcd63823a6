//! The format of a record in a block.
//!
//! Under rules V1, a record is complete and has 129 bytes. Later rules remember eighteen times as
//! many requests, so their records omit what follows from the block's number, and cut hashes to 16
//! bytes. That is enough, because the hashes only need second-preimage resistance.
//!
//! | bytes | under rules V2 |
//! |---|---|
//! | 1 | the index, relative to the block's first |
//! | 16 | the key |
//! | 16 | the salt |
//! | 16 | the fingerprint |
//! | 8 | the fingerprint with credentials |
//! | 8 | for a signed request, the time, big-endian |

use super::{BLOCK, ReplayKey, SeenRequest};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::ChainRules;
use quorate_types::{Digest, Index, Salt, UnixMillis};

/// A record with its key.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Remembered {
    pub(super) key: ReplayKey,
    pub(super) seen: SeenRequest,
}

/// The stored bytes of a hash, and of a hash that only distinguishes one client's attempts.
const HASH_BYTES: usize = 16;
const FULL_FINGERPRINT_BYTES: usize = 8;

/// Keeps the first bytes of a hash, and sets the rest to zero.
fn cut(digest: &Digest, bytes: usize) -> Digest {
    let mut short = [0; 32];
    short[..bytes].copy_from_slice(&digest.0[..bytes]);
    Digest(short)
}

/// A key or a fingerprint, as the table stores it.
pub(super) fn short(chain: ChainRules, digest: &Digest) -> Digest {
    if chain == ChainRules::V1 { *digest } else { cut(digest, HASH_BYTES) }
}

/// A fingerprint with credentials, as the table stores it.
pub(super) fn short_full_fingerprint(chain: ChainRules, digest: &Digest) -> Digest {
    if chain == ChainRules::V1 { *digest } else { cut(digest, FULL_FINGERPRINT_BYTES) }
}

impl Remembered {
    /// Appends the record to its block.
    pub(super) fn write(&self, chain: ChainRules, out: &mut Vec<u8>) {
        let Self { key, seen } = self;
        if chain == ChainRules::V1 {
            // Writing into a vector does not fail.
            let _ = self.serialize(out);
            return;
        }
        out.push(u8::try_from(seen.index.0 % BLOCK).unwrap_or(0));
        out.extend_from_slice(&key.0.0[..HASH_BYTES]);
        out.extend_from_slice(&seen.salt.0);
        out.extend_from_slice(&seen.fingerprint.0[..HASH_BYTES]);
        out.extend_from_slice(&seen.full_fingerprint.0[..FULL_FINGERPRINT_BYTES]);
        if seen.signed {
            out.extend_from_slice(&seen.time.0.to_be_bytes());
        }
    }

    /// Reads the next record of a block. Returns `None` if there is none.
    pub(super) fn read(
        chain: ChainRules,
        number: u64,
        signed: bool,
        rest: &mut &[u8],
    ) -> Option<Self> {
        if chain == ChainRules::V1 {
            return Self::deserialize(rest).ok();
        }
        let [offset] = take(rest)?;
        let index = Index(number.checked_mul(BLOCK)?.checked_add(offset.into())?);
        let key = take::<HASH_BYTES>(rest)?;
        let salt = Salt(take(rest)?);
        let fingerprint = widened(&take::<HASH_BYTES>(rest)?);
        let full_fingerprint = widened(&take::<FULL_FINGERPRINT_BYTES>(rest)?);
        let time = UnixMillis(if signed { u64::from_be_bytes(take(rest)?) } else { 0 });
        let seen = SeenRequest { index, time, salt, fingerprint, full_fingerprint, signed };
        (u64::from(offset) < BLOCK).then_some(Self { key: ReplayKey(widened(&key)), seen })
    }
}

fn take<const N: usize>(rest: &mut &[u8]) -> Option<[u8; N]> {
    let (taken, after) = rest.split_first_chunk::<N>()?;
    *rest = after;
    Some(*taken)
}

fn widened(bytes: &[u8]) -> Digest {
    let mut digest = [0; 32];
    digest.iter_mut().zip(bytes).for_each(|(to, byte)| *to = *byte);
    Digest(digest)
}
