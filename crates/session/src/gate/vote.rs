//! The vote on the operations of one request, without I/O.
//!
//! A request's operations form transactions; a statement that commits by itself is a transaction
//! of one step. Instances may use several connections at once, and in any order.
//!
//! 1. **Decide.** A step runs once f + 1 instances wait for an equal operation at the same
//!    position: after the last step of one transaction, or at the start of a new one with an equal
//!    context (settings and prelude). An instance counts once per step.
//! 2. **Catch up.** An instance that asks for a decided step gets its outcome. With its first
//!    operation it joins the oldest transaction that it is not in yet and that begins so.
//! 3. **Reads may be left out.** An instance with a warm cache passes over reads that succeeded.
//!    It never gets a read that began before a change whose outcome it has.
//! 4. **Reads may be added.** A read that finds no vote is answered for its instance alone. Others
//!    that ask for it at the same position get the same outcome, unless it is older than something
//!    that they have seen. So a Byzantine instance cannot make a correct one read the past.
//! 5. **Deviate.** Any other operation than the decided one is a deviation.
//! 6. **Give up.** An instance that gets an error of the gate takes its vote back and leaves the
//!    transaction. The transaction is aborted once f + 1 have left, or no operation can get f + 1.
//! 7. **Once.** A vote for a change counts only if its instance took part in every equal change of
//!    the request. Caches can put two correct instances into different transactions, and a
//!    Byzantine one could otherwise complete the same change in both.
//! 8. **Never from the future.** A lagging instance's read may see later changes of the same
//!    request. Its later votes then do not count, so no change is based on such a read.

use super::{
    operation::{Batch, Operation, Outcome},
    sql::Form,
};
use quorate_types::{Committee, Digest, ReplicaId, Tally};
use std::{collections::BTreeMap, sync::Arc};

/// How many transactions a request may have, and how many steps and unvoted reads in all.
const TRANSACTIONS_MAX: usize = 10_000;
const STEPS_MAX: usize = 200_000;

/// The forms that may change data, unless their step is a read.
const CHANGING: [Form; 5] = [Form::Query, Form::Write, Form::Copy, Form::Other, Form::Unsure];

/// The position of a step in its request.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct Position {
    pub(crate) transaction: usize,
    pub(crate) step: usize,
}

/// Why an operation was not executed, or not for this instance.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Trouble {
    /// Others agreed on something else.
    Differs(String),
    NoAgreement(String),
    /// The gate ended the transaction.
    Aborted(String),
    /// The database is gone, or does not take the gate.
    Database(String),
    /// A bound was reached.
    Full(&'static str),
    /// Another request with the same `Idempotency-Key` changed the database.
    Repeated,
    Cancelled,
}

pub(crate) type Executed = Result<Arc<Outcome>, Trouble>;

/// What an instance asks for.
#[derive(Clone, Debug)]
pub(crate) struct Vote {
    pub(crate) by: ReplicaId,
    /// Its next step, once it is in a transaction.
    pub(crate) at: Option<Position>,
    pub(crate) operation: Arc<Operation>,
    /// A vote that does not count still gets what others decide.
    pub(crate) counts: bool,
    /// The instance's signatures, for the audit log.
    pub(crate) signatures: Option<serde_json::Value>,
}

/// Identifies a vote while its instance waits.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Ticket(u64);

/// How a vote stands.
#[derive(Clone, Debug)]
pub(crate) enum Verdict {
    /// It waits for other votes.
    Open,
    /// It is decided, and PostgreSQL has not replied yet.
    Running,
    /// The outcome, with the step unless it was an unvoted read.
    Done(Option<Position>, Executed),
    /// Others went on without this operation.
    Passed(Trouble),
}

/// What the caller has to do after a change.
#[derive(Clone, Debug)]
pub(crate) enum Task {
    Execute(Position, Arc<Operation>, Vec<Vote>),
    /// Roll back the transaction on this database connection.
    Abort(u64),
}

#[derive(Clone, Debug)]
struct Waiting {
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
    slot: Option<u64>,
    aborted: Option<Trouble>,
}

#[derive(Clone, Debug)]
struct Step {
    digest: Digest,
    operation: Arc<Operation>,
    is_read: bool,
    began: u64,
    ended: u64,
    outcome: Option<Executed>,
    takers: Tally,
    cancels: Tally,
}

