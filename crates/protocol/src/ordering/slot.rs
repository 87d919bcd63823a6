//! One slot: the proposal and votes of the current view, and what outlives views.

use super::SlotVotes;
use crate::wire::{
    Ballot, Decided, Header, Payload, PrePrepare, Prepared, Record, Stage, UNSIGNED, Vote,
};
use quorate_types::{
    Committee, Digest, Slot, Time, View,
    bug::{Bug, seeded},
};
use std::sync::Arc;

/// Each view may propose another payload for a slot. Beyond this number the slot drops old payloads
/// that no certificate names.
pub(super) const PAYLOADS_MAX: usize = 16;

/// How far the replica has got with judging a proposal.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Judgement {
    /// The slot is above the window. The engine asks when the window reaches it.
    Waiting,
    /// The engine has asked for a verdict.
    Asked,
    /// The engine may vote for it.
    Accepted,
    /// The engine will not vote for it.
    Refused,
}

/// The proposal of the current view.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposal {
    pub(crate) vote: Vote,
    pub(crate) judgement: Judgement,
}

/// Everything that a replica knows about one slot. `S` holds the votes.
#[derive(Clone, Debug)]
pub struct SlotState<C, S> {
    /// The proposal of the current view.
    pub(crate) proposal: Option<Proposal>,
    /// The votes of the current view.
    pub(crate) votes: S,
    /// What this replica voted to commit, in the highest view in which it did. It is persisted.
    pub(crate) prepared: Option<Prepared>,
    /// The decision. Its command is among the payloads, or is being fetched.
    pub(crate) decided: Option<(Header, Vec<Ballot>)>,
    /// Whether the engine has written a `Decided` record.
    pub(super) decided_is_recorded: bool,
    /// When this replica sent its last vote for the slot.
    pub(crate) sent_at: Time,
    /// Recent requests for payloads, by digest: one that nobody has must not delay another.
    pub(super) fetched: Vec<(Digest, Time)>,
    payloads: Vec<KnownPayload<C>>,
}

/// A command that was proposed for the slot.
#[derive(Clone, Debug)]
struct KnownPayload<C> {
    digest: Digest,
    command: Arc<C>,
    is_recorded: bool,
    /// The proposal of an earlier view that carried it.
    proposed: Option<Vote>,
}

impl<C: Clone, S: SlotVotes> SlotState<C, S> {
    pub(super) fn new(committee: Committee) -> Self {
        Self {
            proposal: None,
            votes: S::new(committee),
            prepared: None,
            decided: None,
            decided_is_recorded: false,
            sent_at: Time(0),
            fetched: Vec::new(),
            payloads: Vec::new(),
        }
    }

    /// Drops the proposal and the votes of the current view. Certificates and payloads stay.
    pub(crate) fn leave_view(&mut self, committee: Committee) {
        if let Some(Proposal { vote, judgement: Judgement::Accepted }) = self.proposal.take()
            && let Some(known) = self.payloads.iter_mut().find(|it| it.digest == vote.header.digest)
            && vote.signature != UNSIGNED
        {
            known.proposed = Some(vote);
        }
        if !seeded(Bug::VotesAcrossViews) {
            self.votes = S::new(committee);
        }
    }

    pub(super) fn keep_payload(&mut self, digest: Digest, command: Arc<C>) {
        if self.payload(&digest).is_some() {
            return;
        }
        if self.payloads.len() >= PAYLOADS_MAX {
            let needed = self.needed();
            let spare = self.payloads.iter().enumerate();
            let spare = spare.filter(|(_, it)| !needed.contains(&Some(it.digest)));
            // Recorded payloads go last, because this replica may have acknowledged them.
            let old = spare.min_by_key(|(_, it)| it.is_recorded).map(|(at, _)| at);
            old.map(|at| self.payloads.remove(at));
        }
        self.payloads.push(KnownPayload { digest, command, is_recorded: false, proposed: None });
    }

    /// Marks a payload as recorded. Returns its command the first time.
    pub(super) fn record_payload(&mut self, digest: Digest) -> Option<Arc<C>> {
        let known = self.payloads.iter_mut().find(|it| it.digest == digest)?;
        let first = !std::mem::replace(&mut known.is_recorded, true);
        first.then(|| Arc::clone(&known.command))
    }

    /// Marks the decision as recorded. Returns its record the first time.
    pub(super) fn record_decision(&mut self) -> Option<Record<C>> {
        let (header, votes) = self.decided.as_ref()?;
        let first = !std::mem::replace(&mut self.decided_is_recorded, true);
        first.then(|| Record::Decided(*header, votes.clone()))
    }

    /// Whether the slot holds a proposal, a vote or a certificate.
    pub(super) fn has_votes(&self) -> bool {
        self.prepared.is_some() || self.decided.is_some() || self.votes.vote_count() > 0
    }

    pub(super) fn payload_count(&self) -> usize {
        self.payloads.len()
    }

    fn needed(&self) -> [Option<Digest>; 3] {
        let proposed = self.proposal.map(|proposal| proposal.vote.header.digest);
        [proposed, self.prepared_digest(), self.decided_digest()]
    }

