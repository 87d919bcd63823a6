//! Reads a replica's data folder for an audit.

use crate::{
    Error,
    backup::states::BackupStates,
    evidence::{Exchanges, SlotProof, witnessed},
    files::{NO_LOG_HINT, read_text},
    finding::{AuditError, AuditResult, Finding},
    overlay::Overlay,
    sequencer::config_near,
};
use quorate_ledger::{
    Disk as _, DiskKey, FileDisk, Log, LogError, LogReader, Owner, SnapshotError, Snapshots,
    TileKind,
};
use quorate_node::backup::Contents;
use quorate_proof::{Entry, Policy, PolicyChain, Strict, Witnessed};
use quorate_replica::Snapshot;
use quorate_types::{
    Digest, Exchange, Head, Index, LogItem, ReplicaId, Slot, StableCertificate, UnixMillis,
};
use std::{
    ops::Range,
    path::{Path, PathBuf},
};

/// A running replica replaces the log's mark file, which can make an attempt fail.
const OPEN_ATTEMPTS: u32 = 3;

const LOCKED: &str = "the backup is encrypted, so only its hashes and certificates were checked; \
    pass --config or --secret for the rest";

/// A folder's log and newest snapshot. The folder is never modified.
pub struct DataFolder {
    pub(crate) disk: FileDisk,
    reader: LogReader<Overlay>,
    /// The snapshots, if the folder has any.
    snapshots: Option<Snapshots<Overlay>>,
    torn_bytes: u64,
    uncertified: u64,
    /// The slot of the snapshot that was checked.
    snapshot: Option<Slot>,
    checked_early: Option<AuditResult<Option<Head>>>,
    /// The service, if the folder is a backup or is next to its replica's configuration.
    pub service: Option<String>,
    /// The number of certified entries, according to a backup's manifest.
    pub listed_size: Option<u64>,
    key: Option<DiskKey>,
    is_locked: bool,
}

/// Reads `service` from the configuration next to this log's data folder. Without it, the audit
/// would mistake an HTTP program for a built-in service, and reject a valid log.
fn configured_service(log: &Path) -> Option<String> {
    let log = log.canonicalize().ok()?;
    let text = read_text(&log.parent()?.parent()?.join("quorate.toml")).ok()?;
    let file: toml::Table = text.parse().ok()?;
    file.get("service")?.as_str().map(str::to_owned)
}

impl DataFolder {
    /// Opens `DIR/log`, or `DIR/data/log` of a replica's folder.
    pub fn open(dir: PathBuf, policy: &Policy) -> AuditResult<Self> {
        Self::with_key(dir, policy, None)
    }

    /// Like [`Self::with_key`], for a folder whose replica may be running.
    pub fn of_running(dir: &Path, policy: &Policy, key: Option<DiskKey>) -> AuditResult<Self> {
        let open = || Self::with_key(dir.to_owned(), policy, key);
        (1..OPEN_ATTEMPTS).find_map(|_attempt| open().ok()).map_or_else(open, Ok)
    }

    /// Adds the epochs that it can prove.
    pub fn add_policies(&self, policies: &mut PolicyChain) -> Result<(), Error> {
        crate::files::add_stored_policies(policies, &self.disk)
    }

    /// Returns the data folder or the backup that has the log.
    #[must_use]
    pub fn path(&self) -> &Path {
        self.disk.path().parent().unwrap_or(Path::new(""))
    }

    /// Leaves out the exchanges and the snapshot, because the backup's key is missing.
    pub fn lock(&mut self) {
        self.is_locked = true;
        self.snapshots = None;
    }

    /// Whether that is so.
    pub fn is_locked(&self) -> bool {
        self.is_locked
    }

