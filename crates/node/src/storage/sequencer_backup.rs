//! Copies a sequencer's data into a backup, and restores a data folder from one.
//!
//! A backup holds only what is final: the newest snapshot, and a program's versions and kept files.
//! It has no write-ahead log, whose records and seals would be outdated. So a restored sequencer
//! has an empty tail, like one that lost its disk, and reads the later records from the replicas.
//!
//! The snapshot and the kept files may end at different positions, as they can after a crash.

use super::{
    backup::{BackupError, check_empty},
    keys::lock_seal_key,
};
use crate::error::RunError;
use quorate_config::{SequencerConfig, data::RESTORE_LABEL};
use quorate_ledger::{
    DiskError, FileDisk, LoadedSnapshot, Owner, SnapshotError, SnapshotWarning, Snapshots,
};
use quorate_rollup::{sequencer::Checkpoint, units::Position};
use quorate_store::{
    Store,
    states::{CopiedVersions, KeptStates},
};
use quorate_system::files::Staging;
use quorate_types::{ReplicaId, Slot};
use std::{fs, io, path::Path};

/// The folder of the snapshots, in a data folder and in a backup.
pub(crate) const SNAPSHOTS: &str = "snapshots";

/// The checkpoint of earlier releases.
pub(crate) const RELEASED_CHECKPOINT: &str = "checkpoint";

/// How often a snapshot is read while newer ones replace it.
const ATTEMPTS_MAX: u32 = 3;

/// The result of a copy.
#[derive(Clone, Copy, Debug)]
pub struct Copied {
    /// The position of the snapshot, if there is one.
    pub snapshot: Option<Position>,
    /// The program's versions and kept files.
    pub program: CopiedVersions,
}

/// Returns the owner that a sequencer's files name.
#[must_use]
pub fn owner(config: &SequencerConfig) -> Owner {
    Owner { chain: config.policy.origin().chain, replica: ReplicaId(config.me.into()) }
}

/// Copies a sequencer's data into the empty folder `backup`. The sequencer may be running.
///
/// # Errors
/// [`BackupError`]. Files that were already written stay.
pub fn copy(config: &SequencerConfig, backup: &Path) -> Result<Copied, BackupError> {
    // The snapshot comes first. Kept files that end before it would need the replicas' old log.
    let snapshot = copy_snapshot(&config.data, backup, owner(config))?;
    let program = own_store(config).map(|own| copy_store(&own, &Store::at(backup).states()));
    Ok(Copied { snapshot, program: program.transpose()?.unwrap_or_default() })
}

/// Creates a sequencer's data from a backup.
///
/// # Errors
/// [`BackupError::Exists`] if it has any data, and [`BackupError::Replica`] while it runs.
pub fn restore(config: &SequencerConfig, backup: &Path) -> Result<Copied, BackupError> {
    let (seal, _) = config.load_keys().map_err(|error| RunError::new(error.code(), error))?;
    // The lock is held until the end, so that nobody starts the sequencer meanwhile.
    let _lock = lock_seal_key(config, &seal)?;
    check_no_data(config)?;
    // This creates a missing data folder, with access only for its owner.
    FileDisk::open(&config.data)?;
    let begin = |folder| Staging::begin(folder, RESTORE_LABEL).map_err(unwritable(folder));
    let data = begin(&config.data)?;
    let snapshot = copy_snapshot(backup, data.path(), owner(config))?;
    let store = own_store(config);
    let program = match store.as_ref().and_then(|store| store.path().parent()) {
        None => CopiedVersions::default(),
        Some(folder) if folder == config.data => {
            copy_store(&Store::at(backup).states(), &Store::at(data.path()).states())?
        }
        // With a `sequencer.toml`, the store is outside the data folder. Each is valid by itself.
        Some(folder) => {
            let beside = begin(folder)?;
            let copied =
                copy_store(&Store::at(backup).states(), &Store::at(beside.path()).states())?;
            beside.commit().map_err(unwritable(folder))?;
            copied
        }
    };
    data.commit().map_err(unwritable(&config.data))?;
    Ok(Copied { snapshot, program })
}

/// Refuses a sequencer that has any data.
pub fn check_no_data(config: &SequencerConfig) -> Result<(), BackupError> {
    check_empty(&config.data)?;
    match own_store(config).filter(|store| store.path().symlink_metadata().is_ok()) {
        Some(store) => Err(BackupError::Exists(store.path().display().to_string())),
        None => Ok(()),
    }
}

fn unwritable(folder: &Path) -> impl Fn(io::Error) -> DiskError {
    move |error| DiskError::from_io("write", &folder.display().to_string(), error)
}

fn own_store(config: &SequencerConfig) -> Option<KeptStates> {
    config.program.as_ref().map(|program| program.plan.store().states())
}

fn copy_store(from: &KeptStates, to: &KeptStates) -> Result<CopiedVersions, RunError> {
    from.copy_to(to).map_err(|error| RunError::new(error.code(), error))
}

/// Copies the newest snapshot from one folder to another, and returns its position.
fn copy_snapshot(from: &Path, to: &Path, owner: Owner) -> Result<Option<Position>, BackupError> {
    let mut attempts = 1;
    let checkpoint = loop {
        match read_checkpoint(from, owner) {
            Err(BackupError::Snapshot(SnapshotError::Disk(DiskError::Missing { .. })))
                if attempts < ATTEMPTS_MAX =>
            {
                attempts += 1;
            }
            read => break read?.0,
        }
    };
    let Some(checkpoint) = checkpoint.map(Checkpoint::without_log) else { return Ok(None) };
    let mut snapshots = Snapshots::new(FileDisk::open(to.join(SNAPSHOTS))?, owner);
    snapshots.save(Slot(checkpoint.point.next.0), &checkpoint.manifest(), checkpoint.chunks())?;
    Ok(Some(checkpoint.point.next))
}

/// Reads the newest intact snapshot, or the checkpoint of an earlier release, and lists the newer
/// snapshots that are damaged. Writes nothing.
///
/// # Errors
/// [`BackupError`] if the disk fails, or if there are snapshots but none is intact.
pub fn read_checkpoint(
    folder: &Path,
    owner: Owner,
) -> Result<(Option<Checkpoint>, Vec<SnapshotWarning>), BackupError> {
    let malformed = |reason: &str| BackupError::SnapshotMalformed(reason.to_owned());
    let released = folder.join(RELEASED_CHECKPOINT);
    match fs::read(&released) {
        Ok(bytes) => {
            let read = Checkpoint::read_released(&bytes);
            let read = read.ok_or_else(|| malformed(&released.display().to_string()))?;
            return Ok((Some(read), Vec::new()));
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => {
            return Err(DiskError::from_io("read", &released.display().to_string(), error).into());
        }
    }
    if !folder.join(SNAPSHOTS).is_dir() {
        return Ok((None, Vec::new()));
    }
    let mut snapshots = Snapshots::new(FileDisk::open(folder.join(SNAPSHOTS))?, owner);
    let LoadedSnapshot { snapshot, warnings } = snapshots.newest()?;
    match (snapshot, warnings.first()) {
        (None, None) => Ok((None, warnings)),
        (None, Some(damage)) => Err(malformed(&format!("{}: {}", damage.file, damage.reason))),
        (Some(stored), _) => Checkpoint::read(stored.manifest(), &stored.all_chunks()?)
            .map(|checkpoint| (Some(checkpoint), warnings))
            .ok_or_else(|| malformed("it is not a sequencer's, or a later release wrote it")),
    }
}
