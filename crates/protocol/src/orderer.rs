//! The messages between an engine and an external program that orders for it.
//!
//! CometBFT runs beside each replica, has its own network, and stores its own votes. The engine
//! submits commands to it, and receives the decided blocks. The ordering group of the engine `ring`
//! is a cluster of its own, which sees only digests.

use crate::wire::RingRequest;
use quorate_crypto::{ProvenRecord, Verified};
use quorate_types::{Batch, Item, Slot, UnixMillis};
use std::sync::Arc;

/// What the engine asks of the program.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ToOrderer<C> {
    /// Order this command. The program orders a repeated command once, as long as it remembers it.
    /// Otherwise the replicas still execute its requests only once.
    Order(C),
    /// The engine has processed all blocks through this one, and is ready for the next.
    Processed {
        /// The block's number.
        block: u64,
    },
    /// The backlog has changed. This comes before the `Processed` of the block that changed it.
    Backlog(Backlog),
    /// A request to the ordering group. It may be lost, or replaced by a later one of its kind.
    Ring(RingRequest),
}

/// The slots that are decided but not yet certified.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Backlog {
    /// Their number.
    pub slots: u64,
    /// No slot up to this one needs a further outcome.
    pub settled: Slot,
}

impl Backlog {
    /// The last slot for which a batch holds an outcome; slot 0 if it holds none.
    #[must_use]
    pub fn settled_by(batch: &Batch) -> Slot {
        let slots = batch.items.iter().filter_map(|item| match item {
            Item::Outcome(outcome) => Some(outcome.slot),
            _ => None,
        });
        slots.max().unwrap_or_default()
    }
}

/// What the program tells the engine.
#[derive(Clone, Debug)]
pub enum FromOrderer<C> {
    /// Whether it takes commands now.
    Available(bool),
    /// It has decided a block. Blocks come in order, and processed ones may come again.
    Decided(Block<C>),
    /// The ordering group has answered.
    Record(Verified<Arc<ProvenRecord>>),
}

/// A decided block, which is equal at all replicas.
#[derive(Clone, Debug)]
pub struct Block<C> {
    /// Its number; the first is 1.
    pub number: u64,
    /// Its agreed time.
    pub time: UnixMillis,
    /// Its commands, in order. `None` marks an entry that is not a command or has an invalid
    /// signature.
    pub commands: Vec<Option<Verified<C>>>,
}
