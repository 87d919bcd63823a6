//! The vote on the operations of one request, without I/O.
//!
//! A request's operations form transactions; a statement in autocommit mode is a transaction of one
//! step. Instances may use several connections at once, and in any order.
//!
//! 1. **Decide.** A step runs once f + 1 instances wait for an equal operation at the same
//!    position: after the last step of one transaction, or at the start of a new one with an equal
//!    context (settings and prelude). An instance counts once per step.
//! 2. **Catch up.** An instance that asks for a decided step gets its outcome. With its first
//!    operation it joins the oldest transaction that begins that way and that it is not in yet.
//! 3. **Skipped reads.** An instance with a warm cache may skip reads that succeeded. Once it has
//!    the outcome of a change, it never gets the outcome of a read that began before that change.
//! 4. **Unvoted reads.** A read that gets no equal vote runs for its instance alone. Others that
//!    ask for it at the same position get the same outcome, unless it is older than an outcome that
//!    they already have. So a Byzantine instance cannot make a correct one read stale data.
//! 5. **Deviate.** Any operation other than the decided one is a deviation.
//! 6. **Give up.** An instance that gets an error from the gate withdraws its vote and leaves the
//!    transaction. The gate aborts it once f + 1 have left, or no operation can get f + 1 votes.
//! 7. **Change once.** A vote for a change counts only if its instance took part in every earlier
//!    equal change of the request. Caches can put two correct instances into different
//!    transactions, and a Byzantine one could otherwise vote with each and make the change twice.
//! 8. **Never from the future.** A lagging instance's read may see later changes of the same
//!    request. Its later votes then do not count, so no change is based on such a read.
//! 9. **Twins.** Transactions that have only read, with equal results, are interchangeable. A vote
//!    counts in any of them whose next step its instance has not taken. See [`twins`].

pub(super) mod operation;
pub(super) mod requests;
mod twins;

use self::operation::{Batch, Operation, Outcome};
use super::sql::SqlForm;
use quorate_types::{Committee, Digest, ReplicaId, Tally};
use std::{collections::BTreeMap, sync::Arc};

/// How many transactions a request may have, and how many steps and unvoted reads in all.
const TRANSACTIONS_MAX: usize = 10_000;
const STEPS_MAX: usize = 200_000;

/// The forms that may change data, unless their step is a read.
const CHANGING_FORMS: [SqlForm; 5] =
    [SqlForm::Query, SqlForm::Write, SqlForm::Copy, SqlForm::Other, SqlForm::Ambiguous];

/// The position of a step in its request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Position {
    pub(crate) transaction: usize,
    pub(crate) step: usize,
}

/// The reason why an operation was not executed, or not for this instance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum OperationError {
    /// The other instances agreed on a different operation.
    Deviation(String),
    NoAgreement(String),
    /// The gate ended the transaction.
    Aborted(String),
    /// The database is unreachable, or refuses the gate.
    Database(String),
    Limit(&'static str),
    /// Another request with the same `Idempotency-Key` changed the database.
    Repeated,
    Cancelled,
}

pub(crate) type OperationResult<T> = Result<T, OperationError>;
pub(crate) type ExecutionResult = OperationResult<Arc<Outcome>>;

/// An instance's vote for an operation.
#[derive(Clone, Debug)]
pub(crate) struct Vote {
    pub(crate) replica: ReplicaId,
    /// The position of the instance's next step; `None` if the operation begins a transaction.
    pub(crate) position: Option<Position>,
    pub(crate) operation: Arc<Operation>,
    /// Whether the vote counts. If not, its instance still gets the outcome that others decide.
    pub(crate) counts: bool,
    /// The instance's signatures, for the audit log.
    pub(crate) signatures: Option<serde_json::Value>,
}

/// Identifies a vote while its instance waits.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Ticket(u64);

