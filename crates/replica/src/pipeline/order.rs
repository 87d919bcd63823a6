//! `Batch -> Ordered`: the engine, and the slots that it decides.

use crate::epochs::names_policy;
use quorate_proof::sha256;
use quorate_protocol::{Input, Outbox, Protocol};
use quorate_types::{Batch, Digest, Epoch, Item, Moment, Slot};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// A decided slot. Only the engine's commits create one.
#[derive(Clone, Debug)]
pub struct Ordered {
    slot: Slot,
    batch: Option<Arc<Batch>>,
    state: Arc<str>,
    bodies: OnceLock<Vec<Digest>>,
}

impl Ordered {
    pub(crate) fn has_requests(&self) -> bool {
        let items = self.batch().map_or(&[][..], |batch| &batch.items);
        items.iter().any(|item| matches!(item, Item::Request(_)))
    }

    /// Creates a slot of an engine that has no replicated state of its own.
    pub(crate) fn new(slot: Slot, batch: Option<Arc<Batch>>) -> Self {
        Self { slot, batch, state: Arc::from(""), bodies: OnceLock::new() }
    }

    /// Sets the engine's state after the slot.
    pub(crate) fn with_state(self, state: Arc<str>) -> Self {
        Self { state, ..self }
    }

    /// The slot.
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.slot
    }

    /// The batch, or `None` for a no-op.
    #[must_use]
    pub fn batch(&self) -> Option<&Batch> {
        self.batch.as_deref()
    }

    /// The batch, for modification.
    pub(crate) fn batch_mut(&mut self) -> Option<&mut Batch> {
        self.bodies.take();
        self.batch.as_mut().map(Arc::make_mut)
    }

    /// The batch's items, each with the digest of its request's body. With service instances a slot
    /// runs several times, but its bodies are hashed once.
    pub(crate) fn hashed_items(&self) -> impl Iterator<Item = (&Item, &Digest)> {
        let items = self.batch().map_or(&[][..], |batch| &batch.items);
        let hash = |item: &Item| match item {
            Item::Request(asked) => sha256(&asked.request.body),
            _ => Digest::ZERO,
        };
        items.iter().zip(self.bodies.get_or_init(|| items.iter().map(hash).collect()))
    }

    /// The engine's state after the slot. It is empty if the engine has none.
    #[must_use]
    pub fn state(&self) -> &Arc<str> {
        &self.state
    }
}

/// Owns the engine, and knows whether this replica may vote.
pub(crate) struct Voter<P: Protocol> {
    engine: P,
    /// False before the start, after a lost disk until the rejoin, and after a halt.
    votes: bool,
    is_halted: bool,
    epoch: Epoch,
    /// Whether the epoch is over for this replica. It then never votes again.
    is_retired: bool,
    /// The engine's records, while it waits for the state from which its epoch begins.
    deferred: Option<Vec<P::Record>>,
    /// The last slot that the engine committed or was told to be stable.
    known: Slot,
}

impl<P: Protocol> Voter<P> {
    pub(crate) fn new(engine: P, epoch: Epoch) -> Self {
        Self {
            engine,
            votes: false,
            is_halted: false,
            epoch,
            is_retired: false,
            deferred: None,
            known: Slot(0),
        }
    }

    pub(crate) fn engine(&self) -> &P {
        &self.engine
    }

    pub(crate) fn votes(&self) -> bool {
        self.votes
    }

    pub(crate) fn start(&mut self) {
        self.votes = !self.is_retired;
    }

    pub(crate) fn defer_start(&mut self, records: Vec<P::Record>) {
        self.deferred = Some(records);
    }

    pub(crate) fn take_deferred(
        &mut self,
        has_state: impl FnOnce() -> bool,
    ) -> Option<Vec<P::Record>> {
        self.deferred.take_if(|_| !self.is_halted && !self.is_retired && has_state())
    }

    pub(crate) fn retire(&mut self) {
        self.votes = false;
        self.is_retired = true;
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired
    }

    pub(crate) fn is_between_epochs(&self) -> bool {
        self.is_retired || self.deferred.is_some()
    }

    pub(crate) fn halt(&mut self) {
        self.votes = false;
        self.is_halted = true;
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.is_halted
    }

    pub(crate) fn check_invariants(&self, stable: Slot) {
        assert!(!self.votes || self.known >= stable, "a running engine knows the stable slot");
    }

    pub(crate) fn on_commit(&mut self, slot: Slot) {
        self.known = self.known.max(slot);
    }

    pub(crate) fn set_round_trip(&mut self, at: Moment, round_trip: Duration) {
        self.engine.handle(at, Input::RoundTrip(round_trip), &mut Outbox::new());
    }

    /// Passes an input to the engine. The log may have brought the state to a slot that the engine
    /// never committed; the engine learns of such a stable slot as an installed one.
    pub(crate) fn handle(&mut self, at: Moment, input: Input<P>, out: &mut Outbox<P>) {
        // An engine would read the end slot's empty state as a new beginning.
        if let Input::Start { stable, .. } | Input::Stable(stable) | Input::Installed(stable) =
            &input
            && let Some(certificate) = &stable.certificate
            && names_policy(&certificate.last_entry)
            && certificate.record.epoch == self.epoch
        {
            self.retire();
        }
        if self.is_retired {
            return;
        }
        let input = match input {
            Input::Stable(stable) if stable.slot > self.known => Input::Installed(stable),
            other => other,
        };
        match &input {
            Input::Start { stable, .. } => self.known = stable.slot,
            Input::Installed(stable) => self.known = self.known.max(stable.slot),
            _ => {}
        }
        self.engine.handle(at, input, out);
    }
}
