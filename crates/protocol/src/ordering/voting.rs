//! The interface between a [`SlotEngine`](super::SlotEngine) and the rules by which replicas vote.

use super::{OrderingConfig, OrderingState, SlotState, VoteRoute};
use crate::{
    Accusation, Stable, To, Verdict,
    wire::{Ballot, Body, Command, Header, Phase, Record, Stage, Status, Vote},
};
use quorate_crypto::counter::{CertifyRequest, CounterCertificate, CounterError};
use quorate_types::{Committee, Digest, QueueUsage, ReplicaId, SiteId, Slot, Tally, View};
use std::{collections::BTreeMap, fmt::Debug, time::Duration};

/// Decides how a proposal becomes a decision, and how a view changes.
///
/// A `Voting` has its own state, and never calls the engine. It reads the [`OrderingState`], emits
/// its own records and messages through it, and returns a [`Step`] when a slot or a view advances.
/// The engine carries out that step before it does anything else.
///
/// The engine passes on every message, record and timer that it does not handle itself. The
/// provided methods suit replicas that sign their own votes and all talk to each other.
pub trait Voting: Clone + Debug {
    /// The votes that a slot collects in the current view.
    type Votes: SlotVotes;

    /// The engine's name in debug output.
    const NAME: &'static str;

    /// Through how many further views the replicas follow a peer that waits in a higher view.
    const VIEWS_TO_FOLLOW: u32;

    /// Whether a silent primary is skipped. That needs every `Status` to reach all replicas.
    const SKIPS_SILENT_PRIMARY: bool = true;

    /// Whether a replica that lost its disk is still unable to vote twice.
    const SURVIVES_DISK_LOSS: bool;

    /// The initial state of the same voting, for another protocol instance on this replica.
    #[must_use]
    fn for_instance(&self, config: &OrderingConfig) -> Self;

    // Recipients and quorums.

    /// Where a backup sends its votes.
    fn route(&self) -> VoteRoute {
        VoteRoute::All
    }

    /// The recipients of a `Status`, and of the evidence against an equivocating primary.
    fn broadcast(_config: &OrderingConfig) -> To {
        To::All
    }

    /// The replicas to ask for a missing payload. By default these are f + 1 peers, so one of them
    /// is correct, and each `round` picks the next group.
    fn payload_sources(config: &OrderingConfig, round: u32) -> To {
        let others: Vec<_> = config.committee.replicas().filter(|it| *it != config.me).collect();
        let size = config.committee.one_correct();
        let skip = usize::try_from(round).unwrap_or(0).saturating_mul(size);
        let first = skip.checked_rem(others.len()).unwrap_or(0);
        To::Group(others.into_iter().cycle().skip(first).take(size).collect())
    }

    /// The time after which a message that this peer lacks counts as lost.
    fn loss_after(config: &OrderingConfig, _peer: ReplicaId) -> Duration {
        config.loss_after()
    }

    /// Whether a replica gets the proposals of a view from its primary, and judges them. Any other
    /// replica accepts those that its voting stores ([`Step::Proposed`]).
    fn judges(_config: &OrderingConfig, _view: View, _replica: ReplicaId) -> bool {
        true
    }

    /// Whether at least one of these replicas is correct.
    fn includes_correct(replicas: &Tally) -> bool {
        replicas.has_correct_in_any_site()
    }

    /// Whether these votes prove a decision to any replica.
    fn proves_decision(config: &OrderingConfig, header: Header, votes: &[Ballot]) -> bool;

    /// Whether this replica has the key that checks this vote.
    fn can_verify(_config: &OrderingConfig, _vote: &Vote) -> bool {
        true
    }

    /// The accusation for two votes of one replica for different digests.
    fn accusation(config: &OrderingConfig, phase: Phase, first: Vote, second: Vote) -> Accusation;

    // The phases of a slot.

    /// The primary's vote for its own proposal. The signature may follow later.
    fn sign_proposal<C: Command>(state: &OrderingState<C, Self>, header: Header) -> Vote;

    /// Votes for the slot's proposal, which the replica has accepted.
    fn vote<C: Command>(&mut self, state: &mut OrderingState<C, Self>, slot: Slot) -> Option<Step>;

    /// Whether a message of this voting is worth verifying.
    fn wants<C: Command>(&self, state: &OrderingState<C, Self>, body: &Body<C>) -> bool;

    /// Handles a verified message of this voting, which `via` delivered.
    fn on_message<C: Command>(
        &mut self,
        state: &mut OrderingState<C, Self>,
        via: ReplicaId,
        body: Body<C>,
    ) -> Option<Step>;

    /// Reacts to something that happened in the engine.
    fn on_event<C: Command>(
        &mut self,
        state: &mut OrderingState<C, Self>,
        event: Event,
    ) -> Option<Step>;

    /// This replica's votes to send again to a peer that has reached `stage` in the slot.
    fn votes_to_resend<C: Command>(
        &self,
        state: &OrderingState<C, Self>,
        slot: Slot,
        peer: ReplicaId,
        stage: Stage,
    ) -> Vec<Body<C>>;

    /// Whether this voting needs the payload for a view change.
    fn wants_payload(&self, _slot: Slot, _digest: Digest) -> bool {
        false
    }

    // View changes.

    /// The first view in which a primary proposes, if nothing fails.
    fn first_view(_config: &OrderingConfig) -> View {
        View(0)
    }

    /// Whether this replica has ever entered a view.
    fn has_entered_view(&self) -> bool {
        true
    }

    /// Whether to leave `view`, given the replicas that suspect its primary.
    fn should_leave(&self, view: View, suspecting: Tally) -> bool;

