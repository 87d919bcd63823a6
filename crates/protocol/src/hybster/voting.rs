//! Hybster's single phase: the proposal is the primary's vote, and a quorum of votes decides.

use super::{
    State,
    counter::{TrustedCounter, entry_for},
    view_change::{self, Views},
};
use crate::{
    Accusation, To,
    ordering::{
        Counted, Event, OrderingConfig, SlotState, SlotVotes, Step, ViewStart, VoteRoute, Voting,
        ballots::{Ballots, count_vote, distinct_signers},
        collector,
    },
    wire::{Ballot, Body, Command, Header, Phase, Record, Stage, Status, UNSIGNED, Vote},
};
use quorate_crypto::counter::{
    CertifyRequest, CounterCertificate, CounterError, CounterOperation, CounterValue,
};
use quorate_types::{Committee, Digest, QueueUsage, ReplicaId, Signature, Slot, Tally, View};

/// Hybster's voting, in which a trusted counter certifies each vote.
#[derive(Clone, Debug)]
pub struct CounterVoting {
    route: VoteRoute,
    pub(super) views: Views,
}

/// The votes on one slot in one view.
#[derive(Clone, Debug)]
pub struct CounterVotes {
    /// The primary's first proposal, to detect a second one.
    proposals: Ballots,
    /// The certified votes, including the primary's proposal.
    commits: Ballots,
}

impl SlotVotes for CounterVotes {
    fn new(committee: Committee) -> Self {
        Self { proposals: Ballots::new(committee), commits: Ballots::new(committee) }
    }

    fn count_proposal(&mut self, me: ReplicaId, proposal: &Vote) -> Counted {
        // This replica's own proposal counts as a vote only when its counter has certified it.
        if proposal.signer != me {
            self.commits.count(proposal);
        }
        self.proposals.count(proposal)
    }

    fn is_new_proposal(&self, proposal: &Vote) -> bool {
        self.proposals.is_new(proposal)
    }

    fn has_commit_of(&self, replica: ReplicaId) -> bool {
        self.commits.digest_of(replica).is_some()
    }

    fn proves_proposal(&self) -> bool {
        self.commits.find(Tally::has_one_correct).is_some()
    }

    fn vote_count(&self) -> usize {
        self.proposals.vote_count().saturating_add(self.commits.vote_count())
    }
}

impl CounterVoting {
    pub(super) fn new(committee: Committee, counter: TrustedCounter, route: VoteRoute) -> Self {
        Self { route, views: Views::new(committee, counter) }
    }

    fn on_attested<C: Command>(
        &mut self,
        state: &mut State<C>,
        request: &CertifyRequest,
        answer: Result<CounterCertificate, CounterError>,
    ) -> Option<Step> {
        let is_move = request.operation == CounterOperation::Continuing;
        let view = request.new.view;
        match answer {
            // Such a move only leads up to the next vote. After a restart it may be refused.
            _ if is_move && Some(view) <= self.views.base_view() => None,
            Ok(certified) if is_move => self.views.on_moved(state, view, certified),
            Ok(certified) => self.send_vote(state, request.new, certified.signature),
            // The counter has certified something that the records lack, so the disk was lost. This
            // replica cannot tell what that was. It votes again in a view that others establish.
            Err(CounterError::Refused { at }) => {
                self.views.leave(state, at.view.max(view).next());
                None
            }
            Err(CounterError::Gone(_)) => None,
        }
    }

    /// Sends the vote that the counter has certified at this value.
    fn send_vote<C: Command>(
        &self,
        state: &mut State<C>,
        at: CounterValue,
        signature: Signature,
    ) -> Option<Step> {
        let me = state.config.me;
        let leads = state.leads();
        let is_current = state.is_current(at.view);
        let slot = state.slots.get_mut(&at.slot)?;
        let prepared = slot.prepared.as_mut().filter(|it| it.header.view == at.view)?;
        if prepared.proposal.signer == me {
            prepared.proposal.signature = signature;
        }
        if !is_current {
            return None;
        }
        let vote = Vote { header: prepared.header, signer: me, signature };
        if let Some(proposal) = slot.proposal.as_mut()
            && leads
        {
            proposal.vote.signature = signature;
        }
        slot.sent_at = state.now;
        slot.votes.commits.count(&vote);
        let proposal = if leads { slot.preprepare(&state.noop) } else { None };
        let (to, body) = match (proposal, self.route) {
            (Some(proposal), _) => (To::All, Body::PrePrepare(proposal)),
            (None, VoteRoute::Collector) => (To::One(state.primary(at.view)), Body::Commit(vote)),
            (None, VoteRoute::All) => (To::All, Body::Commit(vote)),
        };
        state.send(to, body);
        self.try_decide(state, at.slot)
    }

