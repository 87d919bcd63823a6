//! Decides whether a service instance has the state that the log implies.
//!
//! The driver makes the calls, and tells an [`InstanceTracker`] what came of them. An instance
//! whose state is unknown is *lost*. It serves nothing until the driver has restored it.
//!
//! # Rule `execute-ahead`
//!
//! While the replicas compare their answers to one slot, an instance may execute the next decided
//! slot that has calls. The replica reports those answers only once the first slot is confirmed,
//! and if it then makes the same calls. Otherwise it restores the instance, which executes them
//! again. So each report comes from the state that the log implies. Nothing runs ahead across a
//! deployment, a checkpoint, a snapshot or an epoch's end, or with layer 2.

use crate::difference::Difference;
use crate::{ExecutionRules, answers::is_unanswered, differing_answer, was_called};
use quorate_types::{
    Call, Exchange, Index, Request, Response, Slot,
    bug::{Bug, seeded},
};
use std::{sync::Arc, time::Duration};

/// The index of the first request. Entry 0 names the policy.
pub const FIRST_INDEX: Index = Index(1);

/// How many entries are searched for the last call.
const LOOK_BACK_MAX: u64 = 64;

/// The log with which an instance's answers are compared.
pub trait CallLog {
    /// The rules by which the replicas turn answers into entries.
    fn rules(&self) -> &ExecutionRules;
    /// The index after the last entry.
    fn end(&self) -> Index;
    /// Returns an entry's exchange, if it has one that can be read.
    fn exchange(&self, index: Index) -> Option<Exchange>;
}

/// The state from which an instance replays requests of the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ReplayOrigin {
    /// Its current state: it only missed the requests.
    Lagging,
    /// Its snapshot.
    Snapshot,
    /// The initial state, or the files that its program had at a checkpoint or a deployment.
    Reset,
}

/// Why a call has no answer.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CallFailure {
    /// The instance could not be reached, so it has not received the request.
    Unsent,
    /// The driver has not made the call, so the instance only lags.
    Withheld,
    /// The call timed out, but the instance is still responsive.
    Late,
    /// Anything else.
    Other,
}

/// Why a comparison with the log has left the instance lost.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Mismatch {
    /// The replicas agreed on an answer, and the instance gave another one or none.
    Differs,
    /// The instance executed a request that counts as not executed.
    ExecutedAlone,
}

/// The reads after which an instance counts as unchanged, whether or not it has executed them.
#[derive(Clone, Debug)]
pub enum HarmlessReads {
    /// None. With a layer 2, every request moves the clock.
    None,
    /// Those that operators have named. Other reads may move counters, generators and sessions.
    Promised {
        /// The read routes.
        routes: Vec<String>,
        /// Whether a path belongs to them.
        covers: fn(&[String], &str) -> bool,
    },
    /// All, because the program may have reads that never end.
    All,
}

/// A slot that the instance executes, with its answers.
#[derive(Debug)]
pub struct ServedSlot {
    slot: Slot,
    /// The instance's answers. There may be fewer than `calls`.
    answers: Vec<(Index, Response)>,
    /// The number of calls that need an answer.
    calls: usize,
    /// The position after the slot's last call.
    end: Index,
}

/// The calls of the decided slot that is the first to make any after another.
#[derive(Clone, Debug)]
pub struct Hint {
    /// The slot that the replica awaits.
    pub after: Slot,
    /// The slot of the calls.
    pub slot: Slot,
    /// The calls. There is at least one.
    pub calls: Arc<Vec<Call>>,
}

/// A restored instance is in step, and has a slot's calls (rule `return-together`).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Return {
    /// The slot.
    pub slot: Slot,
    /// How long the restore took, if the instance needed it because it had executed alone.
    pub wasted_restore: Option<Duration>,
}

/// The instance executes ahead of this slot, which is not confirmed yet.
#[derive(Debug)]
pub struct UnconfirmedSlot(ServedSlot);

/// A slot that the instance has executed before its calls came.
#[derive(Debug)]
struct HeldSlot {
    hint: Hint,
    answers: Vec<Option<Response>>,
    /// `None` if the instance has failed, or has answered nothing.
    served: Option<ServedSlot>,
}

impl HeldSlot {
    fn is_logged(&self, log: &impl CallLog) -> bool {
        self.hint.calls.last().is_some_and(|call| call.index < log.end())
    }
}

