//! What DQBFT needs from its inner engines, and how a [`SlotEngine`] provides it.

use crate::{
    Protocol,
    ordering::{OrderingConfig, SlotEngine, Timer, Voting},
    wire::{Body, Fetch, Header, Message, PrePrepare, ReinstateVote},
};
use quorate_crypto::Verified;
use quorate_types::{Batch, Digest, QueueUsage, Reference, ReplicaId, Slot, View};
use std::{sync::Arc, time::Duration};

/// A command of the order: the agreed time, and references as its items. It has the form of a
/// batch, so that one kind of message and of record serves all instances.
pub type Order = Batch;

/// An engine that can order for lanes of `D`: both share links, a vote log and one `Status`.
pub trait OrderEngine<D: LaneEngine>:
    LaneEngine<Message = D::Message, Record = D::Record, Timer = D::Timer>
{
}

impl<D: LaneEngine, O> OrderEngine<D> for O where
    O: LaneEngine<Message = D::Message, Record = D::Record, Timer = D::Timer>
{
}

/// An engine of which many instances can run side by side.
pub trait LaneEngine: Protocol<Command = Batch> {
    /// The timer that makes an instance send its status.
    const STATUS: Self::Timer;

    /// Whether a message is the status of one instance.
    fn is_status(message: &Self::Message) -> bool;

    /// Bundles the statuses of several instances into one message of the order.
    fn bundle(statuses: Vec<Self::Message>) -> Self::Message;

    /// The statuses in such a message; `None` for any other.
    fn unbundle(message: &Verified<Self::Message>) -> Option<Vec<Verified<Self::Message>>>;

    /// Signs this replica's vote to move this lane to a view.
    fn sign_reinstate_vote(&self, view: View) -> ReinstateVote;

    /// Bundles reinstate votes into one message of the order.
    fn bundle_reinstate_votes(votes: Vec<ReinstateVote>) -> Self::Message;

    /// The reinstate votes in a message, if any.
    fn reinstate_votes_in(message: &Self::Message) -> &[ReinstateVote];

    /// The instance that a message belongs to.
    fn instance_of(message: &Self::Message) -> u32;

    /// A new instance for the same replica, whose first leader is `owner`.
    fn for_lane(&self, instance: u32, owner: ReplicaId) -> Self;

    /// The highest slot that this replica has proposed in as the leader, or must propose in.
    fn assigned(&self) -> Slot;

    /// The highest slot that it votes for now.
    fn high(&self) -> Slot;

    /// How many slots it votes for at a time.
    fn window(&self) -> u64;

    /// A request for the proposal with this digest, from any view.
    fn fetch_message(&self, slot: Slot, digest: Digest) -> Self::Message;

    /// The batch that a message proposes, if its signer led this instance in that view.
    fn proposal_in(&self, message: &Self::Message) -> Option<(Reference, View, Arc<Batch>)>;

    /// A request for the decisions and the view that this instance lacks.
    fn pull_message(&self) -> Self::Message;

    /// The size of each queue, with its bound.
    fn held(&self) -> Vec<QueueUsage>;

    /// Panics if an invariant is broken.
    fn check_invariants(&self);

    /// Gives the leader extra time, because all instances share a disk and some write large
    /// proposals.
    fn extend_timeout(&mut self, transfer_time: Duration);

    /// Whether a replica that lost its disk is still unable to vote twice.
    fn survives_disk_loss(&self) -> bool;

    /// Whether it has ever entered a view. With trusted counters the first view needs every
    /// replica.
    fn has_entered_view(&self) -> bool;

    /// The first view in which a leader proposes, if nothing fails.
    fn first_view(&self) -> View;
}

impl<V: Voting> LaneEngine for SlotEngine<Batch, V> {
    const STATUS: Timer = Timer::Status;

    fn is_status(message: &Message<Batch>) -> bool {
        matches!(message.body, Body::Status(_))
    }

    fn bundle(statuses: Vec<Message<Batch>>) -> Message<Batch> {
        let statuses = statuses.into_iter().filter_map(|message| match message.body {
            Body::Status(status) => Some((message.instance, status)),
            _ => None,
        });
        Message { instance: 0, body: Body::Statuses(Arc::new(statuses.collect())) }
    }

    fn sign_reinstate_vote(&self, view: View) -> ReinstateVote {
        let OrderingConfig { me, domain, instance, .. } = &self.state().config;
        ReinstateVote::sign((*instance, view), *me, &self.state().key, domain)
    }

    fn bundle_reinstate_votes(votes: Vec<ReinstateVote>) -> Message<Batch> {
        Message { instance: 0, body: Body::ReinstateVotes(votes.into()) }
    }

    fn reinstate_votes_in(message: &Message<Batch>) -> &[ReinstateVote] {
        if let Body::ReinstateVotes(votes) = &message.body { votes } else { &[] }
    }

    fn unbundle(message: &Verified<Message<Batch>>) -> Option<Vec<Verified<Message<Batch>>>> {
        let Body::Statuses(all) = &message.get().body else { return None };
        let part = |(instance, status)| {
            message.clone().map(|_| Message { instance, body: Body::Status(status) })
        };
        Some(all.iter().cloned().map(part).collect())
    }

    fn instance_of(message: &Message<Batch>) -> u32 {
        message.instance
    }

    fn for_lane(&self, instance: u32, owner: ReplicaId) -> Self {
        self.new_lane(instance, owner)
    }

    fn assigned(&self) -> Slot {
        self.state().assigned()
    }

    fn high(&self) -> Slot {
        self.state().window().high()
    }

    fn window(&self) -> u64 {
        self.state().window().size()
    }

    fn fetch_message(&self, slot: Slot, digest: Digest) -> Message<Batch> {
        self.state().message(Body::Fetch(Fetch { slot, digest }))
    }

    fn proposal_in(&self, message: &Message<Batch>) -> Option<(Reference, View, Arc<Batch>)> {
        let Body::PrePrepare(PrePrepare { vote, command }) = &message.body else { return None };
        let Header { view, slot: number, digest } = vote.header;
        let counts =
            vote.signer == self.state().primary(view) && V::can_verify(&self.state().config, vote);
        let reference = Reference { instance: message.instance, number, digest };
        Some((reference, view, command.clone().filter(|_| counts)?))
    }

    fn pull_message(&self) -> Message<Batch> {
        self.state().message(Body::Status(self.status(true)))
    }

    fn held(&self) -> Vec<QueueUsage> {
        self.held()
    }

    fn check_invariants(&self) {
        self.check_invariants();
    }

    fn extend_timeout(&mut self, transfer_time: Duration) {
        self.set_timeout_extension(transfer_time);
    }

    fn survives_disk_loss(&self) -> bool {
        V::SURVIVES_DISK_LOSS
    }

    fn has_entered_view(&self) -> bool {
        self.voting().has_entered_view()
    }

    fn first_view(&self) -> View {
        V::first_view(&self.state().config)
    }
}
