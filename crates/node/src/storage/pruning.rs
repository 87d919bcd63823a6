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
//! Pruning runs in small steps, on the thread that saves snapshots.

use crate::{peers::checkpoints::Checkpoints, storage::log_writer::LogWriter};
use quorate_config::Config;
use quorate_ledger::{
    DiskError, FileDisk, LogError, LogReader,
    archive::{self, ArchiveError, ArchiveReader},
};
use quorate_proof::{Entry, PolicyChain};
use quorate_replica::{Limits, Snapshot, entries::is_stripped, replay::SIGNED_KEPT};
use quorate_system::{clock::since_epoch, locked};
use quorate_types::{FaultModel, Index, UnixMillis};
use std::{
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};
use tokio::sync::watch;
use tracing::{info, warn};

/// How often the pruner checks for exchanges that have become too old.
const PERIOD: Duration = Duration::from_secs(60);

/// How long to wait after an obstacle, such as a full disk under the archive.
const PAUSE: Duration = Duration::from_secs(10);

/// The reason why less is pruned than `[log]` configures.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Obstacle {
    /// A stable code that `quorate explain` knows.
    pub(crate) code: &'static str,
    /// One sentence.
    pub(crate) reason: String,
}

/// The current obstacle, for `status` and metrics.
#[derive(Debug, Default)]
pub(crate) struct PruningStatus {
    obstacle: Mutex<Option<Obstacle>>,
    /// The first index after the last split whose other half is known to run.
    released: Mutex<Index>,
}

