//! Lets a driver's connection continue in another transaction that it cannot tell from its own.
//!
//! A request may run several transactions at once that begin with the same reads. Each instance's
//! connections join them in the order of arrival, so they may be paired wrongly. That shows only
//! when their statements begin to differ.

use super::{Ballot, Operation, PendingVote, Position, Step, Ticket, Transaction};
use quorate_types::{Committee, ReplicaId, Tally};
use std::collections::BTreeMap;

/// What decides whether a transaction can stand in for another.
#[derive(Clone, Debug)]
pub(super) struct TwinState {
    /// The request's commits before it began. Snapshots on both sides of a commit differ.
    commits: usize,
    is_isolated: bool,
    has_only_read: bool,
    /// Whether different votes for its next step have waited long enough for twins.
    is_overdue: bool,
    /// The instances that have seen more of it than its steps, in a read without a vote.
    pinned: Tally,
    /// The step before which an instance's connection moved to a twin.
    vacated: BTreeMap<ReplicaId, usize>,
}

impl TwinState {
    pub(super) fn new(committee: Committee, commits: usize) -> Self {
        let (pinned, vacated) = (Tally::new(committee), BTreeMap::new());
        Self {
            commits,
            is_isolated: false,
            has_only_read: true,
            is_overdue: false,
            pinned,
            vacated,
        }
    }

    pub(super) fn add_step(&mut self, operation: &Operation) {
        self.is_isolated |= operation.is_isolated;
        self.has_only_read &= operation.is_read;
        self.is_overdue = false;
    }

    pub(super) fn vacate(&mut self, replica: ReplicaId, step: usize) {
        self.vacated.insert(replica, step);
    }

    /// Whether votes that differ may still find their places in twins.
    pub(super) fn is_awaited(&self) -> bool {
        self.has_only_read && !self.is_overdue
    }
}

impl Transaction {
    /// Returns the step from which a connection that has no transaction yet may join.
    pub(super) fn entry(&self, replica: ReplicaId) -> Option<usize> {
        if self.members.contains(replica) {
            self.twin.vacated.get(&replica).copied()
        } else {
            Some(0)
        }
    }

    /// Whether an instance cannot tell the first steps of two transactions apart.
    fn is_twin(&self, other: &Self, steps: usize, replica: ReplicaId) -> bool {
        let (ours, theirs) = (&self.twin, &other.twin);
        self.context == other.context
            && (ours.commits == theirs.commits || !ours.is_isolated && !theirs.is_isolated)
            && !ours.pinned.contains(replica)
            && !theirs.pinned.contains(replica)
            && !other.left.contains(replica)
            && other.steps.len() >= steps
            && self.steps.iter().zip(&other.steps).take(steps).all(|(a, b)| a.is_same_read(b))
    }
}

impl Step {
    fn is_same_read(&self, other: &Self) -> bool {
        let (Some(Ok(ours)), Some(Ok(theirs))) = (&self.outcome, &other.outcome) else {
            return false;
        };
        self.is_read && other.is_read && self.digest == other.digest && ours.parts == theirs.parts
    }
}

impl Ballot {
    /// Whether a connection at this position may take the next step of transaction `number`.
    pub(super) fn may_continue(&self, replica: ReplicaId, at: Position, number: usize) -> bool {
        let (own, other) = (self.transactions.get(at.transaction), self.transactions.get(number));
        own.zip(other).is_some_and(|(own, other)| {
            other.steps.get(at.step).is_none_or(|it| !it.takers.contains(replica))
                && (at.transaction == number || own.is_twin(other, at.step, replica))
        })
    }

    /// Returns the numbers of all transactions, beginning with `own`.
    fn numbers(&self, own: Option<usize>) -> impl Iterator<Item = usize> + use<> {
        own.into_iter().chain((0..self.transactions.len()).filter(move |it| Some(*it) != own))
    }

    /// Returns the transactions to search for a vote's step, in the order of preference.
    pub(super) fn candidates(&self, waiting: &PendingVote) -> impl Iterator<Item = usize> + use<> {
        self.numbers(waiting.vote.position.map(|it| it.transaction))
    }

    /// Returns a connection's position, or a twin's if another connection has taken its place.
    pub(super) fn seat(&self, replica: ReplicaId, at: Position) -> Option<Position> {
        let mut numbers = self.numbers(Some(at.transaction));
        Some(Position {
            transaction: numbers.find(|it| self.may_continue(replica, at, *it))?,
            ..at
        })
    }

    /// Moves an open vote to its [seat](Self::seat), where its read may run.
    pub(crate) fn reseat(&mut self, ticket: Ticket) -> Option<Position> {
        let vote = &self.unanswered(ticket)?.vote;
        let seat = self.seat(vote.replica, vote.position?)?;
        self.waiting.get_mut(&ticket)?.vote.position = Some(seat);
        Some(seat)
    }

    /// Keeps an instance's connection in a transaction, after a read without a vote.
    pub(crate) fn pin(&mut self, replica: ReplicaId, transaction: usize) {
        if let Some(transaction) = self.transactions.get_mut(transaction) {
            transaction.twin.pinned.add(replica);
        }
    }

    /// Lets different votes abort the transaction of this vote. Returns whether that is new.
    pub(crate) fn stop_awaiting_twins(&mut self, ticket: Ticket) -> bool {
        let at = self.unanswered(ticket).and_then(|it| it.vote.position);
        let transaction = at.and_then(|it| self.transactions.get_mut(it.transaction));
        transaction.is_some_and(|it| !std::mem::replace(&mut it.twin.is_overdue, true))
    }
}