/// The state of a vote.
#[derive(Clone, Debug)]
pub(crate) enum VoteState {
    /// It waits for other votes.
    Open,
    /// It is decided, and PostgreSQL has not replied yet.
    Running,
    /// The outcome, and the step's position unless it was an unvoted read.
    Done(Option<Position>, ExecutionResult),
    /// The other instances continued without this operation.
    Skipped(OperationError),
}

/// An operation that f + 1 instances voted for.
#[derive(Clone, Debug)]
pub(crate) struct Decision {
    pub(crate) position: Position,
    pub(crate) operation: Arc<Operation>,
    pub(crate) votes: Vec<Vote>,
}

/// Work that the caller has to start after a change of the ballot.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    Execute(Decision),
    /// Roll back the transaction on the owned connection with this id.
    Abort(u64),
}

#[derive(Clone, Debug)]
struct PendingVote {
    vote: Vote,
    context: Digest,
    digest: Digest,
    step: Option<Position>,
    /// Whether nobody waits for the outcome.
    is_detached: bool,
}

#[derive(Clone, Debug)]
struct Transaction {
    context: Digest,
    members: Tally,
    left: Tally,
    steps: Vec<Step>,
    /// Whether a further step can follow the last outcome.
    is_open: bool,
    owned_id: Option<u64>,
    aborted: Option<OperationError>,
    twin: twins::TwinState,
}

#[derive(Clone, Debug)]
struct Step {
    digest: Digest,
    operation: Arc<Operation>,
    is_read: bool,
    started: u64,
    ended: u64,
    outcome: Option<ExecutionResult>,
    /// The instances that have joined or skipped it.
    takers: Tally,
    receivers: Tally,
    cancels: Tally,
}

/// A read that ran without a vote.
#[derive(Clone, Debug)]
struct UnvotedRead {
    pending: PendingVote,
    started: u64,
    ended: u64,
    outcome: Arc<Outcome>,
    receivers: Tally,
}

/// When the last change, and the last operation of any kind, that an instance has seen ended.
#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    change: u64,
    any: u64,
    /// When its last operation began, if that was a read; otherwise 0.
    read: u64,
}

/// How often a change was decided, and how often each instance took part.
#[derive(Clone, Debug, Default)]
struct ChangeCount {
    decided: usize,
    joined: BTreeMap<ReplicaId, usize>,
}

/// The result of matching a vote against the steps of a transaction.
enum StepMatch {
    Step(usize),
    /// The vote comes after the last step.
    End,
    /// The vote has reached a running read, whose outcome decides whether it may be skipped.
    Running,
    /// The step at this index differs from the vote, and may not be skipped.
    Other(usize),
}

/// The votes, decisions and outcomes of one request.
#[derive(Clone, Debug)]
pub(crate) struct Ballot {
    committee: Committee,
    transactions: Vec<Transaction>,
    unvoted: Vec<UnvotedRead>,
    waiting: BTreeMap<Ticket, PendingVote>,
    seen: Vec<Progress>,
    changes: BTreeMap<Digest, ChangeCount>,
    /// The instances whose votes no longer count (**Never from the future**).
    disqualified: Tally,
    /// A logical clock that orders the events of this request.
    clock: u64,
    /// When the last change ended.
    changed: u64,
    /// How many transactions have ended with more than a read.
    commits: usize,
    steps: usize,
    /// The bytes of operations and outcomes that are kept.
    pub(crate) size: usize,
}

impl Ballot {
    pub(crate) fn new(committee: Committee) -> Self {
        let (transactions, unvoted, waiting, changes) = Default::default();
        let seen = vec![Progress::default(); committee.n()];
        Self {
            committee,
            transactions,
            unvoted,
            waiting,
            seen,
            changes,
            disqualified: Tally::new(committee),
            clock: 0,
            changed: 0,
            commits: 0,
            steps: 0,
            size: 0,
        }
    }