    /// Like [`Self::open`], for a backup with this key.
    pub fn with_key(dir: PathBuf, policy: &Policy, key: Option<DiskKey>) -> AuditResult<Self> {
        let log = [dir.join("log"), dir.join("data/log"), dir.clone()];
        let has_log = |path: &&PathBuf| path.join("log-entries").is_file();
        let log = log.iter().find(has_log).ok_or_else(|| {
            let message = format!("{} is not a replica's data folder", dir.display());
            Error::usage("audit-folder", message).hint(match config_near(&dir).is_some() {
                true => NO_LOG_HINT,
                false => "name the folder that holds `log`, such as cluster/r0/data",
            })
        })?;
        let unreadable = |error| Error::failed("file", error);
        let disk = FileDisk::open(log).map_err(unreadable)?;
        let overlay = Overlay::with_key(disk.clone(), key).map_err(unreadable)?;
        // The files name the number of their folder, which no policy tells.
        let mut owner = Owner { chain: policy.origin().chain, replica: ReplicaId(0) };
        loop {
            match Log::open(overlay.clone(), owner) {
                Ok(opened) => {
                    return Ok(Self {
                        disk,
                        reader: opened.log.reader(),
                        snapshots: open_snapshots(log, owner, key)?,
                        torn_bytes: opened.truncated_bytes,
                        uncertified: 0,
                        snapshot: None,
                        checked_early: None,
                        service: configured_service(log),
                        listed_size: None,
                        key,
                        is_locked: false,
                    });
                }
                Err(LogError::Foreign { found, .. }) if found.replica > owner.replica => {
                    owner.replica = found.replica
                }
                Err(error) => return Err(log_error(error)),
            }
        }
    }

    /// Reads what this folder, which is the backup `dir`, offers to a recovery.
    pub fn backup_states(&self, dir: &Path, policies: &PolicyChain) -> Result<BackupStates, Error> {
        let service = self.service.as_deref().unwrap_or_default();
        let read = || {
            Contents::read(
                &crate::overlay::open_backup(dir, self.reader.owner(), self.key)?,
                policies,
            )
        };
        let contents = read().map_err(|error| crate::backup::failure(&error))?;
        Ok(BackupStates::new(dir, contents, service))
    }

    /// Returns the time of the first entry, which the audit verifies later.
    pub(crate) fn genesis_time(&self) -> Result<UnixMillis, Error> {
        let text = self.reader.entry(Index(0)).map_err(|error| log_error(error).failure())?;
        let entry = Entry::parse(&text.unwrap_or_default());
        Ok(entry.map_err(|error| Finding::at(0, error.code(), "it is not an entry"))?.time)
    }

    /// Returns the newest certified head.
    pub(crate) fn head(&mut self, policies: &PolicyChain) -> AuditResult<Witnessed> {
        let newest = self.reader.newest_certificate().map_err(log_error)?;
        let Some(certificate) = newest else {
            if self.reader.size() <= 1 {
                return Err(crate::finding::nothing_certified().into());
            }
            return Err(Finding::new("audit-head", "the folder holds no certified head").into());
        };
        let size = self.reader.size();
        check_certificate(policies, &certificate, certificate.head.size.saturating_sub(1))?;
        if certificate.head.size > size {
            let reason = format!(
                "{} entries are certified, and the folder holds {size}",
                certificate.head.size
            );
            return Err(Finding::at(size, "audit-truncated", reason).into());
        }
        if let Some(listed) = self.listed_size.filter(|listed| *listed != certificate.head.size) {
            let size = certificate.head.size;
            let reason = format!("the manifest lists {listed} entries, and {size} are certified");
            return Err(Finding::new("backup-damaged", reason).into());
        }
        self.uncertified = size - certificate.head.size;
        Ok(witnessed(policies, &certificate))
    }

    /// Checks the snapshot before any slow step, because a running replica replaces it.
    pub fn check_snapshot_early(&mut self, policies: &PolicyChain) {
        self.checked_early = Some(self.snapshot_head(policies));
    }

