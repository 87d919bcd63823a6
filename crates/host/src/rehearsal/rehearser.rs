//! Runs one rehearsal at a time, on a thread of its own, and ends it before it harms the replica.

use super::{
    probes::ENTRIES_MAX,
    routes::DiscardedRoutes,
    scratch::{NO_ROOM, Scratch},
    script::{Change, rehearse},
    verdict::{Fault, Verdict},
};
use crate::{
    CallHistory, CallRules, CheckpointKind, InstanceMetrics,
    program::{
        ProgramPlan,
        states::{ScratchFiles, StartPoint},
        versions::ProgramVersions,
    },
};
use quorate_ledger::Disk;
use quorate_proof::Entry;
use quorate_replica::instance::CallLog as _;
use quorate_system::locked;
use quorate_types::{Digest, Index, UnixMillis};
use std::{fs, sync::Arc, thread, time::Duration};
use tokio::{
    runtime::Builder,
    sync::{Mutex, Notify, oneshot, watch},
    time::{sleep, timeout},
};
use tracing::{subscriber, warn};

/// An operator's command waits for fifteen minutes.
const TIME_MAX: Duration = Duration::from_secs(600);
const TOO_LONG: &str = "a rehearsal would take more than ten minutes";

/// How long the instance may take to reach the log's end. After that, the rest is left out.
const LAG_MAX: Duration = Duration::from_secs(5);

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

    /// Rehearses the switch to a stored version. With `is_copy`, that is the running program.
    pub async fn deployment(
        &self,
        version: Digest,
        is_copy: bool,
        discarded: DiscardedRoutes,
    ) -> Verdict {
        self.deployment_waits.notify_waiters();
        let change = Change { is_new_version: !is_copy, discarded, ..Change::default() };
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
        // Any verdict but a failure would cause a vote.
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
            let _ = sender.send(verdict.unwrap_or_else(Verdict::Untested));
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

    /// Fails with the reason why nothing was tested.
    async fn run(
        &self,
        version: Option<Digest>,
        mut change: Change,
        cancelled: impl Future<Output = ()>,
    ) -> Result<Verdict, String> {
        if self.instance.is_broken() {
            change.obstacle = Some("the replica's own instance does not serve".to_owned());
        } else if self.instance.replay_time() > TIME_MAX {
            change.obstacle = Some(TOO_LONG.to_owned());
        }
        let (last, end) = self.last_start(change.obstacle.is_none()).await?;
        let new = version.unwrap_or(last.version);
        let versions = ProgramVersions::beside(&self.plan.home);
        let rules =
            [last.version, new].map(|version| versions.rules_of(&version).unwrap_or_default());
        if let Some(reason) = rules.iter().find_map(|rules| rules.why_not_sealed()) {
            return Err(reason);
        }
        change.has_new_variables = rules[0].env_file != rules[1].env_file;
        let first = last.next.0.min(end.0.saturating_sub(ENTRIES_MAX));
        let entries = first.max(self.history.reader.pruned_below())..end.0;
        let mut scratch = self.scratch(last, end, new, &change)?;
        let kills = count_kills_for_memory();
        let rehearsal = rehearse(&mut scratch, (&self.history, entries), &change);
        let verdict = tokio::select! {
            verdict = timeout(TIME_MAX, rehearsal) => verdict.map_err(|_elapsed| TOO_LONG),
            () = self.wait_for_lack_of_room() => Err(NO_ROOM),
            () = cancelled => Err("it was cancelled"),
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

    /// Returns where the replica's instance has started, and up to which entry it has no switch.
    async fn last_start(&self, is_replayed: bool) -> Result<(StartPoint, Index), String> {
        let mut published = self.instance.first.state.subscribe();
        let end = self.history.end();
        if is_replayed {
            let _ = timeout(LAG_MAX, published.wait_for(|(_start, reach)| *reach >= end.0)).await;
        }
        let (start, reach) = published.borrow().clone();
        match start {
            Some(start) if Some(start.point.version) == self.instance.version() => {
                let end = if is_replayed { Index(reach).min(self.history.end()) } else { end };
                Ok((start.point.clone(), end.max(start.point.next)))
            }
            _ => Err("this replica has not started the running version".to_owned()),
        }
    }

    fn scratch(
        &self,
        last: StartPoint,
        end: Index,
        new: Digest,
        change: &Change,
    ) -> Result<Scratch<'_, D>, String> {
        let time = self.time_before(end).ok_or("the log cannot be read")?;
        Ok(Scratch {
            history: &self.history,
            rules: &self.rules,
            disk: &self.instance.disk,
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
