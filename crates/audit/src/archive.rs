//! Audits an archive: the self-verifying files that `quorate archive` or a replica wrote.

use crate::{
    Error, ErrorKind, Event, Listener,
    evidence::witnessed,
    finding::{AuditError, AuditResult, Finding},
    summary::Audited,
    walk::{LogWalk, Replayer, Scope},
};
use quorate_ledger::{
    FileDisk,
    archive::{self, ArchiveError, ArchivePart, ArchiveReader},
};
use quorate_node::record::Organisations;
use quorate_proof::{ChainRules, PolicyChain};
use quorate_replica::entries::lacks_exchange;
use quorate_service::Services;
use std::{
    path::{Path, PathBuf},
    time::Instant,
};

/// Consecutive files of an archive.
pub struct ArchiveFiles {
    folder: PathBuf,
    disk: FileDisk,
    /// The files in order. There is at least one.
    pub parts: Vec<ArchivePart>,
}

impl ArchiveFiles {
    /// Finds the archive files in a folder, or the one file at `path`. Returns `None` if there is
    /// none.
    pub fn find(path: &Path) -> Result<Option<Self>, Error> {
        let part_in_name =
            path.file_name().and_then(|name| name.to_str()).and_then(ArchivePart::parse);
        let (folder, single_part) = match part_in_name.filter(|_| path.is_file()) {
            Some(part) => (path.parent().unwrap_or(Path::new("")), Some(part)),
            None if path.is_dir() => (path, None),
            None => return Ok(None),
        };
        let folder = if folder.as_os_str().is_empty() { Path::new(".") } else { folder };
        let unreadable = |error: ArchiveError| failure(folder, &error);
        let disk = FileDisk::open(folder).map_err(|error| unreadable(error.into()))?;
        let parts = match single_part {
            Some(part) => vec![part],
            None => archive::parts(&disk).map_err(|error| unreadable(error.into()))?,
        };
        if parts.is_empty() {
            return Ok(None);
        }
        let parts = archive::covering_parts(&parts).map_err(unreadable)?;
        Ok(Some(Self { folder: folder.to_owned(), disk, parts }))
    }

    /// Adds the epochs that the archive can prove.
    pub fn add_policies(&self, policies: &mut PolicyChain) -> Result<(), Error> {
        crate::files::add_stored_policies(policies, &self.disk)
    }

    /// Returns the names that it has for the signers' keys.
    #[must_use]
    pub fn organisations(&self) -> Organisations {
        Organisations::in_folder(&self.folder)
    }

    /// Opens a file.
    pub fn open(
        &self,
        part: ArchivePart,
        policies: &PolicyChain,
    ) -> Result<ArchiveReader<FileDisk>, Error> {
        let archived = ArchiveReader::open(self.disk.clone(), part, policies);
        archived.map_err(|error| self.failure(&error))
    }

    /// Converts an error into a failure that names the folder.
    pub fn failure(&self, error: &ArchiveError) -> Error {
        failure(&self.folder, error)
    }
}

/// Converts an error into a failure: exit code 3 for damage, 1 for an I/O error.
pub fn failure(folder: &Path, error: &ArchiveError) -> Error {
    let folder = folder.display();
    match error {
        ArchiveError::Log(_) => Error::failed(error.code(), error),
        ArchiveError::Disk(_) => Error::failed(error.code(), format_args!("{folder}: {error}")),
        ArchiveError::Missing { .. } => {
            Error::not_verified(error.code(), format_args!("{folder}: {error}"))
        }
        _ => Error::not_verified(error.code(), format_args!("{folder}/{error}")),
    }
}

/// Turns damage into a finding. An I/O error remains a failure.
pub fn to_audit_error(failure: Error) -> AuditError {
    match failure.kind {
        ErrorKind::NotVerified => Finding::new(failure.code, failure.message).into(),
        _ => failure.into(),
    }
}

/// Consecutive requests whose exchanges are missing.
#[derive(Default)]
struct Gap {
    first: u64,
    count: u64,
}

impl Gap {
    fn add(&mut self, index: u64) {
        if self.count == 0 {
            self.first = index;
        }
        self.count += 1;
    }

    /// Refuses a single missing exchange after entry `from`. Pruning removes long ranges.
    fn close(&mut self, from: u64) -> Result<(), Finding> {
        let Self { first, count } = std::mem::take(self);
        if count != 1 || first <= from {
            return Ok(());
        }
        let reason = format!(
            "its exchange is missing; use another replica's archive, or --from {}",
            first + 1
        );
        Err(Finding::at(first, "audit-exchange", reason))
    }
}

/// Audits an archive.
pub async fn audit(
    policies: &PolicyChain,
    files: &ArchiveFiles,
    scope: Scope,
    services: &Services,
    replayer: Replayer,
    listener: &Listener,
) -> AuditResult<Audited> {
    let started = Instant::now();
    ChainRules::of_policy(policies.first().text())
        .map_err(|error| Error::usage(error.code(), error))?;
    let (Some(first), Some(last)) = (files.parts.first(), files.parts.last()) else {
        return Err(Error::usage("audit-folder", "the archive has no files").into());
    };
    let open = |part| files.open(part, policies).map_err(to_audit_error);
    let certified = witnessed(policies, open(*last)?.certificate());
    let from = scope.from.max(first.first);
    if from > 1 && matches!(replayer, Replayer::Instance(_)) {
        let message = format!("an instance cannot start at entry {from}");
        return Err(Error::usage("audit-from", message).into());
    }
    let mut walk =
        LogWalk::new(policies, certified.head, Scope { from, ..scope }, services, replayer)?;
    walk.start_after(open(*first)?.start_frontier().clone());
    listener.tell(Event::Began { size: certified.head.size, first: first.first });
    if let Err(error) = check_files(files, &mut walk, policies, from, listener).await {
        return Err(walk.first_defect(error));
    }
    listener.tell(Event::Ended);
    let summary = walk.finish()?;
    let count = files.parts.len();
    let notes = vec![format!("{count} files of an archive; archives have no tiles to check")];
    Ok(Audited { certified, summary, notes, elapsed: started.elapsed() })
}

async fn check_files(
    files: &ArchiveFiles,
    walk: &mut LogWalk<'_>,
    policies: &PolicyChain,
    from: u64,
    listener: &Listener,
) -> AuditResult<()> {
    let mut gap = Gap::default();
    for part in &files.parts {
        let archived = files.open(*part, policies).map_err(to_audit_error)?;
        let (mut in_slot, mut engine) = (false, None);
        for (index, item) in (part.first..).zip(archived.items()) {
            let item = item.map_err(|error| to_audit_error(files.failure(&error)))?;
            // Files of several replicas may overlap.
            if index < walk.next_index() {
                continue;
            }
            if in_slot && walk.slot_ends_before(&item.entry) {
                walk.close_slot(None, engine)?;
            }
            in_slot = true;
            engine = item.opening.map(|opening| opening.engine);
            if lacks_exchange(&item) {
                // The replica that wrote the file had fetched this entry without its exchange.
                walk.skip_exchanges(index + 1)?;
                gap.add(index);
            } else if item.exchange.is_some() {
                gap.close(from)?;
            }
            walk.check_entry(item.entry, item.exchange).await?;
            listener.tell(Event::Checked);
        }
        let head = crate::evidence::SlotProof::Head(archived.certificate().head);
        walk.close_slot(Some(head), engine)?;
        walk.discard_tiles();
    }
    Ok(gap.close(from)?)
}
