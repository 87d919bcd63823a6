//! Calls the instance, and restores it when its [`InstanceTracker`] says so: first by a reset or a
//! snapshot, and then by replaying every later request of the log in order.

pub(super) mod checkpoint_rule;
mod crashing_requests;
mod fetch_wait;
pub(super) mod history;
mod own_program;
pub(super) mod replay_program;
pub(super) mod reset;
pub(super) mod review;
mod snapshot_store;
pub(super) mod snapshots;
mod version_schedule;

use crate::{
    ReviewPlan,
    call::instance::{NoAnswer, REPLAY_TIMEOUT_FACTOR, SLOW_TIMEOUT_FACTOR, ServiceInstance},
    layer2::{Unbatcher, batch_answers::BatchAnswers, finish_entry},
    listener::Listener,
    program::{Notice, NoticeBoard, ProgramPlan, files::room::Room},
    status::{
        full_disk::is_server_error,
        metrics::{InstanceMetrics, InstanceState},
        state_loss::StateLoss,
    },
};
use checkpoint_rule::Electorate;
use crashing_requests::CrashingRequests;
use fetch_wait::FetchWait;
use history::CallHistory;
use own_program::OwnProgram;
use quorate_ledger::Disk;
use quorate_replica::{
    acceptance,
    answers::slot_bytes_max,
    difference::{Difference, Parts},
    differing_answer,
    instance::{
        CallFailure, CallLog as _, FIRST_INDEX, HarmlessReads, Hint, InstanceTracker, ReplayOrigin,
        is_read_only,
    },
};
use quorate_system::locked;
use quorate_types::{Call, Exchange, Index, Response, Slot, UnixMillis};
use reset::ResetMethod;
use review::ReplayReview;
use snapshots::InstanceSnapshots;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

/// The callback that receives the answers to a slot's calls.
pub type AnswerCallback = Arc<dyn Fn(Slot, Vec<Option<Response>>) + Send + Sync>;

/// The parts from which a host is built.
pub struct HostParts<D> {
    /// The client for the instance.
    pub instance: ServiceInstance,
    /// The unbatcher, on a chain with a layer 2.
    pub layer2: Option<Unbatcher>,
    /// The routes whose reads promise to change nothing.
    pub read_routes: Vec<String>,
    /// The log.
    pub history: CallHistory<D>,
    /// The way to reset the instance, if there is one.
    pub reset: Option<ResetMethod>,
    /// The snapshots of the instance's state, if they are configured.
    pub snapshots: Option<InstanceSnapshots<D>>,
    /// The settings for a replay that differs from the log.
    pub review: ReviewPlan,
    /// Whether nothing was ever executed, so that an instance in its initial state is in step.
    pub is_at_genesis: bool,
    /// The callback for answers.
    pub on_answers: AnswerCallback,
}

/// How often an idle instance that waits for room checks its disk.
const ROOM_PERIOD: Duration = Duration::from_secs(1);

/// Calls a service instance, and restores it from the log.
pub(super) struct Restorer<D> {
    instance: ServiceInstance,
    layer2: Option<Unbatcher>,
    batch_answers: BatchAnswers,
    /// The free space before the last call, or why that call was withheld.
    room: Result<Room, StateLoss>,
    history: CallHistory<D>,
    reset: Option<ResetMethod>,
    /// The program, if this replica runs it itself.
    program: Option<OwnProgram>,
    snapshots: Option<InstanceSnapshots<D>>,
    metrics: Arc<InstanceMetrics>,
    tracker: InstanceTracker,
    /// The sockets on which the instance listened at the last connect, if they are visible.
    listeners: Option<Vec<Listener>>,
    /// Warns once if other machines can reach an instance that the operator runs.
    notices: NoticeBoard,
    review: ReplayReview,
    fetch_wait: FetchWait,
    crashing: CrashingRequests,
    /// Whether the instance itself, and not a request, caused the last loss of its state.
    failed_by_itself: bool,
}

