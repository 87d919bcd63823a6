//! Decides whether a replay that differs from the log is accepted, retried or stopped.
//!
//! [`Acceptances`] and [`Retries`] decide. This file feeds them from the log, waits, and publishes
//! the result. It reads acceptances only after a difference, and only from that entry on.

use super::history::CallHistory;
use crate::{
    LaterEpochs,
    program::ProgramPlan,
    status::{
        findings::{DETAILS_FILE, LaterDifferences, ReplayFindings},
        metrics::InstanceMetrics,
        pacing::Pacing,
        state_loss::StateLoss,
    },
};
use quorate_ledger::Disk;
use quorate_proof::Policy;
use quorate_replica::{
    acceptance::Acceptances,
    difference::{Difference, Parts},
    instance::CallLog as _,
    retries::Retries,
    was_called,
};
use quorate_store::states::KeptStates;
use quorate_system::locked;
use quorate_types::{Call, Exchange, Index, Request};
use std::{
    fs, io::Write as _, ops::Range, os::unix::fs::OpenOptionsExt as _, path::PathBuf, sync::Arc,
    time::Duration,
};
use tokio::{
    task::yield_now,
    time::{Instant, sleep, sleep_until},
};
use tracing::{info, warn};

/// How often an attempt that waits looks for acceptances.
const POLL_PERIOD: Duration = Duration::from_millis(100);

/// How often a stopped instance is checked for a restart.
const TICK_PERIOD: Duration = Duration::from_secs(2);

/// After this many failed attempts, the next one replays to the end to list all differences.
const LIST_ALL_AFTER: u32 = 2;

/// How many entries are read before the task yields to waiting calls.
const ENTRIES_PER_TURN: u64 = 256;

/// The settings for a replay that differs from the log.
pub struct ReviewPlan {
    /// The chain's first policy, which holds the operators' keys and the quorum.
    pub policy: Policy,
    /// The operators since then.
    pub epochs: LaterEpochs,
    /// The number of operators who must accept a difference.
    pub quorum: usize,
    /// The longest wait between an instance's start and its replay.
    pub wait_max: Duration,
    /// The replica's data folder.
    pub data_dir: PathBuf,
}

/// The state of the attempts to replay the log.
pub(crate) struct ReplayReview {
    acceptances: Acceptances,
    epochs: LaterEpochs,
    /// The entries that were searched for acceptances.
    searched: Range<Index>,
    /// The log's end when the replica started, and whether instances have answered since.
    started: Index,
    others_answer: bool,
    retries: Retries,
    pacing: Pacing,
    /// Whether the current attempt still has to wait for the instance to get ready.
    must_wait: bool,
    /// The difference that is not accepted, and the request of its entry.
    unaccepted: Option<(ReplayFindings, Arc<Request>)>,
    next_tick: Instant,
    /// The path of the last difference that operators named.
    named_path: Option<String>,
    quorum: usize,
    /// The store of the program's states, if the replica runs one.
    checkpoints: Option<KeptStates>,
    configured_interval: Option<u64>,
    details_path: PathBuf,
    metrics: Arc<InstanceMetrics>,
}

impl ReplayReview {
    pub(crate) fn new(
        plan: ReviewPlan,
        program: Option<&ProgramPlan>,
        started: Index,
        metrics: Arc<InstanceMetrics>,
    ) -> Self {
        let details_path = plan.data_dir.join(DETAILS_FILE);
        // The file may be left from before the restart.
        let _ = fs::remove_file(&details_path);
        Self {
            acceptances: Acceptances::new(plan.policy),
            epochs: plan.epochs,
            searched: Index(u64::MAX)..Index(u64::MAX),
            started,
            others_answer: false,
            retries: Retries::new(plan.wait_max),
            pacing: Pacing::default(),
            must_wait: false,
            unaccepted: None,
            named_path: None,
            next_tick: Instant::now(),
            quorum: plan.quorum,
            checkpoints: program.map(|plan| plan.store().states()),
            configured_interval: program.and_then(|plan| plan.checkpoint_entries),
            details_path,
            metrics,
        }
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.retries.is_over()
    }

    /// Returns whether a state that was fetched from peers replaces the differing entry.
    pub(crate) fn is_superseded(&self) -> bool {
        let differing = self.checkpoints.as_ref().zip(self.unaccepted.as_ref());
        differing.is_some_and(|(states, (it, _))| states.has_reached(it.first.entry.next()))
    }

