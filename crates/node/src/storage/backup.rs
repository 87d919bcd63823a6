//! Copies a replica's data into a backup, and restores a data folder from one.
//!
//! A backup holds what a quorum certified: the log up to a certified head, its certificates, and
//! the newest snapshot below it. It is copied item by item through the ledger, so the replica may
//! keep running. Nothing in it is specific to one replica, so it can restore any replica of the
//! chain.
//!
//! It holds no votes. A copied vote log lacks the later votes, so a replica that used it could vote
//! twice. A restored folder therefore has no vote log, and the replica treats its disk as lost
//! (rule `rejoin-before-voting`): it neither votes, cosigns nor leads until it has rejoined. The
//! backup only saves it from fetching that data.
//!
//! A restore that is interrupted leaves an empty data folder, and can be run again.

mod contents;
mod items;
#[cfg(test)]
mod tests;

pub use contents::Contents;

use super::notes;
use crate::{error::RunError, storage::keys::load_keys};
use quorate_config::{
    Config,
    data::{DataFolder, RESTORE_LABEL},
};
use quorate_ledger::{
    Disk, DiskError, FileDisk, Log, LogError, LogReader, Owner, Repeats, SnapshotError, Snapshots,
};
use quorate_proof::{GroupId, PolicyChain, PolicyTree, Strict};
use quorate_replica::Snapshot;
use quorate_store::{Store, states::StateFile, versions::ProgramVersions};
use quorate_system::files::Staging;
use quorate_types::{Head, Index, LogItem, Opening, Slot, StableCertificate};
use quorate_version::FilesError;
use std::{fs, io, path::Path};

/// How many items, or bytes, are read before they are written.
const BATCH_ITEMS: usize = 64;
const BATCH_BYTES: usize = 4 << 20;

/// A folder that a file system creates in its own root.
const LOST_AND_FOUND: &str = "lost+found";

/// The locations of a log and its snapshots.
#[derive(Clone, Debug)]
pub struct Folders<D> {
    /// The log of entries.
    pub log: D,
    /// Snapshots.
    pub snapshots: D,
    /// The chain and replica that they belong to.
    pub owner: Owner,
}

/// The result of a copy.
#[derive(Clone, Debug)]
pub struct Copied {
    /// The certificate of the newest head. Nothing after it was copied.
    pub certificate: StableCertificate,
    /// The slot of the snapshot, if there is one.
    pub snapshot: Option<Slot>,
}

/// Why nothing could be copied.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The log cannot be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The snapshot cannot be read or written.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    /// No head of the log is certified.
    #[error("the log has no certified head, so there is nothing to back up")]
    Uncertified,
    /// A certificate lacks a quorum of this cluster, or does not match this log.
    #[error("the log is not the one that was certified: {0}")]
    NotCertified(String),
    /// The snapshot is malformed.
    #[error("the snapshot is damaged: {0}")]
    SnapshotMalformed(String),
    /// The log is pruned, and nothing replaces its first requests.
    #[error(
        "the log is pruned before entry {from}, and the backup has no {missing} from there to its end"
    )]
    LacksState {
        /// The first entry with its request.
        from: u64,
        /// What would replace the earlier ones.
        missing: &'static str,
    },
    /// A program's version or state cannot be copied.
    #[error(transparent)]
    Program(#[from] FilesError),
    /// The destination is not empty.
    #[error("{0} already exists; restore never overwrites, so move it away first")]
    Exists(String),
    /// The backup is older than the replica's log, or pruned beyond it.
    #[error("the backup does not continue the {0} entries of this replica's log")]
    NoContinuation(u64),
    /// The keys, the `data` setting or a program's files cannot be used, or the process runs.
    #[error(transparent)]
    Replica(#[from] RunError),
    /// The folder cannot be created.
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl BackupError {
    /// Returns a stable code that `quorate explain` knows.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Log(error) => error.code(),
            Self::Snapshot(error) => error.code(),
            Self::Uncertified => "backup-uncertified",
            Self::NotCertified(_) => "backup-not-certified",
            Self::SnapshotMalformed(_) => "corrupt-snapshot",
            Self::Exists(_) | Self::NoContinuation(_) => "restore-exists",
            Self::LacksState { .. } => "backup-lacks-state",
            Self::Program(error) => error.code(),
            Self::Replica(error) => error.code,
            Self::Disk(error) => error.code(),
        }
    }

    /// Whether the data is damaged or forged, as opposed to a failure of the disk.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::NotCertified(_)
                | Self::SnapshotMalformed(_)
                | Self::Log(LogError::Corrupt { .. })
                | Self::Snapshot(SnapshotError::Corrupt { .. })
        )
    }
}

