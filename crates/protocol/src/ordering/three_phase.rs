//! PBFT's three phases, and the rules of its view change (sections 4.2 and 4.4 of the paper).
//!
//! A [`Voting`] that uses them supplies the quorum tests and the recipients in a [`ThreePhase`].

use super::{
    Counted, OrderingConfig, OrderingState, SlotState, SlotVotes, Step, VIEW_CHANGE_WINDOWS,
    ViewStart, Voting,
    ballots::{Ballots, count_vote, distinct_signers},
    slot::{Judgement, Proposal},
};
use crate::{
    Stable, To,
    wire::{
        Ballot, Body, Command, Header, Message, NewView, Phase, PrePrepare, Prepared, Stage,
        UNSIGNED, ViewChange, Vote,
    },
};
use quorate_crypto::Claims as _;
use quorate_types::{
    Committee, Digest, ReplicaId, Slot, Tally, View,
    bug::{Bug, seeded},
};
use std::{collections::BTreeMap, sync::Arc};

/// Decides whether these signers are enough in this view.
type QuorumTest = fn(View, &Tally) -> bool;

/// The parameters of the three phases.
#[derive(Clone, Copy)]
pub(crate) struct ThreePhase {
    /// The signers that prepare a slot. The primary's proposal counts as its vote.
    pub(crate) prepare_quorum: QuorumTest,
    /// The signers that decide a slot.
    pub(crate) commit_quorum: QuorumTest,
    /// The signers whose view-change messages start a view.
    pub(crate) view_change_quorum: QuorumTest,
    /// The recipients of this replica's vote in a phase.
    pub(crate) recipients: fn(&OrderingConfig, View, Phase) -> To,
}

/// The votes on one slot in one view.
#[derive(Clone, Debug)]
pub struct PhaseVotes {
    /// The backups' `Prepare` messages, and the primary's `PrePrepare`.
    pub(crate) prepares: Ballots,
    pub(crate) commits: Ballots,
    /// A collector's valid certificate, while this replica cannot commit on it.
    pub(crate) collected: Option<Box<Prepared>>,
}

impl SlotVotes for PhaseVotes {
    fn new(committee: Committee) -> Self {
        Self {
            prepares: Ballots::new(committee),
            commits: Ballots::new(committee),
            collected: None,
        }
    }

    fn count_proposal(&mut self, _me: ReplicaId, proposal: &Vote) -> Counted {
        self.prepares.count(proposal)
    }

    fn is_new_proposal(&self, proposal: &Vote) -> bool {
        self.prepares.is_new(proposal)
    }

    fn has_commit_of(&self, replica: ReplicaId) -> bool {
        self.commits.digest_of(replica).is_some()
    }

    fn proves_proposal(&self) -> bool {
        self.prepares.find(Tally::has_correct_in_any_site).is_some()
            || self.commits.find(Tally::has_correct_in_any_site).is_some()
            || self.collected.is_some()
    }

    fn vote_count(&self) -> usize {
        self.prepares
            .vote_count()
            .saturating_add(self.commits.vote_count())
            .max(self.collected.is_some().into())
    }
}

