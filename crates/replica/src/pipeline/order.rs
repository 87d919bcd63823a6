//! `Batch -> Ordered`: what the engine decided, in slot order.

use quorate_types::{Batch, Slot};
use std::sync::Arc;

/// A decided slot. Made by the engine's commits alone.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Ordered {
    slot: Slot,
    batch: Option<Arc<Batch>>,
    state: Arc<str>,
}

impl Ordered {
    /// What an engine without a state of its own committed.
    pub(crate) fn new(slot: Slot, batch: Option<Arc<Batch>>) -> Self {
        Self { slot, batch, state: Arc::from("") }
    }

    /// The same, after which the engine has this state.
    pub(crate) fn with_state(self, state: Arc<str>) -> Self {
        Self { state, ..self }
    }

    /// The slot.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// The batch; `None` for a no-op.
    #[must_use]
    pub fn batch(&self) -> Option<&Batch> {
        self.batch.as_deref()
    }

    /// The batch, to be kept.
    pub(crate) fn shared(&self) -> Option<&Arc<Batch>> {
        self.batch.as_ref()
    }

    /// The batch, to be changed.
    pub(crate) fn batch_mut(&mut self) -> Option<&mut Batch> {
        self.batch.as_mut().map(Arc::make_mut)
    }

    /// The engine's state after the slot; empty where it has none.
    #[must_use]
    pub fn state(&self) -> &Arc<str> {
        &self.state
    }
}
