//! Reads the data folder at the start.

use super::notes;
use super::replay_settings::ReplaySettings;
use crate::error::RunError;
use quorate_config::{Config, data::DataFolder};
use quorate_ledger::{
    FileDisk, Log, LogReader, Repeats, Snapshots, Wal, WalError, WalRecord, wal::RECORD_BYTES_MAX,
};
use quorate_proof::{Entry, EntryKind};
use quorate_protocol::EngineKind;
use quorate_replica::{
    Record, Recovered, Snapshot,
    entries::{executable, lacks_exchange},
};
use quorate_types::{Digest, Index, LogItem, Wire};
use std::sync::Arc;
use tracing::{info, warn};

/// The three open parts of the ledger, and the state recovered from them.
pub(crate) struct OpenedLedger<R> {
    pub(crate) wal: Wal<FileDisk>,
    pub(crate) log: Log<FileDisk>,
    pub(crate) snapshots: Snapshots<FileDisk>,
    pub(crate) recovered: Recovered<R>,
}

/// Opens the data folder, repairs the effects of a crash, and reads the replica's initial state.
pub(crate) fn open<R: Wire>(config: &Config) -> Result<OpenedLedger<R>, RunError> {
    notes::check_location(config)?;
    let folder = DataFolder::open(config).map_err(|error| {
        RunError::new(error.code(), format!("{}: {error}", config.data().display()))
    })?;
    let owner = config.owner();
    if config.engine() == EngineKind::CometBft {
        create_vote_log(config)?;
    }
    let wal = Wal::open(folder.wal, owner).map_err(|e| RunError::new(e.code(), e))?;
    let opened = Log::open(folder.log, owner)?;
    let mut log = opened.log;
    let mut snapshots = Snapshots::new(folder.snapshots, owner);
    if wal.truncated_bytes > 0 || opened.truncated_bytes > 0 {
        let (wal, log) = (wal.truncated_bytes, opened.truncated_bytes);
        info!(wal, log, "truncated writes that a crash left unfinished");
    }
    let has_voted = config.voted_marker().is_some_and(|marker| marker.exists());
    if config.joining().is_some() {
        info!("this new member follows the log until the members change");
    } else if !wal.is_complete && config.begins_together() && !has_voted {
        info!("no vote log: asking the peers whether this is a first start or a lost disk");
    } else if !wal.is_complete {
        warn!(code = "disk-lost", "no vote log: the disk was lost; this replica must rejoin");
    }
    let reader = log.reader();
    check_genesis(config, &reader)?;
    check_settings(config, &reader)?;
    if config.policies().end().is_some() {
        // The policy file may know more, and backups take the chain from here.
        log.put_policies(config.policies())?;
    }
    if config.program().is_some() {
        match log.allow_references(Repeats::default()) {
            Err(error) if !error.is_fatal() => {
                warn!(%error, code = error.code(), "until a restart, the log repeats equal bodies");
            }
            result => result?,
        }
    }
    // A log that was lost, or truncated below the snapshot, is fetched again from the peers.
    let snapshot = newest_snapshot(&mut snapshots)?.filter(|snapshot| {
        let reached = snapshot.frontier.size() <= reader.size();
        if !reached {
            warn!(slot = %snapshot.slot(), "ignoring a snapshot beyond the log's end");
        }
        reached
    });
    // Entry 0 is genesis, which every replica creates by itself.
    let first = snapshot.as_ref().map_or(1, |snapshot| snapshot.frontier.size());
    let items = items(&reader, first)?;
    let end = first + items.len() as u64;
    if end < reader.size() {
        // These entries were fetched without exchanges, and the snapshot after them never arrived.
        warn!(entry = end, "exchanges are missing from this entry on; fetching them again");
        log.truncate_to(end)?;
    }
    let certificate = reader.certificate_within()?;
    let recovered = Recovered {
        records: records(wal.records)?,
        lost: !wal.is_complete,
        has_voted,
        items,
        certificate: certificate.map(Arc::new),
        snapshot: snapshot.map(Arc::new),
        log_size: reader.size(),
        nonce: nonce()?,
    };
    let (records, items) = (recovered.records.len(), recovered.items.len());
    info!(records, items, size = reader.size(), "read the disk");
    Ok(OpenedLedger { wal: wal.wal, log, snapshots, recovered })
}

/// Opens the vote log for a later epoch's replica, which gets its state from the one before.
pub(crate) fn reopen<R: Wire>(
    config: &Config,
    log: &LogReader<FileDisk>,
) -> Result<(Wal<FileDisk>, Recovered<R>), RunError> {
    let disk = DataFolder::open_wal(&config.data()).map_err(|e| RunError::new(e.code(), e))?;
    let wal = Wal::open(disk, config.owner()).map_err(|e| RunError::new(e.code(), e))?;
    let recovered = Recovered {
        records: records(wal.records)?,
        lost: !wal.is_complete,
        has_voted: true,
        items: Vec::new(),
        certificate: log.certificate_within()?.map(Arc::new),
        snapshot: None,
        log_size: log.size(),
        nonce: nonce()?,
    };
    Ok((wal.wal, recovered))
}