/// What a replica knows about the state of its instance.
#[derive(Debug)]
pub struct InstanceTracker {
    harmless: HarmlessReads,
    next: Index,
    /// The origin to assume for the next replay. After a start on an empty log, the replay of
    /// fetched requests counts as a restore, and gets the same checks.
    replay_origin: ReplayOrigin,
    has_executed: bool,
    is_lost: bool,
    /// The last slot that the instance executed, until its answers are known to be the agreed ones.
    served: Option<ServedSlot>,
    /// The slot after that one. It is confirmed once `served` is `None`.
    held: Option<HeldSlot>,
    /// Whether the instance was lost, and the service has not been seen to answer since.
    is_returning: bool,
    wasted_restore: Option<Duration>,
    difference: Option<Box<Difference>>,
}

impl InstanceTracker {
    /// Tracks an instance in its initial state.
    #[must_use]
    pub fn new(harmless: HarmlessReads) -> Self {
        Self {
            harmless,
            next: FIRST_INDEX,
            replay_origin: ReplayOrigin::Lagging,
            has_executed: false,
            is_lost: false,
            served: None,
            held: None,
            is_returning: false,
            wasted_restore: None,
            difference: None,
        }
    }

    /// Takes the rule of the version that has just started.
    pub fn set_harmless(&mut self, harmless: HarmlessReads) {
        self.harmless = harmless;
    }

    /// Whether a call gets more than the plain timeout, because only a restore could replace its
    /// answer.
    #[must_use]
    pub fn waits_longer(&self, request: &Request) -> bool {
        !matches!(self.harmless, HarmlessReads::All) && !self.changes_nothing(request)
    }

    /// The instance has executed everything before this position, unless it is lost.
    #[must_use]
    pub fn next(&self) -> Index {
        self.next
    }

    /// Whether the instance's state is unknown, so that it must be restored.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// Whether the instance may have executed anything since its reset.
    #[must_use]
    pub fn has_executed(&self) -> bool {
        self.has_executed
    }

    /// Whether the instance is in step, and everything that it executed is agreed and in the log.
    #[must_use]
    pub fn is_settled(&self, log: &impl CallLog) -> bool {
        !self.is_lost && self.served.is_none() && self.held.is_none() && self.next <= log.end()
    }

    /// Returns an entry before which the log has all of the instance's calls, with its answers.
    #[must_use]
    pub fn confirmed_end(&self, log: &impl CallLog) -> Index {
        if self.is_lost {
            return Index(0);
        }
        let served = self.served.iter().filter_map(|served| served.answers.first());
        let held = self.held.iter().filter_map(|held| held.hint.calls.first());
        let unchecked = served.map(|(entry, _answer)| *entry).chain(held.map(|call| call.index));
        unchecked.fold(self.next.min(log.end()), Index::min)
    }

    /// Whether the instance has missed requests before a call at this position. No instance
    /// executes the entries between the log's end and the first call of a slot.
    #[must_use]
    pub fn lags_behind(&self, index: Index, log: &impl CallLog) -> bool {
        self.next < index.min(log.end())
    }

    /// # Panics
    /// If a lost instance has served, or if one has answered beyond its position.
    pub fn check_invariants(&self) {
        let Some(served) = &self.served else { return };
        assert!(!self.is_lost || self.held.is_some(), "a lost instance serves nothing");
        assert!(served.answers.len() <= served.calls, "a call has at most one answer");
        assert!(
            served.answers.iter().all(|(index, _)| *index < self.next),
            "answered calls are passed"
        );
    }

    // --- losses and restores -------------------------------------------------------------------

    /// Marks the instance's state as unknown.
    pub fn mark_lost(&mut self) {
        self.discard_state();
        self.is_returning = true;
    }

    /// Gives the state up on purpose, for a checkpoint or a new version of the program.
    pub fn discard_state(&mut self) {
        self.is_lost = true;
        self.served = None;
        self.held = None;
    }

    /// Handles a failed call or a failed attempt to catch up.
    pub fn fail(&mut self, failure: CallFailure) {
        let is_unchanged = match failure {
            CallFailure::Withheld => true,
            // An unreachable instance that has executed nothing is still in its initial state.
            CallFailure::Unsent => !self.has_executed,
            CallFailure::Late | CallFailure::Other => false,
        };
        if self.is_lost || !is_unchanged {
            self.mark_lost();
        }
    }

    /// Notes that a lost instance now has the state before `next`.
    pub fn on_restored(&mut self, origin: ReplayOrigin, next: Index) {
        self.discard_state();
        self.is_lost = false;
        self.next = next;
        self.replay_origin = origin;
        self.has_executed = origin == ReplayOrigin::Snapshot;
    }

    /// Notes that a replay begins, and returns the state from which it does.
    pub fn begin_replay(&mut self) -> ReplayOrigin {
        self.served = None;
        self.held = None;
        self.replay_origin
    }

    /// Notes that the replay after a restore has matched the log.
    pub fn on_restore_matched(&mut self) {
        if self.has_executed {
            self.replay_origin = ReplayOrigin::Lagging;
        }
    }

