//! Calls the instance, and restores it when its [`InstanceTracker`] says so: first by a reset or a
//! snapshot, and then by replaying every later request of the log in order.
//!
//! | module | job |
//! |---|---|
//! | this one | decides when to serve, to restore and to switch, and reports a loss |
//! | `replay` | compares a replay with the log |
//! | `caller` | sends one call |
//! | `kind` | tells the two kinds of instance apart: `own_program` and `external` |

mod caller;
pub(super) mod checkpoint_rule;
mod crashing_requests;
mod external;
mod fetch_wait;
pub(super) mod history;
mod kind;
mod own_program;
mod replay;
pub(super) mod replay_program;
pub(super) mod reset;
pub(super) mod review;
mod snapshot_store;
pub(super) mod snapshots;
mod version_schedule;

use crate::{
    ReviewPlan,
    call::instance::ServiceInstance,
    layer2::Unbatcher,
    program::ProgramPlan,
    status::{
        metrics::{InstanceMetrics, InstanceState},
        state_loss::StateLoss,
    },
};
use caller::{Caller, Target};
use checkpoint_rule::Electorate;
use crashing_requests::CrashingRequests;
use external::ExternalInstance;
use fetch_wait::FetchWait;
use history::CallHistory;
use kind::InstanceKind;
use own_program::OwnProgram;
use quorate_ledger::Disk;
use quorate_replica::instance::Mismatch;
use quorate_replica::{
    acceptance,
    answers::{SLOT_BYTES_FULL, slot_bytes_max},
    instance::{
        CallFailure, CallLog as _, FIRST_INDEX, HarmlessReads, Hint, InstanceTracker, ReplayOrigin,
        Return,
    },
    ticks,
};
use quorate_system::locked;
use quorate_types::{Call, Index, Request, Response, Slot};
use replay::Replay;
use reset::ResetMethod;
use review::ReplayReview;
use snapshots::InstanceSnapshots;
use std::{path::PathBuf, sync::Arc, time::Duration};
use tokio::time::{Instant, timeout};
use tracing::{debug, info, warn};

/// The callback that receives the answers to a slot's calls.
pub type AnswerCallback = Arc<dyn Fn(Slot, Vec<Option<Response>>) + Send + Sync>;

/// The callback that looks for partners. [`crate::Host::resume`] must follow.
pub type ReturnCallback = Arc<dyn Fn(Return) + Send + Sync>;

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
    /// The callback for an instance that returns while the service does not answer.
    pub on_return: ReturnCallback,
}

/// How often an idle instance that waits for room checks its disk.
const ROOM_PERIOD: Duration = Duration::from_secs(1);