    pub(crate) fn payload(&self, digest: &Digest) -> Option<&Arc<C>> {
        self.payloads.iter().find(|it| it.digest == *digest).map(|it| &it.command)
    }

    /// The command with this digest, if the slot has it. `Some(None)` is the no-op.
    pub(crate) fn command(&self, digest: &Digest, noop: &Digest) -> Option<Option<Arc<C>>> {
        if digest == noop {
            return Some(None);
        }
        self.payload(digest).map(|command| Some(Arc::clone(command)))
    }

    /// The digest of the accepted proposal of the current view.
    pub(crate) fn accepted_digest(&self) -> Option<Digest> {
        let accepted = self.proposal.as_ref().filter(|it| it.judgement == Judgement::Accepted);
        accepted.map(|proposal| proposal.vote.header.digest)
    }

    /// The accepted proposal of the current view. It may still lack its signature.
    pub(crate) fn accepted(&self, noop: &Digest) -> Option<PrePrepare<C>> {
        let proposal = self.proposal.filter(|it| it.judgement == Judgement::Accepted)?;
        let command = self.command(&proposal.vote.header.digest, noop)?;
        Some(PrePrepare { vote: proposal.vote, command })
    }

    /// The accepted proposal of the current view, once it is signed and can be sent.
    pub(crate) fn preprepare(&self, noop: &Digest) -> Option<PrePrepare<C>> {
        self.accepted(noop).filter(|proposal| proposal.vote.signature != UNSIGNED)
    }

    /// A signed proposal with this digest, from any view.
    pub(super) fn proposed(&self, digest: &Digest, noop: &Digest) -> Option<PrePrepare<C>> {
        self.preprepare(noop).filter(|it| it.vote.header.digest == *digest).or_else(|| {
            let known = self.payloads.iter().find(|it| it.digest == *digest)?;
            Some(PrePrepare { vote: known.proposed?, command: Some(Arc::clone(&known.command)) })
        })
    }

    /// The records that a restart needs. `proposal` is the one that this replica voted for.
    pub(super) fn records(&self, slot: Slot, proposal: Option<PrePrepare<C>>) -> Vec<Record<C>> {
        let proposed = proposal.as_ref().map(|proposal| proposal.vote.header.digest);
        let others =
            self.payloads.iter().filter(|it| it.is_recorded && Some(it.digest) != proposed);
        let payload = |it: &KnownPayload<C>| {
            Record::Payload(Payload { slot, command: Arc::clone(&it.command), digest: it.digest })
        };
        let decided = if self.decided_is_recorded { self.decided.clone() } else { None };
        others
            .map(payload)
            .chain(proposal.map(Record::Proposal))
            .chain(self.prepared.clone().map(Record::Prepared))
            .chain(decided.map(|(header, commits)| Record::Decided(header, commits)))
            .collect()
    }

    /// The command of a proposal that this replica has taken but not sent.
    pub(super) fn unsent(&self) -> Option<&Arc<C>> {
        let Proposal { vote, judgement } = self.proposal?;
        let unsent = matches!(judgement, Judgement::Waiting | Judgement::Asked)
            || vote.signature == UNSIGNED && !self.is_prepared_in(vote.header.view);
        if unsent { self.payload(&vote.header.digest) } else { None }
    }

    /// The decision with its command, once the slot has both.
    pub(super) fn decision(&self, noop: &Digest) -> Option<Decided<C>> {
        let (header, commits) = self.decided.as_ref()?;
        let command = self.command(&header.digest, noop)?;
        Some(Decided { header: *header, command, commits: commits.clone() })
    }

    /// Whether the slot has both the decision and its command.
    pub(super) fn is_complete(&self, noop: &Digest) -> bool {
        self.decided_digest().is_some_and(|it| it == *noop || self.payload(&it).is_some())
    }

    pub(crate) fn decided_digest(&self) -> Option<Digest> {
        self.decided.as_ref().map(|(header, _)| header.digest)
    }

    pub(crate) fn prepared_digest(&self) -> Option<Digest> {
        self.prepared.as_ref().map(|prepared| prepared.header.digest)
    }

    /// Whether this replica voted to commit in this view.
    pub(crate) fn is_prepared_in(&self, view: View) -> bool {
        self.prepared.as_ref().is_some_and(|prepared| prepared.header.view == view)
    }

    /// Whether votes of this view decided the slot.
    pub(crate) fn is_decided_in(&self, view: View) -> bool {
        self.decided.as_ref().is_some_and(|(header, _)| header.view == view)
    }

    /// Whether the decided command is on this replica's disk, as its own vote or as a decision.
    pub(crate) fn is_durable(&self) -> bool {
        let prepared = self.prepared_digest();
        self.decided_is_recorded || (prepared.is_some() && prepared == self.decided_digest())
    }

    pub(super) fn stage(&self, view: View) -> Stage {
        if self.decided.is_some() {
            Stage::Decided
        } else if self.is_prepared_in(view) {
            Stage::Prepared
        } else if self.proposal.is_some() {
            Stage::Proposed
        } else {
            Stage::Nothing
        }
    }
}