/// A read that ran without a vote.
#[derive(Clone, Debug)]
struct Unvoted {
    asked: Waiting,
    began: u64,
    ended: u64,
    outcome: Arc<Outcome>,
    takers: Tally,
}

/// When the last change, and the last of all operations, ended whose outcome an instance has.
#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    change: u64,
    any: u64,
    /// When the last of its operations began, if that was a read.
    read: u64,
}

/// How often a change was decided, and how often each instance took part.
#[derive(Clone, Debug, Default)]
struct Repeats {
    decided: usize,
    joined: BTreeMap<ReplicaId, usize>,
}

/// Where a vote leads in the steps of a transaction.
enum Found {
    Step(usize),
    /// After the last step.
    End,
    /// At a read whose outcome decides whether it may be left out.
    Running,
    Other(usize),
}

#[derive(Clone, Debug)]
pub(crate) struct Ballot {
    committee: Committee,
    transactions: Vec<Transaction>,
    unvoted: Vec<Unvoted>,
    waiting: BTreeMap<Ticket, Waiting>,
    seen: Vec<Seen>,
    changes: BTreeMap<Digest, Repeats>,
    /// The instances of rule 8.
    ahead: Tally,
    /// Orders the events of this request.
    clock: u64,
    /// When the last change ended.
    changed: u64,
    steps: usize,
    /// The bytes of operations and outcomes that are kept.
    pub(crate) size: usize,
}

impl Ballot {
    pub(crate) fn new(committee: Committee) -> Self {
        let (transactions, unvoted, waiting, changes) = Default::default();
        let seen = vec![Seen::default(); committee.n()];
        Self {
            committee,
            transactions,
            unvoted,
            waiting,
            seen,
            changes,
            ahead: Tally::new(committee),
            clock: 0,
            changed: 0,
            steps: 0,
            size: 0,
        }
    }

    /// The request's next moment.
    pub(crate) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Adds a vote. Call [`Self::advance`] after this and every other change.
    pub(crate) fn ask(&mut self, vote: Vote, is_detached: bool) -> Result<Ticket, Trouble> {
        if self.steps >= STEPS_MAX
            || vote.at.is_none() && self.transactions.len() >= TRANSACTIONS_MAX
        {
            return Err(Trouble::Full("the request has too many operations"));
        }
        let joined = vote.at.and_then(|at| self.transactions.get(at.transaction));
        let context = joined.map_or_else(|| vote.operation.context(), |it| it.context);
        let (ticket, digest) = (Ticket(self.tick()), vote.operation.batch.digest());
        self.waiting.insert(ticket, Waiting { vote, context, digest, step: None, is_detached });
        Ok(ticket)
    }