    /// Advances the logical clock, and returns its value.
    pub(crate) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Adds a vote. Call [`Self::advance`] after this and every other change.
    pub(crate) fn submit(&mut self, vote: Vote, is_detached: bool) -> OperationResult<Ticket> {
        if self.steps >= STEPS_MAX
            || vote.position.is_none() && self.transactions.len() >= TRANSACTIONS_MAX
        {
            return Err(OperationError::Limit("the request has too many operations"));
        }
        let joined = vote.position.and_then(|at| self.transactions.get(at.transaction));
        let context = joined.map_or_else(|| vote.operation.context(), |it| it.context);
        let (ticket, digest) = (Ticket(self.tick()), vote.operation.batch.digest());
        self.waiting.insert(ticket, PendingVote { vote, context, digest, step: None, is_detached });
        Ok(ticket)
    }

    /// Applies the rules **Decide**, **Catch up** and **Give up** to all pending votes.
    pub(crate) fn advance(&mut self) -> Vec<Task> {
        let mut tasks = Vec::new();
        for ticket in self.waiting.keys().copied().collect::<Vec<_>>() {
            let Some(waiting) = self.waiting.get(&ticket).filter(|it| it.step.is_none()) else {
                continue;
            };
            match self.decided(waiting) {
                Some(position) => self.join(ticket, position),
                None => tasks.extend(self.decide(ticket)),
            }
        }
        let is_over = |it: &PendingVote| it.step.is_some() || self.skip_reason(it).is_some();
        let over = self.waiting.iter().filter(|(_, it)| it.is_detached && is_over(it));
        for ticket in over.map(|it| *it.0).collect::<Vec<_>>() {
            self.waiting.remove(&ticket);
        }
        for number in 0..self.transactions.len() {
            if let Some(error) = self.abort_reason(number) {
                let transaction = &mut self.transactions[number];
                (transaction.is_open, transaction.aborted) = (false, Some(error));
                tasks.extend(transaction.owned_id.map(Task::Abort));
            }
        }
        tasks
    }

    fn find(&self, waiting: &PendingVote, number: usize) -> Option<StepMatch> {
        let transaction = self.transactions.get(number)?;
        let vote = &waiting.vote;
        let is_member = transaction.members.contains(vote.replica);
        let from = match vote.position {
            Some(at) if self.may_continue(vote.replica, at, number) => at.step,
            None if transaction.context == waiting.context => transaction.entry(vote.replica)?,
            _ => return None,
        };
        let is_new = vote.position.is_none_or(|at| at.transaction != number && !is_member);
        let change = self.seen.get(vote.replica.position())?.change;
        for (at, step) in transaction.steps.iter().enumerate().skip(from) {
            if step.takers.contains(vote.replica) {
                return None;
            }
            let is_stale = is_new && step.is_read && step.started < change;
            if step.digest == waiting.digest && !is_stale {
                return Some(StepMatch::Step(at));
            }
            if !step.is_read {
                return Some(StepMatch::Other(at));
            }
            if step.outcome.is_none() {
                return Some(StepMatch::Running);
            }
        }
        Some(StepMatch::End)
    }

    fn decided(&self, waiting: &PendingVote) -> Option<Position> {
        self.candidates(waiting).find_map(|transaction| match self.find(waiting, transaction)? {
            StepMatch::Step(step) => Some(Position { transaction, step }),
            _ => None,
        })
    }

    fn join(&mut self, ticket: Ticket, position: Position) {
        let Some(waiting) = self.waiting.get_mut(&ticket) else { return };
        waiting.step = Some(position);
        let Vote { replica, position: from, .. } = waiting.vote;
        let transaction = &mut self.transactions[position.transaction];
        for step in &mut transaction.steps[from.map_or(0, |it| it.step)..=position.step] {
            step.takers.add(replica);
        }
        match from {
            None => drop(transaction.members.add(replica)),
            Some(from) if from.transaction == position.transaction => {}
            Some(from) => self.transactions[from.transaction].twin.vacate(replica, from.step),
        }
        if let Some(repeats) = self.changes.get_mut(&waiting.digest) {
            *repeats.joined.entry(waiting.vote.replica).or_default() += 1;
        }
    }

