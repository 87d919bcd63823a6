//! Connects Steward's phases, views and turns to the engine.

use super::{
    State,
    announcer::Announcer,
    batches::MissingCommands,
    is_remote, leading_site,
    phases::{self, PHASES},
    turn_timeout,
    turns::Turns,
    views::ViewVotes,
};
use crate::{
    Accusation, Effect, To,
    ordering::{
        Event, OrderingConfig, SignedViews, SlotState, Step, ViewStart, Voting, evidence, status,
        three_phase::{self, PhaseVotes},
        transfer_time,
    },
    wire::{
        Ballot, Body, ChangeVotes, Command, Header, NewView, Phase, Record, SiteMessage, Stage,
        Status, Vote,
    },
};
use quorate_types::{Digest, QueueUsage, ReplicaId, SiteId, Slot, Tally, View};
use std::time::Duration;

/// A missing command is asked of another site in one of this many rounds.
const REMOTE_FETCH_ROUNDS: u32 = 8;

/// Steward's voting. The votes on slots are in the slots.
#[derive(Clone, Debug)]
pub struct StewardVoting {
    views: SignedViews,
    view_votes: ViewVotes,
    missing: MissingCommands,
    turns: Turns,
    announcer: Announcer,
}

impl StewardVoting {
    pub(super) fn new(config: &OrderingConfig) -> Self {
        Self {
            views: SignedViews::new(config.committee),
            view_votes: ViewVotes::new(config.committee),
            missing: MissingCommands::default(),
            turns: Turns::new(config),
            announcer: Announcer::default(),
        }
    }

    fn own_votes<C: Command>(&self, state: &State<C>) -> ChangeVotes {
        let view_vote = self.view_votes.own_vote(state);
        let turn_votes = self.turns.own_votes();
        ChangeVotes { view: state.view(), view_vote, turn_votes }
    }

    /// Follows the votes to other turns and views, and tells the peers what they need to know.
    fn follow_votes<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        if self.turns.update(state.now) {
            state.out.push(Effect::Representatives(self.turns.representatives().collect()));
            self.send_status(state);
        }
        self.view_votes.note_progress(state);
        let me = state.config.me;
        let votes = self.own_votes(state);
        self.view_votes.record(me, votes.view, votes.view_vote);
        if let Some(to) = self.view_votes.target(state.view()) {
            return self.leave(state, to);
        }
        if !state.is_active() || votes.view_vote > votes.view {
            self.announcer.hurry();
        }
        if self.announcer.is_due(state.now, &votes, turn_timeout(&state.config)) {
            state.send(To::All, Body::Steward(SiteMessage::ChangeVotes(votes)));
            if let Some(own) = self.views.own()
                && !state.is_next_primary()
            {
                state.send(To::One(state.primary(own.view)), Body::ViewChange(own.clone()));
            }
        }
        None
    }

    fn on_change_votes<C: Command>(
        &mut self,
        state: &mut State<C>,
        from: ReplicaId,
        votes: &ChangeVotes,
    ) -> Option<Step> {
        self.view_votes.record(from, votes.view, votes.view_vote);
        if self.turns.record(from, &votes.turn_votes) || votes.view < state.view() {
            self.announcer.note_lagging(from);
        }
        self.follow_votes(state)
    }

    fn send_status<C: Command>(&self, state: &mut State<C>) {
        if let Some(to) = self.turns.counterparts() {
            state.send(to, Body::Status(status::current(state, false)));
        }
    }

    fn miss<C: Command>(
        &mut self,
        state: &State<C>,
        site: SiteId,
        waited: Duration,
        timeouts: u32,
    ) {
        if self.turns.miss(state.now, site, waited, timeouts) {
            self.announcer.hurry();
        }
    }

    /// Votes against the representatives that owe an accept for the next slot, or a new view.
    fn check_links<C: Command>(&mut self, state: &State<C>) {
        let Some(waited) = state.progress.waited(state.now) else { return };
        let committee = state.config.committee;
        let next = state.window().committed().next();
        if !state.is_active() {
            return self.miss(state, leading_site(committee, state.view()), waited, 1);
        }
        let Some(slot) = state.slots.get(&next).filter(|it| it.is_prepared_in(state.view())) else {
            return;
        };
        let waited = waited.min(state.now.since(slot.sent_at));
        let waited = waited.saturating_sub(transfer_time(state.open_sizes()));
        for site in committee.sites().filter(|it| phases::accepted_by(state, next, *it).is_none()) {
            self.miss(state, site, waited, 1);
        }
    }

    fn on_status_timer<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        self.send_status(state);
        self.check_links(state);
        for (peer, view) in self.view_votes.views() {
            if is_remote(&state.config, peer) {
                state.note_view(peer, view);
            }
        }
        if let Some(to) = self.announcer.take_lagging() {
            state.send(to, Body::Steward(SiteMessage::ChangeVotes(self.own_votes(state))));
        }
        self.follow_votes(state).or_else(|| self.try_new_view(state))
    }

    fn try_new_view<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        self.missing.fetch(state, self.views.received().exactly(state.view()));
        let step = self.views.try_new_view(&PHASES, state, |it| self.missing.is_complete(it))?;
        self.views.new_view().into_iter().for_each(|it| self.send_new_view(state, it));
        Some(step)
    }

    /// Sends the leading site's new-view message to the sites that this replica talks to.
    fn send_new_view<C: Command>(&self, state: &mut State<C>, message: &NewView) {
        if let Some(to) = self.turns.counterparts()
            && !is_remote(&state.config, message.signer)
        {
            state.send(to, Body::NewView(message.clone()));
        }
    }
}

