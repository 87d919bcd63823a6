//! PBFT's quorums, and the steps of its view change (sections 4.4 and 4.5.2 of the paper).

use super::evidence;
use crate::{
    Accusation, To,
    ordering::{
        Event, OrderingConfig, OrderingState, SlotState, Step, ViewChanges, ViewStart, Voting,
        three_phase::{self, PhaseVotes, ThreePhase, choose},
    },
    wire::{
        Ballot, Body, Command, Header, NewView, Phase, Record, Stage, Status, UNSIGNED, ViewChange,
        Vote,
    },
};
use quorate_types::{
    Committee, QueueUsage, ReplicaId, Slot, Tally, View,
    bug::{Bug, seeded},
};
use std::sync::Arc;

type State<C> = OrderingState<C, PbftVoting>;

/// Every step takes a quorum, and every vote goes to all replicas.
pub(super) const PHASES: ThreePhase = ThreePhase {
    prepare_quorum: |_, signers| signers.is_quorum(),
    commit_quorum: |_, signers| signers.is_quorum(),
    view_change_quorum: |_, signers| signers.is_quorum(),
    recipients: |_, _| To::All,
};

/// PBFT's voting. Its state is that of the view change; the votes are in the slots.
#[derive(Clone, Debug)]
pub struct PbftVoting {
    /// The message that started the last view that this replica entered.
    pub(super) new_view: Option<Arc<NewView>>,
    /// This replica's view-change message, while it waits for that view.
    own_view_change: Option<ViewChange>,
    pub(super) view_changes: ViewChanges<ViewChange>,
}

impl PbftVoting {
    pub(super) fn new(committee: Committee) -> Self {
        Self { new_view: None, own_view_change: None, view_changes: ViewChanges::new(committee) }
    }

    fn keep_own(&mut self, message: ViewChange) {
        self.view_changes.insert(message.signer, message.view, message.clone());
        self.own_view_change = Some(message);
    }

    fn on_view_change<C: Command>(
        &mut self,
        state: &mut State<C>,
        message: ViewChange,
    ) -> Option<Step> {
        let (signer, view) = (message.signer, message.view);
        if !PHASES.is_valid_view_change(&state.config, &message) {
            state.accuse_malformed(signer);
            return None;
        }
        if !state.is_ahead(view) || !self.view_changes.insert(signer, view, message) {
            return None;
        }
        match self.view_changes.join(state.view()) {
            // Section 4.5.2: f + 1 replicas have left for higher views, so a correct one has.
            Some(to) => self.leave(state, to),
            None => self.try_new_view(state),
        }
    }

    /// Starts the view if this replica is its primary and has a quorum of view-change messages.
    ///
    /// Any quorum is safe. But a Byzantine replica's message may begin at a slot whose state nobody
    /// holds, and then the view proposes nothing below that slot. So a primary whose state
    /// transfers fail waits up to half a view timeout for more messages, and takes those that begin
    /// lowest.
    fn try_new_view<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        if !state.is_next_primary() {
            return None;
        }
        let OrderingConfig { me, committee, instance, ref domain, .. } = state.config;
        let mut chosen = self.view_changes.quorum_for(state.view())?;
        if state.progress.failed_transfers() > 0 {
            if chosen.len() != committee.n() && !state.progress.has_waited_part(state.now, 2) {
                return None;
            }
            chosen.sort_by_key(|it| it.stable);
            chosen.truncate(committee.quorum());
        }
        let (view, view_changes) = (state.view(), chosen.into_iter().cloned().collect());
        let mut message = NewView { view, view_changes, signer: me, signature: UNSIGNED };
        message.signature = state.key.sign(&message.statement(domain, instance));
        Some(self.enter(state, message))
    }

    fn on_new_view<C: Command>(&mut self, state: &mut State<C>, message: NewView) -> Option<Step> {
        if !PHASES.is_valid_new_view(&state.config, &message) {
            state.accuse_malformed(message.signer);
            return None;
        }
        if !state.is_ahead(message.view) {
            return None;
        }
        if message.view > state.view() {
            if message.view_changes.iter().any(|it| it.signer == state.config.me) {
                state.halt_rolled_back();
                return None;
            }
            state.leave_view(message.view);
        }
        Some(self.enter(state, message))
    }

    /// Enters the view that this replica waits for, by its valid new-view message.
    fn enter<C: Command>(&mut self, state: &mut State<C>, message: NewView) -> Step {
        state.enter_view(true);
        self.own_view_change = None;
        self.view_changes.drop_through(message.view);
        state.persist(Record::NewView(message.clone()));
        if state.leads() {
            state.send(To::All, Body::NewView(message.clone()));
        }
        let start = choose(&message.view_changes, state.noop);
        self.new_view = Some(Arc::new(message));
        Step::Enter(start)
    }
}