/// Copies the certified data into folders that have no log yet.
///
/// The source may grow meanwhile. The copy ends at the newest head that was certified when the
/// source was opened.
///
/// # Errors
/// [`BackupError`]. Files that were already written stay.
pub fn copy<S: Disk, T: Disk>(
    from: &Folders<S>,
    to: &Folders<T>,
    policies: &PolicyChain,
) -> Result<Copied, BackupError> {
    // The snapshot is read first, because the log only grows and must reach the snapshot.
    let snapshot = newest_snapshot(from)?;
    let reader = Log::open(from.log.clone(), from.owner)?.log.reader();
    let policies = with_stored(policies, &from.log)?;
    let certificate = last_usable(&reader, &policies, &from.log)?;
    copy_log(&reader, &certificate.head, to)?;
    quorate_ledger::policies::update(&to.log, &policies)?;
    let snapshot = snapshot.filter(|snapshot| snapshot.log_size <= certificate.head.size);
    if let Some(CheckedSnapshot { stored, slot, .. }) = &snapshot {
        let mut snapshots = Snapshots::new(to.snapshots.clone(), to.owner);
        stored.with_chunks(|chunks| snapshots.save(*slot, stored.manifest(), chunks))??;
    }
    Ok(Copied { certificate, snapshot: snapshot.map(|snapshot| snapshot.slot) })
}

/// A well-formed snapshot. Its file is open, so it stays readable if its replica removes it.
struct CheckedSnapshot<D> {
    stored: quorate_ledger::snapshots::Snapshot<D>,
    slot: Slot,
    log_size: u64,
}

fn newest_snapshot<D: Disk>(from: &Folders<D>) -> Result<Option<CheckedSnapshot<D>>, BackupError> {
    let newest = Snapshots::new(from.snapshots.clone(), from.owner).newest()?.snapshot;
    let Some(stored) = newest else { return Ok(None) };
    let (slot, log_size) = stored
        .with_chunks(|chunks| Snapshot::check(stored.manifest(), chunks))?
        .map_err(|error| BackupError::SnapshotMalformed(error.to_string()))?;
    Ok(Some(CheckedSnapshot { stored, slot, log_size }))
}

/// Adds the later epochs that a log's folder can prove.
fn with_stored(known: &PolicyChain, log: &impl Disk) -> Result<PolicyChain, BackupError> {
    let mut policies = known.clone();
    if let Some(text) = quorate_ledger::policies::read(log)? {
        let group = quorate_ledger::policies::group(log)?.unwrap_or(known.group());
        let merged = PolicyTree::parse(&text, &Strict).and_then(|tree| {
            policies.merge(tree.overlapping(group).next().unwrap_or(&tree.chains()[0]))
        });
        merged.map_err(|error| BackupError::NotCertified(error.to_string()))?;
    }
    Ok(policies)
}

/// Returns the newest certificate within the log, after verifying it against the entries.
///
/// # Errors
/// [`BackupError`] if there is none, or if it does not certify the log.
pub fn newest_certificate<D: Disk>(
    reader: &LogReader<D>,
    policies: &PolicyChain,
) -> Result<StableCertificate, BackupError> {
    let certificate = reader.certificate_within()?.ok_or(BackupError::Uncertified)?;
    let wrong = |error: &dyn ToString| BackupError::NotCertified(error.to_string());
    policies.verify_stored(&Strict, &certificate).map_err(|error| wrong(&error))?;
    match reader.root(certificate.head.size)? {
        Some(root) if root == certificate.head.root => Ok(certificate),
        _ => Err(wrong(&"its entries do not lead to the certified root")),
    }
}

