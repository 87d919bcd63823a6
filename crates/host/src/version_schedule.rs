//! Which version of the program the instance runs, and where another one follows.
//!
//! The log says it ([`quorate_replica::deploy`]): a version goes on after the last entry of the
//! slot that decided on it. There the instance's program ends, what it holds is kept, and the new
//! version begins with that. So no request is ever executed by another version than the one that
//! the others had, and a restored instance begins at the newest version.
//!
//! A program that keeps its state in files alone has checkpoints beside: every so many entries it
//! is followed by itself, at the end of the slot in which they are reached.

use super::{
    history::Past,
    program::{
        FilesError, Program, ProgramError, ProgramPlan, versions::StartPoint, versions::Versions,
    },
    state_loss::StateLoss,
};
use quorate_ledger::Disk;
use quorate_proof::{ChainRules, Entry};
use quorate_replica::{deploy, was_called};
use quorate_types::{Digest, Index, LogItem, UnixMillis};
use tokio::task::spawn_blocking;

/// See the module.
#[derive(Debug)]
pub(super) struct VersionSchedule {
    /// The program as the configuration has it.
    plan: ProgramPlan,
    versions: Versions,
    /// What the instance was started from.
    start_point: Option<StartPoint>,
    /// Every entry before this one was looked at.
    scanned: Index,
    /// The version that the slot at this place decided on.
    decided: Option<Digest>,
    /// The version that follows at this place, and the agreed time.
    due: Option<(Digest, UnixMillis)>,
}

impl VersionSchedule {
    pub(super) fn new(plan: ProgramPlan) -> Self {
        let versions = Versions::beside(&plan.home);
        versions.remove_unfinished();
        Self { plan, versions, start_point: None, scanned: Index(1), decided: None, due: None }
    }

    /// The version that the instance runs.
    pub(super) fn version(&self) -> Option<Digest> {
        self.start_point.as_ref().map(|start_point| start_point.version)
    }

    /// Every entry before this one was looked at.
    pub(super) fn scanned(&self) -> Index {
        self.scanned
    }

    /// Whether another version follows at this place.
    pub(super) fn is_switch_due(&self) -> bool {
        self.due.is_some()
    }

    /// Whether a state is here that replaces this entry, such as one fetched from other replicas.
    pub(super) fn has_state_after(&self, entry: Index) -> bool {
        self.versions.states().last().is_some_and(|state| state.next > entry)
    }

    /// Whether a checkpoint follows at the end of the slot that reaches this place.
    fn is_checkpoint(&self, at: Index) -> bool {
        let since = self.start_point.as_ref().map_or(Index(1), |start_point| start_point.next);
        let period = |at: Index| self.plan.checkpoint_entries.map(|every| at.0 / every.max(1));
        period(at) > period(since)
    }

    /// The instance executes this entry, which is not in the log yet: it decides on nothing. Where
    /// a checkpoint is due, the log is to tell where its slot ends.
    pub(super) fn skip(&mut self, index: Index) {
        let is_due = self.is_checkpoint(index.next());
        if index == self.scanned && self.decided.is_none() && !is_due {
            self.scanned = index.next();
        }
    }

    /// Looks at the next entry of the log.
    pub(super) fn scan_entry(&mut self, chain: ChainRules, item: &LogItem) {
        debug_assert!(self.due.is_none(), "nothing is looked at before the version is there");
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

    /// Looks at what no instance executes, up to where another version follows.
    pub(super) fn scan_ahead<D: Disk>(&mut self, history: &Past<D>) -> Result<(), StateLoss> {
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

    /// Starts the program of the newest version that the log reaches; tells before which entry it
    /// is. One that another followed before it was asked anything is passed over, so that a version
    /// that does not start keeps nobody from the next.
    pub(super) async fn start<D: Disk>(&mut self, history: &Past<D>) -> Result<Program, StateLoss> {
        (self.decided, self.due) = (None, None);
        let (versions, plan) = (self.versions.clone(), self.plan.clone());
        let start_point = run_blocking(move || versions.start_point(&plan)).await?;
        self.scanned = start_point.next;
        if start_point.next > history.end() && start_point.next > Index(1) {
            // What a crash took from the log is on its way: from the others, or from the vote log.
            let reason =
                format!("the instance was kept before entry {}, which it lacks", start_point.next);
            return Err(StateLoss::Log(reason));
        }
        self.start_point = Some(start_point);
        self.scan_ahead(history)?;
        while self.is_switch_due() {
            self.switch(false).await?;
            self.scan_ahead(history)?;
        }
        let start_point = self.start_point.as_ref().ok_or(StateLoss::NotStarted)?;
        let plan = self.versions.plan(start_point, &self.plan);
        plan.map(Program::new).ok_or(StateLoss::MissingVersion(start_point.version))
    }

    /// Keeps what the instance holds, whose program ended, for the version that follows. `asked`
    /// tells whether the program executed anything.
    pub(super) async fn switch(&mut self, has_executed: bool) -> Result<(), StateLoss> {
        let (Some(start_point), Some((version, time))) =
            (self.start_point.clone(), self.due.take())
        else {
            return Ok(());
        };
        let (versions, home, at) = (self.versions.clone(), self.plan.home.clone(), self.scanned);
        run_blocking(move || versions.switch(&home, &start_point, has_executed, at, time, version))
            .await?;
        let (versions, plan) = (self.versions.clone(), self.plan.clone());
        self.start_point = Some(run_blocking(move || versions.start_point(&plan)).await?);
        Ok(())
    }
}

/// Copies files elsewhere than on the host's thread, where calls wait meanwhile.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FilesError> + Send + 'static,
) -> Result<T, StateLoss> {
    match spawn_blocking(work).await {
        Ok(result) => result.map_err(|error| StateLoss::Program(ProgramError::Files(error))),
        Err(error) => Err(StateLoss::Reset(error.to_string())),
    }
}