impl Voting for PbftVoting {
    type Votes = PhaseVotes;

    const NAME: &'static str = "Pbft";
    const VIEWS_TO_FOLLOW: u32 = 0;
    const SURVIVES_DISK_LOSS: bool = false;

    fn for_instance(&self, config: &OrderingConfig) -> Self {
        Self::new(config.committee)
    }

    fn proves_decision(config: &OrderingConfig, header: Header, votes: &[Ballot]) -> bool {
        PHASES.proves_decision(config.committee, header.view, votes)
    }

    fn accusation(config: &OrderingConfig, phase: Phase, first: Vote, second: Vote) -> Accusation {
        evidence::charge(config.instance, phase, first, second)
    }

    fn sign_proposal<C: Command>(state: &State<C>, header: Header) -> Vote {
        three_phase::sign(state, Phase::PrePrepare, header)
    }

    fn vote<C: Command>(&mut self, state: &mut State<C>, slot: Slot) -> Option<Step> {
        PHASES.vote(state, slot)
    }

    fn wants<C: Command>(&self, state: &State<C>, body: &Body<C>) -> bool {
        match body {
            Body::Prepare(vote) => three_phase::wants_prepare(state, vote),
            Body::Commit(vote) => PHASES.wants_commit(state, vote),
            Body::ViewChange(message) => {
                state.is_ahead(message.view)
                    && self.view_changes.is_new(message.signer, message.view)
                    && PHASES.is_valid_view_change(&state.config, message)
            }
            Body::NewView(message) => {
                state.is_ahead(message.view) && PHASES.is_valid_new_view(&state.config, message)
            }
            _ => false,
        }
    }

    fn on_message<C: Command>(
        &mut self,
        state: &mut State<C>,
        _via: ReplicaId,
        body: Body<C>,
    ) -> Option<Step> {
        match body {
            // Section 4.2.
            Body::Prepare(vote) => PHASES.on_prepare(state, vote),
            Body::Commit(vote) => PHASES.on_commit(state, vote),
            // Section 4.4.
            Body::ViewChange(message) => self.on_view_change(state, message),
            Body::NewView(message) => self.on_new_view(state, message),
            _ => None,
        }
    }

    fn on_event<C: Command>(&mut self, state: &mut State<C>, event: Event) -> Option<Step> {
        match event {
            Event::StatusTimer => self.try_new_view(state),
            Event::Resuming => {
                state.send(To::All, Body::ViewChange(self.own_view_change.clone()?));
                None
            }
            _ => None,
        }
    }

    fn votes_to_resend<C: Command>(
        &self,
        state: &State<C>,
        slot: Slot,
        _peer: ReplicaId,
        stage: Stage,
    ) -> Vec<Body<C>> {
        three_phase::own_votes(state, slot, stage)
    }

    fn should_leave(&self, view: View, suspecting: Tally) -> bool {
        self.view_changes.should_leave(view, suspecting)
    }

    fn leave<C: Command>(&mut self, state: &mut State<C>, to: View) -> Option<Step> {
        if to <= state.view() {
            return None;
        }
        state.leave_view(to);
        let message = three_phase::view_change(state);
        self.keep_own(message.clone());
        if !seeded(Bug::ViewChangeNotPersisted) {
            state.persist(Record::ViewChange(message.clone()));
        }
        state.send(To::All, Body::ViewChange(message));
        self.try_new_view(state)
    }

    fn awaits_new_view(&self, _: &OrderingConfig, view: View) -> bool {
        self.view_changes.quorum_reached(view)
    }