    /// Whether a vote counts under the rules **Change once** and **Never from the future**.
    fn counts(&self, waiting: &PendingVote) -> bool {
        let has_joined_all = |it: &ChangeCount| {
            it.joined.get(&waiting.vote.replica).is_some_and(|count| *count >= it.decided)
        };
        waiting.vote.counts
            && !self.disqualified.contains(waiting.vote.replica)
            && self.changes.get(&waiting.digest).is_none_or(has_joined_all)
    }

    fn decide(&mut self, ticket: Ticket) -> Option<Task> {
        let first = self.waiting.get(&ticket)?;
        if first.vote.position.is_none() {
            return self.decide_in(ticket, None);
        }
        let open = self.candidates(first).filter(|it| self.transactions[*it].is_open);
        open.collect::<Vec<_>>().into_iter().find_map(|it| self.decide_in(ticket, Some(it)))
    }

    /// Decides the next step of an open transaction, or the first step of a new one.
    fn decide_in(&mut self, ticket: Ticket, number: Option<usize>) -> Option<Task> {
        let first = self.waiting.get(&ticket)?;
        let is_here = |it: &PendingVote| match number {
            Some(number) => matches!(self.find(it, number), Some(StepMatch::End)),
            None => it.vote.position.is_none() && it.context == first.context,
        };
        if !is_here(first) {
            return None;
        }
        let (mut voters, mut tickets) = (Tally::new(self.committee), Vec::new());
        for (ticket, it) in &self.waiting {
            let is_equal = it.step.is_none()
                && self.counts(it)
                && it.digest == first.digest
                && self.find_shared_read(it).is_none();
            if is_equal && is_here(it) && self.decided(it).is_none() && voters.add(it.vote.replica)
            {
                tickets.push(*ticket);
            }
        }
        if !voters.has_one_correct() {
            return None;
        }
        let votes: Vec<Vote> = tickets.iter().map(|it| self.waiting[it].vote.clone()).collect();
        let mut operation = (*votes.first()?.operation).clone();
        votes.iter().skip(1).for_each(|vote| operation.merge(&vote.operation));
        let (operation, context, digest) = (Arc::new(operation), first.context, first.digest);
        let [members, left, takers, receivers, cancels] =
            std::array::from_fn(|_| Tally::new(self.committee));
        let transaction = number.unwrap_or(self.transactions.len());
        if number.is_none() {
            let twin = twins::TwinState::new(self.committee, self.commits);
            let (steps, owned_id, aborted) = Default::default();
            let new = Transaction {
                context,
                members,
                left,
                steps,
                is_open: false,
                owned_id,
                aborted,
                twin,
            };
            self.transactions.push(new);
        }
        let (is_read, started, kept) = (operation.is_read, self.tick(), Arc::clone(&operation));
        let open = &mut self.transactions[transaction];
        let position = Position { transaction, step: open.steps.len() };
        open.is_open = false;
        open.twin.add_step(&operation);
        let (ended, outcome) = (0, None);
        let step = Step {
            digest,
            operation: kept,
            is_read,
            started,
            ended,
            outcome,
            takers,
            receivers,
            cancels,
        };
        open.steps.push(step);
        (self.steps, self.size) = (self.steps + 1, self.size + operation.batch.size());
        if !is_read && operation.batch.has_form(&CHANGING_FORMS) {
            self.changes.entry(digest).or_default().decided += 1;
        }
        tickets.into_iter().for_each(|ticket| self.join(ticket, position));
        Some(Task::Execute(Decision { position, operation, votes }))
    }