impl Voting for StewardVoting {
    type Votes = PhaseVotes;

    const NAME: &'static str = "Steward";
    /// A replica that left alone may wait for the first view of the next site.
    const VIEWS_TO_FOLLOW: u32 = 6;
    const SKIPS_SILENT_PRIMARY: bool = false;
    const SURVIVES_DISK_LOSS: bool = false;

    fn for_instance(&self, config: &OrderingConfig) -> Self {
        Self::new(config)
    }

    fn broadcast(config: &OrderingConfig) -> To {
        To::site_of(config.me, config.committee)
    }

    fn payload_sources(config: &OrderingConfig, round: u32) -> To {
        let is_far = round.wrapping_add(1).is_multiple_of(REMOTE_FETCH_ROUNDS);
        let peers = config.committee.replicas().filter(|it| *it != config.me);
        let peers: Vec<_> = peers.filter(|it| is_remote(config, *it) == is_far).collect();
        let size = config.committee.site().one_correct();
        let turn = if is_far { round / REMOTE_FETCH_ROUNDS } else { round };
        let first =
            usize::try_from(turn).unwrap_or(0).saturating_mul(size).checked_rem(peers.len());
        To::Group(peers.into_iter().cycle().skip(first.unwrap_or(0)).take(size).collect())
    }

    fn loss_after(config: &OrderingConfig, peer: ReplicaId) -> Duration {
        match is_remote(config, peer) {
            true => turn_timeout(config).checked_div(2).unwrap_or_default(),
            false => config.loss_after(),
        }
    }

    fn judges(config: &OrderingConfig, view: View, replica: ReplicaId) -> bool {
        config.committee.site_of(replica) == leading_site(config.committee, view)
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
        PHASES.vote(state, slot).then(|| phases::try_commit(state, &self.turns, slot))?
    }

    fn wants<C: Command>(&self, state: &State<C>, body: &Body<C>) -> bool {
        let config = &state.config;
        match body {
            Body::Prepare(vote) => {
                [config.me, vote.signer]
                    .iter()
                    .all(|it| Self::judges(config, vote.header.view, *it))
                    && three_phase::wants_prepare(state, vote)
            }
            Body::Commit(vote) => phases::wants_commit(state, vote),
            Body::Steward(SiteMessage::Proposal(it)) => phases::wants_proposal(state, it),
            Body::Steward(SiteMessage::Accept(it)) => phases::wanted_site(state, it).is_some(),
            Body::Steward(SiteMessage::ChangeVotes(it)) => {
                it.turn_votes.len() == config.committee.sites().len()
            }
            Body::ViewChange(it) if state.primary(it.view) != config.me => false,
            _ => self.views.wants(&PHASES, state, body),
        }
    }

