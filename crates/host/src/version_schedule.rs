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
    lost::Lost,
    past::Past,
    program::{FilesError, Program, ProgramError, ProgramPlan, versions::Base, versions::Versions},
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
    base: Option<Base>,
    /// Every entry before this one was looked at.
    looked: Index,
    /// The version that the slot at this place decided on.
    decided: Option<Digest>,
    /// The version that follows at this place, and the agreed time.
    next: Option<(Digest, UnixMillis)>,
}

impl VersionSchedule {
    pub(super) fn new(plan: ProgramPlan) -> Self {
        let versions = Versions::beside(&plan.home);
        versions.tidy();
        Self { plan, versions, base: None, looked: Index(1), decided: None, next: None }
    }

    /// The version that the instance runs.
    pub(super) fn version(&self) -> Option<Digest> {
        self.base.as_ref().map(|base| base.version)
    }

    /// Every entry before this one was looked at.
    pub(super) fn looked(&self) -> Index {
        self.looked
    }

    /// Whether another version follows at this place.
    pub(super) fn is_followed(&self) -> bool {
        self.next.is_some()
    }

    /// Whether a state is here that replaces this entry, such as one fetched from other replicas.
    pub(super) fn has_state_after(&self, entry: Index) -> bool {
        self.versions.states().last().is_some_and(|state| state.next > entry)
    }

    /// Whether a checkpoint follows at the end of the slot that reaches this place.
    fn is_checkpoint(&self, at: Index) -> bool {
        let since = self.base.as_ref().map_or(Index(1), |base| base.next);
        let round = |at: Index| self.plan.checkpoint_entries.map(|every| at.0 / every.max(1));
        round(at) > round(since)
    }

    /// The instance executes this entry, which is not in the log yet: it decides on nothing. Where
    /// a checkpoint is due, the log is to tell where its slot ends.
    pub(super) fn pass(&mut self, index: Index) {
        let is_due = self.is_checkpoint(index.next());
        if index == self.looked && self.decided.is_none() && !is_due {
            self.looked = index.next();
        }
    }

    /// Looks at the next entry of the log.
    pub(super) fn look_at(&mut self, chain: ChainRules, item: &LogItem) {
        debug_assert!(self.next.is_none(), "nothing is looked at before the version is there");
        let decided = item.exchange.as_ref().and_then(|it| deploy::decided(chain, it));
        self.decided = decided.or(self.decided);
        self.looked = self.looked.next();
        if item.opening.is_some() {
            let time = || Entry::parse(&item.entry).map(|entry| entry.time).unwrap_or_default();
            let same = || self.version().filter(|_| self.is_checkpoint(self.looked));
            self.next = self.decided.or_else(same).map(|version| (version, time()));
            self.decided = None;
        }
    }

    /// Looks at what no instance executes, up to where another version follows.
    pub(super) fn look_ahead<D: Disk>(&mut self, past: &Past<D>) -> Result<(), Lost> {
        let chain = past.rules.version;
        while !self.is_followed() && self.looked < past.end() {
            let item = past.item(self.looked)?;
            if item.exchange.as_ref().is_some_and(|it| was_called(chain, it)) {
                break;
            }
            self.look_at(chain, &item);
        }
        Ok(())
    }

    /// Starts the program of the newest version that the log reaches; tells before which entry it
    /// is. One that another followed before it was asked anything is passed over, so that a version
    /// that does not start keeps nobody from the next.
    pub(super) async fn start<D: Disk>(&mut self, past: &Past<D>) -> Result<Program, Lost> {
        (self.decided, self.next) = (None, None);
        let (versions, plan) = (self.versions.clone(), self.plan.clone());
        let base = in_background(move || versions.base(&plan)).await?;
        self.looked = base.next;
        if base.next > past.end() && base.next > Index(1) {
            // What a crash took from the log is on its way: from the others, or from the vote log.
            let reason =
                format!("the instance was kept before entry {}, which it lacks", base.next);
            return Err(Lost::Log(reason));
        }
        self.base = Some(base);
        self.look_ahead(past)?;
        while self.is_followed() {
            self.follow(false).await?;
            self.look_ahead(past)?;
        }
        let base = self.base.as_ref().ok_or(Lost::NotStarted)?;
        let plan = self.versions.plan(base, &self.plan);
        plan.map(Program::new).ok_or(Lost::Missing(base.version))
    }

    /// Keeps what the instance holds, whose program ended, for the version that follows. `asked`
    /// tells whether the program executed anything.
    pub(super) async fn follow(&mut self, asked: bool) -> Result<(), Lost> {
        let (Some(base), Some((version, time))) = (self.base.clone(), self.next.take()) else {
            return Ok(());
        };
        let (versions, home, at) = (self.versions.clone(), self.plan.home.clone(), self.looked);
        in_background(move || versions.follow(&home, &base, asked, (at, time, version))).await?;
        let (versions, plan) = (self.versions.clone(), self.plan.clone());
        self.base = Some(in_background(move || versions.base(&plan)).await?);
        Ok(())
    }
}

/// Copies files elsewhere than on the host's thread, where calls wait meanwhile.
async fn in_background<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FilesError> + Send + 'static,
) -> Result<T, Lost> {
    match spawn_blocking(work).await {
        Ok(done) => done.map_err(|error| Lost::Program(ProgramError::Files(error))),
        Err(error) => Err(Lost::Reset(error.to_string())),
    }
}
