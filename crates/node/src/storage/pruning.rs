//! Prunes the exchanges that `[log]` no longer keeps and that no reader needs.
//!
//! | reader of old exchanges | what it uses instead |
//! |---|---|
//! | this replica, after a restart | the older of its two saved snapshots: nothing after that is pruned |
//! | a lagging replica | the last `snapshots.install_lag` entries are kept; for earlier ones it fetches a certified snapshot, and entries without exchanges |
//! | a replica that lost its disk | the same |
//! | a retry that needs its first response | nothing: all entries within the replay window are kept, and at least ten minutes of them |
//! | a fresh instance of an external service | a checkpoint that is equal at f + 1 replicas ([`crate::peers::checkpoints`]); without checkpoints it replays the whole log, so nothing is pruned |
//! | `quorate snapshot` and `restore` | a backup holds the kept exchanges and the snapshot |
//! | `quorate audit`, or a client that requests an old exchange | the archive |
//!
//! `log.erase_after_days` overrides what lagging replicas and retries would keep ([`erasure`]).
//!
//! Pruning runs in small steps, on the thread that saves snapshots.

mod erasure;
mod limits;
mod outputs;
mod status;

pub(crate) use erasure::{Errand, probe_path};
pub(crate) use status::PruningStatus;

use crate::{
    peers::checkpoints::Checkpoints, record::Organisations, storage::log_writer::LogWriter,
};
use erasure::{Deadline, Overdue};
use limits::{KeepLimits, Needed};
use quorate_config::Config;
use quorate_ledger::{
    DiskError, FileDisk, LogError, LogReader,
    archive::{self, ArchiveError, ArchiveReader},
};
use quorate_proof::PolicyChain;
use quorate_replica::{Snapshot, entries::is_stripped};
use quorate_store::states::ExportFolder;
use quorate_system::clock::wall_clock;
use quorate_types::{FaultModel, Index};
use status::Obstacle;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::sync::watch;
use tracing::{info, warn};

/// How often the pruner checks for exchanges that have become too old, or tries again.
const PERIOD: Duration = Duration::from_secs(10);

/// What the pruner needs of the current epoch.
pub(crate) struct PrunedEpoch {
    policies: Arc<PolicyChain>,
    /// The checkpoints that replace old requests for service instances.
    pub(crate) checkpoints: Option<Arc<Checkpoints>>,
}

impl PrunedEpoch {
    pub(crate) fn of(config: &Config) -> Self {
        Self { policies: config.policies().clone(), checkpoints: Checkpoints::open(config) }
    }
}

/// Archives and prunes old exchanges.
pub(crate) struct Pruner {
    log: Arc<LogWriter>,
    reader: LogReader<FileDisk>,
    /// `None` without any limit, or if the log can never be pruned.
    limits: Option<KeepLimits>,
    deadline: Option<Deadline>,
    data: PathBuf,
    archive: Option<PathBuf>,
    epoch: watch::Receiver<PrunedEpoch>,
    writer: String,
    status: Arc<PruningStatus>,
    /// The sizes of the log at the two newest snapshots, the older one first.
    saved: [Option<u64>; 2],
    /// Whether no step has followed the newer one yet.
    has_new_snapshot: bool,
    /// The time of the next step.
    next: Instant,
}

impl Pruner {
    /// `newest` is the newest snapshot on the disk, if there is one.
    pub(crate) fn new(
        config: &Config,
        log: &Arc<LogWriter>,
        reader: &LogReader<FileDisk>,
        newest: Option<&Snapshot>,
        epoch: watch::Receiver<PrunedEpoch>,
    ) -> Self {
        let status = Arc::new(PruningStatus::default());
        let mut limits = config.file().log.has_limit().then(|| KeepLimits::of(config));
        if limits.is_some() && config.instance().is_some() && epoch.borrow().checkpoints.is_none() {
            limits = None;
            let reason = "a fresh instance of the service replays the log from its beginning";
            status.set(Some(log_needed(reason.to_owned())));
        }
        Self {
            log: Arc::clone(log),
            reader: reader.clone(),
            limits,
            deadline: Deadline::of(config),
            data: config.data().to_owned(),
            archive: config.archive(),
            epoch,
            writer: config.owner().replica.to_string(),
            status,
            saved: [None, newest.map(|snapshot| snapshot.frontier.size())],
            has_new_snapshot: false,
            next: Instant::now(),
        }
    }

