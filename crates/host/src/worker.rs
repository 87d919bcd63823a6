//! The thread that owns the service instance, and the handle through which a replica calls it.

use crate::{
    InstanceFigures, Past, Reset, ReviewPlan, Saves, ServiceInstance, Unbatcher,
    call_queue::{CallQueue, Work},
    restore::Restorer,
    state_loss::StateLoss,
};
use quorate_ledger::Disk;
use quorate_replica::acceptance;
use quorate_types::{Call, Response, Slot};
use std::{io, sync::Arc, thread, time::Duration};
use tokio::{
    runtime::Builder,
    sync::mpsc::{self, Sender, error::TrySendError},
    time::{Instant, timeout_at},
};
use tracing::warn;

/// How many slots may wait for an instance that lags. It executes those beyond from the log.
const WORK_MAX: usize = 64;

/// How long after a failed restoration the next one begins: doubled from the first to the last.
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(250);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The same where a program waits for replicas that never ran.
const SECRET_PAUSE_MAX: Duration = Duration::from_secs(1);

/// An instance that fails by itself so soon after it was restored is restored less often.
const BACKOFF_WINDOW: Duration = Duration::from_secs(60);

/// Where the answers to a slot's calls go.
pub type AnswerCallback = Arc<dyn Fn(Slot, Vec<Option<Response>>) + Send + Sync>;

/// What a host is made of.
pub struct Parts<D> {
    /// The instance.
    pub instance: ServiceInstance,
    /// What stands before it on a chain with a layer 2.
    pub layer2: Option<Unbatcher>,
    /// The log.
    pub past: Past<D>,
    /// How the instance is put back to its beginning, where it can be.
    pub reset: Option<Reset>,
    /// Snapshots of the instance's state, where they are taken.
    pub saves: Option<Saves<D>>,
    /// What to do about a replay that differs from the log.
    pub review: ReviewPlan,
    /// Whether nothing was ever executed, so that an instance at its beginning is in step.
    pub fresh: bool,
    /// Where answers go.
    pub answered: AnswerCallback,
}

/// The driver's handle to the host. The host ends when it is dropped.
pub struct Host {
    work: Sender<Work>,
    on_answers: AnswerCallback,
    metrics: Arc<InstanceFigures>,
}

impl Host {
    /// Starts the host's thread.
    pub fn start<D: Disk>(parts: Parts<D>) -> io::Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (work, receiver) = mpsc::channel(WORK_MAX);
        let Parts {
            instance,
            layer2,
            past: history,
            reset,
            saves: snapshots,
            review,
            fresh: is_at_genesis,
            answered: on_answers,
        } = parts;
        let metrics = Arc::new(InstanceFigures::default());
        let queue = CallQueue::new(receiver, Arc::clone(&on_answers));
        let mut restorer = Restorer::new(
            instance,
            layer2,
            history,
            reset,
            snapshots,
            review,
            Arc::clone(&metrics),
        );
        if is_at_genesis {
            restorer.begin_at_genesis();
        } else {
            restorer.mark_lost(&StateLoss::ReplicaRestarted);
        }
        let backoff = RestoreBackoff::default();
        let worker = Worker { queue, restorer, backoff, metrics: Arc::clone(&metrics) };
        thread::Builder::new().name("copy".into()).spawn(move || runtime.block_on(worker.run()))?;
        Ok(Self { work, on_answers, metrics })
    }

    /// Has the instance execute a slot's calls.
    pub fn call(&self, slot: Slot, calls: Arc<Vec<Call>>) {
        // Acceptances need no instance, so they do not wait for one.
        let recorded: Vec<_> = calls.iter().map(|it| acceptance::recorded(&it.request)).collect();
        if recorded.iter().all(Option::is_some) {
            return (self.on_answers)(slot, recorded);
        }
        match self.work.try_send(Work::Call { slot, calls }) {
            Ok(()) => {}
            Err(TrySendError::Full(work) | TrySendError::Closed(work)) => {
                if let Work::Call { slot, calls } = work {
                    (self.on_answers)(slot, vec![None; calls.len()]);
                }
            }
        }
    }

    /// Tells whether the instance kept up with what was agreed on about a slot.
    pub fn agreed(&self, slot: Slot, kept_up: bool) {
        if self.work.try_send(Work::Agreed { slot, kept_up }).is_err() {
            // It looks into the log before the next call.
            warn!(%slot, code = "copy-busy", "the instance of the service lags far behind");
        }
    }

    /// Tells that the replica lost its disk: the instance may have executed what nobody here knows.
    pub fn lose(&self) {
        if self.work.try_send(Work::DiskLost).is_err() {
            warn!(code = "copy-busy", "the instance of the service lags far behind");
        }
    }

    /// Tells that the log has grown: by what the instance was called for, or by what it missed.
    pub fn grown(&self) {
        // Where the instance is busy, it looks before the next call.
        let _ = self.work.try_send(Work::LogGrew);
    }

    /// How the instance stands.
    pub fn sight(&self) -> &Arc<InstanceFigures> {
        &self.metrics
    }
}

/// What the host's thread runs.
struct Worker<D> {
    queue: CallQueue,
    restorer: Restorer<D>,
    backoff: RestoreBackoff,
    metrics: Arc<InstanceFigures>,
}

