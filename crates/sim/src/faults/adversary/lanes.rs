//! Byzantine behaviour in engines with lanes, as a lane's owner or as the primary of the ordering
//! instance.

use super::{Adversary, Behaviour};
use crate::world::process::{Engine, PeerMessage};
use quorate_protocol::wire::{Body, Message as EngineMessage, ReinstateVote};
use quorate_replica::Message;
use quorate_types::{ReplicaId, View, lanes::owner_of};

impl Adversary {
    /// Decides whether to hide a message from the replica, which then never references its batch.
    pub(crate) fn ignores(&mut self, engine: &Engine, message: &PeerMessage) -> bool {
        let Message::Engine(EngineMessage { instance, .. }) = message else { return false };
        let is_victim = |owner| owner != self.me && self.deceived.contains(&owner);
        owner_of(*instance).is_some_and(is_victim)
            && self.cluster.leader(0, engine.view()) == self.me
            && self.decides_to(Behaviour::IgnoreLanes, 1_000)
    }

    /// May vote to return every known lane to its owner, in the highest possible view.
    pub(super) fn vote_to_reinstate_all(&mut self) -> Option<PeerMessage> {
        if !self.cluster.engine.has_lanes() || !self.decides_to(Behaviour::Boast, 500) {
            return None;
        }
        let (me, key, domain) = (self.me, self.key(), &self.cluster.domain);
        let lanes = self.newest.keys().rev().take(self.cluster.committee.n());
        let votes =
            lanes.map(|lane| ReinstateVote::sign((*lane, View(u64::MAX)), me, &key, domain));
        let body = Body::ReinstateVotes(votes.collect());
        Some(Message::Engine(EngineMessage { instance: 0, body }))
    }

    /// Decides whether to withhold a lane's batch from this receiver.
    pub(super) fn withholds_batch(
        &mut self,
        engine: &Engine,
        to: ReplicaId,
        message: &PeerMessage,
    ) -> bool {
        let Message::Engine(EngineMessage { instance, body }) = message else { return false };
        if !matches!(body, Body::PrePrepare(_) | Body::Payload(_) | Body::Decided(_)) {
            return false;
        }
        let primary = self.cluster.leader(0, engine.view());
        match owner_of(*instance) {
            Some(owner) if owner == self.me => {
                to != primary && self.decides_to(Behaviour::Whisper, 1_000)
            }
            Some(_) => primary == self.me && self.decides_to(Behaviour::ServeNothing, 1_000),
            None => false,
        }
    }
}
