//! The state that a [`SlotEngine`] shares with its [`Voting`].
//!
//! # Rule `skip-silent-primary`
//!
//! A view change skips a primary that seems to be down. If that is another replica, and has sent no
//! status for twice `status_idle` while this one ran, this one tells all at once. It moves to the
//! next view once f + 1 replicas say so, without doubling its timeout. After f skips it skips no
//! more until it decides a slot, because the network is then the likelier cause. `steward` and
//! `ring` have their own rules.

use super::{
    OrderingConfig, SlotEngine, SlotState, SlotVotes, Voting,
    early::EarlyVotes,
    peers::Peers,
    progress::Progress,
    slot::{Judgement, Proposal},
    window::Window,
};
use crate::{
    Accusation, Effect, Outbox, To,
    wire::{
        Body, Command, Fetch, Header, Message, Payload, Phase, PrePrepare, Prepared, Record,
        Status, Vote, digest_of,
    },
};
use quorate_crypto::VoteSigner;
use quorate_types::{
    Digest, ReplicaId, Slot, Time, View,
    bug::{Bug, seeded},
};
use std::collections::{BTreeMap, BTreeSet};

/// The view, the window and the slots of one replica. No method here advances a slot or calls back
/// into the voting's state.
#[derive(Clone)]
pub struct OrderingState<C: Command, V: Voting> {
    pub(crate) config: OrderingConfig,
    pub(crate) key: VoteSigner,
    /// The digest of the no-op.
    pub(crate) noop: Digest,
    pub(crate) now: Time,
    /// Boxed, so that moving the window moves only pointers.
    pub(crate) slots: BTreeMap<Slot, Box<SlotState<C, V::Votes>>>,
    pub(crate) progress: Progress,
    /// The caller's outbox, while the engine handles an input.
    pub(crate) out: Outbox<SlotEngine<C, V>>,

    /// `false` before the start, and after the replica has found its records rolled back.
    pub(super) started: bool,
    pub(super) started_at: Time,
    /// The view that this replica is in or, if it is not `active`, waits for.
    pub(super) view: View,
    pub(super) active: bool,
    /// Whether this replica's votes count in the view that it entered last.
    may_vote: bool,
    pub(super) window: Window,
    /// The digests that the primary must propose again in this view.
    pub(super) implied: BTreeMap<Slot, Digest>,
    /// The highest slot that this replica has proposed in as the primary, or must propose in.
    pub(super) assigned: Slot,
    /// As the primary, this replica fills the slots through this one with no-ops.
    pub(super) fill: Slot,
    pub(super) early: EarlyVotes<C>,
    /// The replicas that were accused of voting twice in this view, with the phase.
    pub(super) accused: BTreeSet<(ReplicaId, Phase)>,
    pub(super) peers: Peers,
    /// How often the status timer has fired. Replicas use it to take turns.
    pub(super) round: u32,
}

impl<C: Command, V: Voting> OrderingState<C, V> {
    pub(super) fn new(config: OrderingConfig, key: VoteSigner) -> Self {
        let window = Window::new(config.window);
        Self {
            key,
            noop: digest_of::<C>(None),
            now: Time(0),
            slots: BTreeMap::new(),
            progress: Progress::new(config.view_timeout),
            out: Outbox::new(),
            started: false,
            started_at: Time::default(),
            view: View(0),
            active: true,
            may_vote: false,
            implied: BTreeMap::new(),
            assigned: Slot(0),
            fill: Slot(0),
            early: EarlyVotes::new(window.size()),
            accused: BTreeSet::new(),
            peers: Peers::new(&config, window.size()),
            round: 0,
            window,
            config,
        }
    }

    pub(crate) fn view(&self) -> View {
        self.view
    }

    pub(crate) fn is_active(&self) -> bool {
        self.active
    }

    pub(crate) fn window(&self) -> &Window {
        &self.window
    }

    pub(crate) fn assigned(&self) -> Slot {
        self.assigned
    }