impl<D: Disk> Restorer<D> {
    /// Creates a restorer. Except at genesis, the instance's state is unknown at first.
    pub(super) fn new(parts: HostParts<D>, metrics: Arc<InstanceMetrics>) -> Self {
        let HostParts { instance, layer2, history, reset, snapshots, review, .. } = parts;
        let plan = match &reset {
            Some(ResetMethod::Program(plan)) => Some(ProgramPlan::clone(plan)),
            _ => None,
        };
        let members =
            Electorate { first: Some(review.policy.clone()), later: review.epochs.clone() };
        let review = ReplayReview::new(review, plan.as_ref(), history.end(), Arc::clone(&metrics));
        let program = plan.map(|plan| {
            OwnProgram::new(
                plan,
                members,
                layer2.is_some(),
                parts.read_routes,
                Arc::clone(&metrics),
            )
        });
        let harmless = if layer2.is_some() { HarmlessReads::None } else { HarmlessReads::All };
        let mut restorer = Self {
            tracker: InstanceTracker::new(harmless),
            fetch_wait: FetchWait::new(&metrics.checkpoints, history.end()),
            instance,
            layer2,
            batch_answers: BatchAnswers::default(),
            room: Ok(Room::UNKNOWN),
            history,
            reset,
            program,
            snapshots,
            metrics,
            listeners: None,
            notices: NoticeBoard::default(),
            review,
            crashing: CrashingRequests::default(),
            failed_by_itself: false,
        };
        match parts.is_at_genesis {
            true => restorer.begin_at_genesis(),
            false => restorer.mark_lost(&StateLoss::ReplicaRestarted),
        }
        restorer
    }

    /// Returns whether the instance can be brought to a known state.
    pub(super) fn can_restore(&self) -> bool {
        self.reset.is_some() || self.snapshots.as_ref().is_some_and(InstanceSnapshots::has_snapshot)
    }

    /// Starts on an empty log. Any snapshot belongs to another log, and is discarded.
    fn begin_at_genesis(&mut self) {
        if self.program.is_some() {
            self.mark_lost(&StateLoss::NotStarted);
        }
        if let Some(snapshots) = self.snapshots.as_mut().filter(|it| it.has_snapshot()) {
            snapshots.discard("the replica's log is empty");
        }
    }

    /// Waits until the program exits or needs another start, or forever if this replica does not
    /// run it. While the instance is stopped, waits for the next periodic check instead.
    pub(super) async fn watch(&mut self) {
        if self.review.is_stopped() {
            self.review.tick().await;
            // An operator may have fixed the instance and restarted it.
            if self.review.is_superseded() || self.is_start_discarded() || self.is_replaced() {
                self.review.try_again();
                self.publish();
            }
            return;
        }
        let Some(program) = &mut self.program else { return std::future::pending().await };
        let period = if self.room.is_ok() { Duration::MAX } else { ROOM_PERIOD };
        match timeout(period, program.watch(&mut self.instance)).await {
            Ok(Ok(())) => {}
            Ok(Err(exit)) => return self.mark_lost(&exit),
            Err(_elapsed) => _ = self.check_margin(),
        }
        self.publish();
    }

    fn is_start_discarded(&self) -> bool {
        self.program.as_ref().is_some_and(|program| program.schedule.is_start_discarded())
    }

    /// Tries again to start a program without which layer 2 is running, if that is due.
    pub(super) async fn retry_program(&mut self) {
        if let Some(program) = self.program.as_mut().filter(|own| own.outage_cause().is_some()) {
            program.retry().await;
            self.publish();
        }
    }

    /// Stops the program, if this replica runs it.
    pub(super) async fn stop(&mut self) {
        if let Some(program) = &mut self.program {
            program.stop().await;
        }
    }

    /// Returns whether the instance itself caused the last loss, which may then repeat at once.
    pub(super) fn failed_by_itself(&self) -> bool {
        self.failed_by_itself
    }

    pub(super) fn is_lost(&self) -> bool {
        self.tracker.is_lost()
    }

    /// Returns whether the replay has differed too often to be retried without an operator.
    pub(super) fn is_stopped(&self) -> bool {
        self.review.is_stopped()
    }

    /// Looks for new acceptances of the difference at which the replay stopped.
    pub(super) async fn read_acceptances(&mut self) {
        self.review.refresh(&self.history).await;
        self.publish();
    }

    /// Returns whether the instance is lost and cannot be restored.
    pub(super) fn is_fenced(&self) -> bool {
        self.tracker.is_lost() && !self.can_restore()
    }

    /// Returns whether the instance has missed requests before a call at this position.
    pub(super) fn lags_behind(&self, index: Index) -> bool {
        self.tracker.lags_behind(index, &self.history)
    }

