//! The thread that owns the service instance, and the handle through which a replica calls it.

mod call_queue;

use crate::{
    CallHistory, DiskMargin, InstanceMetrics, ResetMethod,
    program::Program,
    restore::{AnswerCallback, HostParts, Restorer},
    status::state_loss::StateLoss,
};
use call_queue::{CallQueue, Work};
use quorate_ledger::Disk;
use quorate_replica::{
    acceptance,
    instance::{Hint, is_last_call_unanswered},
};
use quorate_types::{Call, Slot};
use std::{io, sync::Arc, time::Duration};
use tokio::{
    sync::mpsc::{self, Sender},
    time::{Instant, sleep_until},
};
use tracing::warn;

/// How many messages may wait for a lagging instance. It replays further slots from the log.
const WORK_MAX: usize = 64;

/// The pause after a failed restore. It doubles from the minimum to the maximum.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The longest pause while a program waits for the secret or for its version.
const CHEAP_PAUSE_MAX: Duration = Duration::from_secs(1);

/// An instance that fails by itself within this time after a restore is restored less often.
const BACKOFF_WINDOW: Duration = Duration::from_secs(60);

/// The driver's handle to the host. Dropping it stops the host.
pub struct Host {
    work: Sender<Work>,
    on_answers: AnswerCallback,
    metrics: Arc<InstanceMetrics>,
}

impl Host {
    /// Starts the host's thread, which drops `guard` at its end, and so in a panic.
    pub fn start<D: Disk>(parts: HostParts<D>, guard: impl Send + 'static) -> io::Result<Self> {
        let runtime = Program::runtime()?;
        let (work, receiver) = mpsc::channel(WORK_MAX);
        // Only the disk of the replica's own program is known.
        let disk = match &parts.reset {
            Some(ResetMethod::Program(plan)) => {
                DiskMargin::new(&plan.home, parts.history.rules.body_max)
            }
            _ => DiskMargin::default(),
        };
        let metrics = Arc::new(InstanceMetrics::with_margin(disk));
        let on_answers = Arc::clone(&parts.on_answers);
        let queue = CallQueue::new(receiver, Arc::clone(&on_answers), Arc::clone(&parts.on_return));
        let CallHistory { reader, rules } = &parts.history;
        let history = CallHistory { reader: reader.clone(), rules: rules.clone() };
        let restorer = Restorer::new(parts, Arc::clone(&metrics));
        let backoff = RestoreBackoff::default();
        let worker = Worker { queue, restorer, history, backoff, metrics: Arc::clone(&metrics) };
        let builder = Program::thread("instance");
        builder.spawn(move || {
            let _guard = guard;
            runtime.block_on(worker.run());
        })?;
        Ok(Self { work, on_answers, metrics })
    }

    /// Queues a slot's calls for the instance. If the queue is full, they get no answers.
    pub fn call(&self, slot: Slot, calls: Arc<Vec<Call>>) {
        // Acceptances need no instance, so they do not wait for one.
        let recorded: Vec<_> = calls.iter().map(|it| acceptance::recorded(&it.request)).collect();
        if recorded.iter().all(Option::is_some) {
            return (self.on_answers)(slot, recorded);
        }
        let count = calls.len();
        if self.work.try_send(Work::Call { slot, calls }).is_err() {
            (self.on_answers)(slot, vec![None; count]);
        }
    }

    /// Names the calls that follow the last ones, so that the instance need not idle in between.
    pub fn call_ahead(&self, hint: Hint) {
        // A slot of acceptances never reaches the host's thread, which would wait for it.
        if hint.calls.iter().any(|call| acceptance::recorded(&call.request).is_none()) {
            // If the queue is full, the instance is too far behind to go ahead.
            let _ = self.work.try_send(Work::CallAhead(hint));
        }
    }

    /// Ends the wait of a returning instance for partners.
    pub fn resume(&self, slot: Slot, may_execute: bool) {
        // The queue is empty while the instance waits. If it has been lost since, the calls expire.
        let _ = self.work.try_send(Work::Resume { slot, may_execute });
    }

