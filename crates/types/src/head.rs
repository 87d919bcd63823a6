//! The log head, its cosignatures, and the certificate that makes a slot stable.

use crate::{
    digest::{Digest, Signature},
    ids::{Epoch, Index, ReplicaId, Slot},
    lanes::Lanes,
    time::UnixMillis,
};
use borsh::{BorshDeserialize, BorshSerialize};

/// The log's size and Merkle root after a slot.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Head {
    /// The number of entries in the log.
    pub size: u64,
    /// The RFC 6962 Merkle root of the entries.
    pub root: Digest,
}

/// One replica's C2SP cosignature over a head.
///
/// The timestamp is not stored here. All replicas use the head's agreed time, in whole seconds.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Cosignature {
    /// The replica that signed.
    pub replica: ReplicaId,
    /// The Ed25519 signature by the replica's cosigner key. It is verified strictly.
    pub signature: Signature,
}

/// A summary of all replicated state that later decisions read. Its hash is the state root.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct StateRecord {
    /// The last executed slot.
    pub slot: Slot,
    /// The index of the next entry, which equals the log's size.
    pub next_index: Index,
    /// The policy's epoch.
    pub epoch: Epoch,
    /// The slot's agreed time.
    pub time: UnixMillis,
    /// The root of the service's state.
    pub service: Digest,
    /// The hash of the replay table's root and of all clients' signatures so far.
    pub replay: Digest,
    /// The hash of the engine's replicated state and of the policy.
    pub engine: Digest,
}

/// A certified log head, linked to a slot. It proves the slot without executing it.
///
/// It is valid if a quorum cosigned the head, `path` proves that `last_entry` is the head's last
/// leaf, and the state digest in that entry is the hash of `record`.
#[derive(BorshDeserialize, BorshSerialize, Clone, Debug, Eq, PartialEq)]
pub struct StableCertificate {
    /// The log head.
    pub head: Head,
    /// The cosignatures of a minimal quorum, sorted by replica.
    pub cosignatures: Vec<Cosignature>,
    /// The text of the entry at `head.size - 1`. If the engine has replicated state, an empty line
    /// and that state follow. The record's `engine` digest covers that state.
    pub last_entry: String,
    /// The last entry's inclusion path, from the leaf up.
    pub path: Vec<Digest>,
    /// The state record after the slot.
    pub record: StateRecord,
}

impl StableCertificate {
    /// The slot that this certificate makes stable.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.record.slot
    }

    /// Returns the last entry's text and the engine's state. The state is empty if there is none.
    #[must_use]
    pub fn entry_and_engine(&self) -> (&str, &str) {
        match self.last_entry.split_once("\n\n") {
            Some((entry, engine)) if !engine.is_empty() => {
                // The first of the two newlines belongs to the entry.
                (self.last_entry.get(..=entry.len()).unwrap_or(entry), engine)
            }
            _ => (&self.last_entry, ""),
        }
    }

    /// Returns the state of the lanes after this slot, if the engine has lanes.
    #[must_use]
    pub fn lanes(&self) -> Option<Lanes> {
        self.entry_and_engine().1.parse().ok()
    }

    /// Returns the last position of an engine instance that this certificate covers. For instance
    /// 0, which orders the log, that is the slot. Otherwise it is a position in a lane.
    #[must_use]
    pub fn position(&self, instance: u32) -> Option<Slot> {
        match instance {
            0 => Some(self.slot()),
            _ => self.lanes()?.position(instance),
        }
    }
}
