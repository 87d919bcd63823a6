//! A running hash that protects the clients' signatures, which no entry covers.
//!
//! An entry covers the request and the response. It does not cover who signed the request or when,
//! although that affects execution. A Byzantine peer could remove or replace a signature, and the
//! entry would still match. So the replicated state holds a running hash over all signatures in the
//! log, and the state digest in each slot's entries covers that hash. A replica that stores a slot
//! without executing it rebuilds the slot's state record from what it received. It stores the slot
//! only if the record has the certified digest.

use borsh::{BorshDeserialize, BorshSerialize};
use quorate_proof::{Entry, sha256, state_digest};
use quorate_types::{
    ClientSignature, Digest, Index, LogItem, Opening, StateRecord, Wire,
    bug::{Bug, seeded},
};

/// The running hash over all clients' signatures, in the order of the log.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
pub struct Signatures(Digest);

impl Signatures {
    /// The hash before the first signature.
    pub const NONE: Self = Self(Digest::ZERO);

    /// Restores the hash from the disk.
    #[must_use]
    pub fn from_digest(digest: Digest) -> Self {
        Self(digest)
    }

    /// The hash, for the disk.
    #[must_use]
    pub fn digest(&self) -> Digest {
        self.0
    }

    /// Adds the signature of the request that the entry at `index` answers.
    pub fn add(&mut self, index: Index, signature: &ClientSignature) {
        let index = index.0.to_be_bytes();
        let signature = signature.to_wire();
        let parts = [b"quorate-signatures/1", &self.0.0[..], &index, &signature];
        self.0 = sha256(&parts.concat());
    }

    /// Combines the hash with the replay table's root, as a state record holds them.
    #[must_use]
    pub fn seal(&self, table: &Digest) -> Digest {
        sha256(&[b"quorate-replay/1", &table.0[..], &self.0.0].concat())
    }
}

/// What a replica knows about the state after a slot that it checked but did not execute.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Opened {
    pub(crate) signatures: Signatures,
    /// The root of the replay table.
    pub(crate) table: Digest,
}

/// Checks the signatures and the opening of a slot whose entries are certified. `before` is the
/// hash before the slot. Returns `None` if they differ from those of the executed slot.
pub(crate) fn open(items: &[LogItem], before: Signatures) -> Option<Opened> {
    let (last, others) = items.split_last()?;
    if others.iter().any(|item| item.opening.is_some()) {
        return None;
    }
    let opening = last.opening?;
    let mut signatures = before;
    for item in items {
        let signature = item.exchange.as_ref().and_then(|it| it.request.signature.as_ref());
        if let Some(signature) = signature {
            signatures.add(Entry::parse(&item.entry).ok()?.index, signature);
        }
    }
    let entry = Entry::parse(&last.entry).ok()?;
    let record = record_of(&entry, &opening, signatures);
    let certified = state_digest(&record) == entry.state || seeded(Bug::StoreUnopened);
    certified.then_some(Opened { signatures, table: opening.table })
}

/// The state record after a slot that ends with this entry.
#[must_use]
pub fn record_of(entry: &Entry, opening: &Opening, signatures: Signatures) -> StateRecord {
    StateRecord {
        slot: opening.slot,
        next_index: entry.index.next(),
        epoch: entry.epoch,
        time: entry.time,
        service: opening.service,
        replay: signatures.seal(&opening.table),
        engine: opening.engine,
    }
}