    fn try_decide<C: Command>(&self, state: &mut State<C>, number: Slot) -> Option<Step> {
        let view = state.view();
        let slot = state.slot(number);
        let digest = slot.votes.commits.find(Tally::is_quorum)?;
        let header = Header { view, slot: number, digest };
        let votes: Vec<Ballot> = slot.votes.commits.of(digest).collect();
        if self.route == VoteRoute::Collector
            && slot.decided.is_none()
            && let Some(certificate) = collector::certificate(state, header, &votes)
        {
            state.send(To::All, Body::Collected(certificate));
        }
        Some(Step::Decided(header, votes))
    }
}

impl Voting for CounterVoting {
    type Votes = CounterVotes;

    const NAME: &'static str = "Hybster";
    // Each restart of a counter takes its replica one view further.
    const VIEWS_TO_FOLLOW: u32 = 4;
    const SURVIVES_DISK_LOSS: bool = true;

    fn for_instance(&self, config: &OrderingConfig) -> Self {
        Self::new(config.committee, self.views.trusted, self.route)
    }

    fn route(&self) -> VoteRoute {
        self.route
    }

    fn proves_decision(config: &OrderingConfig, _: Header, votes: &[Ballot]) -> bool {
        distinct_signers(config.committee, votes).is_some_and(|signers| signers.is_quorum())
    }

    fn can_verify(config: &OrderingConfig, vote: &Vote) -> bool {
        let counters = config.domain.counters();
        counters.is_none_or(|it| it.key(config.instance, vote.header.view, vote.signer).is_some())
    }

    /// Two certificates for one value mean that the counter was copied. A third party does not know
    /// the counter's key, so there is no evidence.
    fn accusation(_: &OrderingConfig, _: Phase, _: Vote, second: Vote) -> Accusation {
        Accusation { replica: second.signer, charge: "copied-counter", evidence: Vec::new() }
    }

    /// The counter certifies the proposal later, when it is persisted.
    fn sign_proposal<C: Command>(state: &State<C>, header: Header) -> Vote {
        Vote { header, signer: state.config.me, signature: UNSIGNED }
    }

    fn vote<C: Command>(&mut self, state: &mut State<C>, _: Slot) -> Option<Step> {
        self.views.vote_in_order(state);
        None
    }

    fn wants<C: Command>(&self, state: &State<C>, body: &Body<C>) -> bool {
        match body {
            Body::Commit(vote) => {
                Self::can_verify(&state.config, vote)
                    && state.wants_vote(vote, |slot| {
                        let commits = &slot.votes.commits;
                        let has_quorum = commits.passes(&vote.header.digest, Tally::is_quorum);
                        commits.wants(vote, has_quorum || slot.is_decided_in(vote.header.view))
                    })
            }
            Body::Collected(collected) => collector::wants(state, collected),
            Body::HybsterViewChange(message) => self.views.wants_view_change(state, message),
            Body::HybsterNewView(message) => self.views.wants_new_view(state, message.view),
            Body::Ack(ack) => self.views.wants_ack(state, ack),
            Body::Established(it) => self.views.wants_established(state, it.summary.view),
            _ => false,
        }
    }

    fn on_message<C: Command>(
        &mut self,
        state: &mut State<C>,
        via: ReplicaId,
        body: Body<C>,
    ) -> Option<Step> {
        match body {
            Body::Commit(vote) => count_vote(state, Phase::Commit, vote, |it| &mut it.commits)
                .then(|| self.try_decide(state, vote.header.slot))?,
            Body::Collected(collected) => collector::on_collected(state, self, via, &collected),
            Body::HybsterViewChange(message) => self.views.on_view_change(state, message),
            Body::HybsterNewView(message) => self.views.on_new_view(state, message),
            Body::Ack(ack) => self.views.on_ack(state, ack),
            Body::Established(it) => self.views.on_established(state, it),
            _ => None,
        }
    }

    fn on_event<C: Command>(&mut self, state: &mut State<C>, event: Event) -> Option<Step> {
        let views = &mut self.views;
        match event {
            Event::Resuming | Event::Timer(_) | Event::Suspected | Event::Missed(_) => {}
            Event::Resumed => views.resume(state),
            Event::WindowMoved => views.vote_in_order(state),
            Event::Entered => views.leave_if_unlisted(state),
            Event::StableRaised => views.leave_if_now_complete(state),
            // The proposal is the primary's vote, and may complete a quorum.
            Event::Proposal(slot) => return self.try_decide(state, slot),
            Event::Attested(request, answer) => return self.on_attested(state, &request, answer),
            Event::Vetted(header, verdict) => return views.on_vetted(state, header, verdict),
            Event::Payload => {
                return views.try_new_view(state).or_else(|| views.acknowledge(state));
            }
            Event::StatusTimer => {
                views.leave_if_now_complete(state);
                views.vetting.retry_refused();
                return views.try_new_view(state).or_else(|| {
                    views.forward_view_changes(state);
                    views.acknowledge(state)
                });
            }
        }
        None
    }

