//! Runs the program of a replica: starts it in the right version, and stops it for each switch.
//!
//! With a layer 2, a program that does not start leaves an *outage*, and the instance goes on
//! without it. The layer still answers the entries that need no call. Otherwise the deployment that
//! replaces a broken version could never be ordered. The program has had no call since its start
//! point, so it has the right state whenever it does start.

use super::{checkpoint_rule::Electorate, history::CallHistory, version_schedule::VersionSchedule};
use crate::{
    call::instance::ServiceInstance,
    layer2::Unbatcher,
    program::{InstanceAddress, Program, ProgramError, ProgramPlan},
    status::{
        dump_status::FailedDump,
        metrics::{InstanceMetrics, InstanceProblem},
        state_loss::StateLoss,
    },
    switching::run_blocking,
};
use quorate_ledger::Disk;
use quorate_replica::{
    instance::{CallLog as _, HarmlessReads, InstanceTracker},
    mail,
    ticks::is_tick,
};
use quorate_store::{
    MailSpool,
    files::{can_clone, reserve},
    states::{ServedFiles, StartPoint, StrandedFiles},
};
use quorate_types::{Call, Index, Request, Response};
use quorate_version::{FilesError, Mechanism, route};
use std::{sync::Arc, time::Duration};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};
use tracing::{info, warn};

/// How often an outage is checked for a version or a secret that has arrived.
const CHECK_PERIOD: Duration = Duration::from_secs(1);

/// How often a program that failed is started again, unless a call needs it earlier.
const RETRY_PERIOD: Duration = Duration::from_secs(60);

/// How long a call waits for such a start. The start goes on without the call after that.
const START_WAIT_MAX: Duration = Duration::from_secs(10);

/// A switch that takes longer gets a warning.
const SLOW_PAUSE: Duration = Duration::from_secs(10);

/// The program that a replica runs itself.
pub(crate) struct OwnProgram {
    pub(crate) schedule: VersionSchedule,
    pub(crate) process: Program,
    pub(crate) served: ServedFiles,
    spool: MailSpool,
    mail_error: Option<String>,
    has_layer2: bool,
    read_routes: Vec<String>,
    /// Whether the program got a call since its start. Only then a switch keeps its files.
    was_called: bool,
    /// Whether its version has written the files of its start, once a tick has depended on that.
    has_own_files: Option<bool>,
    /// Whether the program has exited before, without a call since the last switch.
    has_exited_unused: bool,
    /// When to check that the start point is still kept.
    check_at: Instant,
    outage: Option<Outage>,
    metrics: Arc<InstanceMetrics>,
}

/// A period in which layer 2 runs without its program.
struct Outage {
    start: Option<StartPoint>,
    /// The plan that failed, or `None` if the version was missing.
    plan: Option<ProgramPlan>,
    cause: StateLoss,
    check_at: Instant,
    retry_at: Instant,
    /// The start in progress. It has its own task, so that the layer keeps answering.
    attempt: Option<JoinHandle<Result<(Program, InstanceAddress), ProgramError>>>,
}

impl OwnProgram {
    pub(crate) fn new(
        plan: ProgramPlan,
        members: Electorate,
        has_layer2: bool,
        read_routes: Vec<String>,
        metrics: Arc<InstanceMetrics>,
    ) -> Self {
        let spool = plan.store().mail();
        spool.remove_unfinished();
        Self {
            schedule: VersionSchedule::new(plan.clone(), members),
            served: ServedFiles::of(&plan.home),
            spool,
            mail_error: None,
            process: Program::new(plan),
            has_layer2,
            read_routes,
            was_called: false,
            has_own_files: None,
            has_exited_unused: false,
            check_at: Instant::now(),
            outage: None,
            metrics,
        }
    }

    /// Returns the rule of the version that was started last.
    pub(crate) fn harmless_reads(&self) -> HarmlessReads {
        let rules = self.process.plan().rules();
        // Under `timers`, every call moves the clock. Under `users`, any may note a cookie.
        if self.has_layer2 || rules.has(Mechanism::Timers) || rules.users.is_some() {
            HarmlessReads::None
        } else if !rules.behaviour().distrusts_reads {
            HarmlessReads::All
        } else {
            HarmlessReads::Promised {
                routes: self.read_routes.clone(),
                covers: route::is_read_path,
            }
        }
    }

