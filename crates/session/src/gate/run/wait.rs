//! Waits for the outcome of a vote, and decides when to stop waiting.
//!
//! # Rule `never-from-the-future`
//!
//! A lagging instance may get a read's result that shows changes of its request which it has not
//! asked for yet. Its further votes in that request then do not count.

use super::read::LoneRead;
use crate::gate::{
    driver::connection::Connection,
    sql::class::BatchClass,
    vote::{
        Ballot, OperationError, OperationResult, Position, Ticket, VoteState,
        operation::{Batch, Outcome},
        requests::Request,
    },
};
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, sleep_until};

/// After this time without equal votes, the gate checks whether a change can still get them.
const COMPARE_AFTER: Duration = Duration::from_secs(1);

/// What an instance gets for its vote.
pub(crate) enum Answer {
    Voted(Position, Arc<Outcome>),
    Lone(LoneRead),
}

/// A vote whose instance waits.
struct Waiting<'a> {
    request: &'a Arc<Request>,
    ticket: Ticket,
    batch: &'a Arc<Batch>,
    start: Instant,
    /// How long a deviation may turn into a vote in a twin transaction that has yet to begin.
    twin_wait: Duration,
    /// Whether the gate should check after [`COMPARE_AFTER`] if it can still be decided.
    may_compare: bool,
}

impl Connection {
    /// Returns how long a read waits for a vote before it runs without one.
    fn read_wait(&self, waiting: &Waiting<'_>, class: BatchClass) -> Duration {
        let (core, transaction, ballot) = (&self.core, &self.transaction, waiting.request.ballot());
        let short = core.read_wait / 10;
        if transaction.has_left_snapshot || class.is_lookup {
            return short;
        }
        if transaction.voted.is_none() && !transaction.is_idle() {
            // It would be detached, which costs the instance its votes.
            return if ballot.has_missed(self.replica) { short } else { core.vote_timeout / 2 };
        }
        // This read probably refills a restarted instance's cache, so it gets no equal vote.
        if ballot.is_first(self.replica) && core.is_rare(waiting.batch) {
            return Duration::ZERO;
        }
        if ballot.is_probably_alone(waiting.ticket) { short } else { core.read_wait }
    }

    /// Waits for a vote's outcome. A read that gets no equal vote in time runs without a vote.
    pub(crate) async fn wait(
        &mut self,
        request: &Arc<Request>,
        ticket: Ticket,
        batch: &Arc<Batch>,
        mut read: Option<BatchClass>,
    ) -> OperationResult<Answer> {
        let (start, core) = (Instant::now(), Arc::clone(&self.core));
        let twin_wait = match read {
            _ if self.transaction.has_changed => Duration::ZERO,
            Some(class) if class.is_lookup => Duration::ZERO,
            Some(_) => core.read_wait / 10,
            None => COMPARE_AFTER.min(core.vote_timeout),
        };
        let may_compare = read.is_none();
        let waiting = Waiting { request, ticket, batch, start, twin_wait, may_compare };
        let (mut failed, mut retry_after) = (None, Duration::ZERO);
        loop {
            let (changed, waited) = (request.changed.notified(), start.elapsed());
            let mut failure = match self.check(&waiting, waited) {
                VoteState::Done(position, outcome) => {
                    return Ok(self.answer(&waiting, position, outcome?));
                }
                VoteState::Skipped(failure) => Some(failure),
                VoteState::Open | VoteState::Running => None,
            };
            let read_wait =
                read.filter(|_| failure.is_none()).map(|it| self.read_wait(&waiting, it));
            let read_after = read_wait.unwrap_or_default().max(retry_after);
            let is_due = waited >= read_after && request.ballot().is_open(ticket);
            if let Some(class) = read.take_if(|_| is_due) {
                // Even a late read gets its turn: on the open transaction, or detached after it.
                let is_open = self.transaction.is_open_at_database();
                match self.read_alone(&waiting, class, &mut failed).await {
                    Some(lone) => return Ok(Answer::Lone(lone)),
                    None if failed.is_some() || waited >= core.vote_timeout => {}
                    None if failure.is_some() && !is_open => {}
                    None => {
                        let pause = waited.clamp(core.read_wait / 10, core.read_wait);
                        (read, retry_after) = (Some(class), start.elapsed() + pause);
                    }
                }
                continue;
            }
            failure.take_if(|_| read.is_some());
            if failure.is_none() {
                let times = [read_after, twin_wait, COMPARE_AFTER, core.vote_timeout];
                let next = times.into_iter().filter(|it| *it > waited).min();
                tokio::select! {
                    () = changed => {}
                    () = sleep_until(start + next.unwrap_or(waited + COMPARE_AFTER)) => {}
                    () = self.cancel.requested() => {
                        core.update_ballot(request, |ballot| ballot.cancel(ticket));
                        failure = Some(OperationError::Cancelled);
                    }
                }
            }
            if let Some(failure) = failure
                && core.update_ballot(request, |it| it.withdraw(ticket))
            {
                return failed.map(Answer::Lone).ok_or(failure);
            }
        }
    }