    pub(crate) fn primary(&self, view: View) -> ReplicaId {
        self.config.committee.primary(view)
    }

    /// Whether a replica judges the proposals of the current view.
    pub(crate) fn judges(&self, replica: ReplicaId) -> bool {
        V::judges(&self.config, self.view, replica)
    }

    /// Notes the view of a peer that sends no `Status` here.
    pub(crate) fn note_view(&mut self, peer: ReplicaId, view: View) {
        self.peers.note_view(self.now, peer, view, view > self.view);
    }

    /// Whether this replica may propose now.
    pub(crate) fn leads(&self) -> bool {
        self.started && self.active && self.may_vote && self.primary(self.view) == self.config.me
    }

    /// Whether this replica waits for a view of which it is the primary.
    pub(crate) fn is_next_primary(&self) -> bool {
        !self.active && self.primary(self.view) == self.config.me
    }

    /// Whether this replica is in the view now.
    pub(crate) fn is_current(&self, view: View) -> bool {
        self.active && view == self.view
    }

    /// Whether this replica can still enter the view.
    pub(crate) fn is_ahead(&self, view: View) -> bool {
        view > self.view || (view == self.view && !self.active)
    }

    /// Whether the sender of this status has yet to enter this replica's view.
    pub(crate) fn peer_is_behind(&self, status: &Status) -> bool {
        status.view < self.view || (status.view == self.view && !status.active)
    }

    /// Whether the sender of this status waits for a view above this replica's.
    pub(crate) fn peer_is_alone(&self, status: &Status) -> bool {
        status.view > self.view && !status.active
    }

    /// How many more slots this replica may propose in.
    pub(crate) fn room(&self) -> u32 {
        if !self.leads() {
            return 0;
        }
        u32::try_from(self.window.high().0.saturating_sub(self.assigned.0)).unwrap_or(u32::MAX)
    }

    /// Whether this replica knows of a proposal that it has not committed.
    pub(super) fn has_open_slot(&self) -> bool {
        let above = self.window.committed().next();
        self.implied.range(above..).next().is_some()
            || self.slots.range(above..).any(|(_, slot)| {
                slot.proposal.is_some() || slot.decided.is_some() || slot.votes.proves_proposal()
            })
    }