impl PruningStatus {
    pub(crate) fn release(&self, split: Index) {
        *locked(&self.released) = split;
    }

    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        locked(&self.obstacle).clone()
    }

    /// Sets or clears the obstacle, and logs a change.
    fn set(&self, obstacle: Option<Obstacle>) {
        let mut current = locked(&self.obstacle);
        if *current == obstacle {
            return;
        }
        match &obstacle {
            Some(Obstacle { code, reason }) => warn!(code, "the log is not pruned: {reason}"),
            None => info!("the log is pruned again"),
        }
        *current = obstacle;
    }
}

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
    /// The limits in `[log]`.
    age_max: Option<Duration>,
    bytes_max: Option<u64>,
    /// This many entries and this much agreed time at the log's end are kept despite the limits.
    entries_min: u64,
    age_min: Duration,
    archive: Option<PathBuf>,
    epoch: watch::Receiver<PrunedEpoch>,
    writer: String,
    status: Arc<PruningStatus>,
    /// The sizes of the log at the two newest snapshots, the older one first.
    saved: [Option<u64>; 2],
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
        let table = &config.file().log;
        let replay_window = Limits::of(config.rules()).replay_window;
        let lag = config.file().snapshots.install_lag;
        let (entries, age_min) = match table.keep_entries {
            Some(few) if few < replay_window => (few, Duration::ZERO),
            entries => (entries.unwrap_or(replay_window), SIGNED_KEPT),
        };
        let mut age_max = table.keep_days.map(|days| Duration::from_secs(days * 24 * 60 * 60));
        let mut bytes_max = table.keep_bytes;
        if table.has_limit() && config.instance().is_some() && epoch.borrow().checkpoints.is_none()
        {
            (age_max, bytes_max) = (None, None);
            let reason = "a fresh instance of the service replays the log from its beginning";
            status.set(Some(Obstacle { code: "log-needed", reason: reason.to_owned() }));
        }
        Self {
            log: Arc::clone(log),
            reader: reader.clone(),
            age_max,
            bytes_max,
            entries_min: entries.max(lag),
            age_min,
            archive: config.archive(),
            epoch,
            writer: config.owner().replica.to_string(),
            status,
            saved: [None, newest.map(|snapshot| snapshot.frontier.size())],
            next: Instant::now(),
        }
    }

    pub(crate) fn status(&self) -> Arc<PruningStatus> {
        Arc::clone(&self.status)
    }

    /// Records that a snapshot was saved at this size of the log.
    pub(crate) fn saved(&mut self, size: u64) {
        self.saved = [self.saved[1], Some(size)];
        self.next = Instant::now();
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
            Ok(false) if self.status.obstacle().is_some() => self.next = now + PAUSE,
            Ok(false) => self.next = now + PERIOD,
            Err(ArchiveError::Log(error @ LogError::FsyncFailed { .. })) => return Err(error),
            Err(error) => {
                self.next = now + PAUSE;
                self.status.set(Some(self.obstacle(&error)));
            }
        }
        Ok(())
    }

    /// Does one step. Returns whether more work remains.
    fn advance(&self) -> Result<bool, ArchiveError> {
        if self.log.free()? {
            return Ok(true);
        }
        let pruned = self.reader.pruned_below();
        if let Some(fetched) = self.fetched_without_exchanges(pruned)? {
            self.log.prune(fetched)?;
            return Ok(true);
        }
        let wanted = self.wanted()?;
        if wanted <= pruned {
            self.report_overdue_checkpoint();
            return Ok(false);
        }
        let policies = self.epoch.borrow().policies.clone();
        let split = policies
            .split_index()
            .filter(|_| policies.newest().origin().model == FaultModel::Hybrid);
        if split.is_some_and(|it| it.0 > pruned && it > *locked(&self.status.released)) {
            let reason =
                "the other half of the split has certified nothing yet, and may need this log"
                    .to_owned();
            self.status.set(Some(Obstacle { code: "log-needed", reason }));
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

    /// Reports an obstacle if instances with different checkpoints keep the log from being pruned.
    fn report_overdue_checkpoint(&self) {
        let has_limit = self.age_max.is_some() || self.bytes_max.is_some();
        let Some(checkpoints) = self.epoch.borrow().checkpoints.clone().filter(|_| has_limit)
        else {
            return;
        };
        if checkpoints.are_off() {
            let reason = "the program has no checkpoints, so a restart replays its requests; add \
                          them with `quorate deploy --checkpoint-entries N`";
            return self
                .status
                .set(Some(Obstacle { code: "log-needed", reason: reason.to_owned() }));
        }
        let since = checkpoints.overdue_since(self.reader.pruned_below(), self.reader.size());
        self.status.set(since.map(|since| Obstacle {
            code: "log-needed",
            reason: format!(
                "the instances need the requests since entry {since}: no later checkpoint is the \
                 same at enough replicas"
            ),
        }));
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

    /// Returns the index below which exchanges exceed the limits and are no longer needed.
    fn wanted(&self) -> Result<u64, LogError> {
        let (reader, size) = (&self.reader, self.reader.size());
        let Some(saved) = self.saved[0] else { return Ok(0) };
        let mut wanted = 0;
        let Some(newest) = size.checked_sub(1) else { return Ok(0) };
        let end = Duration::from_millis(self.time(newest)?.0);
        if let Some(age) = self.age_max {
            // Neither this clock nor the agreed time may delete anything alone.
            wanted = self.first_since(millis(since_epoch().min(end).saturating_sub(age)))?;
        }
        if let Some(bytes) = self.bytes_max {
            let excess = reader.exchange_bytes()?.saturating_sub(bytes);
            if excess > 0 {
                let last = reader.index_reaching_bytes(Index(reader.pruned_below()), excess)?;
                // The log is pruned only at seals, so this takes the first seal that frees enough.
                let seal = reader.seal_after(last.0).map_or(size, |seal| seal.size);
                wanted = wanted.max(seal);
            }
        }
        if wanted == 0 {
            return Ok(0);
        }
        let mut limit = saved.min(size.saturating_sub(self.entries_min));
        if let Some(checkpoints) = &self.epoch.borrow().checkpoints {
            limit = limit.min(checkpoints.vouched());
        }
        if !self.age_min.is_zero() {
            limit = limit.min(self.first_since(millis(end.saturating_sub(self.age_min)))?);
        }
        let seal = reader.seal_up_to(wanted.min(limit));
        Ok(seal.map_or(0, |seal| seal.size))
    }

    /// Finds the first entry that is not older than `time`. The entries' times ascend.
    fn first_since(&self, time: UnixMillis) -> Result<u64, LogError> {
        let (mut low, mut high) = (self.reader.pruned_below(), self.reader.size());
        while low < high {
            let middle = low + (high - low) / 2;
            if self.time(middle)? >= time {
                high = middle;
            } else {
                low = middle + 1;
            }
        }
        Ok(low)
    }

    fn time(&self, index: u64) -> Result<UnixMillis, LogError> {
        let entry = self.reader.entry(Index(index))?;
        Ok(entry.and_then(|text| Entry::parse(&text).ok()).map_or(UnixMillis(0), |it| it.time))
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
        let written = archive::write(&self.reader, archived, wanted, &disk, &self.writer)?;
        Ok((written.map_or(archived, |part| part.end), written.is_some()))
    }
}

fn millis(time: Duration) -> UnixMillis {
    UnixMillis(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