/// Calls a service instance, and restores it from the log.
pub(super) struct Restorer<D> {
    caller: Caller,
    kind: InstanceKind<D>,
    history: CallHistory<D>,
    metrics: Arc<InstanceMetrics>,
    tracker: InstanceTracker,
    review: ReplayReview,
    /// The replica's data folder.
    data: PathBuf,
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
        let data = review.data_dir.clone();
        let review = ReplayReview::new(review, plan.as_ref(), history.end(), Arc::clone(&metrics));
        let has_layer2 = layer2.is_some();
        let kind = match plan {
            Some(plan) => {
                let metrics = Arc::clone(&metrics);
                let program =
                    OwnProgram::new(plan, members, has_layer2, parts.read_routes, metrics);
                InstanceKind::Program(Box::new(program))
            }
            None => InstanceKind::External(Box::new(ExternalInstance::new(reset, snapshots))),
        };
        let harmless = if has_layer2 { HarmlessReads::None } else { HarmlessReads::All };
        let mut restorer = Self {
            caller: Caller::new(instance, layer2, Arc::clone(&metrics)),
            kind,
            tracker: InstanceTracker::new(harmless),
            fetch_wait: FetchWait::new(&metrics.checkpoints, history.end()),
            history,
            metrics,
            review,
            data,
            crashing: CrashingRequests::default(),
            failed_by_itself: false,
        };
        match &mut restorer.kind {
            _ if !parts.is_at_genesis => restorer.mark_lost(&StateLoss::ReplicaRestarted),
            InstanceKind::Program(_) => restorer.mark_lost(&StateLoss::NotStarted),
            InstanceKind::External(external) => external.begin_at_genesis(),
        }
        restorer
    }

    /// Returns whether the instance can be brought to a known state.
    pub(super) fn can_restore(&self) -> bool {
        self.kind.can_restore()
    }

    /// Waits until the program exits or needs another start, or forever if this replica does not
    /// run it. While the instance is stopped, waits for the next periodic check instead.
    pub(super) async fn watch(&mut self) {
        if self.review.is_stopped() {
            self.review.tick().await;
            if self.review.is_superseded()
                || self.kind.has_new_start(&self.caller.instance, &self.tracker)
            {
                self.review.try_again();
                self.publish();
            }
            return;
        }
        let Some(program) = self.kind.program_mut() else { return std::future::pending().await };
        let period = if self.caller.lack_of_room().is_none() { Duration::MAX } else { ROOM_PERIOD };
        let mail = program.process.wait_for_mail();
        let watched = tokio::select! {
            watched = timeout(period, program.watch(&mut self.caller.instance)) => watched,
            () = mail => return,
        };
        match watched {
            Ok(Ok(())) => {}
            Ok(Err(exit)) => return self.mark_lost(&exit),
            Err(_elapsed) => _ = self.caller.check_margin(),
        }
        self.publish();
    }

    /// Tries again to start a program without which layer 2 is running, if that is due.
    pub(super) async fn retry_program(&mut self) {
        if let Some(program) = self.kind.program_mut().filter(|own| own.outage_cause().is_some()) {
            program.retry().await;
            self.publish();
        }
    }

    /// Stops the program, if this replica runs it.
    pub(super) async fn stop(&mut self) {
        self.kind.stop().await;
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
        while self.kind.program().is_none() && self.tracker.next() < self.history.end() {
            let item = self.history.item(self.tracker.next());
            match item.and_then(|item| self.history.call_at(self.tracker.next(), &item)) {
                Ok(None) => self.tracker.pass(self.tracker.next()),
                _ => return true,
            }
        }
        self.kind.program().is_some()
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
            && let Err(loss) = self.kind.commit_dump(&self.history).await
        {
            self.mark_lost(&loss);
        }
    }

    /// Hands the mail of the calls that the log confirms to the sender.
    pub(super) fn spool_mail(&mut self) {
        let end = self.tracker.confirmed_end(&self.history);
        if let Some(program) = self.kind.program_mut() {
            program.spool_mail(end);
        }
    }

    /// Returns whether a lost instance can try a version that the last attempt did not have.
    pub(super) fn has_new_version(&mut self) -> bool {
        let may_scan = self.tracker.is_lost() && self.caller.layer2.is_none();
        let (Some(OwnProgram { schedule, .. }), true) = (self.kind.program_mut(), may_scan) else {
            return false;
        };
        schedule.scan_ahead(&self.history).is_ok_and(|()| schedule.is_switch_due())
    }

    /// Returns how long the next attempt should wait, if the members may give up a failed dump.
    pub(super) fn wait_for_votes(&mut self) -> Option<Duration> {
        self.kind.program_mut()?.wait_for_votes(&self.history)
    }

    /// Scans the log up to the instance's next request. Returns whether a switch is due.
    fn scan(&mut self) -> Result<bool, StateLoss> {
        self.kind.scan(&self.history, &mut self.tracker, self.caller.layer2.as_mut())
    }

    /// Handles the agreement on a slot. `kept_up` is whether the instance gave the agreed answers.
    pub(super) fn on_agreed(&mut self, slot: Slot, kept_up: bool) {
        if self.tracker.awaits(slot) {
            self.metrics.switch.on_agreed();
        }
        if let Some(mismatch) = self.tracker.on_agreed(slot, kept_up, &self.history) {
            self.on_mismatch(mismatch);
        }
    }

    /// Returns whether the log holds the slot that the instance executed last.
    pub(super) fn is_served_slot_logged(&self) -> bool {
        self.tracker.is_served_slot_logged(&self.history)
    }

    /// Compares the instance's last answers with the log, once.
    pub(super) fn check_served(&mut self) {
        if let Some(mismatch) = self.tracker.check_served(&self.history) {
            self.on_mismatch(mismatch);
        }
    }

    fn on_mismatch(&mut self, mismatch: Mismatch) {
        if let Some(difference) = self.tracker.take_difference() {
            self.metrics.outvoted.record(&self.data, &difference);
        }
        self.mark_lost(&mismatch.into());
    }

    /// Returns whether the instance may execute the next slot only with partners.
    pub(super) fn needs_partners(&mut self) -> bool {
        self.tracker.needs_partners(&self.history)
    }

    pub(super) fn announce(&mut self, slot: Slot) -> Return {
        self.tracker.announce(slot)
    }

    /// Marks the instance's state as unknown, and publishes and logs the reason.
    pub(super) fn mark_lost(&mut self, loss: &StateLoss) {
        self.tracker.mark_lost();
        // A layer 2 that runs without its program must not pause after each call that fails.
        self.failed_by_itself = self.kind.outage_cause().is_none()
            && matches!(
                loss,
                StateLoss::Differs | StateLoss::DiffersAfterLag(_) | StateLoss::Program(_)
            );
        self.caller.instance.disconnect();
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
        self.tracker.fail(self.caller.failure(loss));
        self.report_failure(loss);
    }

    /// Only a program without a layer 2 has checkpoints by vote.
    fn count_failure(&self, entry: Index, loss: &StateLoss) {
        let can_restart = self.kind.program().is_some() && self.caller.layer2.is_none();
        if can_restart && loss.is_caused_by_request() {
            locked(&self.metrics.first.failed_calls).on_failure(entry);
        }
    }

    fn report_failure(&mut self, loss: &StateLoss) {
        if self.tracker.is_lost() {
            self.mark_lost(loss);
        } else if self.caller.lack_of_room().is_some() {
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
            if self.kind.program().is_some_and(|program| program.schedule.is_switch_due()) {
                self.caller.check_margin()?;
            }
            let Some(program) = self.kind.program_mut().filter(|it| it.schedule.is_switch_due())
            else {
                if let Some(program) = self.kind.program_mut() {
                    program.process.set_live(true).await;
                    program.confirm_files().await?;
                }
                self.review.caught_up();
                self.metrics.switch.on_restarted();
                self.tracker.on_caught_up(began.elapsed());
                return Ok(());
            };
            self.caller.instance.disconnect();
            // From here on the folder no longer belongs to the instance, even if the switch fails.
            self.tracker.discard_state();
            self.metrics.publish_state(InstanceState::Restoring { next: self.tracker.next() });
            program.schedule.commit_called_dump(&self.history).await?;
            program.switch(&self.history, self.caller.layer2.as_ref()).await?;
        }
    }

    /// Catches up to the log's end or to the next switch.
    async fn catch_up_in_version(&mut self) -> Result<(), StateLoss> {
        let was_lost = self.tracker.is_lost();
        if was_lost {
            self.restore_base().await?;
        }
        let origin = self.tracker.begin_replay();
        let from = self.tracker.next().0;
        let Self { caller, kind, tracker, history, review, fetch_wait, crashing, metrics, .. } =
            self;
        let replay = Replay {
            origin,
            caller,
            kind,
            tracker,
            history,
            review,
            fetch_wait,
            crashing,
            metrics,
            shed: Vec::new(),
        };
        replay.run().await?;
        if was_lost {
            self.tracker.on_restore_matched();
            if let Some(program) = self.kind.program().filter(|program| program.was_called()) {
                program.process.note_replayed();
            }
        }
        self.review.matched();
        if let InstanceKind::External(external) = &mut self.kind {
            external.reset_attempts();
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

    /// Loads the instance's snapshot, or else resets it.
    async fn restore_base(&mut self) -> Result<(), StateLoss> {
        self.caller.instance.disconnect();
        self.metrics.reset_replay_time();
        self.review.begin_attempt(&self.history).await;
        let client = (&mut self.caller.instance, self.caller.layer2.as_mut());
        let restored = self.kind.restore(&self.history, client, &mut self.tracker).await;
        if self.kind.program_mut().is_some_and(|program| program.schedule.checks.take_damage()) {
            // The old files explain any difference, so nobody should accept one.
            self.review.try_again();
        }
        restored
    }

    /// Returns whether to take a snapshot now.
    pub(super) fn is_save_due(&self) -> bool {
        let InstanceKind::External(external) = &self.kind else { return false };
        self.tracker.is_settled(&self.history) && external.is_snapshot_due(self.tracker.next())
    }

    /// Takes a snapshot.
    pub(super) async fn save(&mut self) {
        let InstanceKind::External(external) = &mut self.kind else { return };
        match external.save(&mut self.caller.instance, &self.tracker).await {
            Ok(true) => self.metrics.reset_replay_time(),
            Ok(false) => {}
            Err(loss) => self.mark_lost(&loss),
        }
    }

    /// Executes a slot's calls, and returns the answers. After a failed call, the rest get none.
    pub(super) async fn serve(&mut self, slot: Slot, calls: &[Call]) -> Vec<Option<Response>> {
        let mut answers = Vec::with_capacity(calls.len());
        let mut served = self.tracker.begin_slot(slot, calls);
        let bytes_max = slot_bytes_max(self.history.rules.version).min(SLOT_BYTES_FULL);
        let may_withhold = bytes_max == SLOT_BYTES_FULL && self.caller.layer2.is_none();
        let mut bytes = 0_usize;
        for call in calls {
            // The instance has already replayed this request from the log.
            if self.tracker.has_passed(call.index) {
                break;
            }
            if let Some(answer) = self.own_answer(&call.request).await {
                self.tracker.on_answer(&mut served, call, answer.clone());
                answers.push(Some(answer));
                continue;
            }
            if may_withhold && bytes > bytes_max {
                self.tracker.on_no_answer(&mut served, call, CallFailure::Withheld);
                let last = calls.last().unwrap_or(call);
                self.metrics.publish_withheld(slot, call.index..last.index.next());
                break;
            }
            let Self { kind, tracker, history, .. } = self;
            let target = Target { kind, tracker, history };
            match self.caller.execute_for_client(call, target).await {
                Ok(mut answer) => {
                    bytes = bytes.saturating_add(answer.body.len());
                    if !may_withhold && bytes > bytes_max && !answer.body.is_empty() {
                        answer.body = self.caller.instance.too_long_body();
                    }
                    self.tracker.on_answer(&mut served, call, answer.clone());
                    answers.push(Some(answer));
                }
                Err(loss) => {
                    if !self.tracker.on_no_answer(&mut served, call, self.caller.failure(&loss)) {
                        self.count_failure(call.index, &loss);
                        self.report_failure(&loss);
                        break;
                    }
                    debug!(reason = %loss, code = loss.code(), "the instance may finish late");
                    self.metrics.publish_late(slot);
                    answers.push(None);
                }
            }
        }
        if let Some(program) = self.kind.program_mut() {
            program.skip_passed(calls, &self.tracker);
        }
        self.tracker.end_slot(served);
        self.tracker.check_invariants();
        answers.resize(calls.len(), None);
        self.publish();
        answers
    }

    /// Returns the answer to a request of which the instance must know nothing.
    async fn own_answer(&mut self, request: &Request) -> Option<Response> {
        if let Some(program) = self.kind.program_mut() {
            if program.is_early_tick(request).await {
                return Some(Response::new(ticks::EARLY));
            }
            if let Some(answer) = program.answer_note(request) {
                return Some(answer);
            }
        }
        acceptance::recorded(request)
    }

    /// Executes a hint's calls and holds their answers, unless something else must come first. A
    /// layer 2 follows the logged outcomes, and a checkpoint or a snapshot needs a settled state.
    pub(super) async fn serve_ahead(&mut self, hint: Hint) {
        let Some(first) = hint.calls.first().map(|call| call.index) else { return };
        if self.caller.layer2.is_some() || self.kind.may_pause_before(first) {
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

    /// Publishes the instance's state. Returns whether the name of the state changed.
    fn publish(&self) -> bool {
        let next = self.tracker.next();
        self.metrics.publish_called(self.kind.program().is_some_and(OwnProgram::was_called));
        if let Some(program) = self.kind.program() {
            program.publish_timers();
        }
        let outage = self.kind.outage_cause();
        if !self.tracker.is_lost()
            && let Some(loss) = outage.or(self.caller.lack_of_room())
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