    fn abort_reason(&self, number: usize) -> Option<OperationError> {
        let transaction = self.transactions.get(number).filter(|it| it.is_open)?;
        if transaction.left.has_one_correct() {
            return Some(OperationError::Aborted("f + 1 instances left it".to_owned()));
        }
        if transaction.twin.is_awaited() {
            return None;
        }
        let is_here = |it: &&PendingVote| {
            let is_member =
                it.vote.position.is_some_and(|at| at.transaction == number) && it.step.is_none();
            is_member && matches!(self.find(it, number), Some(StepMatch::End))
        };
        let votes: Vec<_> =
            self.waiting.values().filter(is_here).filter(|it| !it.vote.operation.is_read).collect();
        let equal = |one: &&PendingVote| votes.iter().filter(|it| it.digest == one.digest).count();
        let possible =
            votes.iter().map(equal).max()? + self.committee.n().saturating_sub(votes.len());
        let (first, last) = (&votes.first()?.vote.operation, &votes.last()?.vote.operation);
        let is_impossible = possible < self.committee.one_correct();
        is_impossible.then(|| OperationError::NoAgreement(first.difference(last)))
    }

    pub(crate) fn record_outcome(&mut self, position: Position, outcome: ExecutionResult) {
        let now = self.tick();
        let Some(transaction) = self.transactions.get_mut(position.transaction) else { return };
        let Some(step) = transaction.steps.get_mut(position.step) else { return };
        step.is_read &= outcome.as_ref().is_ok_and(|it| it.failed.is_none());
        match &outcome {
            Ok(outcome) => {
                (transaction.is_open, transaction.owned_id) =
                    (!outcome.is_idle(), outcome.owned_id);
                self.commits += usize::from(outcome.is_idle() && !step.is_read);
                self.size += outcome.size();
            }
            Err(error) => transaction.aborted = Some(error.clone()),
        }
        self.changed = if step.is_read { self.changed } else { now };
        (step.ended, step.outcome) = (now, Some(outcome));
    }

    /// Returns a vote's state. [`VoteState::Done`] ends the vote.
    pub(crate) fn poll(&mut self, ticket: Ticket) -> VoteState {
        let Some(waiting) = self.waiting.get(&ticket) else { return VoteState::Open };
        let replica = waiting.vote.replica;
        let Some(position) = waiting.step else {
            return match self.find_shared_read(waiting) {
                Some(at) => VoteState::Done(None, Ok(self.take_unvoted(ticket, replica, at))),
                None => self.skip_reason(waiting).map_or(VoteState::Open, VoteState::Skipped),
            };
        };
        let step = &mut self.transactions[position.transaction].steps[position.step];
        let Some(outcome) = step.outcome.clone() else { return VoteState::Running };
        step.receivers.add(replica);
        if let Some(seen) = self.seen.get_mut(replica.position()) {
            seen.any = seen.any.max(step.ended);
            seen.read = if step.is_read { step.started } else { 0 };
            seen.change = seen.change.max(if step.is_read { 0 } else { step.ended });
        }
        self.waiting.remove(&ticket);
        VoteState::Done(Some(position), outcome)
    }

    fn skip_reason(&self, waiting: &PendingVote) -> Option<OperationError> {
        let number = self.seat(waiting.vote.replica, waiting.vote.position?)?.transaction;
        let transaction = self.transactions.get(number)?;
        let has_room = |twin: usize| match self.find(waiting, twin) {
            Some(StepMatch::End) => self.transactions[twin].is_open,
            found => matches!(found, Some(StepMatch::Running)),
        };
        if self.candidates(waiting).any(has_room) {
            return None;
        }
        match self.find(waiting, number)? {
            StepMatch::Other(at) => {
                let agreed = Operation::of(&transaction.steps[at].operation.batch);
                let own = Operation::of(&waiting.vote.operation.batch);
                Some(OperationError::Deviation(agreed.difference(&own)))
            }
            StepMatch::End => transaction.aborted.clone(),
            StepMatch::Step(_) | StepMatch::Running => None,
        }
    }