    /// Checks the newest snapshot's state against its certificate, and returns its head.
    pub(crate) fn snapshot_head(&mut self, policies: &PolicyChain) -> AuditResult<Option<Head>> {
        if let Some(checked) = self.checked_early.take() {
            return checked;
        }
        let Some(snapshots) = &mut self.snapshots else { return Ok(None) };
        let loaded = snapshots.newest().map_err(snapshot_error)?;
        if let Some(damage) = loaded.warnings.first() {
            let reason = format!("{} is damaged: {}", damage.file, damage.reason);
            return Err(Finding::new("corrupt-snapshot", reason).into());
        }
        let Some(stored) = loaded.snapshot else { return Ok(None) };
        let read = stored.with_chunks(|chunks| Snapshot::read(stored.manifest(), chunks));
        let Snapshot { certificate, frontier, mut service, mut replay, signatures } = read
            .map_err(snapshot_error)?
            .map_err(|error| Finding::new("corrupt-snapshot", error))?;
        let last = certificate.head.size.saturating_sub(1);
        check_certificate(policies, &certificate, last)?;
        let record = &certificate.record;
        if (frontier.size(), frontier.root()) != (certificate.head.size, certificate.head.root) {
            let reason = "the snapshot's frontier does not match its head";
            return Err(Finding::at(last, "audit-state", reason).into());
        }
        let replay_root = signatures.seal(&replay.root());
        if (service.root(), replay_root) != (record.service, record.replay) {
            let reason = "the snapshot's state does not have the roots that were certified";
            return Err(Finding::at(last, "audit-state", reason).into());
        }
        self.snapshot = Some(record.slot);
        Ok(Some(certificate.head))
    }

    /// Returns the first `width` hashes or entries of a tile. Hashes come straight from the files,
    /// because opening the log rebuilds them, which would hide damage.
    pub(crate) fn tile(&self, kind: TileKind, n: u64, width: u16) -> AuditResult<Vec<u8>> {
        let first = n.saturating_mul(256);
        match kind {
            TileKind::Entries => {
                let bundle = self.reader.entry_bundle(n, width).map_err(log_error)?;
                bundle.ok_or_else(|| Finding::at(first, "audit-entry", "it is missing").into())
            }
            TileKind::Hashes(level) => {
                let mut hashes = vec![0; usize::from(width) * 32];
                let file = format!("log-tiles-{level}");
                match self.disk.read(&file, first.saturating_mul(32), &mut hashes) {
                    Ok(read) => hashes.truncate(read),
                    Err(quorate_ledger::DiskError::Missing { .. }) => hashes.clear(),
                    Err(error) => return Err(Error::failed(error.code(), error).into()),
                }
                Ok(hashes)
            }
        }
    }

    /// Returns the size of the newest head, which the audit verifies later.
    pub(crate) fn certified_size(&self) -> Option<u64> {
        Some(self.reader.newest_certificate().ok()??.head.size)
    }

    /// Returns the first entry whose exchange is kept.
    pub(crate) fn pruned(&self) -> u64 {
        self.reader.pruned_below()
    }

    pub(crate) fn size(&self) -> u64 {
        self.reader.size()
    }

    pub(crate) fn item(&mut self, index: Index) -> AuditResult<Option<LogItem>> {
        self.read(|reader| reader.item(index))
    }

    /// Reads the wanted exchanges of a range of entries.
    pub(crate) fn exchanges(
        &mut self,
        indices: Range<u64>,
        wanted: &[bool],
    ) -> AuditResult<Exchanges> {
        if self.is_locked {
            return Ok(Exchanges::Withheld(LOCKED.to_owned()));
        }
        let mut exchanges = Vec::with_capacity(wanted.len());
        for (index, wanted) in indices.zip(wanted) {
            exchanges.push(if *wanted { self.exchange(index)? } else { None });
        }
        Ok(Exchanges::Available(exchanges))
    }

    fn exchange(&mut self, index: u64) -> AuditResult<Option<Exchange>> {
        Ok(self.read(|reader| reader.exchange(Index(index)))?.flatten())
    }

    /// Reads something that a running replica may have pruned since the log was opened. Freed space
    /// looks like damage, so only what the newest log still keeps can be a finding.
    pub(crate) fn read<T>(
        &mut self,
        read: impl Fn(&LogReader<Overlay>) -> Result<T, LogError>,
    ) -> AuditResult<T> {
        loop {
            match read(&self.reader) {
                Err(LogError::Corrupt { .. }) if self.follow_pruning() => {}
                result => return result.map_err(log_error),
            }
        }
    }