    /// Notes how long the instance took to catch up.
    pub fn on_caught_up(&mut self, duration: Duration) {
        self.wasted_restore = self.wasted_restore.map(|longest| longest.max(duration));
    }

    /// Notes that the instance may have executed a request.
    pub fn mark_executed(&mut self) {
        self.has_executed = true;
    }

    /// Moves past an entry that the instance has executed, or need not execute.
    ///
    /// # Panics
    /// If it has passed that entry before.
    pub fn pass(&mut self, index: Index) {
        assert!(!self.has_passed(index), "the position goes back only in a restore");
        self.next = index.next();
    }

    /// Whether the instance is beyond an entry, so that it must not get a call for it.
    #[must_use]
    pub fn has_passed(&self, index: Index) -> bool {
        index < self.next
    }

    // --- a slot's calls ------------------------------------------------------------------------

    /// Returns whether the instance may execute the next slot only with partners, because it has
    /// been restored while the service does not answer. An ordinary restart waits for nobody.
    pub fn needs_partners(&mut self, log: &impl CallLog) -> bool {
        if self.is_returning && !is_last_call_unanswered(log) {
            self.end_return();
        }
        self.is_returning
    }

    /// Returns what the replica must know to find those partners.
    pub fn announce(&mut self, slot: Slot) -> Return {
        Return { slot, wasted_restore: self.wasted_restore.take() }
    }

    fn end_return(&mut self) {
        self.is_returning = false;
        self.wasted_restore = None;
    }

    /// Begins a slot, whose calls the driver then makes in order.
    ///
    /// # Panics
    /// If the instance is lost.
    #[must_use]
    pub fn begin_slot(&self, slot: Slot, calls: &[Call]) -> ServedSlot {
        assert!(!self.is_lost, "a lost instance serves nothing");
        let end = calls.last().map_or(self.next, |call| call.index.next());
        ServedSlot { slot, answers: Vec::new(), calls: calls.len(), end }
    }

    /// Takes the answer to one of the slot's calls.
    pub fn on_answer(&mut self, served: &mut ServedSlot, call: &Call, answer: Response) {
        served.answers.push((call.index, answer));
        self.pass(call.index);
    }

    /// Handles a call without an answer. Returns whether the slot's later calls may follow.
    pub fn on_no_answer(
        &mut self,
        served: &mut ServedSlot,
        call: &Call,
        failure: CallFailure,
    ) -> bool {
        if !self.is_harmless(call, failure) {
            self.fail(failure);
            // Unless it is lost now, the instance has only missed the remaining calls.
            served.calls = served.answers.len();
            return false;
        }
        served.calls -= 1;
        self.pass(call.index);
        true
    }

    /// Whether the instance has the same state with and without an unanswered call.
    #[must_use]
    pub fn is_harmless(&self, call: &Call, failure: CallFailure) -> bool {
        failure == CallFailure::Late
            && (self.changes_nothing(&call.request) || seeded(Bug::UnansweredWriteHarmless))
    }

    /// Ends a slot, and keeps its answers until the agreed ones are known.
    pub fn end_slot(&mut self, served: ServedSlot) {
        if !self.is_lost && !served.answers.is_empty() {
            self.replay_origin = ReplayOrigin::Lagging;
            self.served = Some(served);
        }
    }

    // --- executing ahead -----------------------------------------------------------------------

    /// Allows the calls of a hint, if the instance has answered all of the slot before them. The
    /// driver then makes them like any slot's, and passes the answers to [`Self::hold`].
    pub fn begin_ahead(&mut self, hint: &Hint) -> Option<UnconfirmedSlot> {
        if self.is_lost || self.held.is_some() || self.is_returning {
            return None;
        }
        let next = self.next;
        self.served.take_if(|it| it.slot == hint.after && it.end <= next).map(UnconfirmedSlot)
    }

    /// Keeps the answers to a hint, even if the instance has failed among them.
    pub fn hold(&mut self, before: UnconfirmedSlot, hint: Hint, answers: Vec<Option<Response>>) {
        let served = self.served.replace(before.0);
        self.held = Some(HeldSlot { hint, answers, served });
    }

    /// Whether answers wait for their calls. A restore would drop them.
    #[must_use]
    pub fn holds_answers(&self) -> bool {
        self.held.is_some()
    }

    /// Returns the held answers, if there are any. [`Self::check_served`] must have run since these
    /// calls came.
    ///
    /// # Errors
    /// If the instance has executed other calls. It is lost then.
    pub fn release(
        &mut self,
        slot: Slot,
        calls: &[Call],
    ) -> Result<Option<Vec<Option<Response>>>, Mismatch> {
        let Some(held) = self.held.take() else { return Ok(None) };
        if self.served.is_some() || held.hint.slot != slot || *held.hint.calls != calls {
            self.mark_lost();
            return Err(Mismatch::ExecutedAlone);
        }
        self.served = held.served;
        Ok(Some(held.answers))
    }

