//! The vote, without I/O: which operations of one session f + 1 replicas asked for.
//!
//! A session's operations come in transactions; one that stands alone is a transaction of one. A
//! replica joins the first transaction that it is not in yet and that began with the same
//! operation, so a program may use several connections at once. Within a transaction operations
//! are compared in their order.

use super::operation::{Operation, Outcome};
use quorate_types::{Committee, Digest, ReplicaId, Tally};
use std::{sync::Arc, time::Instant};
use tokio::sync::watch;

/// How many transactions a session may hold, and operations a transaction.
const TRANSACTIONS_MAX: usize = 10_000;
const OPERATIONS_MAX: usize = 100_000;

/// The place of an operation in its session.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Place {
    /// The transaction's number.
    pub(crate) transaction: usize,
    /// The operation's number within it.
    pub(crate) operation: usize,
}

/// What came of an operation, as soon as it was executed.
pub(crate) type Result = Option<std::result::Result<Arc<Outcome>, Arc<Trouble>>>;

/// Why an operation was not executed, or not for this replica.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Trouble {
    /// Others agreed on something else.
    Differs(String),
    /// No f + 1 replicas agree.
    NoAgreement(String),
    /// The transaction was ended by the gate.
    Aborted(String),
    /// The database is gone, or does not take the gate.
    Database(String),
    /// A bound was reached.
    Full(&'static str),
}

/// What a vote led to.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum Verdict {
    /// It was the one that decided: execute the operation.
    Execute,
    /// Others decide, or did.
    Wait,
    /// It leads nowhere.
    Refused(Trouble),
}

/// Operations of one session, and who asked for them.
#[derive(Debug)]
pub(crate) struct Scope {
    committee: Committee,
    transactions: Vec<Transaction>,
    /// When a replica last asked for something.
    pub(crate) touched: Instant,
}

#[derive(Debug)]
struct Transaction {
    joined: Tally,
    steps: Vec<Step>,
}

#[derive(Debug)]
struct Step {
    votes: Vec<Vote>,
    decided: Option<usize>,
    /// Who waited for too long.
    left: Tally,
    /// Whose vote was taken back.
    withdrawn: Tally,
    /// Who wants it cancelled.
    cancelled: Tally,
    outcome: watch::Sender<Result>,
}

#[derive(Debug)]
struct Vote {
    digest: Digest,
    operation: Arc<Operation>,
    by: Tally,
}

impl Step {
    fn new(committee: Committee) -> Self {
        let [left, withdrawn, cancelled] = std::array::from_fn(|_| Tally::new(committee));
        let outcome = watch::Sender::new(None);
        Self { votes: Vec::new(), decided: None, left, withdrawn, cancelled, outcome }
    }

    /// Whether enough gave up before there was a decision.
    fn is_closed(&self) -> bool {
        self.decided.is_none() && (self.left.has_one_correct() || self.cancelled.has_one_correct())
    }

    fn agreed(&self) -> Option<&Vote> {
        self.votes.get(self.decided?)
    }

    /// Counts a vote.
    fn cast(
        &mut self,
        committee: Committee,
        by: ReplicaId,
        (digest, operation): (Digest, Arc<Operation>),
    ) -> Verdict {
        let at = self.votes.iter().position(|vote| vote.digest == digest).unwrap_or_else(|| {
            let operation = Arc::clone(&operation);
            self.votes.push(Vote { digest, operation, by: Tally::new(committee) });
            self.votes.len() - 1
        });
        self.votes[at].by.add(by);
        if let Some(agreed) = self.agreed() {
            if agreed.digest == digest {
                return Verdict::Wait;
            }
            let difference = agreed.operation.difference(&self.votes[at].operation);
            return Verdict::Refused(Trouble::Differs(difference));
        }
        if self.votes[at].operation.formats != operation.formats {
            // No replica alone may choose formats in which the statement fails. Text always works.
            Arc::make_mut(&mut self.votes[at].operation).formats.clear();
        }
        if self.is_closed() {
            return Verdict::Wait;
        }
        if self.votes[at].by.has_one_correct() {
            self.decided = Some(at);
            return Verdict::Execute;
        }
        let voted: usize = self.votes.iter().map(|vote| vote.by.count()).sum();
        let most = self.votes.iter().map(|vote| vote.by.count()).max().unwrap_or(0);
        if most + committee.n().saturating_sub(voted) < committee.one_correct() {
            let (a, b) = (&self.votes[0].operation, &self.votes[self.votes.len() - 1].operation);
            return Verdict::Refused(Trouble::NoAgreement(a.difference(b)));
        }
        Verdict::Wait
    }
}