    /// Leaves for the view `to`, if that is higher than the current one.
    fn leave<C: Command>(&mut self, state: &mut OrderingState<C, Self>, to: View) -> Option<Step>;

    /// Reacts to a new primary that has not started its view in time.
    fn on_view_timeout<C: Command>(&mut self, state: &mut OrderingState<C, Self>) -> Option<Step> {
        self.leave(state, state.view().next())
    }

    /// Whether enough replicas have left for this view that its primary's timeout runs.
    fn awaits_new_view(&self, config: &OrderingConfig, view: View) -> bool;

    /// Whether the sender of this status needs [`Self::view_messages`].
    fn needs_view_messages<C: Command>(state: &OrderingState<C, Self>, status: &Status) -> bool;

    /// The messages that bring a peer from `peer_view` to this replica's view.
    fn view_messages<C: Command>(
        &self,
        state: &OrderingState<C, Self>,
        peer: ReplicaId,
        peer_view: View,
    ) -> Vec<Body<C>>;

    // Records and restarts.

    /// Whether this replica has voted for the slot's accepted proposal, which is of `view`.
    fn has_voted<C: Command>(_slot: &SlotState<C, Self::Votes>, _view: View) -> bool {
        true
    }

    /// Whether the slot's decision must be durable before the engine emits it.
    fn must_persist_decision<C: Command>(slot: &SlotState<C, Self::Votes>) -> bool;

    /// Whether the records must hold all of this replica's votes in `view`. If so, an own vote that
    /// they lack proves a rollback.
    fn has_records_of<C: Command>(&self, _state: &OrderingState<C, Self>, _view: View) -> bool {
        true
    }

    /// The records about views that a restart needs.
    fn records<C: Command>(&self) -> Vec<Record<C>>;

    /// Restores the view from this voting's records, oldest first. Returns the start of the last
    /// view that the replica entered.
    fn restore_view<C: Command>(
        &mut self,
        state: &mut OrderingState<C, Self>,
        records: Vec<Record<C>>,
    ) -> Option<ViewStart>;

    /// Restores this replica's votes for a recorded proposal.
    fn restore_votes<C: Command>(&mut self, state: &mut OrderingState<C, Self>, proposal: Vote);

    // Checks.

    /// What this voting keeps in memory, with the bounds.
    fn queue_usage(&self, config: &OrderingConfig) -> Vec<QueueUsage>;

    /// Panics if this voting's state breaks an invariant. It must take constant time.
    fn check_invariants<C: Command>(&self, state: &OrderingState<C, Self>);

    /// Panics if the votes of a slot break an invariant. It must take constant time.
    fn check_slot<C: Command>(
        &self,
        state: &OrderingState<C, Self>,
        number: Slot,
        slot: &SlotState<C, Self::Votes>,
    );
}

/// The votes on one slot in one view.
pub trait SlotVotes: Clone + Debug {
    /// No votes yet.
    fn new(committee: Committee) -> Self;

    /// Counts the primary's vote for its proposal, at the replica `me`.
    fn count_proposal(&mut self, me: ReplicaId, proposal: &Vote) -> Counted;

    /// Whether this is the primary's first proposal, or one that conflicts with the first.
    fn is_new_proposal(&self, proposal: &Vote) -> bool;

    /// Whether this replica's vote to commit is among the votes.
    fn has_commit_of(&self, replica: ReplicaId) -> bool;

    /// Whether the votes show that a correct replica has seen a proposal.
    fn proves_proposal(&self) -> bool;

    /// How many votes there are, in all phases.
    fn vote_count(&self) -> usize;
}

/// The result of counting a vote.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Counted {
    /// The vote counts.
    New,
    /// The vote was counted before.
    Repeated,
    /// The signer cast this other vote before, so it is faulty.
    Conflict(Vote),
}

/// What the engine must do next.
#[derive(Clone, Debug)]
#[must_use]
pub enum Step {
    /// The voting has stored a proposal for this slot.
    Proposed(Slot),
    /// A slot is decided, and these votes prove it.
    Decided(Header, Vec<Ballot>),
    /// This replica has entered a view, which starts like this.
    Enter(ViewStart),
    /// A message of the voting proved this slot stable.
    Stable(Stable),
}

/// What a view takes over from the views before it.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ViewStart {
    /// The slot above which the view begins.
    pub stable: Stable,
    /// The digests that its primary must propose again.
    pub implied: BTreeMap<Slot, Digest>,
}

/// Something that happened in the engine, and that a [`Voting`] may react to.
#[derive(Clone, Debug)]
pub enum Event {
    /// The replica has read its records, and is about to send its first `Status`.
    Resuming,
    /// The restart is complete.
    Resumed,
    /// The engine has stored the primary's proposal for this slot.
    Proposal(Slot),
    /// A missing payload has arrived.
    Payload,
    /// The window has moved up.
    WindowMoved,
    /// This replica suspects the primary. The event repeats while the reason lasts.
    Suspected,
    /// The replica has waited too long for something from this site.
    Missed(SiteId),
    /// The status timer has fired.
    StatusTimer,
    /// The voting's own timer with this number has fired.
    Timer(u8),
    /// The engine has carried out a [`Step::Enter`].
    Entered,
    /// The engine has carried out a [`Step::Stable`].
    StableRaised,
    /// A verdict for a view that this replica is not in: the answer to an `Effect::Vet`, or stale.
    Vetted(Header, Verdict),
    /// The trusted counter has answered this request.
    Attested(CertifyRequest, Result<CounterCertificate, CounterError>),
}