impl ThreePhase {
    /// Persists the accepted proposal, and then sends it (the primary) or a `Prepare` (a backup).
    /// This is the first of a slot's two barriers. Returns whether the slot may now be prepared.
    pub(crate) fn vote<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &mut OrderingState<C, V>,
        number: Slot,
    ) -> bool {
        let noop = state.noop;
        let view = state.view;
        let now = state.now;
        let is_open = state.window.is_open(number);
        let slot = state.slot(number);
        let proposal =
            if is_open && !slot.is_decided_in(view) { slot.preprepare(&noop) } else { None };
        let Some(proposal) = proposal else { return false };
        slot.sent_at = now;
        let header = proposal.vote.header;
        state.persist_proposal(proposal.clone());
        if state.leads() {
            let to = (self.recipients)(&state.config, state.view, Phase::PrePrepare);
            state.send(to, Body::PrePrepare(proposal));
        } else if state.judges(state.config.me) {
            let vote = sign(state, Phase::Prepare, header);
            state.slot(number).votes.prepares.count(&vote);
            state.send(
                (self.recipients)(&state.config, state.view, Phase::Prepare),
                Body::Prepare(vote),
            );
            for vote in state.slot(number).votes.prepares.against(header) {
                show_proposal(state, vote);
            }
        }
        true
    }

    pub(crate) fn wants_commit<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &OrderingState<C, V>,
        vote: &Vote,
    ) -> bool {
        let Header { view, digest, .. } = vote.header;
        state.wants_vote(vote, |slot| {
            let commits = &slot.votes.commits;
            let has_quorum = commits.passes(&digest, |it| (self.commit_quorum)(view, it));
            commits.wants(vote, has_quorum || slot.is_decided_in(view))
        })
    }

    pub(crate) fn on_commit<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &mut OrderingState<C, V>,
        vote: Vote,
    ) -> Option<Step> {
        let is_new = count_vote(state, Phase::Commit, vote, |it| &mut it.commits);
        is_new.then(|| self.try_decide(state, vote.header.slot))?
    }

    /// Votes to commit the slot, if it has just become prepared.
    pub(crate) fn try_commit<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &mut OrderingState<C, V>,
        number: Slot,
    ) -> Option<Step> {
        let prepared = self.prepared(state, number)?;
        self.commit(state, prepared)
    }

    /// Returns the slot's certificate, if this replica may now vote to commit it.
    pub(crate) fn prepared<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &OrderingState<C, V>,
        number: Slot,
    ) -> Option<Prepared> {
        let vote = proposal_to_commit(state, number)?;
        let header = vote.header;
        let prepares = &state.slots.get(&number)?.votes.prepares;
        if !prepares.passes(&header.digest, |it| (self.prepare_quorum)(state.view, it)) {
            return None;
        }
        Some(Prepared {
            header,
            proposal: vote.ballot(),
            prepares: prepares.of(header.digest).filter(|it| it.signer != vote.signer).collect(),
        })
    }

    /// Persists the certificate and sends a `Commit`. This is the second barrier.
    pub(crate) fn commit<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &mut OrderingState<C, V>,
        prepared: Prepared,
    ) -> Option<Step> {
        let header @ Header { slot: number, .. } = prepared.header;
        state.slot(number).sent_at = state.now;
        match seeded(Bug::SiteCommitUnrecorded) && !state.judges(state.config.me) {
            true => state.slot(number).prepared = Some(prepared),
            false => state.persist_prepared(prepared),
        }
        let commit = sign(state, Phase::Commit, header);
        state.slot(number).votes.commits.count(&commit);
        state.send(
            (self.recipients)(&state.config, state.view, Phase::Commit),
            Body::Commit(commit),
        );
        self.try_decide(state, number)
    }

    /// Whether a certificate that others have made is valid, fits the view, and is new here.
    pub(crate) fn wants_prepared<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &OrderingState<C, V>,
        prepared: &Prepared,
    ) -> bool {
        let Header { view, slot, digest } = prepared.header;
        let known = state.slots.get(&slot).map(|it| &it.votes.prepares);
        state.is_current(view)
            && state.window.is_known(slot)
            && state.implied.get(&slot).is_none_or(|implied| *implied == digest)
            && known.is_none_or(|it| it.find(|it| (self.prepare_quorum)(view, it)).is_none())
            && self.proves_prepared(state.config.committee, prepared)
    }

    pub(crate) fn try_decide<C: Command, V: Voting<Votes = PhaseVotes>>(
        &self,
        state: &OrderingState<C, V>,
        slot: Slot,
    ) -> Option<Step> {
        let view = state.view;
        let commits = &state.slots.get(&slot)?.votes.commits;
        let digest = commits.find(|it| (self.commit_quorum)(view, it))?;
        Some(Step::Decided(Header { view, slot, digest }, commits.of(digest).collect()))
    }

    /// Whether these `Commit` votes decide a slot in this view.
    pub(crate) fn proves_decision(
        &self,
        committee: Committee,
        view: View,
        votes: &[Ballot],
    ) -> bool {
        distinct_signers(committee, votes).is_some_and(|it| (self.commit_quorum)(view, &it))
    }

    /// Whether a certificate has the primary's proposal and enough votes of distinct backups.
    pub(crate) fn proves_prepared(&self, committee: Committee, prepared: &Prepared) -> bool {
        let view = prepared.header.view;
        let votes = [&prepared.proposal].into_iter();
        let signers = distinct_signers(committee, votes.chain(&prepared.prepares));
        prepared.proposal.signer == committee.primary(view)
            && signers.is_some_and(|it| (self.prepare_quorum)(view, &it))
    }

    /// Whether a correct replica could send this view-change message. Its certificates must be of
    /// earlier views, one per slot, in slot order, and within [`VIEW_CHANGE_WINDOWS`].
    pub(crate) fn is_valid_view_change(
        &self,
        config: &OrderingConfig,
        message: &ViewChange,
    ) -> bool {
        let far =
            message.stable.0.saturating_add(config.window.saturating_mul(VIEW_CHANGE_WINDOWS));
        let certified = message.certificate.as_ref().map(|it| it.position(config.instance));
        let mut last = message.stable;
        certified.unwrap_or(Some(Slot(0))) == Some(message.stable)
            && config.committee.contains(message.signer)
            && message.prepared.iter().all(|prepared| {
                let Header { view, slot, .. } = prepared.header;
                let ascends = slot > last && slot.0 <= far;
                last = slot;
                ascends && view < message.view && self.proves_prepared(config.committee, prepared)
            })
    }

    /// Whether a new-view message comes from its view's primary, and holds enough valid view-change
    /// messages for that view.
    pub(crate) fn is_valid_new_view(&self, config: &OrderingConfig, message: &NewView) -> bool {
        let mut signers = Tally::new(config.committee);
        message.view > View(0)
            && message.signer == config.committee.primary(message.view)
            && message.view_changes.iter().all(|it| {
                it.view == message.view
                    && signers.add(it.signer)
                    && self.is_valid_view_change(config, it)
            })
            && (self.view_change_quorum)(message.view, &signers)
    }
}