    /// Opens the log again. Returns whether more of it is pruned now.
    fn follow_pruning(&mut self) -> bool {
        let open = |_| {
            let disk = Overlay::with_key(FileDisk::open(self.disk.path()).ok()?, self.key).ok()?;
            Some(Log::open(disk, self.reader.owner()).ok()?.log.reader())
        };
        match (0..OPEN_ATTEMPTS).find_map(open) {
            Some(reader) if reader.pruned_below() > self.pruned() => {
                self.reader = reader;
                true
            }
            _ => false,
        }
    }

    /// Returns the digest of the engine's state after the slot that ends with entry `last`.
    pub(crate) fn engine_digest(&mut self, last: u64) -> AuditResult<Option<Digest>> {
        let item = self.read(|reader| reader.item(Index(last)))?;
        Ok(item.and_then(|item| item.opening).map(|opening| opening.engine))
    }

    /// Returns the certified head that covers the slot that ends with entry `last`.
    pub(crate) fn proof(&mut self, policies: &PolicyChain, last: u64) -> AuditResult<SlotProof> {
        let certificate = self.read(|reader| reader.certificate_covering(Index(last)))?;
        let certificate = certificate
            .ok_or_else(|| Finding::at(last, "audit-head", "no certified head covers it"))?;
        check_certificate(policies, &certificate, last)?;
        Ok(SlotProof::Head(certificate.head))
    }

    /// Returns remarks about the folder for the report.
    pub(crate) fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        if let Some(slot) = self.snapshot {
            notes.push(format!("the snapshot of slot {slot} has the state that was certified"));
        }
        if self.uncertified > 0 {
            let count = self.uncertified;
            notes.push(format!("{count} entries after the newest certified head are not checked"));
        }
        if self.torn_bytes > 0 {
            notes.push(format!(
                "{} bytes after the last complete entry or certificate are ignored, as after a \
                 crash",
                self.torn_bytes
            ));
        }
        notes
    }
}

/// Opens the snapshot folder next to the log's folder.
fn open_snapshots(
    log: &Path,
    owner: Owner,
    key: Option<DiskKey>,
) -> AuditResult<Option<Snapshots<Overlay>>> {
    let Some(dir) = log.parent().map(|data| data.join("snapshots")).filter(|dir| dir.is_dir())
    else {
        return Ok(None);
    };
    let unreadable = |error| Error::failed("file", error);
    let disk = FileDisk::open(dir).map_err(unreadable)?;
    Ok(Some(Snapshots::new(Overlay::with_key(disk, key).map_err(unreadable)?, owner)))
}

fn snapshot_error(error: SnapshotError) -> AuditError {
    match &error {
        SnapshotError::Disk(_) | SnapshotError::FsyncFailed { .. } | SnapshotError::TooLarge => {
            Error::failed(error.code(), &error).into()
        }
        _ => Finding::new(error.code(), &error).into(),
    }
}

fn check_certificate(
    policies: &PolicyChain,
    certificate: &StableCertificate,
    index: u64,
) -> AuditResult<()> {
    match policies.verify_stored(&Strict, certificate) {
        Ok(_) => Ok(()),
        Err(error) => Err(Finding::at(index, error.code(), &error).into()),
    }
}

/// Turns damage into a finding, and an I/O error into a failure.
fn log_error(error: LogError) -> AuditError {
    match &error {
        LogError::Corrupt { file, record, .. } => {
            // The records of this file are certificates, not entries.
            let index = (!file.contains("certificates")).then_some(Index(*record));
            Finding { index, ..Finding::new(error.code(), &error) }.into()
        }
        LogError::Version { .. } | LogError::Foreign { .. } => {
            Finding::new(error.code(), &error).into()
        }
        _ => Error::failed(error.code(), &error).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_service_is_read_from_the_configuration_next_to_the_data_folder() {
        let home = tempfile::tempdir().unwrap();
        let log = home.path().join("data/log");
        std::fs::create_dir_all(&log).unwrap();
        assert_eq!(configured_service(&log), None);
        let configuration = "service = \"program\"\n[copy]\nrun = \"flask run\"\n";
        std::fs::write(home.path().join("quorate.toml"), configuration).unwrap();
        assert_eq!(configured_service(&log).as_deref(), Some("program"));
    }
}
