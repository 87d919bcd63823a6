//! Replays the log to its end or to the next switch, and compares each answer with the logged one.

use super::{
    caller::{Caller, Target},
    crashing_requests::CrashingRequests,
    fetch_wait::FetchWait,
    history::CallHistory,
    kind::InstanceKind,
    own_program::OwnProgram,
    review::ReplayReview,
};
use crate::{
    call::instance::REPLAY_TIMEOUT_FACTOR,
    status::{
        metrics::{InstanceMetrics, InstanceState},
        state_loss::{REPLAY_SKIPS, StateLoss},
    },
};
use quorate_ledger::Disk;
use quorate_replica::{
    difference::{Difference, Parts},
    differing_answer,
    instance::{CallFailure, CallLog as _, InstanceTracker, ReplayOrigin, is_read_only},
    shed::{INTERNAL_ERROR, Treatment, is_shed},
};
use quorate_system::locked;
use quorate_types::{Call, Exchange, Index};
use tracing::warn;

/// One attempt, with the parts of the restorer that it needs.
pub(super) struct Replay<'a, D> {
    pub(super) origin: ReplayOrigin,
    pub(super) caller: &'a mut Caller,
    pub(super) kind: &'a mut InstanceKind<D>,
    pub(super) tracker: &'a mut InstanceTracker,
    pub(super) history: &'a CallHistory<D>,
    pub(super) review: &'a mut ReplayReview,
    pub(super) fetch_wait: &'a mut FetchWait,
    pub(super) crashing: &'a mut CrashingRequests,
    pub(super) metrics: &'a InstanceMetrics,
    /// The refused requests whose answers it has not compared.
    pub(super) shed: Vec<Index>,
}