/// Returns the slot's accepted proposal, if a commit vote for it lacks only a certificate.
pub(crate) fn proposal_to_commit<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    number: Slot,
) -> Option<Vote> {
    if !state.active || !state.window.is_open(number) {
        return None;
    }
    let slot = state.slots.get(&number)?;
    let proposal = slot.proposal.filter(|it| it.judgement == Judgement::Accepted)?;
    (!slot.is_decided_in(state.view) && !slot.is_prepared_in(state.view)).then_some(proposal.vote)
}

/// Signs a vote of this replica.
pub(crate) fn sign<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    phase: Phase,
    header: Header,
) -> Vote {
    let OrderingConfig { me, domain, instance, .. } = &state.config;
    Vote::sign(header, phase, *me, &state.key, domain, *instance)
}

/// Makes a wanted certificate the slot's proposal. Returns `None` if the slot has one already,
/// which a crash between its two records leaves behind.
pub(crate) fn store_prepared<C: Command, V: Voting<Votes = PhaseVotes>>(
    state: &mut OrderingState<C, V>,
    prepared: &Prepared,
    command: Option<Arc<C>>,
) -> Option<Step> {
    let header = prepared.header;
    let slot = state.slot(prepared.header.slot);
    for ballot in prepared.prepares.iter().chain([&prepared.proposal]) {
        slot.votes.prepares.count(&ballot.vote(header));
    }
    if slot.proposal.is_some() {
        return None;
    }
    command.into_iter().for_each(|it| slot.keep_payload(header.digest, it));
    slot.proposal =
        Some(Proposal { vote: prepared.proposal.vote(header), judgement: Judgement::Waiting });
    Some(Step::Proposed(header.slot))
}

/// Counts a backup's `Prepare`. Returns whether it is new.
pub(crate) fn count_prepare<C: Command, V: Voting<Votes = PhaseVotes>>(
    state: &mut OrderingState<C, V>,
    vote: Vote,
) -> bool {
    let is_backup = vote.signer != state.primary(vote.header.view);
    let is_new = is_backup && count_vote(state, Phase::Prepare, vote, |it| &mut it.prepares);
    if is_new {
        show_proposal(state, vote);
    }
    is_new
}

/// Panics if this replica has voted without the grounds for it.
pub(crate) fn check_own_votes<C: Command, V: Voting>(
    state: &OrderingState<C, V>,
    number: Slot,
    slot: &SlotState<C, PhaseVotes>,
) {
    let me = state.config.me;
    if let Some(digest) = slot.votes.prepares.digest_of(me)
        && !state.leads()
    {
        let is_accepted = slot.accepted_digest() == Some(digest);
        assert!(is_accepted, "own Prepare in slot {number} without an accepted proposal");
    }
    if let Some(digest) = slot.votes.commits.digest_of(me) {
        let is_prepared =
            slot.is_prepared_in(state.view()) && slot.prepared_digest() == Some(digest);
        assert!(is_prepared, "own Commit in slot {number} without a prepared certificate");
    }
}

/// Returns a vote that conflicts with one of this replica, for a simulated Byzantine replica.
pub(crate) fn contradiction<C: Command>(
    config: &super::OrderingConfig,
    key: &quorate_crypto::VoteSigner,
    message: &Message<C>,
) -> Option<Message<C>> {
    let noop = crate::wire::digest_of::<C>(None);
    let instance = config.instance;
    let other = |phase, vote: &Vote| {
        let digest = if vote.header.digest == noop { Digest([0xee; 32]) } else { noop };
        Vote::sign(
            Header { digest, ..vote.header },
            phase,
            config.me,
            key,
            &config.domain,
            instance,
        )
    };
    let body = match &message.body {
        _ if message.signer() != Some(config.me) => return None,
        Body::PrePrepare(it) if it.command.is_some() => {
            let vote = other(Phase::PrePrepare, &it.vote);
            Body::PrePrepare(PrePrepare { vote, command: None })
        }
        Body::Prepare(vote) => Body::Prepare(other(Phase::Prepare, vote)),
        Body::Commit(vote) => Body::Commit(other(Phase::Commit, vote)),
        _ => return None,
    };
    Some(Message { instance, body })
}