impl Scope {
    /// A session in which nothing happened.
    pub(crate) fn new(committee: Committee) -> Self {
        Self { committee, transactions: Vec::new(), touched: Instant::now() }
    }

    /// A replica begins a transaction with this operation.
    pub(crate) fn begin(&mut self, by: ReplicaId, operation: Arc<Operation>) -> (Place, Verdict) {
        self.touched = Instant::now();
        let digest = operation.digest();
        let is_meant = |it: &Transaction| {
            let begins = it.steps.first().is_some_and(|step| {
                !step.is_closed()
                    && step.votes.iter().any(|vote| vote.digest == digest)
                    && step.agreed().is_none_or(|agreed| agreed.digest == digest)
            });
            begins && !it.joined.contains(by)
        };
        let place = |transaction| Place { transaction, operation: 0 };
        let at = self.transactions.iter().position(is_meant).unwrap_or(self.transactions.len());
        if at == TRANSACTIONS_MAX {
            let trouble = Trouble::Full("the session has too many transactions: begin another one");
            return (place(at), Verdict::Refused(trouble));
        }
        if at == self.transactions.len() {
            let joined = Tally::new(self.committee);
            self.transactions.push(Transaction { joined, steps: vec![Step::new(self.committee)] });
        }
        let transaction = &mut self.transactions[at];
        transaction.joined.add(by);
        let verdict = transaction.steps[0].cast(self.committee, by, (digest, operation));
        (place(at), verdict)
    }

    /// A replica goes on in a transaction that it is in.
    pub(crate) fn follow(
        &mut self,
        place: Place,
        by: ReplicaId,
        operation: Arc<Operation>,
    ) -> Verdict {
        self.touched = Instant::now();
        let Some(transaction) = self.transactions.get_mut(place.transaction) else {
            return Verdict::Refused(Trouble::Full("the session's transaction is forgotten"));
        };
        if place.operation >= OPERATIONS_MAX {
            return Verdict::Refused(Trouble::Full("the transaction has too many operations"));
        }
        while transaction.steps.len() <= place.operation {
            transaction.steps.push(Step::new(self.committee));
        }
        let vote = (operation.digest(), operation);
        transaction.steps[place.operation].cast(self.committee, by, vote)
    }

    /// What was agreed on at a place, and by whom.
    pub(crate) fn agreed(&self, place: Place) -> Option<(Arc<Operation>, Vec<u16>)> {
        let vote = self.step(place)?.agreed()?;
        Some((Arc::clone(&vote.operation), vote.by.members().map(|it| it.0).collect()))
    }

    /// A replica wants an operation cancelled; tells whether f + 1 do. One that is not decided by
    /// then never will be.
    pub(crate) fn cancel(&mut self, place: Place, by: ReplicaId) -> bool {
        let step = self.transactions.get_mut(place.transaction);
        let Some(step) = step.and_then(|it| it.steps.get_mut(place.operation)) else {
            return false;
        };
        step.cancelled.add(by);
        step.cancelled.has_one_correct()
    }

    /// What a replica asked for otherwise, where the others agreed after it had.
    pub(crate) fn outvoted(&self, place: Place, by: ReplicaId) -> Option<Trouble> {
        let step = self.step(place)?;
        let agreed = step.agreed().filter(|agreed| !agreed.by.contains(by))?;
        let own = step.votes.iter().find(|vote| vote.by.contains(by))?;
        Some(Trouble::Differs(agreed.operation.difference(&own.operation)))
    }

    /// Where the outcome of an operation appears.
    pub(crate) fn outcome(&self, place: Place) -> Option<watch::Receiver<Result>> {
        Some(self.step(place)?.outcome.subscribe())
    }

    /// Tells all who wait, and who come later.
    pub(crate) fn settle(
        &self,
        place: Place,
        outcome: std::result::Result<Arc<Outcome>, Arc<Trouble>>,
    ) {
        if let Some(step) = self.step(place) {
            // The first word counts.
            step.outcome.send_if_modified(|it| {
                let is_first = it.is_none();
                if is_first {
                    *it = Some(outcome);
                }
                is_first
            });
        }
    }

    fn step(&self, place: Place) -> Option<&Step> {
        self.transactions.get(place.transaction)?.steps.get(place.operation)
    }

