//! How a record stands in a block.
//!
//! By the first rules it is everything that is known, 129 bytes. Later ones reach back eighteen
//! times as far, so that there what follows from the block's place is left out, and 16 bytes stand
//! for a hash: nobody can find a second request to a first one, which is all that is asked of them.
//!
//! | bytes | by the second rules |
//! |---|---|
//! | 1 | the index, from the block's first on |
//! | 16 | the key |
//! | 16 | the salt |
//! | 16 | the fingerprint |
//! | 8 | the fingerprint with credentials |
//! | 8 | of a signed request the time, big-endian |

use super::{BLOCK, ReplayKey, Seen};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::ChainRules;
use quorate_types::{Digest, Index, Salt, UnixMillis};

/// A record as it stands in a block.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Remembered {
    pub(super) key: ReplayKey,
    pub(super) seen: Seen,
}

/// How much stands for a hash, and for one that only tells a client's own tries apart.
const HASH_BYTES: usize = 16;
const WHOLE_BYTES: usize = 8;

/// As much of a hash as is remembered; the rest is zero.
fn cut(digest: &Digest, bytes: usize) -> Digest {
    let mut short = [0; 32];
    short[..bytes].copy_from_slice(&digest.0[..bytes]);
    Digest(short)
}

/// A key, or a fingerprint, as it is remembered.
pub(super) fn short(chain: ChainRules, digest: &Digest) -> Digest {
    if chain == ChainRules::V1 { *digest } else { cut(digest, HASH_BYTES) }
}

/// The same of the fingerprint with credentials.
pub(super) fn short_whole(chain: ChainRules, digest: &Digest) -> Digest {
    if chain == ChainRules::V1 { *digest } else { cut(digest, WHOLE_BYTES) }
}

impl Remembered {
    /// Appends it to its block.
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
        out.extend_from_slice(&seen.whole.0[..WHOLE_BYTES]);
        if seen.signed {
            out.extend_from_slice(&seen.time.0.to_be_bytes());
        }
    }

    /// Takes the next record off a block of that number; `None` where there is none.
    pub(super) fn read(
        chain: ChainRules,
        (number, signed): (u64, bool),
        rest: &mut &[u8],
    ) -> Option<Self> {
        if chain == ChainRules::V1 {
            return Self::deserialize(rest).ok();
        }
        let [offset] = take(rest)?;
        let index = number.checked_mul(BLOCK)?.checked_add(offset.into())?;
        let key = take::<HASH_BYTES>(rest)?;
        let salt = Salt(take(rest)?);
        let (fingerprint, whole) = (take::<HASH_BYTES>(rest)?, take::<WHOLE_BYTES>(rest)?);
        let time = if signed { u64::from_be_bytes(take(rest)?) } else { 0 };
        let seen = Seen {
            index: Index(index),
            time: UnixMillis(time),
            salt,
            fingerprint: widened(&fingerprint),
            whole: widened(&whole),
            signed,
        };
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