    /// Returns whether the log has a request that the instance has not executed. A replica that has
    /// lost its disk fetches such requests from its peers, and its instance gets no call for them.
    pub(super) fn misses_request(&mut self) -> bool {
        // With a version schedule, `scan` skips the entries that are not requests.
        while self.program.is_none() && self.tracker.next() < self.history.end() {
            let item = self.history.item(self.tracker.next());
            match item.and_then(|item| self.history.call_at(self.tracker.next(), &item)) {
                Ok(None) => self.tracker.pass(self.tracker.next()),
                _ => return true,
            }
        }
        self.program.is_some()
            && self.scan().is_ok_and(|is_switch_due| !is_switch_due)
            && self.tracker.next() < self.history.end()
    }

    /// Returns whether the program must switch versions or take a checkpoint now. The log announces
    /// a new version in entries that no instance executes.
    pub(super) fn is_switch_due(&mut self) -> bool {
        !self.tracker.is_lost()
            && self.scan().inspect_err(|loss| self.mark_lost(loss)).unwrap_or(false)
    }

    /// Commits the dump from which the program has started, once the log has a call after it.
    pub(super) async fn commit_dump(&mut self) {
        if !self.tracker.is_lost()
            && let Some(program) = &mut self.program
            && let Err(loss) = program.schedule.commit_called_dump(&self.history).await
        {
            self.mark_lost(&loss);
        }
    }

    /// Returns whether a lost instance can try a version that the last attempt did not have.
    pub(super) fn has_new_version(&mut self) -> bool {
        let may_scan = self.tracker.is_lost() && self.layer2.is_none();
        if !may_scan {
            return false;
        }
        let Some(OwnProgram { schedule, .. }) = self.program.as_mut() else {
            return false;
        };
        schedule.scan_ahead(&self.history).is_ok_and(|()| schedule.is_switch_due())
    }

    /// Scans the log up to the instance's next request. Returns whether a switch is due.
    fn scan(&mut self) -> Result<bool, StateLoss> {
        let Some(OwnProgram { schedule, .. }) = &mut self.program else { return Ok(false) };
        let end = self.history.end();
        schedule.follow_epochs()?;
        while !schedule.is_switch_due() && schedule.scanned() < end {
            let item = self.history.item(schedule.scanned())?;
            if !self.tracker.has_passed(schedule.scanned()) {
                if self.history.call_at(schedule.scanned(), &item)?.is_some() {
                    break;
                }
                self.tracker.pass(schedule.scanned());
            }
            schedule.scan_entry(self.history.rules.version, &item, self.layer2.as_mut());
        }
        if !schedule.is_switch_due() && !schedule.awaits_epoch() {
            self.metrics.first.publish_reach(schedule.scanned());
        }
        Ok(schedule.is_switch_due())
    }

    /// Handles the agreement on a slot. `kept_up` is whether the instance gave the agreed answers.
    pub(super) fn on_agreed(&mut self, slot: Slot, kept_up: bool) {
        if self.tracker.awaits(slot) {
            self.metrics.switch.on_agreed();
        }
        if let Some(mismatch) = self.tracker.on_agreed(slot, kept_up, &self.history) {
            self.mark_lost(&mismatch.into());
        }
    }

    /// Returns whether the log holds the slot that the instance executed last.
    pub(super) fn is_served_slot_logged(&self) -> bool {
        self.tracker.is_served_slot_logged(&self.history)
    }

    /// Compares the instance's last answers with the log, once.
    pub(super) fn check_served(&mut self) {
        if let Some(mismatch) = self.tracker.check_served(&self.history) {
            self.mark_lost(&mismatch.into());
        }
    }

    /// Returns whether the instance must skip a request with this agreed time.
    pub(super) fn waits_for_others(&mut self, time: UnixMillis) -> bool {
        self.tracker.waits_for_others(time, &self.history)
    }

    /// Marks the instance's state as unknown, and publishes and logs the reason.
    pub(super) fn mark_lost(&mut self, loss: &StateLoss) {
        self.tracker.mark_lost();
        // A layer 2 that runs without its program must not pause after each call that fails.
        let has_outage = self.program.as_ref().is_some_and(|own| own.outage_cause().is_some());
        self.failed_by_itself = !has_outage
            && matches!(
                loss,
                StateLoss::Differs | StateLoss::DiffersAfterLag(_) | StateLoss::Program(_)
            );
        self.instance.disconnect();
        let code = loss.code();
        let reason = loss;
        let has_changed = self.publish();
        if matches!(loss, StateLoss::NotStarted) {
            return;
        }
        if let StateLoss::Pruned(entry) = loss {
            self.metrics.publish_missing(*entry);
        }
        let is_repeated = self.metrics.problem() == Some(loss.problem());
        self.metrics.publish_problem(loss, !self.can_restore());
        if self.review.is_stopped() {
            let reason = self.metrics.problem().map(|it| it.reason).unwrap_or_default();
            warn!(reason, code, "the instance of the service is stopped");
        } else if is_repeated && loss.is_cheap_to_retry() {
            debug!(%reason, code, "the service's program is still not started");
        } else if loss.is_waiting_for_secret() {
            info!(%reason, code, "the service's program is not started yet");
        } else if self.can_restore() {
            warn!(%reason, code, "restoring the service instance");
        } else if has_changed {
            warn!(%reason, code, "the state of the service's instance is unknown");
            warn!(
                code = "copy-fenced",
                "the instance of the service is fenced: this replica still orders and logs \
                 requests, but sends no answers from its instance"
            );
        }
    }