    fn on_message<C: Command>(
        &mut self,
        state: &mut State<C>,
        via: ReplicaId,
        body: Body<C>,
    ) -> Option<Step> {
        if !self.wants(state, &body) {
            return None;
        }
        match body {
            Body::Prepare(vote) => three_phase::count_prepare(state, vote)
                .then(|| phases::try_commit(state, &self.turns, vote.header.slot))?,
            Body::Commit(vote) => phases::on_commit(state, &self.turns, vote),
            Body::Steward(SiteMessage::Proposal(it)) => {
                phases::on_proposal(state, &self.turns, via, it)
            }
            Body::Steward(SiteMessage::Accept(it)) => {
                self.turns.on_success(phases::wanted_site(state, &it)?);
                phases::on_accept(state, via, &it)
            }
            Body::Steward(SiteMessage::ChangeVotes(it)) => self.on_change_votes(state, via, &it),
            Body::ViewChange(it) => {
                self.views.add(&PHASES, state, it).then(|| self.try_new_view(state))?
            }
            Body::NewView(it) => {
                phases::pass_on(state, via, || Body::NewView(it.clone()));
                self.send_new_view(state, &it);
                self.views.on_new_view(&PHASES, state, it)
            }
            _ => None,
        }
    }

    fn on_event<C: Command>(&mut self, state: &mut State<C>, event: Event) -> Option<Step> {
        match event {
            Event::StatusTimer => return self.on_status_timer(state),
            Event::Payload => return self.try_new_view(state),
            Event::Suspected => self.view_votes.suspect(state),
            // The replica has waited for two timeouts, but perhaps not in this turn.
            Event::Missed(site) => self.miss(state, site, Duration::MAX, 2),
            Event::Resuming => {
                state.out.push(Effect::Representatives(self.turns.representatives().collect()))
            }
            Event::Entered => {}
            _ => return None,
        }
        self.follow_votes(state)
    }

    fn votes_to_resend<C: Command>(
        &self,
        state: &State<C>,
        slot: Slot,
        peer: ReplicaId,
        stage: Stage,
    ) -> Vec<Body<C>> {
        phases::to_resend(state, slot, peer, stage)
    }

    fn wants_payload(&self, slot: Slot, digest: Digest) -> bool {
        self.missing.contains(slot, digest)
    }

    /// Replicas leave by their view votes, because a `Status` does not reach all of them.
    fn should_leave(&self, _: View, _: Tally) -> bool {
        false
    }

    fn leave<C: Command>(&mut self, state: &mut State<C>, to: View) -> Option<Step> {
        self.views.leave(state, to)?;
        self.follow_votes(state).or_else(|| self.try_new_view(state))
    }

    fn on_view_timeout<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        self.on_event(state, Event::Suspected)
    }

    fn awaits_new_view(&self, _: &OrderingConfig, view: View) -> bool {
        self.view_votes.is_reached(view)
    }

    fn needs_view_messages<C: Command>(state: &State<C>, status: &Status) -> bool {
        state.is_active() && state.view() > View(0) && state.peer_is_behind(status)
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

    /// The votes have one entry per replica, and the missing commands follow from these messages.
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
        let OrderingConfig { me, committee, .. } = state.config;
        let has_prepared = slot.votes.prepares.digest_of(me).is_some();
        assert!(!has_prepared || state.judges(me), "own Prepare outside the leading site");
        let prepares = slot.prepared.as_ref().map(|it| it.prepares.len().saturating_add(1));
        assert!(
            prepares.is_none_or(|it| it >= committee.site().quorum()),
            "slot {number} is prepared by too few"
        );
        let commits = slot.decided.as_ref().map(|(_, commits)| commits.len());
        assert!(
            commits.is_none_or(|it| it >= committee.quorum_min()),
            "slot {number} is decided by too few"
        );
    }
}
