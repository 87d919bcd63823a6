//! Tracks which version of the program the instance runs, and where it switches to another.
//!
//! The log decides that ([`quorate_replica::deploy`]): a version takes over after the last entry of
//! the slot that approved it. There the program stops, its files are kept, and the new version
//! starts with them. So all replicas execute each request with the same version, and a restored
//! instance starts with the newest version.
//!
//! A program that keeps its state only in files also has checkpoints. After a configured number of
//! entries, at the end of that slot, it switches to its own version.

use super::{
    FIRST_INDEX,
    history::CallHistory,
    program::{
        FilesError, Program, ProgramError, ProgramPlan,
        versions::{ProgramVersions, StartPoint},
    },
    state_loss::StateLoss,
};
use quorate_ledger::Disk;
use quorate_proof::{ChainRules, Entry};
use quorate_replica::{deploy, was_called};
use quorate_types::{Digest, Index, LogItem, UnixMillis};
use tokio::task::spawn_blocking;

/// Scans the log for the positions at which the program switches.
#[derive(Debug)]
pub(super) struct VersionSchedule {
    /// The program as it is configured.
    plan: ProgramPlan,
    versions: ProgramVersions,
    /// The point from which the instance was started.
    start: Option<StartPoint>,
    /// Every entry before this one has been scanned.
    scanned: Index,
    /// The version that the slot being scanned has approved.
    decided: Option<Digest>,
    /// The version that takes over at `scanned`, and the agreed time there.
    due: Option<(Digest, UnixMillis)>,
}

impl VersionSchedule {
    pub(super) fn new(plan: ProgramPlan) -> Self {
        let versions = ProgramVersions::beside(&plan.home);
        versions.remove_unfinished();
        Self { plan, versions, start: None, scanned: FIRST_INDEX, decided: None, due: None }
    }

    /// Returns the version that the instance runs.
    pub(super) fn version(&self) -> Option<Digest> {
        self.start.as_ref().map(|start| start.version)
    }

    /// Returns the first entry that has not been scanned.
    pub(super) fn scanned(&self) -> Index {
        self.scanned
    }

    /// Returns whether a new version or a checkpoint is due at the scanned position.
    pub(super) fn is_switch_due(&self) -> bool {
        self.due.is_some()
    }

    /// Returns whether a packed state replaces this entry, such as one fetched from other replicas.
    pub(super) fn has_state_after(&self, entry: Index) -> bool {
        self.versions.states().last().is_some_and(|state| state.next > entry)
    }

    /// Returns whether a checkpoint is due at the end of the slot that reaches this position.
    fn is_checkpoint(&self, at: Index) -> bool {
        let since = self.start.as_ref().map_or(FIRST_INDEX, |start| start.next);
        let period = |at: Index| self.plan.checkpoint_entries.map(|every| at.0 / every.max(1));
        period(at) > period(since)
    }

    /// Skips an entry that the instance executes before it is logged. Such an entry approves no
    /// version. It is not skipped if a checkpoint is due, as only the log shows the slot's end.
    pub(super) fn skip(&mut self, index: Index) {
        let is_due = self.is_checkpoint(index.next());
        if index == self.scanned && self.decided.is_none() && !is_due {
            self.scanned = index.next();
        }
    }

    /// Scans the next entry of the log.
    pub(super) fn scan_entry(&mut self, chain: ChainRules, item: &LogItem) {
        debug_assert!(self.due.is_none(), "no entry is scanned while a switch is due");
        let decided = item.exchange.as_ref().and_then(|it| deploy::decided(chain, it));
        self.decided = decided.or(self.decided);
        self.scanned = self.scanned.next();
        if item.opening.is_some() {
            let time = || Entry::parse(&item.entry).map(|entry| entry.time).unwrap_or_default();
            let same = || self.version().filter(|_| self.is_checkpoint(self.scanned));
            self.due = self.decided.or_else(same).map(|version| (version, time()));
            self.decided = None;
        }
    }

    /// Scans the entries that no instance executes, up to the next request or switch.
    pub(super) fn scan_ahead<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
    ) -> Result<(), StateLoss> {
        let chain = history.rules.version;
        while !self.is_switch_due() && self.scanned < history.end() {
            let item = history.item(self.scanned)?;
            if item.exchange.as_ref().is_some_and(|it| was_called(chain, it)) {
                break;
            }
            self.scan_entry(chain, &item);
        }
        Ok(())
    }

    /// Returns the program of the newest version that the log reaches. A version that was replaced
    /// before it executed anything is skipped, so a broken one cannot block the next.
    pub(super) async fn start<D: Disk>(
        &mut self,
        history: &CallHistory<D>,
    ) -> Result<Program, StateLoss> {
        (self.decided, self.due) = (None, None);
        let (versions, plan) = (self.versions.clone(), self.plan.clone());
        let start = run_blocking(move || versions.start_point(&plan)).await?;
        self.scanned = start.next;
        if start.next > history.end() && start.next > FIRST_INDEX {
            // Entries lost in a crash will return, from other replicas or from the vote log.
            let reason = format!("it ends before the kept state at entry {}", start.next);
            return Err(StateLoss::Log(reason));
        }
        self.start = Some(start);
        self.scan_ahead(history)?;
        while self.is_switch_due() {
            self.switch(false).await?;
            self.scan_ahead(history)?;
        }
        let start = self.start.as_ref().ok_or(StateLoss::NotStarted)?;
        let plan = self.versions.plan(start, &self.plan);
        plan.map(Program::new).ok_or(StateLoss::MissingVersion(start.version))
    }

    /// Keeps the files of the stopped program for the next version. `has_executed` says whether the
    /// program has executed a request.
    pub(super) async fn switch(&mut self, has_executed: bool) -> Result<(), StateLoss> {
        let (Some(start), Some((version, time))) = (self.start.clone(), self.due.take()) else {
            return Ok(());
        };
        let (versions, home, at) = (self.versions.clone(), self.plan.home.clone(), self.scanned);
        run_blocking(move || versions.switch(&home, &start, has_executed, at, time, version))
            .await?;
        let (versions, plan) = (self.versions.clone(), self.plan.clone());
        self.start = Some(run_blocking(move || versions.start_point(&plan)).await?);
        Ok(())
    }
}

/// Runs file operations on another thread, so that the host's thread can handle waiting calls.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FilesError> + Send + 'static,
) -> Result<T, StateLoss> {
    match spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| StateLoss::Program(ProgramError::Files(error))),
        Err(error) => Err(StateLoss::Reset(error.to_string())),
    }
}
