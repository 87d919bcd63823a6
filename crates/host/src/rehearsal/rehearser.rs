//! Runs one rehearsal at a time, on a thread of its own, and remembers what passes have covered.

use super::{
    kinds::Covered,
    parts::RehearsalParts,
    routes::DiscardedRoutes,
    script::Change,
    verdict::{Fault, Verdict},
};
use crate::CheckpointKind;
use quorate_gateway::RunningRehearsal;
use quorate_ledger::Disk;
use quorate_replica::instance::CallLog as _;
use quorate_system::locked;
use quorate_types::{Digest, Index};
use std::{
    sync::{Arc, Weak},
    time::Instant,
};
use tokio::{
    runtime::Builder,
    sync::{Mutex, Notify, oneshot, watch},
    task::spawn_blocking,
};
use tracing::{info, subscriber};

/// How often a checkpoint is rehearsed again, because a new kind has come up meanwhile.
const REPETITIONS_MAX: usize = 2;

/// Rehearses a replica's switches. Dropping a call's future ends its rehearsal.
pub struct Rehearser<D> {
    parts: Arc<RehearsalParts<D>>,
    /// Held until a rehearsal's files are gone.
    turn: Arc<Mutex<()>>,
    /// What is rehearsed, and since when. The rehearsal's thread owns it.
    running: std::sync::Mutex<Weak<(&'static str, Instant)>>,
    deployment_waits: Notify,
    is_stopping: watch::Sender<bool>,
    /// What the checkpoints of one version have covered; `None` before its first pass.
    covered: std::sync::Mutex<Option<(Digest, Arc<Covered>)>>,
}

impl<D: Disk> Rehearser<D> {
    /// Removes what a rehearsal has left at a kill, so that no erasure or backup meets it.
    #[must_use]
    pub fn new(parts: RehearsalParts<D>) -> Self {
        parts.remove_files();
        Self {
            parts: parts.into(),
            turn: Arc::default(),
            running: std::sync::Mutex::default(),
            deployment_waits: Notify::new(),
            is_stopping: watch::Sender::new(false),
            covered: std::sync::Mutex::default(),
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
            verdict = self.cover(checkpoint_change(kind, discarded, earlier)) => Some(verdict),
        }
    }

    /// Returns what is new since the last switch, so that a checkpoint must be rehearsed.
    pub async fn find_new_kind(&self, discarded: &DiscardedRoutes) -> Option<String> {
        self.find_new_kind_from(discarded, None).await
    }

    async fn find_new_kind_from(
        &self,
        discarded: &DiscardedRoutes,
        from: Option<Index>,
    ) -> Option<String> {
        let Some(covered) = self.covered() else {
            return Some("all, because no rehearsal of this version has passed".to_owned());
        };
        let parts = Arc::clone(&self.parts);
        let discarded = discarded.clone();
        let found = spawn_blocking(move || parts.find_new_kind(&discarded, &covered, from)).await;
        found.unwrap_or_else(|error| Err(error.to_string())).unwrap_or_else(Some)
    }

    fn covered(&self) -> Option<Arc<Covered>> {
        let (version, covered) = locked(&self.covered).clone()?;
        (Some(version) == self.parts.instance.version()).then_some(covered)
    }

    /// Rehearses a checkpoint, and notes the kinds that it covers.
    async fn cover(&self, change: Change) -> Verdict {
        let mut repetitions = 0..REPETITIONS_MAX;
        loop {
            let start = self.parts.instance.last_start();
            let end = self.parts.history.end();
            let mut covered = self.covered().unwrap_or_default();
            let verdict =
                self.run(None, Change { covered: Arc::clone(&covered), ..change.clone() }).await;
            match (&verdict, start) {
                (Verdict::Passed(pass), Some((_since, version)))
                    if pass.covers_evidence && start == self.parts.instance.last_start() =>
                {
                    pass.kinds.iter().for_each(|kind| Arc::make_mut(&mut covered).insert(kind));
                    *locked(&self.covered) = Some((version, covered));
                }
                _ => return verdict,
            }
            if repetitions.next().is_none() || self.parts.history.end() == end {
                return verdict;
            }
            match self.find_new_kind_from(&change.discarded, Some(end)).await {
                Some(new) => info!(new, "a rehearsal begins again, for a later kind of request"),
                None => return verdict,
            }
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

    /// Returns the rehearsal that runs now.
    pub fn running(&self) -> Option<RunningRehearsal> {
        let (of, since) = *locked(&self.running).upgrade()?;
        Some(RunningRehearsal { of: of.to_owned(), seconds: since.elapsed().as_secs() })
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
            verdict = self.run_in_turn(version, change) => {
                locked(&self.covered).take_if(|_covered| matches!(verdict, Verdict::Failed(_)));
                return verdict;
            }
        }
        // A replica that stops has no doubt to report.
        std::future::pending().await
    }

    async fn run_in_turn(&self, version: Option<Digest>, change: Change) -> Verdict {
        let turn = Arc::clone(&self.turn).lock_owned().await;
        let parts = Arc::clone(&self.parts);
        let subject = match version {
            Some(_version) => "a deployment",
            None if change.asks_dump => "a dump",
            None => "a checkpoint",
        };
        let running = Arc::new((subject, Instant::now()));
        *locked(&self.running) = Arc::downgrade(&running);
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
            drop((running, turn));
            let _ = sender.send(verdict);
        };
        // If no thread starts, the sender is dropped.
        let _ = crate::program::Program::thread("rehearsal").spawn(work);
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
