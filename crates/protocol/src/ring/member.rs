//! What all parts of the engine read: this member's identity, order, blocks and window.
//!
//! # Rule `proven-order`
//!
//! A member commits only blocks whose digests are in a proven group record. A poll is not enough,
//! because one Byzantine member can complete two conflicting ones.
//!
//! # Rule `ring-window`
//!
//! A member votes at most one window above its stable slot. Otherwise a digest could leave the
//! group record before anybody has executed its block.
//!
//! # Rule `persist-order`
//!
//! A member persists a group record before it commits the record's blocks, and keeps both until the
//! resulting state is on disk. Otherwise a restart could lose the order.

use super::{Out, blocks::Blocks, order::Order};
use crate::{
    Effect, Stable, To,
    ordering::{OrderingConfig, Window, transfer_time},
    wire::{Body, Command, GroupRecord, Header, Message, Payload, Phase, PrePrepare, Record, Vote},
};
use quorate_crypto::{ProvenRecord, VoteSigner};
use quorate_types::{
    Digest, ReplicaId, Slot, Time,
    bug::{Bug, seeded},
};
use std::{sync::Arc, time::Duration};

pub(super) struct Member<C: Command> {
    pub(super) config: OrderingConfig,
    pub(super) key: VoteSigner,
    pub(super) now: Time,
    pub(super) window: Window,
    pub(super) order: Order,
    pub(super) blocks: Blocks<C>,
    /// When each member last sent something. This member's start counts as such a time.
    heard_at: Vec<Time>,
}

pub(super) fn send<C: Command>(to: To, body: Body<C>, out: &mut Out<C>) {
    out.send(to, Message { instance: 0, body });
}

impl<C: Command> Member<C> {
    pub(super) fn new(config: OrderingConfig, key: VoteSigner) -> Self {
        let window = Window::new(config.window);
        let order = Order::default();
        let blocks = Blocks::new();
        Self { config, key, now: Time::default(), window, order, blocks, heard_at: Vec::new() }
    }

    pub(super) fn leads(&self) -> bool {
        self.order.leader() == Some(self.config.me)
    }

    pub(super) fn sign(&self, header: Header, phase: Phase) -> Vote {
        Vote::sign(header, phase, self.config.me, &self.key, &self.config.domain, 0)
    }

    /// How long a step may take before this member tries another way.
    pub(super) fn wait_time(&self) -> Duration {
        self.config.view_timeout.checked_div(4).unwrap_or_default()
    }

    /// The extra time that the unordered blocks may take to reach all members.
    pub(super) fn transfer_time(&self) -> Duration {
        transfer_time(self.blocks.sizes_above(self.order.height()))
    }

    /// The highest block to vote for (rule `ring-window`).
    pub(super) fn high(&self) -> Slot {
        match seeded(Bug::WindowFollowsOrder) {
            true => Slot(self.order.height().0.saturating_add(self.window.size())),
            false => self.window.high(),
        }
    }

    pub(super) fn hear(&mut self, peer: ReplicaId) {
        if let Some(at) = self.heard_at.get_mut(peer.position()) {
            *at = self.now;
        }
    }

    /// Whether a member is probably down. An idle one sends nothing but its status.
    pub(super) fn is_silent(&self, member: ReplicaId) -> bool {
        let limit = self.config.view_timeout.saturating_add(self.config.status_idle);
        let heard_at = self.heard_at.get(member.position());
        member != self.config.me && heard_at.is_none_or(|at| self.now.since(*at) > limit)
    }

    /// Returns the members that follow one in the ring, without the silent ones.
    pub(super) fn after(&self, member: ReplicaId) -> impl Iterator<Item = ReplicaId> {
        let all = || self.config.committee.replicas();
        let ring = all().filter(move |it| *it > member).chain(all().filter(move |it| *it < member));
        ring.filter(|it| !self.is_silent(*it))
    }

    /// Whether a block is ordered, needed and missing. Only such a block is fetched, because nobody
    /// checks the client signatures in a fetched block.
    pub(super) fn lacks(&self, slot: Slot, digest: Digest) -> bool {
        slot > self.window.committed()
            && self.window.is_known(slot)
            && self.order.digest(slot) == Some(digest)
            && !self.blocks.has(slot, digest)
    }