/// How often the instance failed by itself soon after it was restored.
#[derive(Default)]
struct RestoreBackoff {
    restored: Option<Instant>,
    pause: Duration,
}

impl RestoreBackoff {
    /// How long the next restoration has to wait: each costs as much as everything that was
    /// executed so far. One that a request made necessary never waits.
    fn next_pause(&mut self, failed_by_itself: bool) -> Duration {
        let soon = self.restored.is_some_and(|restored| restored.elapsed() < BACKOFF_WINDOW);
        self.pause = match soon && failed_by_itself {
            true => (self.pause * 2).clamp(PAUSE_MIN, PAUSE_MAX),
            false => Duration::ZERO,
        };
        self.pause
    }
}

/// The driver is gone.
pub(crate) struct DriverGone;

impl<D: Disk> Worker<D> {
    async fn run(mut self) {
        while self.process().await.is_ok() && self.wait().await.is_ok() {}
        self.restorer.stop().await;
    }

    /// Waits for what comes next. An instance that dies meanwhile is restored at once, and not at
    /// the next call.
    async fn wait(&mut self) -> Result<(), DriverGone> {
        tokio::select! {
            next = self.queue.next() => next,
            () = self.restorer.watch() => Ok(()),
        }
    }

    /// Gets the instance in step, and the call that waits executed.
    async fn process(&mut self) -> Result<(), DriverGone> {
        let (mut saved, mut has_restored) = (false, false);
        loop {
            if self.queue.take_disk_lost() {
                self.restorer.mark_lost(&StateLoss::ReplicaRestarted);
            }
            if let Some((slot, kept_up)) = self.queue.take_agreed() {
                self.restorer.on_agreed(slot, kept_up);
            }
            if self.queue.first_index().is_some() || self.restorer.is_served_slot_logged() {
                self.restorer.check_served();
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
                || self.queue.first_index().is_some_and(|it| self.restorer.lags_behind(it))
                // An instance that is not up yet is asked again when the log grows.
                || !has_restored && self.queue.is_empty() && self.restorer.misses_request()
            {
                has_restored = true;
                self.restore().await?;
                continue;
            }
            if self.queue.time().is_some_and(|time| self.restorer.waits_for_others(time)) {
                self.queue.give_up();
            }
            let Some((slot, calls)) = self.queue.take() else {
                // Once a turn: an instance that cannot be saved now is asked again at the next.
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
    /// cannot be brought back has one.
    async fn restore(&mut self) -> Result<(), DriverGone> {
        let was_lost = self.restorer.is_lost();
        let delay = self.backoff.next_pause(was_lost && self.restorer.failed_by_itself());
        self.pause(delay).await?;
        let mut pause = PAUSE_MIN;
        while let Err(loss) = self.attempt().await? {
            self.restorer.fail(&loss);
            // Nobody need wait for an attempt that may never succeed.
            self.queue.give_up();
            if !self.restorer.can_restore() || self.restorer.is_stopped() {
                return Ok(());
            }
            if matches!(loss, StateLoss::ReplayDiffers(_)) {
                // The next attempt backs off after it has started the instance.
                pause = PAUSE_MIN;
            }
            self.pause(pause).await?;
            pause = (pause * 2).min(if loss.is_waiting_for_secret() {
                SECRET_PAUSE_MAX
            } else {
                PAUSE_MAX
            });
        }
        if was_lost {
            self.backoff.restored = Some(Instant::now());
        }
        Ok(())
    }

    /// Lets time pass, while calls that come get no answers. A new version of the program may be
    /// what the instance needs.
    async fn pause(&mut self, pause: Duration) -> Result<(), DriverGone> {
        let next = Instant::now() + pause;
        while !pause.is_zero()
            && !self.restorer.has_new_version()
            && let Ok(result) = timeout_at(next, self.queue.next_or_give_up(true)).await
        {
            result?;
            self.queue.give_up();
        }
        Ok(())
    }

    /// Saves the instance's state, while calls that come wait, each for its time.
    async fn save(&mut self) -> Result<(), DriverGone> {
        let (restorer, queue) = (&mut self.restorer, &mut self.queue);
        let mut saving = std::pin::pin!(restorer.save());
        loop {
            tokio::select! {
                biased;
                () = &mut saving => return Ok(()),
                result = queue.next_or_give_up(true) => result?,
            }
        }
    }

    /// One attempt, while calls that come wait, each for its time.
    async fn attempt(&mut self) -> Result<Result<(), StateLoss>, DriverGone> {
        let (restorer, queue) = (&mut self.restorer, &mut self.queue);
        // All instances change their program at the same place, so nobody else answers meanwhile.
        let waits_for_version = restorer.is_switch_due();
        let mut attempt = std::pin::pin!(restorer.catch_up());
        loop {
            tokio::select! {
                biased;
                caught_up = &mut attempt => return Ok(caught_up),
                result = queue.next_or_give_up(!waits_for_version) => result?,
            }
            // The attempt before this one differed, so this one is not worth waiting for.
            if self.metrics.has_findings() {
                queue.give_up();
            }
        }
    }
}

#[cfg(test)]
mod tests;