    /// Returns whether the current attempt continues after a difference, to list the later ones.
    pub(crate) fn lists_all(&self) -> bool {
        self.retries.failed() == LIST_ALL_AFTER || self.retries.is_last()
    }

    /// How long the current attempt waits between the start and the replay.
    pub(crate) fn wait(&self) -> Duration {
        self.retries.wait()
    }

    /// The longest pause that the current attempt makes after every write.
    pub(crate) fn pause_limit(&self) -> Duration {
        self.pacing.limit(if self.retries.is_last() { Duration::MAX } else { self.retries.wait() })
    }

    pub(crate) fn note_answer(&mut self, call: &Call) {
        self.pacing.note_answer(call, Instant::now());
    }

    /// Gives the instance more time in the next attempt.
    pub(crate) fn wait_longer(&mut self) {
        self.retries.wait_longer();
    }

    /// Returns whether this attempt had the longest wait, and makes sure that the next one has it.
    pub(crate) fn require_longest_wait(&mut self) -> bool {
        let was_last = self.retries.is_last();
        self.retries.skip_to_last();
        was_last
    }

    /// Begins an attempt, just before the instance is started or reset.
    pub(crate) async fn begin_attempt<D: Disk>(&mut self, history: &CallHistory<D>) {
        self.refresh(history).await;
        if self.is_superseded() {
            self.try_again();
        }
        self.must_wait = true;
    }

    /// Gives the instance time to get ready, once per attempt. A leading 503 in the log was
    /// answered by a program that was not ready either, so it is replayed at once.
    ///
    /// # Errors
    /// [`StateLoss::Superseded`] if the attempt should begin again, from a fetched state.
    pub(crate) async fn wait_before<D: Disk>(
        &mut self,
        call: &Call,
        logged: &Exchange,
        history: &CallHistory<D>,
    ) -> Result<(), StateLoss> {
        if let Some(pause) = self.pacing.pause_before(call, self.pause_limit(), Instant::now()) {
            self.metrics.add_replay_time(pause);
            sleep(pause).await;
        }
        if logged.response.status == 503 || !std::mem::take(&mut self.must_wait) {
            return Ok(());
        }
        let began = Instant::now();
        // An acceptance resets the attempts, which ends the wait.
        while began.elapsed() < self.retries.wait() {
            sleep(POLL_PERIOD.min(self.retries.wait())).await;
            self.refresh(history).await;
            if self.is_superseded() {
                return Err(StateLoss::Superseded);
            }
        }
        Ok(())
    }

    /// Returns whether a quorum has accepted that these parts of an entry's answer differ.
    pub(crate) async fn is_accepted<D: Disk>(
        &mut self,
        entry: Index,
        logged: &Exchange,
        parts: Parts,
        history: &CallHistory<D>,
    ) -> bool {
        if entry < self.searched.start {
            self.searched = entry..entry;
        }
        self.search(history).await;
        self.acceptances.is_accepted(entry, &logged.request, parts)
    }

    /// Returns the entry of the newest acceptance that was read.
    pub(crate) fn newest_acceptance(&self) -> Index {
        self.acceptances.all().map(|(_, entry, _)| entry).max().unwrap_or_default()
    }

    /// Returns whether operators named the path of an accepted difference, by a prefix or by an
    /// entry. A scope for all paths also covers pages that they never saw differ.
    pub(crate) fn is_named(&mut self, entry: Index, logged: &Exchange) -> bool {
        let path = &logged.request.path;
        if self.acceptances.is_named(entry, &logged.request) {
            self.named_path = Some(path.clone());
        }
        self.named_path.as_ref() == Some(path)
    }

    /// Records the first difference of an attempt. The previous list of later differences stays,
    /// unless this attempt builds a new one.
    pub(crate) fn record_first(&mut self, first: Difference, logged: &Exchange, lists_all: bool) {
        self.pacing.note_difference(first.entry);
        let same =
            self.unaccepted.take().filter(|(it, _)| it.first.entry == first.entry && !lists_all);
        let later = same.map_or_else(LaterDifferences::default, |(findings, _)| findings.later);
        self.unaccepted =
            Some((ReplayFindings::new(first, later, self.quorum), Arc::clone(&logged.request)));
    }

