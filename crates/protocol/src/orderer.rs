//! What an engine and a program say to each other that orders in the engine's place.
//!
//! Such a program runs beside each replica, has a network of its own, and keeps its own votes. The
//! engine hands commands to it, and takes the blocks that it decides on.

use quorate_crypto::Verified;
use quorate_types::{Batch, Item, Slot, UnixMillis};

/// What the engine asks of the program.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum ToOrderer<C> {
    /// Have this command ordered. The same one again is ordered once, where the program still
    /// knows it; else the replicas execute its requests once.
    Order(C),
    /// All blocks through this one were passed on. The next one may come.
    Passed {
        /// The block's number.
        block: u64,
    },
    /// The backlog has changed. This comes before the `Passed` of the block that changed it.
    Backlog(Backlog),
}

/// What was decided and is not certified yet.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Backlog {
    /// How many slots that is.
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

/// What the program says.
#[derive(Clone, Debug)]
pub enum FromOrderer<C> {
    /// Whether it takes commands now.
    Works(bool),
    /// It decided on a block. Blocks come in order; those that were passed on may come again.
    Decided(Block<C>),
}

/// What the program decided on, equal at all replicas.
#[derive(Clone, Debug)]
pub struct Block<C> {
    /// Its number; the first is 1.
    pub number: u64,
    /// The time that was agreed on with it.
    pub time: UnixMillis,
    /// What it holds, in order; `None` for what is no command, or has a wrong signature.
    pub commands: Vec<Option<Verified<C>>>,
}