    /// Returns the index of an earlier read whose outcome a vote may share (**Unvoted reads**).
    fn find_shared_read(&self, waiting: &PendingVote) -> Option<usize> {
        let (vote, seen) = (&waiting.vote, self.seen.get(waiting.vote.replica.position())?);
        self.unvoted.iter().position(|it| {
            let pending = &it.pending;
            let floor = if it.receivers.has_one_correct() { seen.change } else { seen.any };
            (pending.digest, pending.context) == (waiting.digest, waiting.context)
                && pending.vote.position.map(|at| at.transaction)
                    == vote.position.map(|at| at.transaction)
                && pending.vote.operation.batch.is_identical(&vote.operation.batch)
                && !it.receivers.contains(vote.replica)
                && it.started > floor
                && self.has_seen_all(pending, vote)
        })
    }

    /// Whether there are only reads between the positions of two instances in one transaction.
    fn has_seen_all(&self, pending: &PendingVote, vote: &Vote) -> bool {
        let (Some(theirs), Some(ours)) = (pending.vote.position, vote.position) else {
            return true;
        };
        let between = theirs.step.min(ours.step)..theirs.step.max(ours.step);
        let steps = self.transactions.get(ours.transaction).and_then(|it| it.steps.get(between));
        steps.is_some_and(|steps| steps.iter().all(|it| it.is_read))
    }

    fn take_unvoted(&mut self, ticket: Ticket, replica: ReplicaId, at: usize) -> Arc<Outcome> {
        self.waiting.remove(&ticket);
        let unvoted = &mut self.unvoted[at];
        unvoted.receivers.add(replica);
        if let Some(seen) = self.seen.get_mut(replica.position()) {
            (seen.any, seen.read) = (seen.any.max(unvoted.ended), unvoted.started);
        }
        Arc::clone(&unvoted.outcome)
    }

    /// Returns a pending vote, unless it is decided or can share an unvoted read.
    fn unanswered(&self, ticket: Ticket) -> Option<&PendingVote> {
        let pending = self.waiting.get(&ticket)?;
        (pending.step.is_none() && self.find_shared_read(pending).is_none()).then_some(pending)
    }

    /// Answers a vote with an unvoted read. Returns `false` if the vote has another result by now.
    pub(crate) fn answer(&mut self, ticket: Ticket, started: u64, outcome: &Arc<Outcome>) -> bool {
        let Some(pending) = self.unanswered(ticket).cloned() else { return false };
        let (replica, ended, receivers) =
            (pending.vote.replica, self.tick(), Tally::new(self.committee));
        if outcome.failed.is_some() || self.unvoted.len() >= TRANSACTIONS_MAX {
            self.waiting.remove(&ticket);
            return true;
        }
        self.size += outcome.size() + pending.vote.operation.batch.size();
        let outcome = Arc::clone(outcome);
        self.unvoted.push(UnvotedRead { pending, started, ended, outcome, receivers });
        self.take_unvoted(ticket, replica, self.unvoted.len() - 1);
        true
    }

    /// Returns the decided changes that an instance has not asked for yet.
    fn steps_ahead(&self, replica: ReplicaId) -> impl Iterator<Item = &Step> {
        let is_awaited = move |step: &Step| {
            self.waiting.values().any(|it| it.vote.replica == replica && it.digest == step.digest)
        };
        let steps = self.transactions.iter().flat_map(|it| &it.steps);
        let ahead = steps.filter(move |it| !it.is_read && !it.receivers.contains(replica));
        ahead.filter(move |it| !is_awaited(it) && it.operation.batch.has_form(&CHANGING_FORMS))
    }

    /// Returns the changes that an instance's unvoted read may see too early.
    pub(crate) fn changes_ahead(&self, replica: ReplicaId) -> impl Iterator<Item = &Batch> {
        self.steps_ahead(replica).map(|it| &*it.operation.batch)
    }