    /// Why a replica's first operation of a transaction still waits, where that can be told: the
    /// others began theirs with another one, or every replica began with one of its own.
    pub(crate) fn stuck(&self, place: Place, by: ReplicaId) -> Option<Trouble> {
        let ours = &self.step(place)?;
        if place.operation > 0 || ours.decided.is_some() {
            return None;
        }
        let own = &ours.votes.iter().find(|vote| vote.by.contains(by))?.operation;
        let first = |it: &Transaction| Some(Arc::clone(&it.steps.first()?.agreed()?.operation));
        let missed = self.transactions.iter().filter(|it| !it.joined.contains(by)).find_map(first);
        if let Some(agreed) = missed {
            return Some(Trouble::Differs(agreed.difference(own)));
        }
        let mut waiting = Tally::new(self.committee);
        let mut other = None;
        for step in self.transactions.iter().filter_map(|it| it.steps.first()) {
            for vote in step.votes.iter().filter(|_| step.decided.is_none() && !step.is_closed()) {
                waiting.extend(vote.by.members().chain(step.withdrawn.members()));
                if !vote.by.contains(by) {
                    other = Some(&vote.operation);
                }
            }
        }
        let is_all = waiting.count() == self.committee.n();
        is_all.then(|| Trouble::NoAgreement(own.difference(other.unwrap_or(own))))
    }

    /// A replica waited for its whole time: why, and whether the transaction ends for all. What
    /// one replica alone asked for too early must not end that of the others.
    pub(crate) fn leave(&mut self, place: Place, by: ReplicaId) -> Option<(Trouble, bool)> {
        let trouble = self.why_alone(place, by);
        let transaction = self.transactions.get_mut(place.transaction)?;
        let step = transaction.steps.get_mut(place.operation)?;
        if step.decided.is_some() {
            return None;
        }
        step.left.add(by);
        let is_closed = step.is_closed();
        self.withdraw(place, by);
        Some((trouble, is_closed))
    }

    /// Takes back the vote of a replica that gets an error. Otherwise a Byzantine replica could
    /// complete both this vote and the program's retry.
    pub(crate) fn withdraw(&mut self, place: Place, by: ReplicaId) {
        let committee = self.committee;
        let remove = |tally: &mut Tally| {
            let before = std::mem::replace(tally, Tally::new(committee));
            tally.extend(before.members().filter(|it| *it != by));
        };
        let Some(transaction) = self.transactions.get_mut(place.transaction) else { return };
        let Some(step) = transaction.steps.get_mut(place.operation) else { return };
        debug_assert!(step.decided.is_none());
        step.votes.iter_mut().for_each(|vote| remove(&mut vote.by));
        step.withdrawn.add(by);
        if place.operation == 0 {
            remove(&mut transaction.joined);
        }
    }

    fn why_alone(&self, place: Place, by: ReplicaId) -> Trouble {
        let voters = |step: &Step| {
            let names = step.votes.iter().flat_map(|vote| vote.by.members());
            names.map(|it| format!("r{}", it.0)).collect::<Vec<_>>().join(", ")
        };
        let asked = self.step(place).map(voters).unwrap_or_default();
        let others = self.transactions.iter().filter_map(|it| it.steps.get(place.operation));
        let differs = others.filter(|step| step.decided.is_none()).find_map(|step| {
            let other = step.votes.iter().find(|vote| !vote.by.contains(by))?;
            let own = self.step(place)?.votes.iter().find(|vote| vote.by.contains(by))?;
            let is_other = own.digest != other.digest;
            is_other.then(|| own.operation.difference(&other.operation))
        });
        let differs = differs.map(|it| format!("; another asked otherwise: {it}"));
        let differs = differs.unwrap_or_default();
        Trouble::NoAgreement(format!("only {asked} asked for it in time{differs}"))
    }

    /// Bytes that it takes in memory, nearly.
    pub(crate) fn size(&self) -> usize {
        let steps = self.transactions.iter().flat_map(|it| &it.steps);
        let size = |step: &Step| {
            let outcome = match &*step.outcome.borrow() {
                Some(Ok(outcome)) => outcome.size(),
                _ => 0,
            };
            let votes = step.votes.iter().map(|vote| vote.operation.size());
            outcome + votes.sum::<usize>()
        };
        300 + steps.map(size).sum::<usize>()
    }

    /// Whether something of it was executed.
    pub(crate) fn is_executed(&self) -> bool {
        self.transactions.iter().any(|it| it.steps.iter().any(|step| step.decided.is_some()))
    }
}

#[cfg(test)]
mod tests {
    use super::{super::operation::Effect, *};
    use proptest::{collection::vec, prelude::*};
    use quorate_types::FaultModel;

    fn scope() -> Scope {
        Scope::new(Committee::new(3, FaultModel::Hybrid).unwrap())
    }

    fn asks(sql: &str) -> Arc<Operation> {
        Arc::new(Operation::plain(sql, &Arc::default(), Effect::Write))
    }