/// Copies the log up to a certified head, and each certificate right after its entries.
fn copy_log<S: Disk, T: Disk>(
    reader: &LogReader<S>,
    head: &Head,
    to: &Folders<T>,
) -> Result<(), BackupError> {
    let mut log = Log::open(to.log.clone(), to.owner)?.log;
    if log.size() > 0 {
        return Err(BackupError::Exists("a log".to_owned()));
    }
    if reader.has_references() {
        log.allow_references(Repeats::default())?;
    }
    let mut items = reader.items(Index(0))?;
    let mut next = reader.certificate_from(Slot(0))?;
    let mut batch: Vec<LogItem> = Vec::with_capacity(BATCH_ITEMS);
    let mut check = items::ItemCheck::new(reader);
    while log.size() < head.size {
        let left = usize::try_from(head.size - log.size()).unwrap_or(usize::MAX);
        let mut bytes = 0;
        for item in items.by_ref().take(left.min(BATCH_ITEMS)) {
            let item = item?;
            check.add(&item)?;
            bytes += borsh::object_length(&item).unwrap_or(BATCH_BYTES);
            batch.push(item);
            if bytes >= BATCH_BYTES {
                break;
            }
        }
        if batch.is_empty() {
            return Err(BackupError::NotCertified("the log ends before its head".to_owned()));
        }
        log.append(&batch)?;
        batch.clear();
        while let Some(certificate) = next.take_if(|next| next.head.size <= log.size()) {
            log.put_certificate(&certificate)?;
            next = reader.certificate_from(certificate.slot().next())?;
        }
    }
    let complete_from = check.finish(log.size())?;
    let mut size = 0;
    while let Some(seal) = reader.seal_after(size).filter(|seal| seal.size <= log.size()) {
        log.put_seal(seal)?;
        size = seal.size;
    }
    log.sync()?;
    if complete_from > 0 {
        log.prune_point().prune(complete_from)?;
    }
    Ok(())
}

/// Creates a replica's data folder from a backup. It gets no vote log, so the replica rejoins at
/// its next start as after a lost disk. Its program starts from `state`, which the caller vouches
/// for.
///
/// # Errors
/// [`BackupError::Exists`] if the folder has any data, and [`BackupError::Replica`] while the
/// replica runs. A failed restore leaves nothing behind.
pub fn restore<S: Disk>(
    config: &Config,
    from: &Folders<S>,
    versions: &ProgramVersions,
    state: Option<&StateFile>,
) -> Result<Copied, BackupError> {
    // The lock is held until the end, so that nobody starts the replica meanwhile.
    let (_, _lock) = load_keys(config)?;
    let data = config.data();
    let unwritable = |error| DiskError::from_io("write", &data.display().to_string(), error);
    notes::check_not_left_behind(config)?;
    check_empty(&data)?;
    // This creates a missing data folder, with access only for its owner.
    FileDisk::open(&data)?;
    let staging = Staging::begin(&data, RESTORE_LABEL).map_err(unwritable)?;
    let (log, snapshots) = DataFolder::open_without_wal(staging.path())?;
    let to = Folders { log, snapshots, owner: config.owner() };
    let copied = copy(from, &to, config.policies())?;
    append_recovery(&to, config.policies(), &copied.certificate)?;
    let store = Store::at(staging.path()).states();
    if let Some(plan) = config.program() {
        // The member's own copy has its own unhashed parts. A plain restore may precede those
        // files.
        if state.is_some() || plan.version.files.as_ref().is_none_or(|files| files.exists()) {
            store.first_version(&plan.version)?;
        }
    }
    versions.copy_versions_to(store.versions())?;
    if let Some(state) = state {
        store.install(state)?;
    }
    staging.commit().map_err(unwritable)?;
    Ok(copied)
}