    /// Records a further difference of the same attempt.
    pub(crate) fn record_later(&mut self, difference: Difference) {
        self.pacing.note_difference(difference.entry);
        if let Some((findings, _)) = &mut self.unaccepted {
            findings.later.add(difference);
        }
    }

    /// Ends a failed attempt, and writes its differences to the details file.
    pub(crate) async fn attempt_failed<D: Disk>(
        &mut self,
        served_folder: Option<String>,
        history: &CallHistory<D>,
    ) {
        self.retries.fail();
        if let Some((findings, _)) = &mut self.unaccepted {
            findings.served_folder = served_folder;
        }
        let details = self.unaccepted.as_ref().map(|(findings, _)| findings.details());
        // The file quotes requests and answers, so only the operator may read it.
        let mut options = fs::OpenOptions::new();
        let file =
            options.write(true).create(true).truncate(true).mode(0o600).open(&self.details_path);
        let written = file.and_then(|mut it| it.write_all(details.unwrap_or_default().as_bytes()));
        if let Err(error) = written {
            warn!(%error, path = %self.details_path.display(), "the differences were not written");
        }
        self.refresh(history).await;
    }

    /// Reads new acceptances of the unaccepted difference, and publishes the result.
    pub(crate) async fn refresh<D: Disk>(&mut self, history: &CallHistory<D>) {
        if self.unaccepted.is_none() {
            return;
        }
        self.search(history).await;
        let Some((findings, request)) = &mut self.unaccepted else { return };
        let Difference { entry, parts, .. } = findings.first;
        if self.acceptances.is_accepted(entry, request, parts) {
            info!(%entry, %parts, "a quorum of operators accepted the difference");
            return self.try_again();
        }
        findings.accepted_by = self.acceptances.accepted_by(entry, request, parts);
        findings.attempts = self.retries.failed();
        findings.is_stopped = self.retries.is_over();
        findings.checked_before = self.searched.end;
        findings.others_answer = self.others_answer;
        let interval = self
            .checkpoints
            .as_ref()
            .and_then(|store| store.stated_interval(self.configured_interval));
        findings.has_program = self.checkpoints.is_some();
        findings.has_checkpoints = interval > Some(0);
        self.metrics.publish_findings(Some(findings.clone()));
    }

    /// Restarts the attempts, because the cause of the difference may be gone.
    pub(crate) fn try_again(&mut self) {
        self.retries.reset();
        self.matched();
    }

    /// Clears the findings: the replay matched up to a checkpoint, a deployment or the log's end.
    pub(crate) fn matched(&mut self) {
        self.must_wait = false;
        if self.unaccepted.take().is_some() {
            self.metrics.publish_findings(None);
            // A leftover file is replaced by the next difference, or removed at the next start.
            let _ = fs::remove_file(&self.details_path);
        }
    }

    /// Resets the attempts, because the instance is in step.
    pub(crate) fn caught_up(&mut self) {
        let limit = &mut locked(&self.metrics.first.lessons).pause_limit;
        *limit = self.pause_limit().max(*limit);
        self.retries.reset();
    }

    /// Completes once per period, even if it is cancelled and called again.
    pub(crate) async fn tick(&mut self) {
        sleep_until(self.next_tick).await;
        self.next_tick = Instant::now() + TICK_PERIOD;
    }

    /// Searches the log for acceptances, up to its current end.
    async fn search<D: Disk>(&mut self, history: &CallHistory<D>) {
        let end = history.end();
        for epoch in self.epochs.get().iter() {
            self.acceptances.add_epoch(epoch.first, &epoch.policy);
            self.quorum = epoch.quorum;
        }
        // State transfer may have cut the log.
        self.searched.end = self.searched.end.min(end).max(Index(history.reader.pruned_below()));
        while self.searched.end < end {
            let entry = self.searched.end;
            match history.reader.exchange(entry) {
                Ok(Some(Some(exchange))) => {
                    self.acceptances.read(entry, &exchange);
                    self.others_answer |=
                        entry >= self.started && was_called(history.rules.version, &exchange);
                }
                Ok(_) => {}
                // The next search tries again. Until then nothing later counts as accepted.
                Err(_) => return,
            }
            self.searched.end = entry.next();
            if entry.0.is_multiple_of(ENTRIES_PER_TURN) {
                yield_now().await;
            }
        }
    }
}