    /// Returns the entries between checkpoints or 0, if peers announce their states.
    pub(crate) fn announced_interval(&self) -> Option<u64> {
        // Layer 2 counts requests instead of entries.
        self.schedule.announced_interval().map(|entries| if self.has_layer2 { 0 } else { entries })
    }

    /// Returns why layer 2 runs without the program, if it does.
    pub(crate) fn outage_cause(&self) -> Option<&StateLoss> {
        self.outage.as_ref().map(|outage| &outage.cause)
    }

    /// Returns whether the program has got a call since its start.
    pub(crate) fn was_called(&self) -> bool {
        self.was_called
    }

    /// Whether its version has neither written its files, nor got a call.
    async fn is_on_trial(&mut self) -> bool {
        if !self.was_called && self.has_own_files.is_none() {
            self.has_own_files = Some(self.schedule.has_own_files().await);
        }
        !self.was_called && self.has_own_files == Some(false)
    }

    /// Whether this is a tick that would make the start of a version on trial permanent.
    pub(crate) async fn is_early_tick(&mut self, request: &Request) -> bool {
        is_tick(request)
            && !self.has_layer2
            && self.process.version_rules().behaviour.makes_up_turns
            && self.is_on_trial().await
    }

    /// Returns the answer to a note on mail. Older releases pass one to the program.
    pub(crate) fn answer_note(&self, request: &Request) -> Option<Response> {
        let knows_notes = |_: &_| self.process.version_rules().behaviour.knows_notes;
        mail::recorded(request).filter(knows_notes)
    }

    /// Moves the mail of the calls before this entry to the spool. After an error, that stays due.
    pub(crate) fn spool_mail(&mut self, end: Index) {
        let error = self.move_mail(end).err().map(|error| error.to_string());
        if let Some(error) = &error
            && self.mail_error.as_ref() != Some(error)
        {
            warn!(error, code = "program-files", "the program's mail cannot be stored yet");
        }
        self.mail_error = error;
    }

    fn move_mail(&mut self, end: Index) -> Result<(), FilesError> {
        while self.process.move_one_mail(end, &self.spool)? {
            self.metrics.mails.inc();
        }
        Ok(())
    }

    /// Publishes its clock, and whether its version is on trial.
    pub(crate) fn publish_timers(&self) {
        let is_on_trial = !self.was_called && self.has_own_files != Some(true);
        let clock = self.process.ticking_clock().filter(|_| !is_on_trial || !self.has_layer2);
        self.metrics.timers.publish(clock, self.process.timer_time(), is_on_trial);
    }

