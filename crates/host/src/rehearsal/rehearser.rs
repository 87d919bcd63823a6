//! Runs one rehearsal at a time, on a thread of its own, and ends it before it harms the replica.

use super::{
    probes::{ENTRIES_MAX, LoggedCalls as _},
    routes::DiscardedRoutes,
    scratch::{NO_ROOM, Scratch},
    script::{Change, rehearse},
    verdict::{Fault, Verdict},
};
use crate::{
    CallHistory, CallRules, CheckpointKind, InstanceMetrics,
    program::{
        Preamble, ProgramPlan,
        states::{ScratchFiles, StartPoint},
        versions::ProgramVersions,
    },
};
use quorate_ledger::Disk;
use quorate_proof::Entry;
use quorate_replica::instance::CallLog as _;
use quorate_system::locked;
use quorate_types::{Digest, Index, UnixMillis};
use std::{fs, pin::pin, sync::Arc, thread, time::Duration};
use tokio::{
    runtime::Builder,
    sync::{Mutex, Notify, oneshot, watch},
    time::{sleep, timeout},
};
use tracing::{subscriber, warn};

const BROKEN: &str = "the replica's own instance does not serve";
const CANCELLED: &str = "it was cancelled";
const NOT_SEALED: &str = "both versions must have `--agree trace,namespaces`";

/// How often the state of the replica's own instance is read.
const INSTANCE_PERIOD: Duration = Duration::from_millis(100);

const ROOM_PERIOD: Duration = Duration::from_millis(100);

/// What rehearsals need of their replica.
pub struct RehearsalParts<D> {
    /// The log.
    pub history: CallHistory<D>,
    /// The rules for calling an instance.
    pub rules: CallRules,
    /// The program as it is configured.
    pub plan: ProgramPlan,
    /// What the replica's own instance publishes.
    pub instance: Arc<InstanceMetrics>,
}

/// Rehearses a replica's switches. Dropping a call's future ends its rehearsal.
pub struct Rehearser<D> {
    parts: Arc<RehearsalParts<D>>,
    /// Held until a rehearsal's files are gone.
    turn: Arc<Mutex<()>>,
    deployment_waits: Notify,
    is_stopping: watch::Sender<bool>,
}

impl<D: Disk> Rehearser<D> {
    /// Removes what a rehearsal has left at a kill, so that no erasure or backup meets it.
    #[must_use]
    pub fn new(parts: RehearsalParts<D>) -> Self {
        parts.remove_files();
        Self {
            parts: parts.into(),
            turn: Arc::default(),
            deployment_waits: Notify::new(),
            is_stopping: watch::Sender::new(false),
        }
    }

    /// Rehearses the switch to a stored version, and looks for an `earlier` fault again. With
    /// `is_copy`, the version is the running program.
    pub async fn deployment(
        &self,
        version: Digest,
        is_copy: bool,
        discarded: DiscardedRoutes,
        earlier: Option<&Fault>,
    ) -> Verdict {
        self.deployment_waits.notify_waiters();
        let restart = checkpoint_change(CheckpointKind::Plain, discarded, earlier);
        let change = Change { is_new_version: !is_copy, ..restart };
        self.run(Some(version), change).await
    }

    /// Rehearses a checkpoint, and looks for an `earlier` fault again. Returns `None` if the
    /// rehearsal of a deployment has ended it.
    pub async fn checkpoint(
        &self,
        kind: CheckpointKind,
        discarded: DiscardedRoutes,
        earlier: Option<&Fault>,
    ) -> Option<Verdict> {
        tokio::select! {
            biased;
            () = self.deployment_waits.notified() => None,
            verdict = self.run(None, checkpoint_change(kind, discarded, earlier)) => Some(verdict),
        }
    }

    /// Rehearses a checkpoint for an operator, who is served like one that deploys.
    pub async fn checkpoint_now(
        &self,
        kind: CheckpointKind,
        discarded: DiscardedRoutes,
    ) -> Verdict {
        self.deployment_waits.notify_waiters();
        self.run(None, checkpoint_change(kind, discarded, None)).await
    }

    /// Ends all rehearsals for good, and waits until their files are gone.
    pub async fn stop(&self) {
        self.is_stopping.send_replace(true);
        drop(self.turn.lock().await);
    }

    async fn run(&self, version: Option<Digest>, change: Change) -> Verdict {
        let mut is_stopping = self.is_stopping.subscribe();
        tokio::select! {
            biased;
            _ = is_stopping.wait_for(|is_stopping| *is_stopping) => {}
            verdict = self.run_in_turn(version, change) => return verdict,
        }
        // A replica that stops has no doubt to report.
        std::future::pending().await
    }

    async fn run_in_turn(&self, version: Option<Digest>, change: Change) -> Verdict {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let parts = Arc::clone(&self.parts);
        let (mut sender, receiver) = oneshot::channel();
        let work = move || {
            let Ok(runtime) = Builder::new_current_thread().enable_all().build() else { return };
            // The log must not mistake this instance for the replica's own.
            let verdict = subscriber::with_default(subscriber::NoSubscriber::new(), || {
                runtime.block_on(parts.run(version, change, sender.closed()))
            });
            // This waits for a copy of files that is still in progress.
            drop(runtime);
            parts.remove_files();
            drop(turn);
            let _ = sender.send(verdict);
        };
        // If no thread starts, the sender is dropped.
        let _ = thread::Builder::new().name("rehearsal".into()).spawn(work);
        receiver.await.unwrap_or_else(|_| Verdict::Untested("its thread has failed".to_owned()))
    }
}

fn checkpoint_change(
    kind: CheckpointKind,
    discarded: DiscardedRoutes,
    earlier: Option<&Fault>,
) -> Change {
    let earlier = earlier.map(|fault| fault.evidence.clone()).unwrap_or_default();
    Change { asks_dump: kind == CheckpointKind::Dump, discarded, earlier, ..Change::default() }
}