    const R: [ReplicaId; 3] = [ReplicaId(0), ReplicaId(1), ReplicaId(2)];

    #[test]
    fn the_second_equal_vote_decides_and_the_third_gets_the_same() {
        let mut scope = scope();
        let (place, first) = scope.begin(R[0], asks("a"));
        assert_eq!(first, Verdict::Wait);
        assert_eq!(scope.begin(R[2], asks("a")), (place, Verdict::Execute));
        assert_eq!(scope.begin(R[1], asks("a")), (place, Verdict::Wait));
        assert_eq!(scope.agreed(place).unwrap().1, [0, 1, 2]);
    }

    #[test]
    fn a_repeated_operation_is_another_transaction_that_stays_alone() {
        let mut scope = scope();
        scope.begin(R[0], asks("a"));
        scope.begin(R[1], asks("a"));
        let (place, verdict) = scope.begin(R[0], asks("a"));
        assert_eq!((place.transaction, verdict), (1, Verdict::Wait));
        // The one that lags joins the first.
        assert_eq!(scope.begin(R[2], asks("a")).0.transaction, 0);
    }

    #[test]
    fn one_that_asks_otherwise_is_told_what_differs() {
        let mut scope = scope();
        let (place, _) = scope.begin(R[0], asks("a"));
        scope.begin(R[1], asks("a"));
        let next = Place { operation: 1, ..place };
        assert_eq!(scope.follow(next, R[0], asks("b")), Verdict::Wait);
        assert_eq!(scope.follow(next, R[1], asks("b")), Verdict::Execute);
        let (lonely, _) = scope.begin(R[2], asks("other"));
        assert!(matches!(scope.stuck(lonely, R[2]), Some(Trouble::Differs(_))));
    }

    #[test]
    fn one_that_asked_otherwise_before_the_others_is_outvoted() {
        let mut scope = scope();
        let places = R.map(|replica| scope.begin(replica, asks("a")).0);
        let next = Place { operation: 1, ..places[0] };
        assert_eq!(scope.follow(next, R[2], asks("lie")), Verdict::Wait);
        scope.follow(next, R[0], asks("b"));
        assert_eq!(scope.follow(next, R[1], asks("b")), Verdict::Execute);
        assert!(matches!(scope.outvoted(next, R[2]), Some(Trouble::Differs(_))));
        assert_eq!(scope.outvoted(next, R[1]), None);
    }

    #[test]
    fn where_all_ask_for_something_else_nothing_is_executed() {
        let mut scope = scope();
        let places: Vec<_> =
            R.iter().zip(["a", "b", "c"]).map(|(&r, sql)| scope.begin(r, asks(sql)).0).collect();
        for (&place, &replica) in places.iter().zip(&R) {
            assert!(matches!(scope.stuck(place, replica), Some(Trouble::NoAgreement(_))));
        }
        assert!(!scope.is_executed());
    }

    #[test]
    fn a_retry_after_a_time_out_is_executed_once() {
        let mut scope = scope();
        let (place, _) = scope.begin(R[0], asks("a"));
        scope.leave(place, R[0]).unwrap();
        assert_eq!(scope.begin(R[2], asks("a")), (place, Verdict::Wait));
        assert_eq!(scope.begin(R[2], asks("a")).1, Verdict::Wait);
        assert_eq!(scope.begin(R[0], asks("a")), (place, Verdict::Execute));
        assert_eq!(scope.begin(R[1], asks("a")), (place, Verdict::Wait));
    }

    proptest! {
        #![proptest_config(crate::seeded(300))]

        /// Replicas 0 and 1 do the same in any order of arrival; 2 does whatever it likes.
        #[test]
        fn what_f_replicas_do_neither_adds_nor_repeats_an_operation(
            turns in vec((0..3_usize, 0..3_usize), 0..60),
        ) {
            let (mut scope, program) = (scope(), ["a", "b", "a", "c"]);
            let (mut next, mut executed) = ([0, 0], Vec::new());
            for (replica, choice) in turns {
                let sql = match next.get_mut(replica) {
                    Some(at) if *at < program.len() => {
                        *at += 1;
                        program[*at - 1]
                    }
                    Some(_) => continue,
                    None => ["a", "b", "x"][choice],
                };
                if scope.begin(R[replica], asks(sql)).1 == Verdict::Execute {
                    executed.push(sql);
                }
            }
            let count = |all: &[&str], one| all.iter().filter(|it| **it == one).count();
            for sql in ["a", "b", "c", "x"] {
                let furthest = *next.iter().max().unwrap();
                prop_assert!(count(&executed, sql) <= count(&program[..furthest], sql));
            }
        }
    }
}
