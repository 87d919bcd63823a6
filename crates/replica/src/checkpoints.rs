//! What replicas and sequencers exchange about a service's program.
//!
//! A [`CheckpointSync`] compares a replica's checkpoints with those of its peers. It fetches one
//! with a [`Fetcher`], as a sequencer does. The driver runs both beside the replica, and also
//! fetches the program's [`versions`].

mod dissent;
mod fetch;
mod retention;
mod shortcut;
pub mod signatures;
mod sync;
#[cfg(test)]
mod tests;
mod times;
pub mod versions;
mod window;

pub use dissent::Dissent;
pub use fetch::{FetchEffect, FetchInput, Fetcher};
pub use retention::{Requester, StoredStates};
pub use shortcut::{InstanceProgress, MissingVersion, SHORT_REPLAY, STALL_MS};
pub use sync::{CheckpointSync, PERIOD_MS, StateMessage, SyncEffect, SyncInput, Vouched};
pub use times::{BY_FILE_MAGIC, FileTime, HEAD_BYTES, TIMED_MAGIC, times_offset};

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::{Digest, Index};
use std::fmt;

/// The most bytes of a state in one message.
pub const PART_BYTES: u64 = 1 << 20;

/// The most states that one replica announces: the newest, and those that are still needed.
pub const ANNOUNCED_MAX: usize = 8;

/// The description of a program's packed state.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct PackedState {
    /// The instance had executed everything before this entry.
    pub next: Index,
    /// The file's hash, without the times at its end.
    pub digest: Digest,
    /// The file's length.
    pub bytes: u64,
}

/// The values that programs get from the common secret. They do not reveal that secret.
#[derive(BorshDeserialize, BorshSerialize, Clone, Eq, PartialEq)]
pub struct ProgramSecret {
    /// The secret from which a program's random values derive.
    pub secret: [u8; 32],
    /// The seed that determines the order of Python's sets.
    pub hash_seed: u32,
}

impl fmt::Debug for ProgramSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProgramSecret")
    }
}