    pub(super) fn record_in(&self, proof: &ProvenRecord) -> Option<GroupRecord> {
        GroupRecord::of(proof, self.config.domain.scope())
    }

    /// Persists and keeps a record (rule `persist-order`).
    pub(super) fn learn(
        &mut self,
        record: GroupRecord,
        proof: Arc<ProvenRecord>,
        out: &mut Out<C>,
    ) {
        if !seeded(Bug::RecordNotPersisted) {
            let slot = Some(record.height);
            out.push(Effect::Persist { slot, record: Record::GroupRecord(Arc::clone(&proof)) });
        }
        self.order.insert(record, proof);
        self.order.prune(&self.window);
    }

    /// Commits the ordered blocks that are next (rule `proven-order`), and moves the window.
    pub(super) fn advance(&mut self, out: &mut Out<C>) {
        while let slot = self.window.committed().next()
            && let Some(digest) = self.order.digest(slot)
            && self.commit(slot, digest, out)
        {}
        if !self.window.settle() {
            return;
        }
        self.prune();
        self.forget_if_due(out);
    }

    /// Forgets the records below the window, which also syncs the log.
    pub(super) fn forget_if_due(&mut self, out: &mut Out<C>) {
        if let Some(below) = self.window.forget() {
            let stable = self.window.known().certificate.clone().map(Record::Stable);
            let newest = if self.order.height() < below { self.order.newest_proof() } else { None };
            let records = stable.into_iter().chain(newest.map(Record::GroupRecord));
            let persist = || records.clone().map(|record| Effect::Persist { slot: None, record });
            out.extend(persist().chain([Effect::Forget { below }]).chain(persist()));
        }
    }

    /// Commits a block, if it is the next one and this member holds it.
    pub(super) fn commit(&mut self, slot: Slot, digest: Digest, out: &mut Out<C>) -> bool {
        let is_next = slot == self.window.committed().next() && slot <= self.window.highest_kept();
        if !is_next || !self.blocks.has(slot, digest) {
            return false;
        }
        if let Some(payload) = self.blocks.mark_persisted(slot, digest) {
            out.push(Effect::Persist { slot: Some(slot), record: Record::Payload(payload) });
        }
        self.window.raise_committed(slot);
        let command = self.blocks.command(slot, digest);
        out.push(Effect::Commit { slot, digest, command, state: "".into(), own: true });
        true
    }

    fn prune(&mut self) {
        self.order.prune(&self.window);
        self.blocks.keep(&(self.window.lowest_kept()..=Slot(u64::MAX)));
    }

    /// Reads the vote log. Returns the unordered blocks of this term that the member voted for.
    pub(super) fn restore(&mut self, records: Vec<Record<C>>, stable: Stable) -> Vec<Vote> {
        self.heard_at = vec![self.now; self.config.committee.n()];
        self.window.raise_committed(stable.slot);
        self.window.learn(stable);
        self.window.settle();
        let mut blocks = Vec::new();
        let mut open = Vec::new();
        for record in records {
            match record {
                Record::GroupRecord(proof) => {
                    if let Some(record) = self.record_in(&proof) {
                        self.order.insert(record, proof);
                    }
                }
                Record::Stable(certificate) => {
                    _ = self.window.learn(Stable::certified(certificate))
                }
                Record::Proposal(PrePrepare { vote, command }) => {
                    blocks.push((vote.header.slot, vote.header.digest, command));
                    open.push(vote);
                }
                Record::Payload(Payload { slot, command, digest }) => {
                    blocks.push((slot, digest, Some(command)));
                }
                _ => {}
            }
        }
        // A member replaces a block only when it knows that the earlier one is not ordered.
        for (slot, digest, command) in blocks {
            self.blocks.insert(slot, digest, command);
            self.blocks.mark_persisted(slot, digest);
        }
        self.window.settle();
        self.prune();
        let term = self.order.term();
        let height = self.order.height();
        open.retain(|it| Some(it.header.view) == term && it.header.slot > height);
        open
    }
}
