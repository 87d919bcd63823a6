//! Decides a slot: PBFT's phases inside sites, and their certificates between sites.

use super::{State, is_remote, leading_site, turns::Turns};
use crate::{
    To,
    ordering::{
        Step,
        ballots::distinct_signers,
        three_phase::{self, ThreePhase},
    },
    wire::{
        Body, Command, Header, Phase, Prepared, SiteAccept, SiteMessage, SiteProposal, Stage, Vote,
    },
};
use quorate_types::{
    Digest, ReplicaId, SiteId, Slot, Tally,
    bug::{Bug, seeded},
};

/// The leading site prepares, a global quorum decides, and single votes stay in their site.
pub(super) const PHASES: ThreePhase = ThreePhase {
    prepare_quorum: |view, signers| {
        let site = leading_site(signers.committee(), view);
        signers.has_site_quorum(site)
            || seeded(Bug::SiteProposalTooFew) && signers.has_correct_in(site)
    },
    commit_quorum: |_, signers| {
        let committee = signers.committee();
        let needed = if seeded(Bug::OneSiteDecides) { 1 } else { committee.site_majority() };
        committee.sites().filter(|site| accepts(signers, *site)).count() >= needed
    },
    view_change_quorum: |view, signers| {
        let site = leading_site(signers.committee(), view);
        signers.is_quorum() || seeded(Bug::OneSiteStartsView) && signers.has_site_quorum(site)
    },
    recipients: |config, _, _| To::site_of(config.me, config.committee),
};

fn accepts(signers: &Tally, site: SiteId) -> bool {
    signers.has_site_quorum(site) || seeded(Bug::SiteAcceptTooFew) && signers.has_correct_in(site)
}

fn own_site<C: Command>(state: &State<C>) -> SiteId {
    state.config.committee.site_of(state.config.me)
}

/// Returns the digest that a site has accepted for a slot of the current view.
pub(super) fn accepted_by<C: Command>(
    state: &State<C>,
    slot: Slot,
    site: SiteId,
) -> Option<Digest> {
    state.slots.get(&slot)?.votes.commits.find(|signers| accepts(signers, site))
}

fn accept_of<C: Command>(state: &State<C>, slot: Slot, site: SiteId) -> Option<Body<C>> {
    let digest = accepted_by(state, slot, site)?;
    let committee = state.config.committee;
    let commits = state.slots.get(&slot)?.votes.commits.of(digest);
    let commits = commits.filter(|it| committee.site_of(it.signer) == site);
    let commits = commits.take(committee.site().quorum()).collect();
    let header = Header { view: state.view(), slot, digest };
    Some(Body::Steward(SiteMessage::Accept(SiteAccept { header, commits })))
}

fn proposal_of<C: Command>(state: &State<C>, prepared: &Prepared) -> Option<Body<C>> {
    let Header { slot, digest, .. } = prepared.header;
    let command = state.slots.get(&slot)?.command(&digest, &state.noop)?;
    Some(Body::Steward(SiteMessage::Proposal(SiteProposal { prepared: prepared.clone(), command })))
}

/// Sends a message that came from another site to this replica's site.
pub(super) fn pass_on<C: Command>(
    state: &mut State<C>,
    via: ReplicaId,
    body: impl FnOnce() -> Body<C>,
) {
    if is_remote(&state.config, via) {
        state.send(To::site_of(state.config.me, state.config.committee), body());
    }
}

/// Counts votes to commit, and sends this site's accept if they complete it.
fn counting_commits<C: Command>(
    state: &mut State<C>,
    turns: &Turns,
    slot: Slot,
    count: impl FnOnce(&mut State<C>) -> Option<Step>,
) -> Option<Step> {
    let to = if accepted_by(state, slot, own_site(state)).is_none() {
        turns.counterparts()
    } else {
        None
    };
    let step = count(state);
    if let Some(to) = to
        && let Some(accept) = accept_of(state, slot, own_site(state))
    {
        state.send(to, accept);
    }
    step
}

/// Votes to commit a slot that has just become prepared. The other sites need not wait for that
/// record, because every vote in the certificate is already on its signer's disk.
pub(super) fn try_commit<C: Command>(
    state: &mut State<C>,
    turns: &Turns,
    slot: Slot,
) -> Option<Step> {
    let prepared = PHASES.prepared(state, slot)?;
    if let Some(to) = turns.counterparts()
        && state.judges(state.config.me)
    {
        state.send(to, proposal_of(state, &prepared)?);
    }
    counting_commits(state, turns, slot, |state| PHASES.commit(state, prepared))
}