impl<D: Disk> Replay<'_, D> {
    /// Succeeds only if every answer matches, or a quorum of operators has accepted its difference.
    pub(super) async fn run(mut self) -> Result<(), StateLoss> {
        if let Some((difference, logged)) = self.next_difference().await? {
            return Err(self.reject(difference, &logged).await);
        }
        if let Some(first) = self.shed.first() {
            locked(&self.metrics.first.lessons).shed.on_match();
            let count = self.shed.len();
            warn!(%first, count, code = REPLAY_SKIPS, "the replay has passed over refusals");
        }
        Ok(())
    }

    /// Replays the log up to and including the next entry with a difference that is not accepted.
    async fn next_difference(&mut self) -> Result<Option<(Difference, Exchange)>, StateLoss> {
        self.metrics.publish_state(InstanceState::Restoring { next: self.tracker.next() });
        // The scan must come after the entry has appeared, because its epoch may be new.
        loop {
            let end = self.history.end();
            if self.kind.scan(self.history, self.tracker, self.caller.layer2.as_mut())?
                || self.tracker.next() >= end
            {
                return Ok(None);
            }
            // Only a committed dump is compared, so this must not wait for a matching answer.
            self.kind.commit_dump(self.history).await?;
            let interval = self.kind.program().and_then(OwnProgram::announced_interval);
            self.fetch_wait.before(self.tracker.next(), end, interval).await?;
            let item = self.history.item(self.tracker.next())?;
            let mut found = None;
            if let Some((call, logged)) = self.history.call_at(self.tracker.next(), &item)? {
                self.review.wait_before(&call, &logged, self.history).await?;
                found = self.replay(&call, &logged).await?.map(|it| (it, logged));
                self.review.note_answer(&call);
            }
            self.tracker.pass(self.tracker.next());
            if let Some(OwnProgram { schedule, .. }) = self.kind.program_mut() {
                schedule.scan_entry(self.history.rules.version, &item, self.caller.layer2.as_mut());
            }
            if found.is_some() {
                return Ok(found);
            }
            self.metrics.publish_replay(self.tracker.next(), self.history.end());
        }
    }

    /// Replays one request. Returns the difference, unless there is none or it is accepted. A
    /// request that keeps crashing the instance is skipped if it is a read or operators accept it.
    async fn replay(
        &mut self,
        call: &Call,
        logged: &Exchange,
    ) -> Result<Option<Difference>, StateLoss> {
        let index = call.index;
        let is_read = is_read_only(&call.request);
        let treatment = locked(&self.metrics.first.lessons).shed.treatment(index, logged);
        if treatment != Treatment::Compared {
            self.note_shed(index, logged)?;
        }
        if treatment == Treatment::LeftOut {
            return Ok(None);
        }
        if self.crashing.is_skipped(index) {
            if is_read {
                self.note_passed(index, None);
                return self.check_may_skip(index).map(|()| None);
            }
            if self.review.is_accepted(index, logged, Parts::NO_ANSWER, self.history).await {
                self.keep_served_files(index, true)?;
                self.note_passed(index, None);
                return Ok(None);
            }
        }
        self.kind.set_live(false).await;
        let target = Target { kind: self.kind, tracker: self.tracker, history: self.history };
        let difference = match self.caller.execute(call, REPLAY_TIMEOUT_FACTOR, target).await {
            Ok(_) if treatment == Treatment::Tolerated => {
                return self.caller.check_room().map(|()| None);
            }
            Ok(answer) => match differing_answer(&self.history.rules, answer, logged) {
                Some(answer) => {
                    let mut difference = Difference::between(index, logged, &answer);
                    difference.detail +=
                        &self.caller.batch_answers.describe(&logged.response, &answer);
                    difference
                }
                // A batch matches whatever its unconfirmed and forced requests got.
                None if self.caller.batch_answers.has_server_error() => {
                    return self.caller.check_room().map(|()| None);
                }
                None => return Ok(None),
            },
            // An instance that only lagged has kept its state, so a read may time out harmlessly.
            Err(loss) if self.is_harmless(call, &loss) && self.origin == ReplayOrigin::Lagging => {
                return Ok(None);
            }
            // After a restore, this read may be the only request that shows a lost write.
            Err(loss)
                if is_read
                    && self.caller.layer2.is_none()
                    && self.caller.failure(&loss) == CallFailure::Late =>
            {
                Difference::unanswered(index, logged, &loss.to_string())
            }
            // No batch can be skipped, because all later ones build on it.
            Err(loss) if !loss.is_caused_by_request() || self.caller.layer2.is_some() => {
                return Err(loss);
            }
            Err(loss) => return self.count_crash(call, logged, loss).await.map(Some),
        };
        // This comes first, because an acceptance must not cover a write that found no room.
        self.caller.check_room()?;
        if !self.review.is_accepted(index, logged, difference.parts, self.history).await {
            if !is_shed(&difference, logged) {
                locked(&self.metrics.first.lessons).pacing.note_difference(index);
            }
            return Ok(Some(difference));
        }
        self.keep_served_files(index, difference.loses_write)?;
        self.note_passed(index, Some(difference.parts));
        // A program that is not ready may drop a write. An accepted difference could hide that, in
        // the write or in a later read. Only a read whose path operators named needs no check.
        if !(is_read && self.caller.layer2.is_none() && self.review.is_named(index, logged)) {
            self.check_may_skip(index)?;
        }
        Ok(None)
    }

    fn keep_served_files(&self, accepted: Index, loses_write: bool) -> Result<(), StateLoss> {
        let Some(program) = self.kind.program() else { return Ok(()) };
        let newest = self.review.newest_acceptance();
        let reason = if loses_write { newest.max(accepted) } else { newest };
        program
            .served
            .pass_difference(accepted, reason)
            .map_err(|error| StateLoss::Program(error.into()))
    }

    /// Lets the read instance pass an entry in the same way: with differing parts, or unexecuted.
    fn note_passed(&self, index: Index, parts: Option<Parts>) {
        let mut lessons = locked(&self.metrics.first.lessons);
        lessons.wait = lessons.wait.max(self.review.wait());
        match parts {
            Some(parts) => _ = lessons.accepted.insert(index, parts),
            None => _ = lessons.skipped.insert(index),
        }
    }

    /// A 500 may report the duplicate of a write, which a program that was not ready has dropped.
    fn note_shed(&mut self, index: Index, logged: &Exchange) -> Result<(), StateLoss> {
        if logged.response.status == INTERNAL_ERROR {
            self.check_may_skip(index)?;
            let mut lessons = locked(&self.metrics.first.lessons);
            lessons.wait = lessons.wait.max(self.review.wait());
        }
        self.shed.push(index);
        Ok(())
    }

    /// Lets a restore skip an entry only if the program was given the maximum start-up time.
    fn check_may_skip(&mut self, index: Index) -> Result<(), StateLoss> {
        let is_safe = self.origin == ReplayOrigin::Lagging || self.review.require_longest_wait();
        if is_safe { Ok(()) } else { Err(StateLoss::MaybeUnready(index)) }
    }

    /// Counts a request that the instance did not survive. A write that keeps crashing it becomes a
    /// difference; otherwise the attempt just fails.
    async fn count_crash(
        &mut self,
        call: &Call,
        logged: &Exchange,
        loss: StateLoss,
    ) -> Result<Difference, StateLoss> {
        self.caller.check_room()?;
        self.crashing.count_failure(call.index);
        if is_read_only(&call.request) {
            // A read may have side effects, so the program gets more start-up time before a skip.
            self.review.wait_longer();
            return Err(loss);
        }
        if !self.crashing.is_skipped(call.index)
            || self.review.is_accepted(call.index, logged, Parts::NO_ANSWER, self.history).await
        {
            return Err(loss);
        }
        Ok(Difference::unanswered(call.index, logged, &loss.to_string()))
    }

    /// Handles a difference that is not accepted. Returns the reason why the state is lost.
    async fn reject(&mut self, first: Difference, logged: &Exchange) -> StateLoss {
        if self.origin == ReplayOrigin::Lagging {
            return StateLoss::DiffersAfterLag(Box::new(first));
        }
        // With a layer 2, an entry is a batch.
        if self.caller.layer2.is_none()
            && locked(&self.metrics.first.lessons).shed.on_difference(&first, logged)
        {
            return StateLoss::Shed(first.entry);
        }
        match &mut self.kind {
            InstanceKind::Program(program) => program.schedule.checks.on_difference(),
            InstanceKind::External(external) if self.origin == ReplayOrigin::Snapshot => {
                if let Some(loss) = external.blame_snapshot(first.entry) {
                    return loss;
                }
            }
            InstanceKind::External(_) => {}
        }
        let loss = StateLoss::ReplayDiffers(Box::new(first.clone()));
        let lists_all = self.review.lists_all() && first.parts != Parts::NO_ANSWER;
        self.review.record_first(first, logged, lists_all);
        if lists_all {
            // Operators learn of all differences at once. The state is discarded afterwards.
            while let Ok(Some((later, _))) = self.next_difference().await {
                let is_last = later.parts == Parts::NO_ANSWER;
                self.review.record_later(later);
                if is_last {
                    break;
                }
            }
        }
        let served = self.kind.program().and_then(|program| program.served.folder());
        self.review.attempt_failed(served, self.history).await;
        if self.review.is_stopped() {
            self.kind.stop().await;
            if let Some(program) = self.kind.program_mut()
                && matches!(program.schedule.try_other_start().await, Ok(true))
            {
                self.review.try_again();
            }
        }
        loss
    }

    /// Returns whether an unanswered call leaves the instance unchanged and still responsive.
    fn is_harmless(&self, call: &Call, loss: &StateLoss) -> bool {
        self.tracker.is_harmless(call, self.caller.failure(loss))
    }
}