    /// Returns the changes that an instance has not asked for, but that its last read could see.
    pub(crate) fn changes_passed(&self, replica: ReplicaId) -> impl Iterator<Item = &Batch> {
        let seen =
            self.seen.get(replica.position()).filter(|it| it.read > 0 && it.change < self.changed);
        let passed = seen.into_iter().flat_map(move |seen| {
            self.steps_ahead(replica).filter(|it| it.outcome.is_some() && it.ended < seen.read)
        });
        passed.map(|it| &*it.operation.batch)
    }

    /// Stops counting an instance's votes (**Never from the future**).
    pub(crate) fn disqualify(&mut self, replica: ReplicaId) {
        self.disqualified.add(replica);
    }

    /// Withdraws a vote whose read may have seen [`Self::changes_ahead`], and disqualifies its
    /// instance (**Never from the future**). Returns `false` if the vote has another result by now.
    pub(crate) fn answer_ahead(&mut self, ticket: Ticket) -> bool {
        let Some(pending) = self.unanswered(ticket) else { return false };
        self.disqualify(pending.vote.replica);
        self.withdraw(ticket)
    }

    /// Whether an instance has no outcome of this request yet.
    pub(crate) fn is_first(&self, replica: ReplicaId) -> bool {
        self.seen.get(replica.position()).is_some_and(|it| it.any == 0)
    }

    /// Whether a read will probably get no equal vote: the others are ahead, or the instance's last
    /// read got none.
    pub(crate) fn is_probably_alone(&self, ticket: Ticket) -> bool {
        let Some(PendingVote { vote, .. }) = self.waiting.get(&ticket) else { return false };
        let is_own =
            |it: &UnvotedRead| it.receivers.count() == 1 && it.receivers.contains(vote.replica);
        vote.position.is_none() && self.has_missed(vote.replica)
            || self.unvoted.last().is_some_and(is_own)
    }

    /// Whether the other instances have ended a transaction without this one.
    pub(crate) fn has_missed(&self, replica: ReplicaId) -> bool {
        self.missed_transaction(replica).is_some()
    }

    /// Whether a transaction has done more than read since this position.
    pub(crate) fn has_passed(&self, at: Position) -> bool {
        let steps = self.transactions.get(at.transaction).and_then(|it| it.steps.get(at.step..));
        steps.is_none_or(|steps| steps.iter().any(|it| !it.is_read))
    }

    /// Returns a transaction that did more than read, and that ended without this instance.
    fn missed_transaction(&self, replica: ReplicaId) -> Option<&Transaction> {
        self.transactions.iter().find(|it| {
            let has_ended = !it.is_open && it.steps.last().is_some_and(|it| it.outcome.is_some());
            has_ended && !it.members.contains(replica) && it.steps.iter().any(|it| !it.is_read)
        })
    }

    /// Returns why the first operation of a transaction will probably never be decided.
    pub(crate) fn stuck_reason(&self, ticket: Ticket) -> Option<OperationError> {
        let own = self.waiting.get(&ticket).filter(|it| it.vote.position.is_none())?;
        if let Some(missed) = self.missed_transaction(own.vote.replica) {
            let step = missed.steps.iter().find(|it| !it.is_read)?;
            let first = &missed.steps.first()?.operation;
            let agreed =
                Operation { batch: Arc::clone(&step.operation.batch), ..(**first).clone() };
            return Some(OperationError::Deviation(agreed.difference(&own.vote.operation)));
        }
        let mut waiting = Tally::new(self.committee);
        let changes = self.waiting.values().filter(|it| !it.vote.operation.is_read);
        waiting.extend(changes.filter(|it| it.vote.position.is_none()).map(|it| it.vote.replica));
        let is_running = self.waiting.values().any(|it| it.step.is_some());
        (waiting.count() == self.committee.n() && !is_running).then(|| self.timeout_error(ticket))
    }