    fn votes_to_resend<C: Command>(
        &self,
        state: &State<C>,
        number: Slot,
        peer: ReplicaId,
        _: Stage,
    ) -> Vec<Body<C>> {
        let slot = state.slots.get(&number).filter(|slot| {
            self.route == VoteRoute::All
                || state.now.since(slot.sent_at) >= collector::resend_delay(state, peer)
        });
        let own =
            slot.and_then(|it| it.votes.commits.vote_of(state.config.me, state.view(), number));
        Vec::from_iter(own.map(Body::Commit))
    }

    fn wants_payload(&self, slot: Slot, digest: Digest) -> bool {
        self.views.vetting.wants(slot, digest)
    }

    fn first_view(config: &OrderingConfig) -> View {
        match config.domain.counters().and_then(|it| it.first()) {
            Some(_) => View(0),
            None => view_change::first_view(config.committee),
        }
    }

    fn has_entered_view(&self) -> bool {
        self.views.base_view().is_some()
    }

    fn should_leave(&self, view: View, suspecting: Tally) -> bool {
        self.views.view_changes.should_leave(view, suspecting)
    }

    fn leave<C: Command>(&mut self, state: &mut State<C>, to: View) -> Option<Step> {
        self.views.leave(state, to);
        None
    }

    fn on_view_timeout<C: Command>(&mut self, state: &mut State<C>) -> Option<Step> {
        self.views.leave_after_timeout(state);
        None
    }

    fn awaits_new_view(&self, config: &OrderingConfig, view: View) -> bool {
        self.views.awaits_new_view(config.committee, view)
    }

    /// A peer that waits alone in a higher view needs this view's keys, to verify its decisions and
    /// to complete its own view-change message.
    fn needs_view_messages<C: Command>(state: &State<C>, status: &Status) -> bool {
        state.peer_is_behind(status) || state.peer_is_alone(status)
    }

    fn view_messages<C: Command>(
        &self,
        state: &State<C>,
        peer: ReplicaId,
        view: View,
    ) -> Vec<Body<C>> {
        self.views.messages_for(state, peer, view)
    }

    /// An accepted proposal waits for the slots below it, and is no vote until then.
    fn has_voted<C: Command>(slot: &SlotState<C, CounterVotes>, view: View) -> bool {
        slot.is_prepared_in(view)
    }

    /// A quorum may hold only one correct replica, and after a power loss its counter cannot repeat
    /// the vote. So whatever this replica cosigns must rest on a decision on its own disk.
    fn must_persist_decision<C: Command>(_: &SlotState<C, CounterVotes>) -> bool {
        true
    }

    fn has_records_of<C: Command>(&self, state: &State<C>, view: View) -> bool {
        self.views.has_records_of(state, view)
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
        let Header { view, slot, .. } = proposal.header;
        if self.views.base_view() == Some(view) {
            // This replica has voted for every lower slot, or has skipped it.
            self.views.counter.skip_through(slot);
        }
        let prepared = &mut state.slot(slot).prepared;
        if prepared.as_ref().is_none_or(|known| known.header.view <= view) {
            *prepared = Some(entry_for(&proposal));
        }
        if state.is_current(view) {
            state.restore_proposal(proposal);
        }
    }

    fn queue_usage(&self, config: &OrderingConfig) -> Vec<QueueUsage> {
        self.views.queue_usage(config.committee)
    }

    fn check_invariants<C: Command>(&self, state: &State<C>) {
        self.views.check_invariants(state);
    }

    fn check_slot<C: Command>(
        &self,
        state: &State<C>,
        number: Slot,
        slot: &SlotState<C, CounterVotes>,
    ) {
        let has_voted = slot.is_prepared_in(state.view());
        if let Some(digest) = slot.votes.commits.digest_of(state.config.me) {
            let is_recorded = has_voted && slot.prepared_digest() == Some(digest);
            assert!(is_recorded, "own vote in slot {number} without a persisted proposal");
        }
        let is_in_order = !has_voted || !state.is_active() || number <= self.views.counter.voted();
        assert!(is_in_order, "own vote in slot {number} was not requested from the counter");
        let votes = slot.decided.as_ref().map(|it| it.1.len());
        let quorum = state.config.committee.quorum();
        assert!(votes.is_none_or(|it| it >= quorum), "slot {number} is decided by too few");
    }
}