    /// Handles a failed attempt to catch up.
    pub(super) fn fail(&mut self, loss: &StateLoss) {
        self.tracker.fail(self.failure(loss));
        self.report_failure(loss);
    }

    fn report_failure(&mut self, loss: &StateLoss) {
        if self.tracker.is_lost() {
            self.mark_lost(loss);
        } else if self.room.is_err() {
            self.publish();
        } else {
            warn!(reason = %loss, code = loss.code(), "the service instance has missed requests");
        }
    }

    /// Restores the instance if it is lost, and replays the requests that it has missed. Each
    /// request is replayed by the version of the program that first executed it.
    pub(super) async fn catch_up(&mut self) -> Result<(), StateLoss> {
        // The log may have reached a checkpoint since the last answers were checked.
        if self.is_served_slot_logged() {
            self.check_served();
        }
        let began = Instant::now();
        loop {
            self.catch_up_in_version().await?;
            if self.program.as_ref().is_some_and(|program| program.schedule.is_switch_due()) {
                self.check_margin()?;
            }
            let Some(program) = self.program.as_mut().filter(|it| it.schedule.is_switch_due())
            else {
                if let Some(program) = &mut self.program {
                    program.process.set_live(true).await;
                    program.confirm_files().await?;
                }
                self.review.caught_up();
                self.metrics.switch.on_restarted();
                self.tracker.on_caught_up(began.elapsed());
                return Ok(());
            };
            self.instance.disconnect();
            // From here on the folder no longer belongs to the instance, even if the switch fails.
            self.tracker.discard_state();
            self.metrics.publish_state(InstanceState::Restoring { next: self.tracker.next() });
            let before = program.schedule.version();
            program.schedule.commit_called_dump(&self.history).await?;
            program.switch(self.layer2.as_ref()).await?;
            if program.schedule.version() == before {
                info!(
                    next = self.tracker.next().0,
                    "restarting the service's program at a checkpoint"
                );
            } else {
                info!(
                    next = self.tracker.next().0,
                    "switching to a new version of the service's program"
                );
            }
        }
    }

    /// Catches up to the log's end or to the next switch. It succeeds only if every answer matches
    /// the log, or differs in a way that a quorum of operators has accepted.
    async fn catch_up_in_version(&mut self) -> Result<(), StateLoss> {
        let was_lost = self.tracker.is_lost();
        if was_lost {
            self.restore_base().await?;
        }
        let origin = self.tracker.begin_replay();
        let from = self.tracker.next().0;
        if let Some((difference, logged)) = self.next_difference(origin).await? {
            return Err(self.reject(difference, &logged, origin).await);
        }
        if was_lost {
            self.tracker.on_restore_matched();
        }
        self.review.matched();
        if let Some(snapshots) = &mut self.snapshots {
            snapshots.reset_attempts();
        }
        self.publish();
        let next = self.tracker.next().0;
        if origin == ReplayOrigin::Lagging || self.metrics.problem().is_some() {
            debug!(from, next, "the instance of the service executed the missed requests");
        } else {
            info!(from, next, "the instance of the service was restored");
        }
        Ok(())
    }