    pub(crate) fn status(&self) -> Arc<PruningStatus> {
        Arc::clone(&self.status)
    }

    /// Records that a snapshot was saved at this size of the log.
    pub(crate) fn saved(&mut self, size: u64) {
        self.saved = [self.saved[1], Some(size)];
        (self.has_new_snapshot, self.next) = (true, Instant::now());
    }

    /// Does one step of pruning, if one is due.
    ///
    /// # Errors
    /// A [`LogError`] that must end the process.
    pub(crate) fn step(&mut self) -> Result<(), LogError> {
        let now = Instant::now();
        if self.next > now {
            return Ok(());
        }
        match self.advance() {
            Ok(true) => {}
            Ok(false) => self.next = now + PERIOD,
            Err(ArchiveError::Log(error @ LogError::FsyncFailed { .. })) => return Err(error),
            Err(error) => {
                self.next = now + PERIOD;
                self.status.set(Some(self.obstacle(&error)));
            }
        }
        Ok(())
    }

    /// Does one step. Returns whether more work remains.
    fn advance(&mut self) -> Result<bool, ArchiveError> {
        match self.log.free() {
            // Once the damaged entry is pruned too, the space can be freed again.
            Err(LogError::Corrupt { .. }) if self.prune()? => Ok(true),
            freed => Ok(freed? || self.prune()?),
        }
    }

    fn prune(&mut self) -> Result<bool, ArchiveError> {
        let pruned = self.reader.pruned_below();
        if let Some(fetched) = self.fetched_without_exchanges(pruned)? {
            self.log.prune(fetched)?;
            return Ok(true);
        }
        let Some((wanted, overdue)) = self.wanted()? else { return Ok(false) };
        if wanted <= pruned {
            let missing = self.missing_checkpoint(&overdue).map(log_needed);
            self.status.set(self.erase_states(pruned).or(missing));
            return Ok(false);
        }
        let policies = self.epoch.borrow().policies.clone();
        let split = policies
            .split_index()
            .filter(|_| policies.newest().origin().model == FaultModel::Hybrid);
        if split.is_some_and(|it| it.0 > pruned && it > self.status.released()) {
            let reason =
                "the other half of the split has certified nothing yet, and may need this log";
            self.status.set(Some(log_needed(reason.to_owned())));
            return Ok(false);
        }
        let (archived, wrote) = self.archive(pruned, wanted)?;
        let below = self.log.prune(archived.min(wanted))?;
        self.status.set(None);
        if below > pruned {
            info!(from = pruned, to = below, "pruned requests and answers of the log");
        }
        Ok(below > pruned || wrote)
    }

    /// Erases the program's old output, and its states that precede the log. Returns what prevents
    /// the latter.
    fn erase_states(&self, pruned: u64) -> Option<Obstacle> {
        let deadline = self.deadline.as_ref()?;
        if let Err(error) = outputs::expire(&self.data, deadline.age, wall_clock()) {
            warn!("cannot empty the program's output: {error}");
        }
        if let Err(error) = ExportFolder::remove_leftover(&self.data) {
            warn!("cannot remove what an export has left: {error}");
        }
        let checkpoints = self.epoch.borrow().checkpoints.clone()?;
        let error = checkpoints.erase_before(pruned).err()?;
        Some(Obstacle { code: error.code(), reason: error.to_string() })
    }

    /// Says so if the program's checkpoints keep the log from being pruned.
    fn missing_checkpoint(&self, overdue: &Overdue) -> Option<String> {
        let checkpoints = self.epoch.borrow().checkpoints.clone()?;
        if checkpoints.are_off() {
            let reason = "the program has no checkpoints, so a restart replays its requests; add \
                          them with `quorate deploy --checkpoint-entries N`";
            return Some(reason.to_owned());
        }
        let (pruned, size) = (self.reader.pruned_below(), self.reader.size());
        if let Some(since) = checkpoints.overdue_since(pruned, size) {
            return Some(format!(
                "the instances need the requests since entry {since}: no later checkpoint is the \
                 same at enough replicas"
            ));
        }
        let reason = "requests are past `log.erase_after_days`, but the program has no later \
                      checkpoint; unless members are voting for one, a quorum takes it with \
                      `quorate deploy --again --config FILE`";
        overdue.lacks_checkpoint.then(|| reason.to_owned())
    }

