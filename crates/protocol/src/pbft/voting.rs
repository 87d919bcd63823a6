//! PBFT's quorums, and the steps of its view change (sections 4.4 and 4.5.2 of the paper).

use super::{
    evidence,
    linear::{self, LINEAR_PHASES},
};
use crate::{
    Accusation, To,
    ordering::{
        Event, OrderingConfig, OrderingState, SignedViews, SlotState, Step, ViewStart, VoteRoute,
        Voting, collector,
        three_phase::{self, PhaseVotes, ThreePhase},
    },
    wire::{Ballot, Body, Command, Header, Phase, Record, Stage, Status, ViewChange, Vote},
};
use quorate_types::{Committee, QueueUsage, ReplicaId, Slot, Tally, View};

pub(super) type State<C> = OrderingState<C, PbftVoting>;

/// Every step takes a quorum, and every vote goes to all replicas.
pub(super) const PHASES: ThreePhase = ThreePhase {
    prepare_quorum: |_, signers| signers.is_quorum(),
    commit_quorum: |_, signers| signers.is_quorum(),
    view_change_quorum: |_, signers| signers.is_quorum(),
    recipients: |_, _, _| To::All,
};

/// PBFT's voting. Its state is that of the view change; the votes are in the slots.
#[derive(Clone, Debug)]
pub struct PbftVoting {
    pub(super) views: SignedViews,
    route: VoteRoute,
}

impl PbftVoting {
    pub(super) fn new(committee: Committee, route: VoteRoute) -> Self {
        Self { views: SignedViews::new(committee), route }
    }

    fn is_linear(&self) -> bool {
        self.route == VoteRoute::Collector
    }

    fn try_commit<C: Command>(&self, state: &mut State<C>, slot: Slot) -> Option<Step> {
        match self.route {
            VoteRoute::All => PHASES.try_commit(state, slot),
            VoteRoute::Collector => linear::try_commit(state, slot),
        }
    }

    fn on_view_change<C: Command>(
        &mut self,
        state: &mut State<C>,
        message: ViewChange,
    ) -> Option<Step> {
        if !self.views.add(&PHASES, state, message) {
            return None;
        }
        match self.views.received().join(state.view()) {
            // Section 4.5.2: f + 1 replicas have left for higher views, so a correct one has.
            Some(to) => self.leave(state, to),
            None => self.try_new_view(state),
        }
    }

    fn try_new_view<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        self.views.try_new_view(&PHASES, state, |_| true)
    }
}

impl Voting for PbftVoting {
    type Votes = PhaseVotes;

    const NAME: &'static str = "Pbft";
    const VIEWS_TO_FOLLOW: u32 = 0;
    const SURVIVES_DISK_LOSS: bool = false;

    fn for_instance(&self, config: &OrderingConfig) -> Self {
        Self::new(config.committee, self.route)
    }

    fn route(&self) -> VoteRoute {
        self.route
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
        let phases = if self.is_linear() { &LINEAR_PHASES } else { &PHASES };
        phases.vote(state, slot).then(|| self.try_commit(state, slot))?
    }

    fn wants<C: Command>(&self, state: &State<C>, body: &Body<C>) -> bool {
        match body {
            Body::Prepare(vote) => three_phase::wants_prepare(state, vote),
            Body::Commit(vote) => PHASES.wants_commit(state, vote),
            Body::Prepares(it) => self.is_linear() && linear::wants_prepares(state, it),
            Body::Collected(it) => self.is_linear() && collector::wants(state, it),
            _ => self.views.wants(&PHASES, state, body),
        }
    }

    fn on_message<C: Command>(
        &mut self,
        state: &mut State<C>,
        via: ReplicaId,
        body: Body<C>,
    ) -> Option<Step> {
        match body {
            // Section 4.2.
            Body::Prepare(vote) => three_phase::count_prepare(state, vote)
                .then(|| self.try_commit(state, vote.header.slot))?,
            Body::Commit(vote) if self.is_linear() => {
                PHASES.on_commit(state, vote).inspect(|step| linear::announce(state, step))
            }
            Body::Commit(vote) => PHASES.on_commit(state, vote),
            Body::Prepares(it) if self.is_linear() => linear::on_prepares(state, it),
            Body::Collected(it) if self.is_linear() => {
                collector::on_collected(state, self, via, &it)
            }
            // Section 4.4.
            Body::ViewChange(message) => self.on_view_change(state, message),
            Body::NewView(message) => self.views.on_new_view(&PHASES, state, message),
            _ => None,
        }
    }

    fn on_event<C: Command>(&mut self, state: &mut State<C>, event: Event) -> Option<Step> {
        match event {
            Event::StatusTimer => self.try_new_view(state),
            Event::Resuming => {
                state.send(To::All, Body::ViewChange(self.views.own().cloned()?));
                None
            }
            _ => None,
        }
    }

    fn votes_to_resend<C: Command>(
        &self,
        state: &State<C>,
        slot: Slot,
        peer: ReplicaId,
        stage: Stage,
    ) -> Vec<Body<C>> {
        match self.route {
            VoteRoute::All => three_phase::own_votes(state, slot, stage),
            VoteRoute::Collector => linear::to_resend(state, slot, peer, stage),
        }
    }

    fn should_leave(&self, view: View, suspecting: Tally) -> bool {
        self.views.received().should_leave(view, suspecting)
    }

    fn leave<C: Command>(&mut self, state: &mut State<C>, to: View) -> Option<Step> {
        let message = self.views.leave(state, to)?;
        state.send(To::All, Body::ViewChange(message));
        self.try_new_view(state)
    }

    fn awaits_new_view(&self, _: &OrderingConfig, view: View) -> bool {
        self.views.received().quorum_reached(view)
    }

    fn needs_view_messages<C: Command>(state: &State<C>, status: &Status) -> bool {
        // View 0 starts without any message.
        state.view() > View(0) && state.peer_is_behind(status)
    }

    fn view_messages<C: Command>(&self, state: &State<C>, _: ReplicaId, _: View) -> Vec<Body<C>> {
        self.views.messages(state)
    }

    fn must_persist_decision<C: Command>(slot: &SlotState<C, PhaseVotes>) -> bool {
        !slot.is_durable()
    }

    fn records<C: Command>(&self) -> Vec<Record<C>> {
        self.views.records()
    }

    fn restore_view<C: Command>(
        &mut self,
        state: &mut State<C>,
        records: Vec<Record<C>>,
    ) -> Option<ViewStart> {
        self.views.restore(state, records)
    }

    fn restore_votes<C: Command>(&mut self, state: &mut State<C>, proposal: Vote) {
        three_phase::restore_votes(state, proposal);
    }

    fn queue_usage(&self, config: &OrderingConfig) -> Vec<QueueUsage> {
        self.views.queue_usage(config)
    }

    fn check_invariants<C: Command>(&self, state: &State<C>) {
        self.views.check_invariants(state);
    }

    fn check_slot<C: Command>(
        &self,
        state: &State<C>,
        number: Slot,
        slot: &SlotState<C, PhaseVotes>,
    ) {
        three_phase::check_own_votes(state, number, slot);
        let quorum = state.config.committee.quorum();
        let prepares = slot.prepared.as_ref().map(|it| it.prepares.len().saturating_add(1));
        assert!(prepares.is_none_or(|it| it >= quorum), "slot {number} is prepared by too few");
        let commits = slot.decided.as_ref().map(|(_, commits)| commits.len());
        assert!(commits.is_none_or(|it| it >= quorum), "slot {number} is decided by too few");
    }
}
