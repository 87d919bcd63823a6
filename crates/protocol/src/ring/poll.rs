//! One member's part in the poll for one block.

use crate::wire::{Header, Prepared, Vote};
use quorate_types::ReplicaId;
use std::collections::BTreeMap;

/// What this member has done with the block.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Step {
    /// The poll arrived before the block.
    NoBlock,
    /// The block waits for the window.
    Received,
    Judging,
    Refused,
    Voted,
}

/// The votes for an unordered block of the current term.
pub(super) struct Poll {
    proposal: Vote,
    step: Step,
    /// The first vote of each member but the leader. Some may be for another block.
    votes: BTreeMap<ReplicaId, Vote>,
    /// Whether the poll starts here or has arrived here, and has not left yet.
    is_here: bool,
    has_left: bool,
}

impl Poll {
    pub(super) fn new(proposal: Vote) -> Self {
        let step = Step::NoBlock;
        let votes = BTreeMap::new();
        Self { proposal, step, votes, is_here: false, has_left: false }
    }

    pub(super) fn proposal(&self) -> Vote {
        self.proposal
    }

    pub(super) fn header(&self) -> Header {
        self.proposal.header
    }

    pub(super) fn step(&self) -> Step {
        self.step
    }

    pub(super) fn set_step(&mut self, step: Step) {
        self.step = step;
    }

    pub(super) fn vote_of(&self, member: ReplicaId) -> Option<Vote> {
        self.votes.get(&member).copied()
    }

    pub(super) fn has_voted(&self, member: ReplicaId) -> bool {
        member == self.proposal.signer || self.votes.contains_key(&member)
    }

    pub(super) fn add(&mut self, vote: Vote) {
        if !self.has_voted(vote.signer) {
            self.votes.insert(vote.signer, vote);
        }
    }

    /// Makes this member responsible for the poll, unless it has already passed it on.
    pub(super) fn arrive(&mut self) {
        self.is_here = !self.has_left;
    }

    fn votes_for_block(&self) -> impl Iterator<Item = &Vote> {
        self.votes.values().filter(|it| it.header == self.proposal.header)
    }

    /// Whether this member has completed a majority, and so must post the poll.
    pub(super) fn is_complete(&self, quorum: usize) -> bool {
        self.is_here && self.votes_for_block().count().saturating_add(1) >= quorum
    }

    pub(super) fn needs_votes(&self, quorum: usize) -> bool {
        !self.has_left && !self.is_complete(quorum)
    }

    /// Returns the poll once, when it must go to the next member.
    pub(super) fn leave(&mut self, quorum: usize) -> Option<Prepared> {
        if !self.is_here || self.step != Step::Voted || self.is_complete(quorum) {
            return None;
        }
        self.is_here = false;
        self.has_left = true;
        Some(self.ballots())
    }

    pub(super) fn ballots(&self) -> Prepared {
        let prepares = self.votes_for_block().map(Vote::ballot).collect();
        Prepared { header: self.header(), proposal: self.proposal.ballot(), prepares }
    }
}