    /// Describes an error for the operator.
    fn obstacle(&self, error: &ArchiveError) -> Obstacle {
        let (code, reason) = match error {
            ArchiveError::Log(LogError::Disk(DiskError::Io { operation: "free", .. })) => {
                ("log-not-freed", error.to_string())
            }
            ArchiveError::Log(error) => (error.code(), error.to_string()),
            _ => {
                let folder = self.archive.as_deref().unwrap_or(Path::new("")).display();
                ("archive-failed", format!("the archive {folder}: {error}"))
            }
        };
        Obstacle { code, reason }
    }

    /// Returns where exchanges begin, if the log's first entries were fetched without them.
    fn fetched_without_exchanges(&self, pruned: u64) -> Result<Option<u64>, LogError> {
        let (first, mut has_gap) = (pruned.max(1), false);
        for index in first..self.reader.size() {
            let Some(item) = self.reader.item(Index(index))? else { break };
            let Some(seal) = self.reader.seal_after(index) else { break };
            if item.exchange.is_some() {
                break;
            }
            has_gap |= is_stripped(&item);
            if has_gap && seal.size == index + 1 {
                return Ok(Some(seal.size));
            }
        }
        Ok(None)
    }

    /// Returns the seal up to which the log should be pruned, and what is overdue.
    fn wanted(&mut self) -> Result<Option<(u64, Overdue)>, LogError> {
        let Some(limits) = &self.limits else { return Ok(None) };
        let checkpoints = self.epoch.borrow().checkpoints.clone();
        let vouched = checkpoints.map_or(u64::MAX, |checkpoints| checkpoints.vouched());
        let (reader, needed) =
            (&self.reader, Needed { saved: self.saved[0].unwrap_or(0), vouched });
        let (wanted, bound) = limits.wanted(reader, wall_clock(), needed)?;
        self.status.set_bound(bound);
        let Some(deadline) = &self.deadline else { return Ok(Some((wanted, Overdue::default()))) };
        let overdue = deadline.overdue(reader, wall_clock(), needed)?;
        self.status.set_errand(overdue.errand, std::mem::take(&mut self.has_new_snapshot));
        if overdue.below > wanted.max(reader.pruned_below())
            && let Some(seal) = erasure::missing_seal(reader, overdue.below)?
        {
            self.log.lock().insert_seal(seal)?;
        }
        let erased = reader.seal_up_to(overdue.below).map_or(0, |seal| seal.size);
        Ok(Some((wanted.max(erased), overdue)))
    }

    /// Writes one more file of the archive, if it ends before `wanted`. Returns where the archive
    /// ends, and whether a file was written.
    fn archive(&self, pruned: u64, wanted: u64) -> Result<(u64, bool), ArchiveError> {
        let Some(folder) = &self.archive else { return Ok((wanted, false)) };
        // The disk is opened each time, because it keeps its files open.
        let disk = FileDisk::open(folder)?;
        let (mut archived, policies) = (pruned, self.epoch.borrow().policies.clone());
        for part in archive::parts(&disk)? {
            if (part.first..part.end).contains(&archived) && archived < wanted {
                // A file with this name may be damaged, or belong to another chain.
                let file = ArchiveReader::open(FileDisk::open(folder)?, part, &policies)?;
                file.items().try_for_each(|item| item.map(drop))?;
                archived = part.end;
            }
        }
        if archived >= wanted {
            return Ok((archived, false));
        }
        quorate_ledger::policies::update(&disk, &policies)?;
        let names = Organisations::in_folder(&self.data);
        names.add_to(folder).map_err(|it| DiskError::from_io("write", "the names", it))?;
        let size_max = archive::size_max(&policies, archived, wanted);
        let written = archive::write(&self.reader, archived, size_max, &disk, &self.writer)?;
        Ok((written.map_or(archived, |part| part.end), written.is_some()))
    }
}

fn log_needed(reason: String) -> Obstacle {
    Obstacle { code: "log-needed", reason }
}

#[cfg(test)]
mod tests;