impl<D: Disk> RehearsalParts<D> {
    fn remove_files(&self) {
        if let Err(error) = ScratchFiles::remove(&self.plan) {
            warn!(%error, code = "program-files", "a rehearsal's files may remain");
        }
    }

    async fn run(
        &self,
        version: Option<Digest>,
        mut change: Change,
        cancelled: impl Future<Output = ()>,
    ) -> Verdict {
        let mut cancelled = pin!(cancelled);
        let reached = tokio::select! {
            reached = self.wait_for_instance() => reached,
            () = &mut cancelled => return Verdict::Untested(CANCELLED.to_owned()),
        };
        let is_broken = reached.is_none();
        change.obstacle = is_broken.then(|| BROKEN.to_owned());
        let verdict = match reached.or_else(|| Some((self.last_start()?, self.history.end()))) {
            Some(entries) => self.run_between(entries, version, change, cancelled).await,
            None => Err(BROKEN.to_owned()),
        };
        match verdict.unwrap_or_else(Verdict::Untested) {
            // A deployment may be the only way to repair the instance.
            Verdict::Untested(reason) if is_broken && version.is_some() => Verdict::Exempt(reason),
            verdict => verdict,
        }
    }

    /// Fails with the reason why nothing was tested.
    async fn run_between(
        &self,
        (last, end): (StartPoint, Index),
        version: Option<Digest>,
        mut change: Change,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Verdict, String> {
        let end = end.max(last.next);
        let new = version.unwrap_or(last.version);
        let versions = ProgramVersions::beside(&self.plan.home);
        let rules_of = |version| versions.rules_of(&version).ok_or("a version is missing");
        let rules = [rules_of(last.version)?, rules_of(new)?];
        if !rules.iter().all(Preamble::can_be_sealed) {
            return Ok(Verdict::Exempt(NOT_SEALED.to_owned()));
        }
        if let Some(reason) = rules.iter().find_map(Preamble::why_not_sealed) {
            return Err(reason);
        }
        change.has_new_variables = rules[0].env_file != rules[1].env_file;
        let first = last.next.0.min(end.0.saturating_sub(ENTRIES_MAX));
        let entries = first.max(self.history.reader.pruned_below())..end.0;
        let mut scratch = self.scratch(last, end, new, &change)?;
        let kills = count_kills_for_memory();
        let verdict = tokio::select! {
            verdict = rehearse(&mut scratch, (&self.history, entries), &change) => Ok(verdict),
            () = self.wait_for_lack_of_room() => Err(NO_ROOM),
            () = cancelled => Err(CANCELLED),
        };
        scratch.stop().await;
        match verdict? {
            Verdict::Failed(_) if !self.instance.disk.has_room_for(0) => Err(NO_ROOM.to_owned()),
            Verdict::Failed(_) if count_kills_for_memory() != kills => {
                Err("the machine has run out of memory".to_owned())
            }
            verdict => Ok(verdict),
        }
    }

    /// Waits until the replica's instance has executed the calls that the log has now. Returns
    /// where it has started, and up to which entry it has no switch; `None` if it is broken.
    async fn wait_for_instance(&self) -> Option<(StartPoint, Index)> {
        let mut published = self.instance.first.state.subscribe();
        let mut entries = self.history.reader.pruned_below()..self.history.end().0;
        let last_call = entries.rfind(|entry| self.history.call(Index(*entry)).is_some());
        while !self.instance.is_broken() {
            let (start, reach) = published.borrow_and_update().clone();
            if let Some(start) = start
                && Some(start.point.version) == self.instance.version()
                && Some(reach) > last_call
            {
                return Some((start.point.clone(), Index(reach).min(self.history.end())));
            }
            let _ = timeout(INSTANCE_PERIOD, published.changed()).await;
        }
        None
    }

    /// Returns where the replica's instance has started, if that was with the running version.
    fn last_start(&self) -> Option<StartPoint> {
        let point = self.instance.first.state.borrow().0.as_ref()?.point.clone();
        (Some(point.version) == self.instance.version()).then_some(point)
    }

    fn scratch<'a>(
        &'a self,
        last: StartPoint,
        end: Index,
        new: Digest,
        change: &'a Change,
    ) -> Result<Scratch<'a, D>, String> {
        let time = self.time_before(end).ok_or("the log cannot be read")?;
        Ok(Scratch {
            history: &self.history,
            rules: &self.rules,
            disk: &self.instance.disk,
            discarded: &change.discarded,
            entries: last.next.0..end.0,
            time,
            old: last.version,
            new,
            is_new_version: change.is_new_version,
            asks_dump: change.asks_dump,
            files: ScratchFiles::new(&self.plan, last, (end, time))
                .map_err(|error| error.to_string())?,
            lessons: locked(&self.instance.first.lessons).clone(),
            running: None,
        })
    }

    fn time_before(&self, end: Index) -> Option<UnixMillis> {
        let item = self.history.reader.item(Index(end.0.checked_sub(1)?)).ok()??;
        Entry::parse(&item.entry).ok().map(|entry| entry.time)
    }

    /// All members rehearse at about the same time, so equal disks would all stop their instances.
    async fn wait_for_lack_of_room(&self) {
        while self.instance.disk.has_room_for(0) {
            sleep(ROOM_PERIOD).await;
        }
    }
}

/// Returns how many processes the kernel has killed for lack of memory.
fn count_kills_for_memory() -> Option<u64> {
    let counters = fs::read_to_string("/proc/vmstat").ok()?;
    counters.lines().find_map(|line| line.strip_prefix("oom_kill "))?.parse().ok()
}