    /// Scans the log up to the instance's next request. Returns whether a switch is due.
    pub(crate) fn scan<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
        tracker: &mut InstanceTracker,
        mut layer2: Option<&mut Unbatcher>,
    ) -> Result<bool, StateLoss> {
        let schedule = &mut self.schedule;
        let end = history.end();
        schedule.follow_epochs()?;
        while !schedule.is_switch_due() && schedule.scanned() < end {
            let item = history.item(schedule.scanned())?;
            if !tracker.has_passed(schedule.scanned()) {
                if history.call_at(schedule.scanned(), &item)?.is_some() {
                    break;
                }
                tracker.pass(schedule.scanned());
            }
            schedule.scan_entry(history.rules.version, &item, layer2.as_deref_mut());
        }
        if !schedule.is_switch_due() && !schedule.awaits_epoch() {
            self.metrics.first.publish_reach(schedule.scanned());
        }
        Ok(schedule.is_switch_due())
    }

    /// Spares the scan those of a slot's calls that the instance has passed. A scan that began
    /// behind a withheld call would pass that too. A layer 2 must see the end of every slot.
    pub(crate) fn skip_passed(&mut self, calls: &[Call], tracker: &InstanceTracker) {
        if self.has_layer2 {
            return;
        }
        for call in calls.iter().filter(|call| tracker.has_passed(call.index)) {
            self.schedule.skip(call.index);
        }
        let is_in_order = self.schedule.scanned() <= tracker.next();
        debug_assert!(is_in_order || tracker.is_lost(), "the scan follows the instance");
    }

    /// Fails if the start has filled the disk.
    pub(crate) fn check_room(&self) -> Result<(), StateLoss> {
        self.metrics.disk.check_after()
    }

    /// Restarts the program and the layer from the newest kept state.
    pub(crate) async fn start<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
        layer2: Option<&mut Unbatcher>,
        instance: &mut ServiceInstance,
    ) -> Result<(), StateLoss> {
        self.process.stop().await;
        self.make_room().await?;
        self.was_called = false;
        self.has_own_files = None;
        self.metrics.publish_called(false);
        let found = self.schedule.start(history, layer2).await;
        self.metrics.publish_version(self.schedule.version());
        if let Some(entry) = self.schedule.given_up.take() {
            self.metrics.dumps.publish_given_up(entry);
        }
        found?;
        // Another attempt would hold up the layer, and the outage has its own attempts.
        if self.outage.as_ref().is_some_and(|it| it.start.as_ref() == self.schedule.start_point()) {
            return Ok(());
        }
        self.stop().await;
        let served = self.served.clone();
        run_blocking(move || served.set_aside()).await?;
        match self.launch(history).await {
            Ok(address) => self.connect(address, instance),
            Err(cause) if self.has_layer2 => {
                self.fail(cause, self.schedule.program_plan().ok(), RETRY_PERIOD)
            }
            Err(cause) => {
                self.schedule.on_failed_start(&cause);
                self.note_failed_dump(&cause).await?;
                self.schedule.return_to_doubted_files().await?;
                if let Some(start) = self.schedule.start_point()
                    && self.schedule.is_dump_due()
                {
                    // The raw files must not serve, but other members may have their dump.
                    self.metrics.publish_missing(Index(start.next.0 - 1));
                }
                return Err(cause);
            }
        }
        Ok(())
    }

    /// Frees what a stopped program has left on a full disk, and names what only operators may
    /// delete.
    async fn make_room(&self) -> Result<(), StateLoss> {
        let mut largest = None;
        if self.metrics.disk.check_before().is_err() {
            let home = self.process.plan().home.clone();
            let served = self.served.clone();
            let disk = self.metrics.disk.clone();
            let free = move || {
                reserve::make_room(&home);
                if disk.check_before().is_ok() {
                    return Ok(None);
                }
                // Without room, this fails again before the start.
                let _ = served.set_aside();
                Ok(served.previous().and_then(|folder| reserve::find_largest(&folder)))
            };
            largest = run_blocking(free).await?;
        }
        self.metrics.publish_largest(largest);
        Ok(())
    }

    async fn launch<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
    ) -> Result<InstanceAddress, StateLoss> {
        let mut plan = self.schedule.program_plan()?;
        if self.schedule.is_dump_due() {
            self.metrics.switch.extend(plan.dump_timeout());
            self.schedule.dump(&self.metrics.disk).await?;
            plan = self.schedule.program_plan()?;
        }
        if let Some(start) = self.schedule.start_point() {
            self.metrics.first.publish_start(&plan, start, self.schedule.checks.replacements());
        }
        self.schedule.checks.on_start();
        self.process = Program::new(plan);
        let address = self.process.restart().await?;
        if self.schedule.may_give_up_dump() && !self.schedule.has_reached_call(history) {
            // The raw files stay until a call, which a program without room would never get.
            self.metrics.disk.check_before().or(Err(StateLoss::DiskFull))?;
        }
        self.metrics.dumps.publish_failure(None);
        if self.process.ticking_clock().is_some() {
            self.has_own_files = Some(self.schedule.has_own_files().await);
        }
        Ok(address)
    }

    /// Makes this replica vote for a plain checkpoint, if a checkpoint's dump has failed.
    async fn note_failed_dump(&mut self, cause: &StateLoss) -> Result<(), StateLoss> {
        let has_failed = !cause.is_waiting_for_secret()
            && matches!(cause, StateLoss::Program(_) | StateLoss::DiskFull);
        let Some(entry) = self.schedule.start_point().map(|start| start.next) else {
            return Ok(());
        };
        if has_failed && self.schedule.may_give_up_dump() {
            self.process.stop().await;
            let discarded = self.schedule.discard_failed_dump().await;
            self.metrics
                .dumps
                .publish_failure(Some(FailedDump { entry, cause: cause.to_string() }));
            discarded?;
        }
        Ok(())
    }

    /// Returns how long to wait for the votes after a failed dump, unless the log has a call since.
    /// Another attempt would block the thread that sees them.
    pub(crate) fn wait_for_votes<D: Disk>(&mut self, history: &CallHistory<D>) -> Option<Duration> {
        let failed = self.metrics.dumps.failure()?.entry;
        let schedule = &mut self.schedule;
        let is_open = schedule.start_point()?.next == failed
            && schedule.scan_ahead(history).is_ok()
            && !schedule.is_switch_due()
            && !schedule.has_reached_call(history);
        is_open.then(|| Some(schedule.program_plan().ok()?.dump_timeout()))?
    }

    /// Stops the program, and any attempt to start it.
    pub(crate) async fn stop(&mut self) {
        self.end_outage().await;
        self.process.stop().await;
    }

    /// Stops the program, and keeps its files and the layer at the switch that is due.
    pub(crate) async fn switch<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
        layer2: Option<&Unbatcher>,
    ) -> Result<(), StateLoss> {
        let before = self.schedule.version();
        // The layer's last entries may have needed no call, so nothing else shows such an exit.
        if let Some(exit) = self.process.try_wait()
            && self.has_layer2
            && self.was_called
        {
            return Err(StateLoss::Program(exit));
        }
        self.end_outage().await;
        self.metrics.switch.begin(self.process.plan().switch_timeout());
        self.process.version_rules().forget_unsent_cookies(history);
        self.schedule.stop_for_switch(&mut self.process, &self.metrics.disk).await?;
        self.has_exited_unused = false;
        // No replay repeats this mail after the switch.
        self.move_mail(self.schedule.scanned())
            .and_then(|()| self.spool.make_durable())
            .map_err(ProgramError::from)?;
        if self.was_called && !self.has_layer2 {
            self.wait_for_next_version(history).await?;
        }
        self.schedule.switch(self.was_called, layer2).await?;
        let next = self.schedule.scanned().0;
        if self.schedule.version() == before {
            info!(next, "restarting the service's program at a checkpoint");
        } else {
            info!(next, "switching to a new version of the service's program");
        }
        Ok(())
    }

    /// Waits for a missing version that the state depends on, or else for the others' state.
    async fn wait_for_next_version<D: Disk>(
        &self,
        history: &CallHistory<D>,
    ) -> Result<(), StateLoss> {
        let mut search = (self.schedule.scanned(), Vec::new());
        while let Some(version) = self.schedule.awaited_version(history, &mut search).await? {
            let loss = StateLoss::MissingVersion(version);
            if self.metrics.missing_version() != Some(version) {
                warn!(reason = %loss, code = loss.code(), "the switch waits for its version");
            }
            self.metrics.publish_version(Some(version));
            self.metrics.publish_problem(&loss, false);
            self.metrics.publish_missing(Index(self.schedule.scanned().0 - 1));
            sleep(CHECK_PERIOD).await;
        }
        Ok(())
    }

    /// Records that the program's files match the log up to its end.
    pub(crate) async fn confirm_files(&mut self) -> Result<(), StateLoss> {
        let served = self.served.clone();
        let home = self.process.plan().home.clone();
        self.metrics.publish_largest(None);
        run_blocking(move || served.confirm().map(|()| reserve::keep_reserve(&home))).await
    }

    /// Records that the program has state to keep.
    pub(crate) fn mark_called(&mut self) {
        self.was_called = true;
        self.has_exited_unused = false;
    }

    /// Makes sure that the program runs, because the layer has a call for it.
    pub(crate) async fn prepare_call(
        &mut self,
        instance: &mut ServiceInstance,
    ) -> Result<(), StateLoss> {
        self.begin_attempt().await;
        if self.outage.is_some() {
            // After a timeout the outage is still there.
            let _ = timeout(START_WAIT_MAX, self.finish_attempt(instance)).await;
        }
        if let Some(outage) = &self.outage {
            return Err(outage.cause.clone());
        }
        if let Some(exit) = self.process.try_wait() {
            return Err(StateLoss::Program(exit));
        }
        self.mark_called();
        Ok(())
    }

    /// Waits until the program exits, or an outage needs attention. It is safe to cancel this.
    ///
    /// # Errors
    /// [`StateLoss`] if the program has exited, and the instance must be restored.
    pub(crate) async fn watch(&mut self, instance: &mut ServiceInstance) -> Result<(), StateLoss> {
        match &self.outage {
            Some(Outage { attempt: Some(_), .. }) => self.finish_attempt(instance).await,
            Some(outage) => sleep_until(outage.check_at).await,
            None => {
                let exit = StateLoss::Program(self.wait_for_exit().await?);
                if !self.has_layer2 || self.was_called {
                    return Err(exit);
                }
                let is_repeated = std::mem::replace(&mut self.has_exited_unused, true);
                let pause = if is_repeated { RETRY_PERIOD } else { Duration::ZERO };
                self.fail(exit, self.schedule.program_plan().ok(), pause);
            }
        }
        Ok(())
    }

    /// Fails if the program has started from a state that proves to be damaged.
    async fn wait_for_exit(&mut self) -> Result<ProgramError, StateLoss> {
        loop {
            if let Ok(exit) = timeout_at(self.check_at, self.process.wait()).await {
                return Ok(exit);
            }
            self.check_at = Instant::now() + CHECK_PERIOD;
            if self.schedule.is_start_discarded() {
                return Err(StateLoss::Superseded);
            }
        }
    }

    /// Begins to start the program again, if there is an outage and that is due.
    pub(crate) async fn retry(&mut self) {
        let now = Instant::now();
        let Some(outage) = self.outage.as_mut().filter(|it| it.check_at <= now) else { return };
        outage.check_at = now + CHECK_PERIOD;
        // The plan changes when the version arrives, or an operator corrects its readiness.
        let has_changed = self.schedule.program_plan().ok() != outage.plan;
        if has_changed || outage.cause.is_cheap_to_retry() || outage.retry_at <= now {
            self.begin_attempt().await;
        }
    }

    async fn begin_attempt(&mut self) {
        let Some(outage) = self.outage.as_mut().filter(|it| it.attempt.is_none()) else { return };
        let plan = match self.schedule.program_plan() {
            Ok(plan) => plan,
            Err(missing) => return self.fail(missing, None, RETRY_PERIOD),
        };
        outage.plan = Some(plan.clone());
        self.schedule.checks.on_start();
        let mut program = Program::new(plan.clone());
        // The task could be aborted while it writes the program's folder, so it only waits.
        match program.launch().await {
            Ok(port) => {
                outage.attempt = Some(tokio::spawn(async move {
                    let address = program.wait_until_started(port).await?;
                    Ok((program, address))
                }));
            }
            Err(error) => self.fail(StateLoss::Program(error), Some(plan), RETRY_PERIOD),
        }
    }

    /// Waits for the start in progress, if there is one. It is safe to cancel this.
    async fn finish_attempt(&mut self, instance: &mut ServiceInstance) {
        let Some(Outage { attempt: Some(attempt), plan, .. }) = &mut self.outage else { return };
        let cause = match attempt.await {
            Ok(Ok((program, address))) => {
                self.process = program;
                self.outage = None;
                return self.connect(address, instance);
            }
            Ok(Err(error)) => StateLoss::Program(error),
            Err(error) => StateLoss::Reset(error.to_string()),
        };
        let plan = plan.take();
        self.fail(cause, plan, RETRY_PERIOD);
    }

    /// Begins or continues an outage. The next attempt is due after `pause`.
    fn fail(&mut self, cause: StateLoss, plan: Option<ProgramPlan>, pause: Duration) {
        let problem = cause.problem();
        if self.outage_cause().map(StateLoss::problem).as_ref() != Some(&problem) {
            let InstanceProblem { code, reason } = problem;
            if cause.is_waiting_for_secret() {
                info!(reason, code, "the service's program is not started yet");
            } else {
                warn!(reason, code, "layer 2 goes on without the service's program");
            }
        }
        let now = Instant::now();
        let start = self.schedule.start_point().cloned();
        let check_at = now + CHECK_PERIOD.min(pause);
        let retry_at = now + pause;
        self.outage = Some(Outage { start, plan, cause, check_at, retry_at, attempt: None });
    }

    async fn end_outage(&mut self) {
        if let Some(attempt) = self.outage.take().and_then(|outage| outage.attempt) {
            attempt.abort();
            // The task drops its program, which stops it.
            let _ = attempt.await;
        }
    }

    fn connect(&self, address: InstanceAddress, instance: &mut ServiceInstance) {
        self.metrics.publish_address(&address);
        self.metrics.publish_health(self.process.health());
        let plan = self.process.plan();
        self.metrics.publish_stranded(StrandedFiles::of(&plan.version, &plan.home));
        if let Some(pause) = self.metrics.switch.on_started()
            && pause > SLOW_PAUSE
            && !self.schedule.start_point().is_some_and(StartPoint::is_dump)
        {
            let file_system_clones = can_clone(&self.process.plan().home);
            warn!(
                ?pause,
                file_system_clones,
                code = "checkpoint-slow",
                "requests waited long for a checkpoint or a deployment"
            );
        }
        instance.set_address(address);
    }
}