    /// Replays the log up to and including the next entry with a difference that is not accepted.
    async fn next_difference(
        &mut self,
        origin: ReplayOrigin,
    ) -> Result<Option<(Difference, Exchange)>, StateLoss> {
        self.metrics.publish_state(InstanceState::Restoring { next: self.tracker.next() });
        // The scan must come after the entry has appeared, because its epoch may be new.
        loop {
            let end = self.history.end();
            if self.scan()? || self.tracker.next() >= end {
                return Ok(None);
            }
            // Only a committed dump is compared, so this must not wait for a matching answer.
            if let Some(program) = &mut self.program {
                program.schedule.commit_called_dump(&self.history).await?;
            }
            let interval = self.program.as_ref().and_then(OwnProgram::announced_interval);
            self.fetch_wait.before(self.tracker.next(), end, interval).await?;
            let item = self.history.item(self.tracker.next())?;
            let mut found = None;
            if let Some((call, logged)) = self.history.call_at(self.tracker.next(), &item)? {
                self.review.wait_before(&call, &logged, &self.history).await?;
                found = self.replay(&call, &logged, origin).await?.map(|it| (it, logged));
                self.review.note_answer(&call);
            }
            self.tracker.pass(self.tracker.next());
            if let Some(OwnProgram { schedule, .. }) = &mut self.program {
                schedule.scan_entry(self.history.rules.version, &item, self.layer2.as_mut());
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
        origin: ReplayOrigin,
    ) -> Result<Option<Difference>, StateLoss> {
        let index = call.index;
        let is_read = is_read_only(&call.request);
        if self.crashing.is_skipped(index) {
            if is_read {
                self.note_passed(index, None);
                return self.check_may_skip(index, origin).map(|()| None);
            }
            if self.review.is_accepted(index, logged, Parts::NO_ANSWER, &self.history).await {
                self.keep_served_files(index, true)?;
                self.note_passed(index, None);
                return Ok(None);
            }
        }
        self.set_live(false).await;
        let difference = match self.execute(call, REPLAY_TIMEOUT_FACTOR).await {
            Ok(answer) => match differing_answer(&self.history.rules, answer, logged) {
                Some(answer) => {
                    let mut difference = Difference::between(index, logged, &answer);
                    difference.detail += &self.batch_answers.describe(&logged.response, &answer);
                    difference
                }
                // A batch matches whatever its unconfirmed and forced requests got.
                None if self.batch_answers.has_server_error() => {
                    return self.check_room().map(|()| None);
                }
                None => return Ok(None),
            },
            // An instance that only lagged has kept its state, so a read may time out harmlessly.
            Err(loss) if self.is_harmless(call, &loss) && origin == ReplayOrigin::Lagging => {
                return Ok(None);
            }
            // After a restore, this read may be the only request that shows a lost write.
            Err(loss)
                if is_read && self.layer2.is_none() && self.failure(&loss) == CallFailure::Late =>
            {
                Difference::unanswered(index, logged, &loss.to_string())
            }
            // No batch can be skipped, because all later ones build on it.
            Err(loss) if !loss.is_caused_by_request() || self.layer2.is_some() => return Err(loss),
            Err(loss) => return self.count_crash(call, logged, loss).await.map(Some),
        };
        // This comes first, because an acceptance must not cover a write that found no room.
        self.check_room()?;
        if !self.review.is_accepted(index, logged, difference.parts, &self.history).await {
            locked(&self.metrics.first.lessons).pacing.note_difference(index);
            return Ok(Some(difference));
        }
        self.keep_served_files(index, difference.loses_write)?;
        self.note_passed(index, Some(difference.parts));
        // A program that is not ready may drop a write. An accepted difference could hide that, in
        // the write or in a later read. Only a read whose path operators named needs no check.
        if !(is_read && self.layer2.is_none() && self.review.is_named(index, logged)) {
            self.check_may_skip(index, origin)?;
        }
        Ok(None)
    }

    fn keep_served_files(&self, accepted: Index, loses_write: bool) -> Result<(), StateLoss> {
        let Some(program) = &self.program else { return Ok(()) };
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

    /// Lets a restore skip an entry only if the program was given the maximum start-up time.
    fn check_may_skip(&mut self, index: Index, origin: ReplayOrigin) -> Result<(), StateLoss> {
        let is_safe = origin == ReplayOrigin::Lagging || self.review.require_longest_wait();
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
        self.check_room()?;
        self.crashing.count_failure(call.index);
        if is_read_only(&call.request) {
            // A read may have side effects, so the program gets more start-up time before a skip.
            self.review.wait_longer();
            return Err(loss);
        }
        if !self.crashing.is_skipped(call.index)
            || self.review.is_accepted(call.index, logged, Parts::NO_ANSWER, &self.history).await
        {
            return Err(loss);
        }
        Ok(Difference::unanswered(call.index, logged, &loss.to_string()))
    }

    /// Handles a difference that is not accepted. Returns the reason why the state is lost.
    async fn reject(
        &mut self,
        first: Difference,
        logged: &Exchange,
        origin: ReplayOrigin,
    ) -> StateLoss {
        match (origin, &mut self.snapshots) {
            (ReplayOrigin::Lagging, _) => return StateLoss::DiffersAfterLag(Box::new(first)),
            (ReplayOrigin::Snapshot, Some(snapshots)) if self.reset.is_some() => {
                let loss = StateLoss::SnapshotDiffers(first.entry);
                snapshots.discard(&loss.to_string());
                return loss;
            }
            // There is no other way to restore, and operators may yet accept the difference.
            (ReplayOrigin::Snapshot, Some(snapshots)) => snapshots.reset_attempts(),
            _ => {}
        }
        let loss = StateLoss::ReplayDiffers(Box::new(first.clone()));
        self.program.iter_mut().for_each(|program| program.schedule.checks.on_difference());
        let lists_all = self.review.lists_all() && first.parts != Parts::NO_ANSWER;
        self.review.record_first(first, logged, lists_all);
        if lists_all {
            // Operators learn of all differences at once. The state is discarded afterwards.
            while let Ok(Some((later, _))) = self.next_difference(origin).await {
                let is_last = later.parts == Parts::NO_ANSWER;
                self.review.record_later(later);
                if is_last {
                    break;
                }
            }
        }
        let served = self.program.as_ref().and_then(|program| program.served.folder());
        self.review.attempt_failed(served, &self.history).await;
        if self.review.is_stopped() {
            self.stop().await;
            if let Some(program) = &mut self.program
                && matches!(program.schedule.try_other_start().await, Ok(true))
            {
                self.review.try_again();
            }
        }
        loss
    }

    /// Loads the instance's snapshot, or else resets it.
    async fn restore_base(&mut self) -> Result<(), StateLoss> {
        self.instance.disconnect();
        self.metrics.reset_replay_time();
        self.review.begin_attempt(&self.history).await;
        // Remember the sockets: a process that replaces this one lacks the state loaded below.
        let listeners = if self.program.is_none() { self.instance.listeners() } else { None };
        if let Some(snapshots) = &mut self.snapshots
            && let Some(next) = snapshots.load(self.history.end()).await?
        {
            self.tracker.on_restored(ReplayOrigin::Snapshot, next);
            self.listeners = listeners;
            return Ok(());
        }
        let Some(reset) = &self.reset else {
            return Err(StateLoss::Reset("no reset is configured".to_owned()));
        };
        let mut next = FIRST_INDEX;
        if let Some(program) = &mut self.program {
            let started =
                program.start(&self.history, self.layer2.as_mut(), &mut self.instance).await;
            if program.schedule.checks.take_damage() {
                // The old files explain any difference, so nobody should accept one.
                self.review.try_again();
            }
            started?;
            self.metrics.disk.check_after()?;
            next = program.schedule.scanned();
            self.tracker.set_harmless(program.harmless_reads());
        } else {
            self.layer2.iter_mut().for_each(Unbatcher::reset);
            reset.run().await?;
        }
        self.tracker.on_restored(ReplayOrigin::Reset, next);
        self.listeners = None;
        Ok(())
    }

    /// Returns whether to take a snapshot now.
    pub(super) fn is_save_due(&self) -> bool {
        self.tracker.is_settled(&self.history)
            && self
                .snapshots
                .as_ref()
                .is_some_and(|snapshots| snapshots.is_due(self.tracker.next()))
    }

    /// Takes a snapshot, and keeps it unless the instance is replaced before it is complete.
    pub(super) async fn save(&mut self) {
        // The listening sockets are only checked while there is no connection.
        self.instance.disconnect();
        if self.is_replaced() {
            return self.mark_lost(&StateLoss::Replaced);
        }
        let Some(snapshots) = &mut self.snapshots else { return };
        let fetched = snapshots.fetch(self.tracker.next()).await;
        if self.is_replaced() {
            return self.mark_lost(&StateLoss::Replaced);
        }
        if let Some(snapshots) = &mut self.snapshots
            && let Some(snapshot) = fetched
        {
            snapshots.keep(&snapshot);
            self.metrics.reset_replay_time();
        }
    }

    /// Executes a slot's calls, and returns the answers. After a failed call, the rest get none.
    pub(super) async fn serve(&mut self, slot: Slot, calls: &[Call]) -> Vec<Option<Response>> {
        let mut answers = Vec::with_capacity(calls.len());
        let mut served = self.tracker.begin_slot(slot, calls);
        let bytes_max = slot_bytes_max(self.history.rules.version);
        let mut bytes = 0_usize;
        for call in calls {
            // The instance has already replayed this request from the log.
            if self.tracker.has_passed(call.index) {
                break;
            }
            if let Some(answer) = acceptance::recorded(&call.request) {
                self.tracker.on_answer(&mut served, call, answer.clone());
                answers.push(Some(answer));
                continue;
            }
            match self.execute_for_client(call).await {
                Ok(mut answer) => {
                    bytes = bytes.saturating_add(answer.body.len());
                    if bytes > bytes_max && !answer.body.is_empty() {
                        answer.body = self.instance.too_long_body();
                    }
                    self.tracker.on_answer(&mut served, call, answer.clone());
                    answers.push(Some(answer));
                }
                Err(loss) => {
                    if !self.tracker.on_no_answer(&mut served, call, self.failure(&loss)) {
                        self.report_failure(&loss);
                        break;
                    }
                    debug!(reason = %loss, code = loss.code(), "the instance may finish late");
                    self.metrics.publish_late(slot);
                    answers.push(None);
                }
            }
        }
        // Only passed calls are skipped. A scan that began behind a withheld one would pass it too.
        // A layer 2 must see the end of every slot.
        if self.layer2.is_none()
            && let Some(program) = &mut self.program
        {
            for call in calls.iter().filter(|call| self.tracker.has_passed(call.index)) {
                program.schedule.skip(call.index);
            }
            let is_in_order = program.schedule.scanned() <= self.tracker.next();
            debug_assert!(is_in_order || self.tracker.is_lost(), "the scan follows the instance");
        }
        self.tracker.end_slot(served);
        self.tracker.check_invariants();
        answers.resize(calls.len(), None);
        self.publish();
        answers
    }

    /// Executes a hint's calls and holds their answers, unless something else must come first. A
    /// layer 2 follows the logged outcomes, and a checkpoint or a snapshot needs a settled state.
    pub(super) async fn serve_ahead(&mut self, hint: Hint) {
        let Some(first) = hint.calls.first().map(|call| call.index) else { return };
        if self.layer2.is_some()
            || self.program.as_ref().is_some_and(|it| it.schedule.may_switch_before(first))
            || self.snapshots.as_ref().is_some_and(|snapshots| snapshots.is_due(first))
        {
            return;
        }
        let Some(before) = self.tracker.begin_ahead(&hint) else { return };
        let answers = self.serve(hint.slot, &hint.calls).await;
        self.tracker.hold(before, hint, answers);
    }

    /// Returns the answers to a slot's calls, if the instance has executed them ahead.
    pub(super) fn release(&mut self, slot: Slot, calls: &[Call]) -> Option<Vec<Option<Response>>> {
        self.tracker.release(slot, calls).unwrap_or_else(|mismatch| {
            self.mark_lost(&mismatch.into());
            None
        })
    }

    /// Returns whether the instance has failed while it was ahead, and those calls have not come.
    pub(super) fn holds_answers_of_failure(&self) -> bool {
        self.tracker.is_lost() && self.tracker.holds_answers()
    }

    /// Executes a call for which a client waits, and reports it if it is slow.
    async fn execute_for_client(&mut self, call: &Call) -> Result<Response, StateLoss> {
        let factor = if self.tracker.waits_longer(&call.request) { SLOW_TIMEOUT_FACTOR } else { 1 };
        self.set_live(true).await;
        let began = Instant::now();
        let answer = self.execute(call, factor).await?;
        let has_failed = if self.layer2.is_some() {
            self.batch_answers.has_server_error()
        } else {
            is_server_error(&answer)
        };
        if has_failed {
            self.check_room()?;
        }
        // A batch of layer 2 has the timeout for each of its requests.
        if self.layer2.is_none() && factor > 1 && began.elapsed() > self.instance.call_timeout() {
            self.metrics.slow_calls.inc();
            let entry = call.index.0;
            let ms = began.elapsed().as_millis();
            warn!(entry, ms, code = "copy-slow", "a slow request has delayed all others");
        }
        Ok(answer)
    }

    async fn set_live(&mut self, is_live: bool) {
        if let Some(program) = &mut self.program {
            program.process.set_live(is_live).await;
        }
    }

    /// Withholds a call or a save while the disk lacks its margin.
    fn check_margin(&mut self) -> Result<(), StateLoss> {
        let room = self.metrics.disk.check_before();
        if self.room.is_ok()
            && let Err(reason) = &room
        {
            warn!(%reason, code = reason.code(), "the instance waits for room");
        }
        self.room = room;
        self.room.clone().map(drop)
    }

    /// Blames the disk for the last call's failure, if it was full before or after that call.
    fn check_room(&self) -> Result<(), StateLoss> {
        self.metrics.disk.check_failure(self.room.clone()?)
    }

    /// Returns whether another process has replaced the one that executed the earlier requests.
    fn is_replaced(&mut self) -> bool {
        // The exit of this replica's own program is noticed directly.
        if self.program.is_some() {
            return false;
        }
        let Some(listeners) = self.instance.listeners() else { return false };
        if listeners.iter().any(Listener::is_reachable) {
            self.notices.post(Notice::Reachable(None));
        }
        let known = self.listeners.replace(listeners.clone());
        self.tracker.has_executed() && known.is_some_and(|known| known != listeners)
    }

    /// Sends a call to the instance. `factor` multiplies the call timeout.
    async fn execute(&mut self, call: &Call, factor: u32) -> Result<Response, StateLoss> {
        self.check_margin()?;
        // A replay waits for background work and timers too.
        let began = Instant::now();
        if let Some(program) = self.program.as_mut()
            && self.layer2.is_none()
        {
            if let Some(exit) = program.process.try_wait() {
                return Err(StateLoss::Program(exit));
            }
            if locked(&self.metrics.first.lessons).pacing.has_differed() {
                program.process.replay_in_real_time();
            }
            self.instance.announce(&mut program.process, call).await;
        }
        if self.is_replaced() {
            return Err(StateLoss::Replaced);
        }
        self.metrics.calls.inc();
        let result = match &mut self.layer2 {
            None => self.instance.call_scaled(call, factor).await,
            Some(layer2) => {
                self.tracker.mark_executed();
                for index in layer2.missed(call.index.min(self.history.end())) {
                    self.history.item(index)?.exchange.iter().for_each(|it| layer2.observe(it));
                }
                let entry = layer2.begin(call);
                let mut program =
                    if entry.next_call().is_some() { self.program.as_mut() } else { None };
                if let Some(program) = &mut program {
                    let prepared = program.prepare_call(&mut self.instance).await;
                    prepared.inspect_err(|_error| self.metrics.failures.inc())?;
                }
                let process = program.map(|program| &mut program.process);
                let answers = &mut self.batch_answers;
                finish_entry(entry, &mut self.instance, process, factor, answers).await
            }
        };
        if let Some(program) = &mut self.program
            && let Some(error) = program.process.find_ended_image().await
        {
            self.metrics.failures.inc();
            return Err(StateLoss::Crashed { index: call.index, error });
        }
        match result {
            Ok(answer) => {
                self.tracker.mark_executed();
                self.metrics.add_replay_time(began.elapsed());
                if let Some(program) = self.program.as_mut()
                    && self.layer2.is_none()
                {
                    program.mark_called();
                }
                self.metrics.disk.check_after().and(Ok(answer))
            }
            Err(error) => {
                self.metrics.failures.inc();
                let process = self.program.as_mut().map(|program| &mut program.process);
                Err(StateLoss::of_call(call.index, error, process).await)
            }
        }
    }

    /// Returns whether an unanswered call leaves the instance unchanged and still responsive.
    fn is_harmless(&self, call: &Call, loss: &StateLoss) -> bool {
        self.tracker.is_harmless(call, self.failure(loss))
    }

    fn failure(&self, loss: &StateLoss) -> CallFailure {
        match loss {
            StateLoss::Call { error: NoAnswer::Unreachable(_), .. } => CallFailure::Unsent,
            StateLoss::Call { error: NoAnswer::TimedOut(_), .. } if !self.instance.is_stuck() => {
                CallFailure::Late
            }
            StateLoss::NoRoom(_) => CallFailure::Withheld,
            _ => CallFailure::Other,
        }
    }

    /// Publishes the instance's state. Returns whether the name of the state changed.
    fn publish(&self) -> bool {
        let next = self.tracker.next();
        self.metrics.publish_called(self.program.as_ref().is_some_and(OwnProgram::was_called));
        let outage = self.program.as_ref().and_then(OwnProgram::outage_cause);
        if !self.tracker.is_lost()
            && let Some(loss) = outage.or(self.room.as_ref().err())
        {
            self.metrics.publish_problem(loss, false);
            return self.metrics.publish_state(InstanceState::Restoring { next });
        }
        self.metrics.publish_state(match (self.tracker.is_lost(), self.can_restore()) {
            (false, _) => InstanceState::InStep { next },
            (true, true) if self.review.is_stopped() => InstanceState::Stopped,
            (true, true) => InstanceState::Restoring { next: FIRST_INDEX },
            (true, false) => InstanceState::Fenced,
        })
    }
}