    /// The size in bytes of each accepted proposal that is not committed.
    pub(crate) fn open_sizes(&self) -> impl Iterator<Item = usize> + '_ {
        let open = self.slots.range(self.window.committed().next()..);
        let commands = open.filter_map(|(_, slot)| slot.preprepare(&self.noop)?.command);
        commands.map(|command| borsh::object_length(&command).unwrap_or(0))
    }

    /// The state of a slot, which is created if necessary.
    pub(crate) fn slot(&mut self, slot: Slot) -> &mut SlotState<C, V::Votes> {
        let committee = self.config.committee;
        self.slots.entry(slot).or_insert_with(|| Box::new(SlotState::new(committee)))
    }

    /// Whether this replica has the command with this digest for the slot.
    pub(crate) fn has_command(&self, slot: Slot, digest: &Digest) -> bool {
        *digest == self.noop || self.slots.get(&slot).is_some_and(|it| it.payload(digest).is_some())
    }

    pub(crate) fn message(&self, body: Body<C>) -> Message<C> {
        Message { instance: self.config.instance, body }
    }

    pub(crate) fn send(&mut self, to: To, body: Body<C>) {
        self.out.send(to, self.message(body));
    }

    /// Asks peers for the command with this digest, unless this replica has just asked.
    pub(crate) fn fetch(&mut self, slot: Slot, digest: Digest) {
        let now = self.now;
        let resend_after = self.config.resend_after();
        let fetched = &mut self.slot(slot).fetched;
        fetched.retain(|(_, at)| now.since(*at) < resend_after);
        if fetched.iter().any(|(asked, _)| *asked == digest) {
            return;
        }
        fetched.push((digest, now));
        let sources = V::payload_sources(&self.config, self.round);
        self.send(sources, Body::Fetch(Fetch { slot, digest }));
    }

    /// Whether a vote is worth verifying. For a known slot of the current view, `is_wanted`
    /// decides.
    pub(crate) fn wants_vote(
        &self,
        vote: &Vote,
        is_wanted: impl FnOnce(&SlotState<C, V::Votes>) -> bool,
    ) -> bool {
        let Header { view, slot, .. } = vote.header;
        if self.is_ahead(view) {
            return self.early.has_room(vote.signer, view);
        }
        self.is_current(view)
            && self.window.is_known(slot)
            && self.slots.get(&slot).is_none_or(|slot| is_wanted(slot))
    }

    /// Returns whether a vote can be counted now. If its view is still to come, buffers the message
    /// that `body` makes, and the engine delivers that again on entering the view.
    pub(crate) fn admit_vote(&mut self, vote: &Vote, body: impl FnOnce() -> Body<C>) -> bool {
        let Header { view, slot, .. } = vote.header;
        if self.is_ahead(view) {
            self.early.keep(vote.signer, view, body());
        }
        self.is_current(view) && self.window.is_known(slot)
    }

    /// Takes one answer from the peer's quota. Returns `false` if the quota is used up.
    pub(crate) fn may_answer(&mut self, peer: ReplicaId) -> bool {
        self.peers.may_answer(self.now, peer)
    }

    /// Persists a record about views, which belongs to no slot.
    pub(crate) fn persist(&mut self, record: Record<C>) {
        self.out.push(Effect::Persist { slot: None, record });
    }

    /// Persists a proposal with its payload, before this replica votes for it.
    pub(crate) fn persist_proposal(&mut self, proposal: PrePrepare<C>) {
        let Header { slot, digest, .. } = proposal.vote.header;
        // This record holds the payload, even if an earlier record does too.
        let _ = self.slot(slot).record_payload(digest);
        let slot = Some(slot);
        let record = Record::Proposal(proposal);
        self.out.push(match seeded(Bug::PrepareBeforeFsync) {
            true => Effect::Note { slot, record },
            false => Effect::Persist { slot, record },
        });
    }

    /// Marks a slot as prepared and persists its certificate, before this replica votes to commit.
    pub(crate) fn persist_prepared(&mut self, prepared: Prepared) {
        let slot = prepared.header.slot;
        self.slot(slot).prepared = Some(prepared.clone());
        let slot = Some(slot);
        let record = Record::Prepared(prepared);
        self.out.push(match seeded(Bug::CommitBeforeFsync) {
            true => Effect::Note { slot, record },
            false => Effect::Persist { slot, record },
        });
    }

    /// Persists a payload of the slot, unless it is already recorded.
    pub(crate) fn persist_payload(&mut self, slot: Slot, digest: Digest) {
        if let Some(command) = self.slots.get_mut(&slot).and_then(|it| it.record_payload(digest)) {
            let record = Record::Payload(Payload { slot, command, digest });
            self.out.push(Effect::Persist { slot: Some(slot), record });
        }
    }

    /// Persists the slot's decision, unless it is already recorded.
    pub(crate) fn persist_decision(&mut self, slot: Slot) {
        if let Some(record) = self.slots.get_mut(&slot).and_then(|it| it.record_decision()) {
            self.out.push(Effect::Persist { slot: Some(slot), record });
        }
    }

    /// Persists the newest stable certificate, if there is one.
    pub(crate) fn persist_stable(&mut self) {
        if let Some(certificate) = self.window.known().certificate.clone() {
            self.persist(Record::Stable(certificate));
        }
    }

    /// Whether this replica waits for a primary that has long been silent. After f skips without a
    /// decision, the network is the likelier cause (rule `skip-silent-primary`).
    pub(super) fn may_skip_primary(&self) -> bool {
        if self.active || !V::SKIPS_SILENT_PRIMARY {
            return false;
        }
        let primary = self.primary(self.view);
        let silence = self.now.since(self.peers.heard_at(primary).max(self.started_at));
        primary != self.config.me
            && silence >= self.config.status_idle.saturating_mul(2)
            && self.progress.skips() < self.config.committee.f()
    }

    /// Leaves the current view and waits for the view `to`.
    pub(crate) fn leave_view(&mut self, to: View) {
        self.out.push(Effect::Leave { to, proposer: None });
        if self.leads() {
            // Commands that this primary never sent go back to the replica.
            let fresh = self.slots.iter().filter(|(slot, _)| !self.implied.contains_key(slot));
            let unsent = fresh.filter_map(|(_, slot)| slot.unsent());
            self.out.extend(unsent.map(|command| Effect::Returned(C::clone(command))));
        }
        let for_peer = self.active && self.peers.any_waits_alone(self.now) && !self.has_open_slot();
        self.progress.leave_view(for_peer, self.may_skip_primary());
        self.peers.leave_view(to);
        self.accused.clear();
        self.fill = Slot(0);
        self.implied.clear();
        self.slots.values_mut().for_each(|slot| slot.leave_view(self.config.committee));
        self.view = to;
        self.active = false;
    }

    /// Enters the view that this replica waits for. The voting then returns `Step::Enter`.
    pub(crate) fn enter_view(&mut self, may_vote: bool) {
        self.active = true;
        self.may_vote = may_vote;
        self.progress.enter_view();
    }

    /// Sets the view after a restart.
    pub(crate) fn restore_view(&mut self, view: View, active: bool, may_vote: bool) {
        self.view = view;
        self.active = active;
        self.may_vote = may_vote;
    }

    /// Restores an accepted proposal of the current view after a restart.
    pub(crate) fn restore_proposal(&mut self, vote: Vote) {
        let me = self.config.me;
        let slot = vote.header.slot;
        if vote.signer == me {
            self.assigned = self.assigned.max(slot);
        }
        let slot = self.slot(slot);
        slot.votes.count_proposal(me, &vote);
        slot.proposal = Some(Proposal { vote, judgement: Judgement::Accepted });
    }

    /// Accuses the signer of two conflicting votes. Returns `true` the first time in a view.
    pub(crate) fn accuse_double_vote(&mut self, phase: Phase, first: Vote, second: Vote) -> bool {
        let is_new = self.accused.insert((second.signer, phase));
        if is_new {
            self.out.push(Effect::Accuse(V::accusation(&self.config, phase, first, second)));
        }
        is_new
    }

    /// Accuses a replica of a message that no correct replica sends. This proves nothing to others.
    pub(crate) fn accuse_malformed(&mut self, replica: ReplicaId) {
        let accusation = Accusation { replica, charge: "malformed", evidence: Vec::new() };
        self.out.push(Effect::Accuse(accusation));
    }

    /// Stops the engine, because peers hold a vote of this replica that its records lack. Somebody
    /// has rolled the records back.
    pub(crate) fn halt_rolled_back(&mut self) {
        self.started = false;
        let replica = self.config.me;
        let evidence = Vec::new();
        self.out.push(Effect::Accuse(Accusation { replica, charge: "forgot-own-vote", evidence }));
    }
}

#[cfg(test)]
impl<C: Command, V: Voting> OrderingState<C, V> {
    pub(crate) fn is_started(&self) -> bool {
        self.started
    }

    pub(crate) fn implied(&self, slot: Slot) -> Option<Digest> {
        self.implied.get(&slot).copied()
    }

    /// Everything but slots and clocks that affects later behaviour. The model check compares it.
    pub(crate) fn fingerprint(&self) -> String {
        let view = (self.started, self.view, self.active, &self.window, &self.implied, &self.early);
        format!("{view:?} {} {} {}", self.assigned, self.fill, self.progress.failed_transfers())
    }
}