/// Records the settings while nothing depends on them yet, and compares them from then on.
fn check_settings(config: &Config, log: &LogReader<FileDisk>) -> Result<(), RunError> {
    if log.size() > 1 {
        notes::check_engine(config)?;
        if let Some(noted) = ReplaySettings::read(&config.data())? {
            noted.check(config, log)?;
        }
    } else {
        notes::note_settings(config);
    }
    notes::note_location(config);
    Ok(())
}

/// CometBFT keeps its ordering votes in its own log. So a missing vote log here means no lost vote,
/// and the replica need not rejoin.
fn create_vote_log(config: &Config) -> Result<(), RunError> {
    match DataFolder::create(config) {
        Ok(()) | Err(WalError::Exists) => Ok(()),
        Err(error) => Err(RunError::new(error.code(), error)),
    }
}

/// Refuses a log that begins with another policy or time. It belongs to another cluster or to other
/// rules, so it could not be replayed.
fn check_genesis(config: &Config, reader: &LogReader<FileDisk>) -> Result<(), RunError> {
    if reader.size() == 0 {
        return Ok(());
    }
    let first = reader.item(Index(0))?.map(|item| Entry::parse(&item.entry));
    let Some(Ok(Entry { kind: EntryKind::Policy(policy), time, .. })) = first else {
        return Err(RunError::new("corrupt-log", "entry 0 of the log names no policy"));
    };
    config.check_genesis(&policy).map_err(|error| RunError::new(error.code(), error))?;
    let configured = config.file().genesis_ms;
    if time.0 == configured {
        return Ok(());
    }
    let message = format!("genesis_ms = {configured}; the log begins at {time}");
    Err(RunError::new("config-genesis-differs", message))
}

fn records<R: Wire>(records: Vec<WalRecord>) -> Result<Vec<Record<R>>, RunError> {
    let decode = |record: WalRecord| {
        Record::from_wire(&record.bytes, RECORD_BYTES_MAX).map_err(|error| {
            // The checksum is correct, so the record is not damaged.
            let message = format!(
                "the vote log is intact, and was written under another `engine` or by a later \
                 release: {error}"
            );
            RunError::new("config-data-differs", message)
        })
    };
    records.into_iter().map(decode).collect()
}

fn newest_snapshot(snapshots: &mut Snapshots<FileDisk>) -> Result<Option<Snapshot>, RunError> {
    let loaded = snapshots.newest()?;
    for warning in &loaded.warnings {
        warn!(?warning, "a snapshot cannot be used");
    }
    let Some(stored) = loaded.snapshot else { return Ok(None) };
    let snapshot = stored.with_chunks(|chunks| Snapshot::read(stored.manifest(), chunks))?;
    snapshot.map(Some).map_err(|error| RunError::new("corrupt-snapshot", error))
}

/// Reads the log from the index `first`, as far as it can be replayed.
fn items(reader: &LogReader<FileDisk>, first: u64) -> Result<Vec<LogItem>, RunError> {
    let mut items = Vec::new();
    for item in reader.items(Index(first))? {
        items.push(item?);
        if items.last().is_some_and(lacks_exchange) {
            break;
        }
    }
    items.truncate(executable(&items));
    Ok(items)
}

fn nonce() -> Result<Digest, RunError> {
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|error| RunError::new("key-randomness", error))?;
    Ok(Digest(random))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_protocol::wire;
    use quorate_types::{Batch, Epoch, UnixMillis};

    /// A replica that lost its disk was sent entries without their exchanges, and stopped before
    /// the snapshot came.
    #[test]
    fn entries_that_cannot_be_replayed_are_truncated() {
        let folder = tempfile::tempdir().unwrap();
        let plan = quorate_config::ClusterPlan::example(folder.path());
        let config = Config::load(&quorate_config::init(&plan).unwrap().configs[0]).unwrap();
        let item = |index: u64, kind| {
            let time = UnixMillis(config.file().genesis_ms + index);
            let state = Digest::ZERO;
            let entry = Entry { index: Index(index), epoch: Epoch(0), time, state, kind };
            LogItem { entry: entry.text(), exchange: None, opening: None }
        };
        let mut items = vec![item(0, EntryKind::Policy(config.policy().digest()))];
        items.extend((1..9).map(|index| item(index, EntryKind::Exchange(Digest::ZERO))));
        let (disk, _) = DataFolder::open_without_wal(&config.data()).unwrap();
        Log::open(disk, config.owner()).unwrap().log.append(&items).unwrap();
        let opened = open::<wire::Record<Batch>>(&config).unwrap();
        assert_eq!((opened.log.size(), opened.recovered.log_size), (1, 1));
        assert_eq!(opened.recovered.items, []);
    }
}
