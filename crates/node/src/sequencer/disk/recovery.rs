//! Reads a sequencer's data folder at the start.

use super::{folder::Folder, saver::save};
use crate::{
    error::RunError,
    storage::sequencer_backup::{RELEASED_CHECKPOINT, SNAPSHOTS},
};
use quorate_config::data::RESTORE_LABEL;
use quorate_ledger::{FileDisk, LoadedSnapshot, Owner, SnapshotWarning, Snapshots, Wal};
use quorate_rollup::{
    sequencer::{Checkpoint, WalRecord},
    units::Position,
};
use quorate_system::files::{Staging, ignore_not_found, sync_parent};
use quorate_types::Wire as _;
use std::{fs, io, path::Path};
use tracing::{info, warn};

/// The name of the checkpoint of earlier releases while they wrote it.
const RELEASED_UNFINISHED: &str = "checkpoint.new";

/// The stores of a data folder, ready for writes.
pub(super) struct Opened {
    pub(super) wal: Wal<Folder>,
    pub(super) snapshots: Snapshots<FileDisk>,
    pub(super) recovered: Recovered,
}

/// The data from which a sequencer starts.
pub(in crate::sequencer) struct Recovered {
    pub(in crate::sequencer) checkpoint: Checkpoint,
    pub(in crate::sequencer) records: Vec<WalRecord>,
}

pub(super) fn open(folder: &Folder, owner: Owner) -> Result<Opened, RunError> {
    let path = folder.path();
    // Leftovers of a killed restore only waste space, so failing to remove them is not fatal.
    let _ = Staging::recover(path, RESTORE_LABEL);
    // The log comes first, because it shows whether the folder is this sequencer's.
    let log = Wal::open(folder.clone(), owner).map_err(|error| match error.code() {
        code @ "corrupt-log" => unusable(code, path, error),
        _ => error.into(),
    })?;
    let records = log.records.into_iter().map(|it| WalRecord::from_wire(&it.bytes, usize::MAX));
    let records = records
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unusable("corrupt-log", path, format!("a record is {error}")))?;
    let mut snapshots = Snapshots::new(FileDisk::open(path.join(SNAPSHOTS))?, owner);
    migrate(path, &mut snapshots)?;
    let (checkpoint, damaged) = load_newest(path, &mut snapshots)?;
    let start = checkpoint.as_ref().map_or(Position(0), |it| it.point.next);
    let files: Vec<_> = damaged.iter().map(|it| format!("{} ({})", it.file, it.reason)).collect();
    let cause = match files.is_empty() {
        true => "which is gone".to_owned(),
        false => format!("and these are damaged: {}", files.join(", ")),
    };
    let end = end_of_records(start, &records).map_err(|position| {
        let reason = format!("the records from position {position} on need a snapshot, {cause}");
        unusable("corrupt-snapshot", path, reason)
    })?;
    if checkpoint.is_none() && !damaged.is_empty() && end == start {
        let reason = format!("no snapshot is intact: {}", files.join(", "));
        return Err(unusable("corrupt-snapshot", path, reason));
    }
    for SnapshotWarning { file, reason } in damaged {
        warn!(file, reason, code = "corrupt-snapshot", "skipped a snapshot; the log replaces it");
    }
    let recovered = Recovered { checkpoint: checkpoint.unwrap_or_else(Checkpoint::start), records };
    Ok(Opened { wal: log.wal, snapshots, recovered })
}

/// Returns the newest intact snapshot, and the newer ones that are damaged.
fn load_newest(
    path: &Path,
    snapshots: &mut Snapshots<FileDisk>,
) -> Result<(Option<Checkpoint>, Vec<SnapshotWarning>), RunError> {
    let LoadedSnapshot { snapshot, warnings } = snapshots.newest()?;
    let Some(snapshot) = snapshot else { return Ok((None, warnings)) };
    let checkpoint = Checkpoint::read(snapshot.manifest(), &snapshot.all_chunks()?);
    // The checksums are right, so another program has written the file.
    let checkpoint = checkpoint.ok_or_else(|| {
        let reason = "the newest snapshot is not a sequencer's, or a later release wrote it";
        unusable("unknown-format", path, reason)
    })?;
    Ok((Some(checkpoint), warnings))
}

/// Returns the position that the records reach from `start`, or else the first one after a gap.
fn end_of_records(start: Position, records: &[WalRecord]) -> Result<Position, Position> {
    records.iter().try_fold(start, |end, record| {
        let (first, count) = match record {
            WalRecord::Created(piece) | WalRecord::Received(piece) => {
                (piece.first, piece.records.len() as u64)
            }
            WalRecord::Base(before, ..) | WalRecord::Skipped(before, _) => (before.next, 1),
            _ => return Ok(end),
        };
        if first > end { Err(first) } else { Ok(end.max(first.saturating_add(count))) }
    })
}

/// Turns the checkpoint of an earlier release into a snapshot. The old file is removed only when
/// the snapshot is durable, so the next start repeats a migration that was interrupted.
fn migrate(path: &Path, snapshots: &mut Snapshots<FileDisk>) -> Result<(), RunError> {
    let old = path.join(RELEASED_CHECKPOINT);
    let failed = |error: io::Error| RunError::new("file", format!("{}: {error}", old.display()));
    ignore_not_found(fs::remove_file(path.join(RELEASED_UNFINISHED))).map_err(failed)?;
    let bytes = match fs::read(&old) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        bytes => bytes.map_err(failed)?,
    };
    let checkpoint = Checkpoint::read_released(&bytes)
        .ok_or_else(|| unusable("corrupt-log", path, "the checkpoint is damaged"))?;
    drop(bytes);
    save(snapshots, &checkpoint)?;
    // A process that was killed may have created the snapshots' folder without syncing its name.
    sync_parent(&old).map_err(failed)?;
    fs::remove_file(&old).and_then(|()| sync_parent(&old)).map_err(failed)?;
    info!(position = %checkpoint.point.next, "converted the checkpoint into a snapshot");
    Ok(())
}

fn unusable(code: &'static str, path: &Path, reason: impl std::fmt::Display) -> RunError {
    let remedy = "move its files away, and the sequencer fetches the state from the replicas";
    RunError::new(code, format!("{} cannot be used: {reason}; {remedy}", path.display()))
}