pub(crate) fn wants_prepare<C: Command, V: Voting<Votes = PhaseVotes>>(
    state: &OrderingState<C, V>,
    vote: &Vote,
) -> bool {
    let view = vote.header.view;
    (vote.signer != state.primary(view) || seeded(Bug::ProposalFromAnybody))
        && state.wants_vote(vote, |slot| {
            slot.votes.prepares.wants(vote, slot.is_prepared_in(view) || slot.decided.is_some())
        })
}

/// Sends this replica's proposal to a backup that prepared another one. That backup then holds two
/// proposals, which convict the primary.
fn show_proposal<C: Command, V: Voting>(state: &mut OrderingState<C, V>, vote: Vote) {
    let noop = state.noop;
    let Some(own) = state.slot(vote.header.slot).preprepare(&noop) else { return };
    if own.vote.header.digest != vote.header.digest && state.may_answer(vote.signer) {
        state.send(To::One(vote.signer), Body::PrePrepare(own));
    }
}

/// This replica's votes that a peer at `stage` still needs.
pub(crate) fn own_votes<C: Command, V: Voting<Votes = PhaseVotes>>(
    state: &OrderingState<C, V>,
    number: Slot,
    stage: Stage,
) -> Vec<Body<C>> {
    let Some(slot) = state.slots.get(&number) else { return Vec::new() };
    let own = |ballots: &Ballots| ballots.vote_of(state.config.me, state.view, number);
    let prepare =
        if stage < Stage::Prepared && !state.leads() { own(&slot.votes.prepares) } else { None };
    let commit = own(&slot.votes.commits);
    prepare.map(Body::Prepare).into_iter().chain(commit.map(Body::Commit)).collect()
}

/// Restores the votes that this replica cast for a recorded proposal of the current view.
/// Signatures are deterministic, so the votes have the same bytes as before.
pub(crate) fn restore_votes<C: Command, V: Voting<Votes = PhaseVotes>>(
    state: &mut OrderingState<C, V>,
    proposal: Vote,
) {
    let header = proposal.header;
    if !state.is_current(header.view) || seeded(Bug::VotesForgottenAtRestart) {
        return;
    }
    state.restore_proposal(proposal);
    let me = state.config.me;
    let prepares = !state.leads() && state.judges(me);
    let [prepare, commit] = [Phase::Prepare, Phase::Commit].map(|it| sign(state, it, header));
    let slot = state.slot(header.slot);
    if prepares {
        slot.votes.prepares.count(&prepare);
    }
    if let Some(prepared) = slot.prepared.as_ref().filter(|it| it.header.view == header.view) {
        for ballot in prepared.prepares.iter().filter(|ballot| ballot.signer != me) {
            slot.votes.prepares.count(&ballot.vote(header));
        }
        slot.votes.commits.count(&commit);
    }
}

/// This replica's signed view-change message for the view that it waits for.
pub(crate) fn view_change<C: Command, V: Voting>(state: &OrderingState<C, V>) -> ViewChange {
    let Stable { slot: stable, certificate } = state.window.stable().clone();
    let above = state.slots.range(stable.next()..);
    let mut message = ViewChange {
        view: state.view,
        stable,
        certificate,
        prepared: above.filter_map(|(_, slot)| slot.prepared.clone()).collect(),
        signer: state.config.me,
        signature: UNSIGNED,
    };
    let OrderingConfig { domain, instance, .. } = &state.config;
    message.signature = state.key.sign(&message.statement(domain, *instance));
    message
}

/// Computes how a view starts. Every replica gets the same result from the same messages.
///
/// The view begins above the highest stable slot. Each slot through the last prepared one gets the
/// digest that was prepared in the highest view, or the no-op if no message has a certificate.
pub(crate) fn choose(view_changes: &[ViewChange], noop: Digest) -> ViewStart {
    let highest = view_changes.iter().max_by_key(|it| it.stable);
    let stable = highest.map_or_else(Stable::genesis, |it| Stable {
        slot: it.stable,
        certificate: it.certificate.clone(),
    });
    let mut best: BTreeMap<Slot, (View, Digest)> = BTreeMap::new();
    for prepared in view_changes.iter().flat_map(|it| &it.prepared) {
        let candidate = (prepared.header.view, prepared.header.digest);
        let known = best.entry(prepared.header.slot).or_insert(candidate);
        *known = candidate.max(*known);
    }
    if seeded(Bug::NewViewForgetsPrepared) {
        best.values_mut().for_each(|(_, digest)| *digest = noop);
    }
    let last = best.last_key_value().map_or(stable.slot, |(slot, _)| *slot);
    let digest = |slot| best.get(&slot).map_or(noop, |(_, digest)| *digest);
    let above = (stable.slot.next().0..=last.0).map(Slot);
    ViewStart { implied: above.map(|slot| (slot, digest(slot))).collect(), stable }
}