    /// Returns a vote's state. One that has waited too long counts as skipped.
    fn check(&self, waiting: &Waiting<'_>, waited: Duration) -> VoteState {
        let Waiting { request, ticket, .. } = *waiting;
        let compares = waiting.may_compare && waited >= COMPARE_AFTER;
        if compares && request.ballot().stop_awaiting_twins(ticket) {
            self.core.update_ballot(request, |_| {});
        }
        let mut ballot = request.ballot();
        match self.poll(&mut ballot, ticket, waiting.batch) {
            VoteState::Skipped(OperationError::Deviation(_)) if waited < waiting.twin_wait => {
                VoteState::Open
            }
            VoteState::Open if waited >= self.core.vote_timeout => {
                VoteState::Skipped(ballot.timeout_error(ticket))
            }
            VoteState::Open if compares => {
                ballot.stuck_reason(ticket).map_or(VoteState::Open, VoteState::Skipped)
            }
            state => state,
        }
    }

    /// Returns a vote's state. If the outcome is a read that saw changes which this instance has
    /// not asked for yet, stops counting the instance's votes (rule `never-from-the-future`).
    fn poll(&self, ballot: &mut Ballot, ticket: Ticket, batch: &Batch) -> VoteState {
        let state = ballot.poll(ticket);
        let is_seen = |change: &Batch| self.core.catalog().may_overlap(batch, change);
        if matches!(state, VoteState::Done(..)) && ballot.changes_passed(self.replica).any(is_seen)
        {
            ballot.disqualify(self.replica);
        }
        state
    }

    fn answer(&self, waiting: &Waiting<'_>, at: Option<Position>, outcome: Arc<Outcome>) -> Answer {
        let Some(position) = at else {
            return Answer::Lone(LoneRead { outcome, is_detached: false, is_late: false });
        };
        if !waiting.may_compare {
            self.core.count_read(waiting.batch.digest());
        }
        Answer::Voted(position, outcome)
    }

    /// Answers a vote with a read without one. An error in a voted transaction goes to `failed`,
    /// and the vote stays: if others send this read too, its error has to fail the transaction.
    async fn read_alone(
        &mut self,
        waiting: &Waiting<'_>,
        class: BatchClass,
        failed: &mut Option<LoneRead>,
    ) -> Option<LoneRead> {
        let Waiting { request, ticket, batch, .. } = *waiting;
        if let Some((_, position)) = &mut self.transaction.voted {
            *position = request.ballot().reseat(ticket)?;
        }
        let tick = request.ballot().tick();
        let is_overdue = waiting.start.elapsed() >= self.core.vote_timeout / 2;
        let read = self.read_unvoted(batch, class, is_overdue).await?;
        if read.outcome.failed.is_some() && self.transaction.voted.is_some() {
            *failed = Some(read);
            return None;
        }
        let catalog = self.core.catalog();
        let is_seen = |change: &Batch| catalog.may_overlap(batch, change);
        let is_answered = self.core.update_ballot(request, |ballot| {
            if !class.is_lookup && ballot.changes_ahead(self.replica).any(is_seen) {
                ballot.answer_ahead(ticket)
            } else if read.is_detached || read.is_late {
                ballot.withdraw(ticket)
            } else {
                ballot.answer(ticket, tick, &read.outcome)
            }
        });
        is_answered.then_some(read)
    }
}