    /// Returns the error for a vote that waited too long.
    pub(crate) fn timeout_error(&self, ticket: Ticket) -> OperationError {
        let Some(own) = self.waiting.get(&ticket) else { return OperationError::Cancelled };
        let voter = own.vote.replica;
        let other = self.waiting.values().find(|it| it.vote.replica != voter && it.step.is_none());
        let other = other.map(|it| it.vote.operation.difference(&own.vote.operation));
        let other = other.map(|it| format!("; {it}")).unwrap_or_default();
        OperationError::NoAgreement(format!("only r{} asked for it in time{other}", voter.0))
    }

    pub(crate) fn is_open(&self, ticket: Ticket) -> bool {
        self.waiting.get(&ticket).is_none_or(|it| it.step.is_none())
    }

    /// Withdraws a vote, unless it is decided. If the vote stayed, a Byzantine instance could add
    /// the missing vote to both it and the program's retry, and the operation would run twice.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        let is_open = self.is_open(ticket);
        if is_open {
            self.waiting.remove(&ticket);
        }
        is_open
    }

    pub(crate) fn leave(&mut self, replica: ReplicaId, at: Position) {
        if let Some(transaction) = self
            .seat(replica, at)
            .or(Some(at))
            .and_then(|it| self.transactions.get_mut(it.transaction))
        {
            transaction.left.add(replica);
        }
    }

    /// Records that an instance wants to cancel the step that it waits for.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        if let Some(PendingVote { vote, step: Some(at), .. }) = self.waiting.get(&ticket) {
            self.transactions[at.transaction].steps[at.step].cancels.add(vote.replica);
        }
    }

    pub(crate) fn is_cancelled(&self, at: Position) -> bool {
        let step = self.transactions.get(at.transaction).and_then(|it| it.steps.get(at.step));
        step.is_some_and(|it| it.cancels.has_one_correct())
    }

    pub(crate) fn transaction_state(&self, transaction: usize) -> TransactionState {
        let Some(it) = self.transactions.get(transaction) else { return TransactionState::Aborted };
        match it.steps.last().map(|it| &it.outcome) {
            _ if it.aborted.is_some() => TransactionState::Aborted,
            Some(Some(Ok(outcome))) if outcome.is_idle() => {
                let is_rollback = |part: &bytes::Bytes| part.starts_with(b"C\0\0\0\x0dROLLBACK");
                let is_lost = outcome.failed.is_some() || outcome.parts.iter().any(is_rollback);
                if is_lost { TransactionState::Aborted } else { TransactionState::Committed }
            }
            _ => TransactionState::Open,
        }
    }

    /// Drops the results of reads without a vote, which one instance alone can make large.
    pub(crate) fn drop_unvoted_results(&mut self) {
        let size = |it: UnvotedRead| it.outcome.size() + it.pending.vote.operation.batch.size();
        self.size = self.size.saturating_sub(self.unvoted.drain(..).map(size).sum());
    }

    /// Drops the results that f + 1 instances have, to free memory.
    pub(crate) fn drop_delivered_results(&mut self) {
        let lost =
            OperationError::Limit("this instance lags too far: the result is no longer kept");
        self.unvoted.clear();
        self.size = 0;
        for step in self.transactions.iter_mut().flat_map(|it| &mut it.steps) {
            if step.receivers.has_one_correct() {
                (step.operation, step.outcome) = (Arc::default(), Some(Err(lost.clone())));
            } else if let Some(Ok(outcome)) = &step.outcome {
                self.size += outcome.size();
            }
        }
    }

    pub(crate) fn owned_id(&self, transaction: usize) -> Option<u64> {
        self.transactions.get(transaction)?.owned_id
    }

    pub(crate) fn is_executed(&self) -> bool {
        !self.transactions.is_empty()
    }
}

/// The state of a transaction at the database.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum TransactionState {
    Open,
    Committed,
    Aborted,
}

#[cfg(test)]
mod tests;