    fn needs_view_messages<C: Command>(state: &State<C>, status: &Status) -> bool {
        // View 0 starts without any message.
        state.view() > View(0) && state.peer_is_behind(status)
    }

    fn view_messages<C: Command>(&self, state: &State<C>, _: ReplicaId, _: View) -> Vec<Body<C>> {
        Vec::from_iter(match state.is_active() {
            true => self.new_view.as_deref().cloned().map(Body::NewView),
            false => self.own_view_change.clone().map(Body::ViewChange),
        })
    }

    fn must_persist_decision<C: Command>(slot: &SlotState<C, PhaseVotes>) -> bool {
        !slot.is_durable()
    }

    fn records<C: Command>(&self) -> Vec<Record<C>> {
        let new_view = self.new_view.as_deref().cloned().map(Record::NewView);
        new_view.into_iter().chain(self.own_view_change.clone().map(Record::ViewChange)).collect()
    }

    fn restore_view<C: Command>(
        &mut self,
        state: &mut State<C>,
        records: Vec<Record<C>>,
    ) -> Option<ViewStart> {
        let (mut new_view, mut view_change) = (None::<NewView>, None::<ViewChange>);
        for record in records {
            match record {
                Record::NewView(it) if new_view.as_ref().is_none_or(|old| old.view < it.view) => {
                    new_view = Some(it);
                }
                Record::ViewChange(it)
                    if view_change.as_ref().is_none_or(|old| old.view < it.view) =>
                {
                    view_change = Some(it);
                }
                _ => {}
            }
        }
        let entered = new_view.as_ref().map_or(View(0), |it| it.view);
        match view_change.filter(|it| it.view > entered) {
            Some(message) => {
                state.restore_view(message.view, false, true);
                self.keep_own(message);
            }
            None => state.restore_view(entered, true, true),
        }
        self.new_view = new_view.map(Arc::new);
        self.new_view.as_ref().map(|it| choose(&it.view_changes, state.noop))
    }

    fn restore_votes<C: Command>(&mut self, state: &mut State<C>, proposal: Vote) {
        three_phase::restore_votes(state, proposal);
    }

    fn queue_usage(&self, config: &OrderingConfig) -> Vec<QueueUsage> {
        let n = u64::try_from(config.committee.n()).unwrap_or(u64::MAX);
        vec![QueueUsage::new("engine.view-changes", self.view_changes.len(), n)]
    }

    fn check_invariants<C: Command>(&self, state: &State<C>) {
        let entered = self.new_view.as_ref().map_or(View(0), |it| it.view);
        let left_for = self.own_view_change.as_ref().map(|it| it.view);
        if state.is_active() {
            assert!(entered == state.view(), "the replica is in a view without its NewView");
            assert!(left_for.is_none(), "the replica is in a view that it has left");
        } else {
            assert!(entered < state.view(), "the replica waits for a view that it has entered");
            assert!(left_for == Some(state.view()), "the replica left without a ViewChange");
        }
    }

    fn check_slot<C: Command>(
        &self,
        state: &State<C>,
        number: Slot,
        slot: &SlotState<C, PhaseVotes>,
    ) {
        let (me, quorum) = (state.config.me, state.config.committee.quorum());
        if let Some(digest) = slot.votes.prepares.digest_of(me).filter(|_| !state.leads()) {
            let is_accepted = slot.accepted_digest() == Some(digest);
            assert!(is_accepted, "own Prepare in slot {number} without an accepted proposal");
        }
        if let Some(digest) = slot.votes.commits.digest_of(me) {
            let is_prepared =
                slot.is_prepared_in(state.view()) && slot.prepared_digest() == Some(digest);
            assert!(is_prepared, "own Commit in slot {number} without a prepared certificate");
        }
        let prepares = slot.prepared.as_ref().map(|it| it.prepares.len().saturating_add(1));
        assert!(prepares.is_none_or(|it| it >= quorum), "slot {number} is prepared by too few");
        let commits = slot.decided.as_ref().map(|(_, commits)| commits.len());
        assert!(commits.is_none_or(|it| it >= quorum), "slot {number} is decided by too few");
    }
}