/// A single vote from another site is refused, because a conflicting one would hide its signer's
/// vote in an accept. This site's votes count even after the decision, as others may need them.
pub(super) fn wants_commit<C: Command>(state: &State<C>, vote: &Vote) -> bool {
    let is_complete = || accepted_by(state, vote.header.slot, own_site(state)).is_some();
    !is_remote(&state.config, vote.signer)
        && state.wants_vote(vote, |slot| slot.votes.commits.wants(vote, is_complete()))
}

pub(super) fn on_commit<C: Command>(
    state: &mut State<C>,
    turns: &Turns,
    vote: Vote,
) -> Option<Step> {
    counting_commits(state, turns, vote.header.slot, |state| PHASES.on_commit(state, vote))
}

/// The leading site refuses its own proposals. A member may have prepared another command, and a
/// restart would then make it sign a second `Prepare`.
pub(super) fn wants_proposal<C: Command>(state: &State<C>, proposal: &SiteProposal<C>) -> bool {
    !state.judges(state.config.me) && PHASES.wants_prepared(state, &proposal.prepared)
        || seeded(Bug::SiteCommitAfterLeaving) && proposal.prepared.header.view < state.view()
}

pub(super) fn on_proposal<C: Command>(
    state: &mut State<C>,
    turns: &Turns,
    via: ReplicaId,
    proposal: SiteProposal<C>,
) -> Option<Step> {
    pass_on(state, via, || Body::Steward(SiteMessage::Proposal(proposal.clone())));
    let SiteProposal { prepared, command } = proposal;
    if seeded(Bug::SiteCommitAfterLeaving) && prepared.header.view < state.view() {
        state.send(To::All, Body::Commit(three_phase::sign(state, Phase::Commit, prepared.header)));
        return None;
    }
    three_phase::store_prepared(state, &prepared, command)
        .or_else(|| try_commit(state, turns, prepared.header.slot))
}

/// Returns the site that signed an accept, if this replica can use it.
pub(super) fn wanted_site<C: Command>(state: &State<C>, accept: &SiteAccept) -> Option<SiteId> {
    let Header { view, slot, .. } = accept.header;
    let signers = distinct_signers(state.config.committee, &accept.commits)?;
    signers.only_site().filter(|&site| {
        (state.is_current(view) || seeded(Bug::AcceptsAcrossViews) && state.is_active())
            && state.window().is_known(slot)
            && site != own_site(state)
            && accepts(&signers, site)
            && accepted_by(state, slot, site).is_none()
            && state.slots.get(&slot).is_none_or(|it| !it.is_decided_in(view))
    })
}

pub(super) fn on_accept<C: Command>(
    state: &mut State<C>,
    via: ReplicaId,
    accept: &SiteAccept,
) -> Option<Step> {
    pass_on(state, via, || Body::Steward(SiteMessage::Accept(accept.clone())));
    let commits = &mut state.slot(accept.header.slot).votes.commits;
    for ballot in &accept.commits {
        commits.count(&ballot.vote(accept.header));
    }
    PHASES.try_decide(state, accept.header.slot)
}

/// Returns what a peer at `stage` may lack. Another site gets this site's accept, and this site
/// gets those of the others.
pub(super) fn to_resend<C: Command>(
    state: &State<C>,
    slot: Slot,
    peer: ReplicaId,
    stage: Stage,
) -> Vec<Body<C>> {
    let is_remote = is_remote(&state.config, peer);
    let known = state.slots.get(&slot).filter(|it| it.is_prepared_in(state.view()));
    let lacking = if stage < Stage::Prepared && !state.judges(peer) { known } else { None };
    let mut bodies =
        Vec::from_iter(lacking.and_then(|it| proposal_of(state, it.prepared.as_ref()?)));
    if !is_remote {
        bodies.extend(three_phase::own_votes(state, slot, stage));
    }
    let sites = state.config.committee.sites().filter(|it| (*it == own_site(state)) == is_remote);
    bodies.extend(sites.filter_map(|site| accept_of(state, slot, site)));
    bodies
}
