//! The engines with trusted counters as types: none of them can be made without a counter.

use crate::{
    Input, Outbox, Protocol,
    dqbft::Instances,
    pbft::{Command, Message, Pbft, PbftConfig, Record, Timer},
    wire::Wish,
};
use quorate_crypto::{Verified, VoteSigner};
use quorate_types::{
    Batch, Digest, Moment, PublicKey, QueueUsage, Reference, ReplicaId, Slot, View,
};
use std::{ops::Deref, sync::Arc, time::Duration};

/// Hybster. Votes go to all, or with `LINEAR` to a collector.
#[derive(Clone, Debug)]
pub struct Hybster<C: Command, const LINEAR: bool = false>(Pbft<C>);

/// Hybster whose votes go to a collector: see [`super::linear`].
pub type LinearHybster<C> = Hybster<C, true>;

impl<C: Command, const LINEAR: bool> Hybster<C, LINEAR> {
    /// An engine that waits for [`Input::Start`], beside the counter that has this key.
    #[must_use]
    pub fn new(config: PbftConfig, key: VoteSigner, counter: PublicKey) -> Self {
        Self(Pbft::new(PbftConfig { linear: LINEAR, ..config }.trusting(counter), key))
    }
}

/// Views, slots and windows are PBFT's.
impl<C: Command, const LINEAR: bool> Deref for Hybster<C, LINEAR> {
    type Target = Pbft<C>;

    fn deref(&self) -> &Pbft<C> {
        &self.0
    }
}

impl<C: Command, const LINEAR: bool> Protocol for Hybster<C, LINEAR> {
    type Command = C;
    type Message = Message<C>;
    type Record = Record<C>;
    type Timer = Timer;

    fn wants(&self, from: ReplicaId, message: &Message<C>) -> bool {
        self.0.wants(from, message)
    }

    fn handle(&mut self, at: Moment, input: Input<Self>, out: &mut Outbox<Self>) {
        crate::engine::delegate(&mut self.0, at, input, out);
    }
}

impl<const LINEAR: bool> Instances for Hybster<Batch, LINEAR> {
    const STATUS: Timer = Timer::Status;

    fn is_status(message: &Message<Batch>) -> bool {
        Pbft::is_status(message)
    }

    fn bundle(statuses: Vec<Message<Batch>>) -> Message<Batch> {
        Pbft::bundle(statuses)
    }

    fn wish(&self, view: View) -> Wish {
        self.0.wish(view)
    }

    fn of_wishes(wishes: Vec<Wish>) -> Message<Batch> {
        Pbft::of_wishes(wishes)
    }

    fn wishes_in(message: &Message<Batch>) -> &[Wish] {
        Pbft::wishes_in(message)
    }

    fn unbundle(message: &Verified<Message<Batch>>) -> Option<Vec<Verified<Message<Batch>>>> {
        Pbft::unbundle(message)
    }

    fn instance_of(message: &Message<Batch>) -> u32 {
        message.instance
    }

    fn sibling(&self, instance: u32, owner: ReplicaId) -> Self {
        Self(self.0.sibling(instance, owner))
    }

    fn assigned(&self) -> Slot {
        self.0.assigned()
    }

    fn high(&self) -> Slot {
        self.0.high()
    }

    fn window(&self) -> u64 {
        self.0.window()
    }

    fn question(&self, slot: Slot, digest: Digest) -> Message<Batch> {
        self.0.question(slot, digest)
    }

    fn proposal_in(&self, message: &Message<Batch>) -> Option<(Reference, View, Arc<Batch>)> {
        self.0.proposal_in(message)
    }

    fn pull(&self) -> Message<Batch> {
        self.0.pull()
    }

    fn held(&self) -> Vec<QueueUsage> {
        self.0.held()
    }

    fn allow(&mut self, carriage: Duration) {
        self.0.allow(carriage);
    }

    fn outlives_disks(&self) -> bool {
        true
    }

    fn has_begun(&self) -> bool {
        self.0.trusted.as_ref().is_some_and(|trusted| trusted.base.is_some())
    }

    fn first_view(&self) -> View {
        View(u64::try_from(self.0.config.committee.n()).unwrap_or(1))
    }
}
