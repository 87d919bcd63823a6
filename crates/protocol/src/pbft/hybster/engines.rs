//! The engines with trusted counters as types: none of them can be made without a counter.

use crate::{
    Input, Outbox, Protocol,
    dqbft::LaneEngine,
    pbft::{Command, Message, OrderingConfig, Pbft, Record, Timer},
    wire::ReinstateVote,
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
    pub fn new(config: OrderingConfig, key: VoteSigner, counter: PublicKey) -> Self {
        Self(Pbft::new(OrderingConfig { linear: LINEAR, ..config }.trusting(counter), key))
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

impl<const LINEAR: bool> LaneEngine for Hybster<Batch, LINEAR> {
    const STATUS: Timer = Timer::Status;

    fn is_status(message: &Message<Batch>) -> bool {
        Pbft::is_status(message)
    }

    fn bundle(statuses: Vec<Message<Batch>>) -> Message<Batch> {
        Pbft::bundle(statuses)
    }

    fn sign_reinstate_vote(&self, view: View) -> ReinstateVote {
        self.0.sign_reinstate_vote(view)
    }

    fn bundle_reinstate_votes(votes: Vec<ReinstateVote>) -> Message<Batch> {
        Pbft::bundle_reinstate_votes(votes)
    }

    fn reinstate_votes_in(message: &Message<Batch>) -> &[ReinstateVote] {
        Pbft::reinstate_votes_in(message)
    }

    fn unbundle(message: &Verified<Message<Batch>>) -> Option<Vec<Verified<Message<Batch>>>> {
        Pbft::unbundle(message)
    }

    fn instance_of(message: &Message<Batch>) -> u32 {
        message.instance
    }

    fn for_lane(&self, instance: u32, owner: ReplicaId) -> Self {
        Self(self.0.for_lane(instance, owner))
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

    fn fetch_message(&self, slot: Slot, digest: Digest) -> Message<Batch> {
        self.0.fetch_message(slot, digest)
    }

    fn proposal_in(&self, message: &Message<Batch>) -> Option<(Reference, View, Arc<Batch>)> {
        self.0.proposal_in(message)
    }

    fn pull_message(&self) -> Message<Batch> {
        self.0.pull_message()
    }

    fn held(&self) -> Vec<QueueUsage> {
        self.0.held()
    }

    fn extend_timeout(&mut self, transfer_time: Duration) {
        self.0.extend_timeout(transfer_time);
    }

    fn survives_disk_loss(&self) -> bool {
        true
    }

    fn has_entered_view(&self) -> bool {
        self.0.trusted.as_ref().is_some_and(|trusted| trusted.base.is_some())
    }

    fn first_view(&self) -> View {
        View(u64::try_from(self.0.config.committee.n()).unwrap_or(1))
    }
}