    /// Applies rules 1, 2 and 6 to all votes that wait.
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
        let is_over = |it: &Waiting| it.step.is_some() || self.passed(it).is_some();
        let over = self.waiting.iter().filter(|(_, it)| it.is_detached && is_over(it));
        for ticket in over.map(|it| *it.0).collect::<Vec<_>>() {
            self.waiting.remove(&ticket);
        }
        for number in 0..self.transactions.len() {
            if let Some(trouble) = self.hopeless(number) {
                let transaction = &mut self.transactions[number];
                (transaction.is_open, transaction.aborted) = (false, Some(trouble));
                tasks.extend(transaction.slot.map(Task::Abort));
            }
        }
        tasks
    }

    fn find(&self, waiting: &Waiting, number: usize) -> Option<Found> {
        let transaction = self.transactions.get(number)?;
        let vote = &waiting.vote;
        let from = match vote.at {
            Some(at) if at.transaction == number => at.step,
            None if transaction.context == waiting.context
                && !transaction.members.contains(vote.by) =>
            {
                0
            }
            _ => return None,
        };
        let change = self.seen.get(vote.by.position())?.change;
        for (at, step) in transaction.steps.iter().enumerate().skip(from) {
            let is_stale = vote.at.is_none() && step.is_read && step.began < change;
            if step.digest == waiting.digest && !is_stale {
                return Some(Found::Step(at));
            }
            if !step.is_read {
                return Some(Found::Other(at));
            }
            if step.outcome.is_none() {
                return Some(Found::Running);
            }
        }
        Some(Found::End)
    }

    fn decided(&self, waiting: &Waiting) -> Option<Position> {
        let all = 0..self.transactions.len();
        let numbers = waiting.vote.at.map_or(all, |at| at.transaction..at.transaction + 1);
        numbers.into_iter().find_map(|transaction| match self.find(waiting, transaction)? {
            Found::Step(step) => Some(Position { transaction, step }),
            _ => None,
        })
    }

    fn join(&mut self, ticket: Ticket, position: Position) {
        let Some(waiting) = self.waiting.get_mut(&ticket) else { return };
        waiting.step = Some(position);
        self.transactions[position.transaction].members.add(waiting.vote.by);
        if let Some(repeats) = self.changes.get_mut(&waiting.digest) {
            *repeats.joined.entry(waiting.vote.by).or_default() += 1;
        }
    }

    /// Rules 7 and 8.
    fn counts(&self, waiting: &Waiting) -> bool {
        let has_joined_all = |it: &Repeats| {
            it.joined.get(&waiting.vote.by).is_some_and(|count| *count >= it.decided)
        };
        waiting.vote.counts
            && !self.ahead.contains(waiting.vote.by)
            && self.changes.get(&waiting.digest).is_none_or(has_joined_all)
    }

    fn decide(&mut self, ticket: Ticket) -> Option<Task> {
        let first = self.waiting.get(&ticket)?;
        let number = first.vote.at.map(|at| at.transaction);
        if number.is_some_and(|it| !self.transactions.get(it).is_some_and(|it| it.is_open)) {
            return None;
        }
        let is_here = |it: &Waiting| match number {
            Some(number) => matches!(self.find(it, number), Some(Found::End)),
            None => it.vote.at.is_none() && it.context == first.context,
        };
        let (mut voters, mut tickets) = (Tally::new(self.committee), Vec::new());
        for (ticket, it) in &self.waiting {
            let is_equal = it.step.is_none()
                && self.counts(it)
                && it.digest == first.digest
                && self.shared(it).is_none();
            if is_equal && is_here(it) && self.decided(it).is_none() && voters.add(it.vote.by) {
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
        let [members, left, takers, cancels] = std::array::from_fn(|_| Tally::new(self.committee));
        let transaction = number.unwrap_or(self.transactions.len());
        if number.is_none() {
            let (steps, slot, aborted) = Default::default();
            let new = Transaction { context, members, left, steps, is_open: false, slot, aborted };
            self.transactions.push(new);
        }
        let (is_read, began, kept) = (operation.is_read, self.tick(), Arc::clone(&operation));
        let open = &mut self.transactions[transaction];
        let position = Position { transaction, step: open.steps.len() };
        open.is_open = false;
        let (ended, outcome) = (0, None);
        let step =
            Step { digest, operation: kept, is_read, began, ended, outcome, takers, cancels };
        open.steps.push(step);
        (self.steps, self.size) = (self.steps + 1, self.size + operation.batch.size());
        if !is_read && operation.batch.has_form(&CHANGING) {
            self.changes.entry(digest).or_default().decided += 1;
        }
        tickets.into_iter().for_each(|ticket| self.join(ticket, position));
        Some(Task::Execute(position, operation, votes))
    }

    fn hopeless(&self, number: usize) -> Option<Trouble> {
        let transaction = self.transactions.get(number).filter(|it| it.is_open)?;
        if transaction.left.has_one_correct() {
            return Some(Trouble::Aborted("f + 1 instances gave it up".to_owned()));
        }
        let is_here = |it: &&Waiting| {
            let is_member = it.vote.at.is_some() && it.step.is_none();
            is_member && matches!(self.find(it, number), Some(Found::End))
        };
        let votes: Vec<_> =
            self.waiting.values().filter(is_here).filter(|it| !it.vote.operation.is_read).collect();
        let equal = |one: &&Waiting| votes.iter().filter(|it| it.digest == one.digest).count();
        let possible = votes.iter().map(equal).max()? + self.committee.n() - votes.len();
        let (first, last) = (&votes.first()?.vote.operation, &votes.last()?.vote.operation);
        let is_hopeless = possible < self.committee.one_correct();
        is_hopeless.then(|| Trouble::NoAgreement(first.difference(last)))
    }

    /// Records what came of a step.
    pub(crate) fn settle(&mut self, position: Position, outcome: Executed) {
        let now = self.tick();
        let Some(transaction) = self.transactions.get_mut(position.transaction) else { return };
        let Some(step) = transaction.steps.get_mut(position.step) else { return };
        step.is_read &= outcome.as_ref().is_ok_and(|it| it.failed.is_none());
        match &outcome {
            Ok(outcome) => {
                (transaction.is_open, transaction.slot) = (!outcome.is_idle(), outcome.slot);
                self.size += outcome.size();
            }
            Err(trouble) => transaction.aborted = Some(trouble.clone()),
        }
        self.changed = if step.is_read { self.changed } else { now };
        (step.ended, step.outcome) = (now, Some(outcome));
    }

    /// Tells how a vote stands. [`Verdict::Done`] ends it.
    pub(crate) fn poll(&mut self, ticket: Ticket) -> Verdict {
        let Some(waiting) = self.waiting.get(&ticket) else { return Verdict::Open };
        let by = waiting.vote.by;
        let Some(position) = waiting.step else {
            return match self.shared(waiting) {
                Some(at) => Verdict::Done(None, Ok(self.take_unvoted(ticket, by, at))),
                None => self.passed(waiting).map_or(Verdict::Open, Verdict::Passed),
            };
        };
        let step = &mut self.transactions[position.transaction].steps[position.step];
        let Some(outcome) = step.outcome.clone() else { return Verdict::Running };
        step.takers.add(by);
        if let Some(seen) = self.seen.get_mut(by.position()) {
            seen.any = seen.any.max(step.ended);
            seen.read = if step.is_read { step.began } else { 0 };
            seen.change = seen.change.max(if step.is_read { 0 } else { step.ended });
        }
        self.waiting.remove(&ticket);
        Verdict::Done(Some(position), outcome)
    }

    fn passed(&self, waiting: &Waiting) -> Option<Trouble> {
        let number = waiting.vote.at?.transaction;
        let transaction = self.transactions.get(number)?;
        match self.find(waiting, number)? {
            Found::Other(at) => {
                let agreed = &transaction.steps[at].operation.batch;
                let agreed = Operation { batch: Arc::clone(agreed), ..Operation::default() };
                let batch = Arc::clone(&waiting.vote.operation.batch);
                let own = Operation { batch, ..Operation::default() };
                Some(Trouble::Differs(agreed.difference(&own)))
            }
            Found::End => transaction.aborted.clone(),
            Found::Step(_) | Found::Running => None,
        }
    }

    /// Rule 4: the unvoted read that a vote may take.
    fn shared(&self, waiting: &Waiting) -> Option<usize> {
        let (vote, seen) = (&waiting.vote, self.seen.get(waiting.vote.by.position())?);
        self.unvoted.iter().position(|it| {
            let asked = &it.asked;
            let floor = if it.takers.has_one_correct() { seen.change } else { seen.any };
            (asked.digest, asked.context) == (waiting.digest, waiting.context)
                && asked.vote.at.map(|at| at.transaction) == vote.at.map(|at| at.transaction)
                && asked.vote.operation.batch.is_identical(&vote.operation.batch)
                && !it.takers.contains(vote.by)
                && it.began > floor
                && self.has_seen_all(asked, vote)
        })
    }

    /// Whether only reads lie between the positions of two instances in one transaction.
    fn has_seen_all(&self, asked: &Waiting, vote: &Vote) -> bool {
        let (Some(theirs), Some(ours)) = (asked.vote.at, vote.at) else { return true };
        let between = theirs.step.min(ours.step)..theirs.step.max(ours.step);
        let steps = self.transactions.get(ours.transaction).and_then(|it| it.steps.get(between));
        steps.is_some_and(|steps| steps.iter().all(|it| it.is_read))
    }

    fn take_unvoted(&mut self, ticket: Ticket, by: ReplicaId, at: usize) -> Arc<Outcome> {
        self.waiting.remove(&ticket);
        let unvoted = &mut self.unvoted[at];
        unvoted.takers.add(by);
        if let Some(seen) = self.seen.get_mut(by.position()) {
            (seen.any, seen.read) = (seen.any.max(unvoted.ended), unvoted.began);
        }
        Arc::clone(&unvoted.outcome)
    }

    /// Answers a vote with a read that began at `began`, unless it has another answer by now.
    pub(crate) fn answer(&mut self, ticket: Ticket, began: u64, outcome: &Arc<Outcome>) -> bool {
        let is_free = |it: &&Waiting| it.step.is_none() && self.shared(it).is_none();
        let Some(asked) = self.waiting.get(&ticket).filter(is_free).cloned() else { return false };
        let (by, ended, takers) = (asked.vote.by, self.tick(), Tally::new(self.committee));
        if outcome.failed.is_some() || self.unvoted.len() >= TRANSACTIONS_MAX {
            self.waiting.remove(&ticket);
            return true;
        }
        self.size += outcome.size() + asked.vote.operation.batch.size();
        self.unvoted.push(Unvoted { asked, began, ended, outcome: Arc::clone(outcome), takers });
        self.take_unvoted(ticket, by, self.unvoted.len() - 1);
        true
    }

    /// The decided changes that an instance has not asked for yet.
    fn steps_ahead(&self, by: ReplicaId) -> impl Iterator<Item = &Step> {
        let is_awaited = move |step: &Step| {
            self.waiting.values().any(|it| it.vote.by == by && it.digest == step.digest)
        };
        let steps = self.transactions.iter().flat_map(|it| &it.steps);
        let ahead = steps.filter(move |it| !it.is_read && !it.takers.contains(by));
        ahead.filter(move |it| !is_awaited(it) && it.operation.batch.has_form(&CHANGING))
    }

    /// The changes that an instance's own read may see too early.
    pub(crate) fn changes_ahead(&self, by: ReplicaId) -> impl Iterator<Item = &Batch> {
        self.steps_ahead(by).map(|it| &*it.operation.batch)
    }

    /// Those of them that had ended before the read whose outcome the instance just got.
    pub(crate) fn changes_passed(&self, by: ReplicaId) -> impl Iterator<Item = &Batch> {
        let seen =
            self.seen.get(by.position()).filter(|it| it.read > 0 && it.change < self.changed);
        let passed = seen.into_iter().flat_map(move |seen| {
            self.steps_ahead(by).filter(|it| it.outcome.is_some() && it.ended < seen.read)
        });
        passed.map(|it| &*it.operation.batch)
    }

    /// Rule 8: an instance's later votes do not count.
    pub(crate) fn discount(&mut self, by: ReplicaId) {
        self.ahead.add(by);
    }

    /// Rule 8: ends a vote whose read may have seen such a change, unless it is decided by now.
    pub(crate) fn answer_ahead(&mut self, ticket: Ticket) -> bool {
        let is_free = |it: &&Waiting| it.step.is_none() && self.shared(it).is_none();
        let Some(asked) = self.waiting.get(&ticket).filter(is_free) else { return false };
        self.discount(asked.vote.by);
        self.withdraw(ticket)
    }

    /// Whether an instance has no outcome of this request yet.
    pub(crate) fn is_first(&self, by: ReplicaId) -> bool {
        self.seen.get(by.position()).is_some_and(|it| it.any == 0)
    }

    /// Whether a read will probably find no vote: others are further, or the instance's last read
    /// found none.
    pub(crate) fn is_probably_alone(&self, ticket: Ticket) -> bool {
        let Some(Waiting { vote, .. }) = self.waiting.get(&ticket) else { return false };
        let is_own = |it: &Unvoted| it.takers.count() == 1 && it.takers.contains(vote.by);
        vote.at.is_none() && self.missed(vote.by).is_some()
            || self.unvoted.last().is_some_and(is_own)
    }

    /// A step that is no read, in a transaction that ended without an instance.
    fn missed(&self, by: ReplicaId) -> Option<&Transaction> {
        self.transactions.iter().find(|it| {
            let has_ended = !it.is_open && it.steps.last().is_some_and(|it| it.outcome.is_some());
            has_ended && !it.members.contains(by) && it.steps.iter().any(|it| !it.is_read)
        })
    }

    /// Why the first operation of a transaction will probably never be decided.
    pub(crate) fn stuck(&self, ticket: Ticket) -> Option<Trouble> {
        let own = self.waiting.get(&ticket).filter(|it| it.vote.at.is_none())?;
        if let Some(missed) = self.missed(own.vote.by) {
            let step = missed.steps.iter().find(|it| !it.is_read)?;
            let first = &missed.steps.first()?.operation;
            let agreed =
                Operation { batch: Arc::clone(&step.operation.batch), ..(**first).clone() };
            return Some(Trouble::Differs(agreed.difference(&own.vote.operation)));
        }
        let mut waiting = Tally::new(self.committee);
        let changes = self.waiting.values().filter(|it| !it.vote.operation.is_read);
        waiting.extend(changes.filter(|it| it.vote.at.is_none()).map(|it| it.vote.by));
        let is_running = self.waiting.values().any(|it| it.step.is_some());
        (waiting.count() == self.committee.n() && !is_running).then(|| self.timed_out(ticket))
    }

    /// The error for a vote that waited too long.
    pub(crate) fn timed_out(&self, ticket: Ticket) -> Trouble {
        let Some(own) = self.waiting.get(&ticket) else { return Trouble::Cancelled };
        let other = self.waiting.values().find(|it| it.vote.by != own.vote.by && it.step.is_none());
        let other = other.map(|it| it.vote.operation.difference(&own.vote.operation));
        let other = other.map(|it| format!("; {it}")).unwrap_or_default();
        Trouble::NoAgreement(format!("only r{} asked for it in time{other}", own.vote.by.0))
    }

    pub(crate) fn is_open(&self, ticket: Ticket) -> bool {
        self.waiting.get(&ticket).is_none_or(|it| it.step.is_none())
    }

    /// Takes a vote back, unless it is decided. Otherwise a Byzantine instance could complete both
    /// this vote and the program's retry.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) -> bool {
        let is_open = self.is_open(ticket);
        if is_open {
            self.waiting.remove(&ticket);
        }
        is_open
    }

    pub(crate) fn leave(&mut self, by: ReplicaId, transaction: usize) {
        if let Some(transaction) = self.transactions.get_mut(transaction) {
            transaction.left.add(by);
        }
    }

    /// An instance wants the step cancelled that it waits for.
    pub(crate) fn cancel(&mut self, ticket: Ticket) {
        if let Some(Waiting { vote, step: Some(at), .. }) = self.waiting.get(&ticket) {
            self.transactions[at.transaction].steps[at.step].cancels.add(vote.by);
        }
    }

    pub(crate) fn is_cancelled(&self, at: Position) -> bool {
        let step = self.transactions.get(at.transaction).and_then(|it| it.steps.get(at.step));
        step.is_some_and(|it| it.cancels.has_one_correct())
    }

    /// Whether a transaction is still open at the database, or ended with a commit.
    pub(crate) fn fate(&self, transaction: usize) -> Fate {
        let Some(it) = self.transactions.get(transaction) else { return Fate::Lost };
        match it.steps.last().map(|it| &it.outcome) {
            _ if it.aborted.is_some() => Fate::Lost,
            Some(Some(Ok(outcome))) if outcome.is_idle() => {
                let is_rollback = |part: &bytes::Bytes| part.starts_with(b"C\0\0\0\x0dROLLBACK");
                let is_lost = outcome.failed.is_some() || outcome.parts.iter().any(is_rollback);
                if is_lost { Fate::Lost } else { Fate::Committed }
            }
            _ => Fate::Open,
        }
    }

    /// Drops the results of reads without a vote, which one instance alone can make large.
    pub(crate) fn shed_unvoted(&mut self) {
        let size = |it: Unvoted| it.outcome.size() + it.asked.vote.operation.batch.size();
        self.size = self.size.saturating_sub(self.unvoted.drain(..).map(size).sum());
    }

    /// Drops the results that f + 1 instances have, to free memory.
    pub(crate) fn shed(&mut self) {
        let lost = Trouble::Full("this instance lags too far: the result is no longer kept");
        self.unvoted.clear();
        self.size = 0;
        for step in self.transactions.iter_mut().flat_map(|it| &mut it.steps) {
            if step.takers.has_one_correct() {
                (step.operation, step.outcome) = (Arc::default(), Some(Err(lost.clone())));
            } else if let Some(Ok(outcome)) = &step.outcome {
                self.size += outcome.size();
            }
        }
    }

    /// The database connection of a transaction.
    pub(crate) fn slot(&self, transaction: usize) -> Option<u64> {
        self.transactions.get(transaction)?.slot
    }

    pub(crate) fn is_executed(&self) -> bool {
        !self.transactions.is_empty()
    }
}

/// What became of a transaction.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Fate {
    Open,
    Committed,
    Lost,
}

#[cfg(test)]
mod tests;