/// Appends the rest of a backup to a stopped replica's log, and leaves its votes alone. A crash
/// leaves a shorter part of it.
///
/// # Errors
/// [`BackupError`], also if the backup does not continue that log.
pub fn extend<S: Disk>(config: &Config, from: &Folders<S>) -> Result<Copied, BackupError> {
    let (_, _lock) = load_keys(config)?;
    let reader = Log::open(from.log.clone(), from.owner)?.log.reader();
    let policies = with_stored(config.policies(), &from.log)?;
    let certificate = last_usable(&reader, &policies, &from.log)?;
    let (disk, _) = DataFolder::open_without_wal(&config.data())?;
    let mut log = Log::open(disk.clone(), config.owner())?.log;
    let size = log.size();
    let continues = (reader.pruned_below().max(1)..=certificate.head.size).contains(&size)
        && reader.root(size)? == log.reader().root(size)?;
    if !continues {
        return Err(BackupError::NoContinuation(size));
    }
    // The chain goes first, because entries of a later epoch cannot be read without it.
    quorate_ledger::policies::update(&disk, &policies)?;
    for (item, _) in reader.items(Index(size))?.zip(size..certificate.head.size) {
        log.append(&[item?])?;
    }
    if log.reader().newest_certificate()?.is_none_or(|it| it.slot() < certificate.slot()) {
        log.put_certificate(&certificate)?;
    }
    log.sync()?;
    Ok(Copied { certificate, snapshot: None })
}

/// Like [`newest_certificate`], but the other half's log counts only up to the split.
pub fn last_usable<D: Disk>(
    reader: &LogReader<D>,
    policies: &PolicyChain,
    folder: &D,
) -> Result<StableCertificate, BackupError> {
    match split_from(policies, quorate_ledger::policies::group(folder)?) {
        Some(end) if reader.root(end.head.size)? == Some(end.head.root) => Ok(end.clone()),
        _ => newest_certificate(reader, policies),
    }
}

/// The end of the log that a chain shares with another group, if a split has parted them.
#[must_use]
pub fn split_from(chain: &PolicyChain, other: Option<GroupId>) -> Option<&StableCertificate> {
    let other = other.filter(|it| !it.overlaps(chain.group()))?;
    let shared =
        chain.policies().zip(chain.proofs()).filter(|it| other.is_within(it.0.group_or_root()));
    shared.last().map(|it| &it.1.certificate)
}

/// Appends the end slot of a recovery that began from this very backup. Nobody else may have it
/// yet.
fn append_recovery(
    to: &Folders<FileDisk>,
    policies: &PolicyChain,
    last: &StableCertificate,
) -> Result<(), BackupError> {
    let found = policies
        .proofs()
        .find(|it| it.is_recovery() && it.certificate.slot() == last.slot().next());
    let Some(end) = found.map(|it| &it.certificate) else { return Ok(()) };
    let mut log = Log::open(to.log.clone(), to.owner)?.log;
    let before = log.reader().item(Index(last.head.size - 1))?.and_then(|it| it.opening);
    let opening = before.map(|it| Opening { slot: end.slot(), engine: end.record.engine, ..it });
    log.append(&[LogItem { entry: end.last_entry.clone(), exchange: None, opening }])?;
    if log.reader().root(end.head.size)? != Some(end.head.root) {
        return Err(BackupError::NotCertified("the recovery began from another log".to_owned()));
    }
    log.put_certificate(end)?;
    Ok(log.sync()?)
}

/// Refuses a folder that is not empty.
pub fn check_empty(folder: &Path) -> Result<(), BackupError> {
    let unreadable = |error| DiskError::from_io("read", &folder.display().to_string(), error);
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(unreadable)?,
    };
    for entry in entries {
        let entry = entry.map_err(unreadable)?;
        if entry.file_name() != LOST_AND_FOUND && entry.file_name() != *Staging::name(RESTORE_LABEL)
        {
            return Err(BackupError::Exists(entry.path().display().to_string()));
        }
    }
    Ok(())
}