    /// Reports that the replicas agreed on a slot, and whether the instance kept up.
    pub fn on_agreed(&self, slot: Slot, kept_up: bool) {
        if self.work.try_send(Work::Agreed { slot, kept_up }).is_err() {
            // The host compares the answers with the log before the next call.
            warn!(%slot, code = "copy-busy", "the instance of the service lags far behind");
        }
    }

    /// Reports that the replica lost its disk, so it no longer knows what the instance executed.
    pub fn on_disk_lost(&self) {
        if self.work.try_send(Work::DiskLost).is_err() {
            warn!(code = "copy-busy", "the instance of the service lags far behind");
        }
    }

    /// Reports that the log has grown, by calls that the instance executed or missed.
    pub fn on_log_grown(&self) {
        // If the queue is full, the host reads the log before the next call anyway.
        let _ = self.work.try_send(Work::LogGrew);
    }

    /// Returns the instance's status and counters.
    pub fn metrics(&self) -> &Arc<InstanceMetrics> {
        &self.metrics
    }
}

/// The state of the host's thread.
struct Worker<D> {
    queue: CallQueue,
    restorer: Restorer<D>,
    /// The log, which can be read while the restorer is busy.
    history: CallHistory<D>,
    backoff: RestoreBackoff,
    metrics: Arc<InstanceMetrics>,
}

/// Delays the restores of an instance that keeps failing soon after it is restored.
#[derive(Default)]
struct RestoreBackoff {
    restored: Option<Instant>,
    pause: Duration,
}

impl RestoreBackoff {
    /// Returns how long the next restore must wait, because each one replays everything so far. A
    /// restore that a request caused never waits.
    fn next_pause(&mut self, failed_by_itself: bool) -> Duration {
        let soon = self.restored.is_some_and(|restored| restored.elapsed() < BACKOFF_WINDOW);
        self.pause = match soon && failed_by_itself {
            true => (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX),
            false => Duration::ZERO,
        };
        self.pause
    }
}

/// The driver has dropped its [`Host`].
pub(crate) struct DriverGone;

impl<D: Disk> Worker<D> {
    async fn run(mut self) {
        while self.process().await.is_ok() && self.wait().await.is_ok() {}
        self.restorer.stop().await;
    }

    /// Waits for the driver's next message, or for the program to exit. So an instance that dies is
    /// restored at once, and not at the next call.
    async fn wait(&mut self) -> Result<(), DriverGone> {
        tokio::select! {
            next = self.queue.next() => next,
            () = self.restorer.watch() => Ok(()),
        }
    }

    /// Brings the instance in step, and executes the pending calls.
    async fn process(&mut self) -> Result<(), DriverGone> {
        let mut saved = false;
        let mut has_restored = false;
        self.restorer.retry_program().await;
        loop {
            if self.queue.take_disk_lost() {
                self.restorer.mark_lost(&StateLoss::ReplicaRestarted);
            }
            if let Some((slot, kept_up)) = self.queue.take_agreed() {
                self.restorer.on_agreed(slot, kept_up);
            }
            if self.queue.first().is_some() || self.restorer.is_served_slot_logged() {
                self.restorer.check_served();
            }
            self.restorer.commit_dump().await;
            self.restorer.spool_mail();
            if let Some((slot, calls)) = self.queue.pending()
                && let Some(answers) = self.restorer.release(slot, calls)
            {
                self.queue.take();
                self.queue.answer(slot, answers);
            }
            if self.restorer.holds_answers_of_failure() {
                // After a restore, the same request would fail the instance a second time.
                self.queue.next().await?;
                continue;
            }
            if self.restorer.is_stopped() {
                self.restorer.read_acceptances().await;
            }
            if self.restorer.is_fenced() || self.restorer.is_stopped() {
                self.queue.give_up();
                return Ok(());
            }
            if self.restorer.is_switch_due()
                || self.restorer.is_lost()
                || self.queue.first().is_some_and(|call| self.restorer.lags_behind(call.index))
                // An instance that is not up yet is asked again when the log grows.
                || !has_restored && self.queue.is_empty() && self.restorer.misses_request()
            {
                has_restored = true;
                self.restore().await?;
                continue;
            }
            if self.queue.lacks_partners() && self.restorer.needs_partners() {
                self.queue.look_for_partners(|slot| self.restorer.announce(slot));
                return Ok(());
            }
            let Some((slot, calls)) = self.queue.take() else {
                if let Some(hint) = self.queue.take_hint() {
                    self.restorer.serve_ahead(hint).await;
                    // An agreement that has come meanwhile saves comparing answers with the log.
                    self.queue.poll();
                    continue;
                }
                // One attempt per turn: an instance that cannot be saved now is asked next time.
                if saved || !self.restorer.is_save_due() {
                    return Ok(());
                }
                saved = true;
                self.save().await?;
                continue;
            };
            let answers = self.restorer.serve(slot, &calls).await;
            self.queue.answer(slot, answers);
        }
    }