    // --- a slot's outcome ----------------------------------------------------------------------

    /// Whether the instance has executed this slot, and its answers are still unchecked.
    #[must_use]
    pub fn awaits(&self, slot: Slot) -> bool {
        self.served.as_ref().is_some_and(|served| served.slot == slot)
    }

    /// Whether the log holds the first slot whose answers are still unchecked.
    #[must_use]
    pub fn is_served_slot_logged(&self, log: &impl CallLog) -> bool {
        match &self.served {
            Some(served) => served.end <= log.end(),
            None => self.held.as_ref().is_some_and(|held| held.is_logged(log)),
        }
    }

    /// Handles the agreement on a slot. `kept_up` is whether the instance gave the agreed answers
    /// in time. If not, they may have been correct but late, so they are compared with the log.
    pub fn on_agreed(&mut self, slot: Slot, kept_up: bool, log: &impl CallLog) -> Option<Mismatch> {
        if !self.awaits(slot) {
            return None;
        }
        if !kept_up && !seeded(Bug::LateAnswerUncompared) {
            return self.check_served(log);
        }
        self.end_return();
        self.served = None;
        None
    }

    /// Compares the instance's last answers with the log, once. This is also needed if the replica
    /// fetched the slot from its peers, because [`Self::on_agreed`] is not called then. Held
    /// answers are compared only if the log has their slot too.
    pub fn check_served(&mut self, log: &impl CallLog) -> Option<Mismatch> {
        let held = self.held.take();
        if let Some(mismatch) = self.check_slot(log) {
            if seeded(Bug::HeldAnswersKept) {
                self.held = held.map(|held| HeldSlot { served: None, ..held });
            }
            return Some(mismatch);
        }
        self.held = held;
        let HeldSlot { hint, served, .. } = self.held.take_if(|held| held.is_logged(log))?;
        let is_ordered = |call: &Call| {
            log.exchange(call.index).is_some_and(|logged| logged.request == call.request)
        };
        if !hint.calls.iter().all(is_ordered) {
            self.mark_lost();
            return Some(Mismatch::ExecutedAlone);
        }
        self.served = served;
        self.check_slot(log)
    }

    /// Returns how the instance's answer has differed at the last [`Mismatch::Differs`], once.
    pub fn take_difference(&mut self) -> Option<Box<Difference>> {
        self.difference.take()
    }

    fn check_slot(&mut self, log: &impl CallLog) -> Option<Mismatch> {
        let ServedSlot { answers, calls, .. } = self.served.take()?;
        let mismatch = match answers.len() < calls {
            true => Mismatch::Differs,
            false => {
                answers.into_iter().find_map(|(index, answer)| self.compare(index, answer, log))?
            }
        };
        if mismatch == Mismatch::ExecutedAlone {
            self.wasted_restore = Some(Duration::ZERO);
        }
        self.mark_lost();
        Some(mismatch)
    }

    fn compare(&mut self, index: Index, answer: Response, log: &impl CallLog) -> Option<Mismatch> {
        let Some(logged) = log.exchange(index) else { return Some(Mismatch::Differs) };
        let answer = differing_answer(log.rules(), answer, &logged)?;
        if was_called(log.rules().version, &logged) {
            self.difference = Some(Difference::between(index, &logged, &answer).into());
            return Some(Mismatch::Differs);
        }
        (!self.changes_nothing(&logged.request)).then_some(Mismatch::ExecutedAlone)
    }

    fn changes_nothing(&self, request: &Request) -> bool {
        is_read_only(request)
            && match &self.harmless {
                HarmlessReads::None => false,
                HarmlessReads::Promised { routes, covers } => {
                    covers(routes, &request.path) || seeded(Bug::UnansweredReadHarmless)
                }
                HarmlessReads::All => true,
            }
    }
}

/// Returns whether too few instances answered the log's last call, or that may be so.
#[must_use]
pub fn is_last_call_unanswered(log: &impl CallLog) -> bool {
    let end = log.end().0;
    let first = end.saturating_sub(LOOK_BACK_MAX);
    let mut exchanges = (first..end).rev().filter_map(|index| log.exchange(Index(index)));
    let last = exchanges.find_map(|exchange| match was_called(log.rules().version, &exchange) {
        true => Some(false),
        false => is_unanswered(&exchange.response).then_some(true),
    });
    last.unwrap_or(first > 0)
}

/// Returns whether a request changes nothing, according to its method (RFC 9110, 9.2.1).
#[must_use]
pub fn is_read_only(request: &Request) -> bool {
    matches!(request.method.as_str(), "GET" | "HEAD")
}