    /// Brings the instance to the log's end, with as many attempts as that takes. An instance that
    /// cannot be restored gets one attempt.
    async fn restore(&mut self) -> Result<(), DriverGone> {
        let was_lost = self.restorer.is_lost();
        let delay = self.backoff.next_pause(was_lost && self.restorer.failed_by_itself());
        self.pause(delay).await?;
        let mut pause = PAUSE_MIN;
        while let Err(loss) = self.attempt().await? {
            self.restorer.fail(&loss);
            // Calls need not wait for an attempt that may never succeed.
            self.queue.give_up();
            if !self.restorer.can_restore() || self.restorer.is_stopped() {
                return Ok(());
            }
            if matches!(
                loss,
                StateLoss::ReplayDiffers(_) | StateLoss::Shed(_) | StateLoss::Superseded
            ) {
                // The next attempt backs off after it has started the instance.
                pause = PAUSE_MIN;
            }
            self.pause(pause).await?;
            let longest = if loss.is_cheap_to_retry() { CHEAP_PAUSE_MAX } else { PAUSE_MAX };
            pause = (pause * 2).min(longest);
        }
        if was_lost {
            self.backoff.restored = Some(Instant::now());
        }
        Ok(())
    }

    /// Pauses, and gives no answers to calls meanwhile. A new version of the program or a fetched
    /// state ends the pause, because it may fix the instance. A failed dump prolongs it.
    async fn pause(&mut self, pause: Duration) -> Result<(), DriverGone> {
        let began = Instant::now();
        let mut compared = self.metrics.checkpoints.subscribe();
        let adopted = compared.borrow().adopted;
        while !pause.is_zero() && !self.restorer.has_new_version() {
            let end = began + pause.max(self.restorer.wait_for_votes().unwrap_or_default());
            tokio::select! {
                () = sleep_until(end) => break,
                _ = compared.wait_for(|compared| compared.adopted > adopted) => break,
                result = self.queue.next_or_give_up(true) => result?,
            }
            self.queue.give_up();
        }
        Ok(())
    }

    /// Takes a snapshot. Calls wait meanwhile, each until its deadline.
    async fn save(&mut self) -> Result<(), DriverGone> {
        let restorer = &mut self.restorer;
        let queue = &mut self.queue;
        let mut saving = std::pin::pin!(restorer.save());
        loop {
            tokio::select! {
                biased;
                () = &mut saving => return Ok(()),
                result = queue.next_or_give_up(true) => result?,
            }
        }
    }

    /// Makes one attempt to catch up. Calls wait meanwhile, each until its deadline.
    async fn attempt(&mut self) -> Result<Result<(), StateLoss>, DriverGone> {
        let restorer = &mut self.restorer;
        let queue = &mut self.queue;
        // All instances switch at the same position, so no other one answers meanwhile.
        let waits_for_version = restorer.is_switch_due();
        queue.has_expired = false;
        let mut attempt = std::pin::pin!(restorer.catch_up());
        loop {
            tokio::select! {
                biased;
                caught_up = &mut attempt => return Ok(caught_up),
                result = queue.next_or_give_up(!waits_for_version) => result?,
            }
            // The others answer, but each of their outcomes waits for this replica's report.
            let is_in_the_way = queue.has_expired && !is_last_call_unanswered(&self.history);
            // The previous attempt differed, so this one is not worth waiting for.
            if is_in_the_way || self.metrics.has_findings() {
                queue.give_up();
            }
        }
    }
}

#[cfg(test)]
mod tests;
