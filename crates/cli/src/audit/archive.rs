//! Audits an archive: the self-verifying files that `quorate archive` or a replica wrote.

use super::{
    evidence::witnessed,
    finding::{AuditError, AuditResult, Finding},
    report,
    walk::{LogWalk, Replayer, Scope},
};
use crate::{Console, Exit, Failure};
use indicatif::ProgressBar;
use quorate_ledger::{
    FileDisk,
    archive::{self, ArchiveError, ArchivePart, ArchiveReader},
};
use quorate_proof::{ChainRules, PolicyChain};
use quorate_replica::entries::lacks_exchange;
use quorate_service::Services;
use std::{
    path::{Path, PathBuf},
    time::Instant,
};

/// Consecutive files of an archive.
pub(crate) struct ArchiveFiles {
    folder: PathBuf,
    disk: FileDisk,
    /// The files in order. There is at least one.
    pub(crate) parts: Vec<ArchivePart>,
}

impl ArchiveFiles {
    /// Finds the archive files in a folder, or the one file at `path`. Returns `None` if there is
    /// none.
    pub(crate) fn find(path: &Path) -> Result<Option<Self>, Failure> {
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
    pub(crate) fn add_policies(&self, policies: &mut PolicyChain) -> Result<(), Failure> {
        crate::policies::add_stored(policies, &self.disk)
    }

    /// Opens a file.
    pub(crate) fn open(
        &self,
        part: ArchivePart,
        policies: &PolicyChain,
    ) -> Result<ArchiveReader<FileDisk>, Failure> {
        let archived = ArchiveReader::open(self.disk.clone(), part, policies);
        archived.map_err(|error| self.failure(&error))
    }

    /// Converts an error into a failure that names the folder.
    pub(crate) fn failure(&self, error: &ArchiveError) -> Failure {
        failure(&self.folder, error)
    }
}

/// Converts an error into a failure: exit code 3 for damage, 1 for an I/O error.
pub(crate) fn failure(folder: &Path, error: &ArchiveError) -> Failure {
    let folder = folder.display();
    match error {
        ArchiveError::Log(_) => Failure::failed(error.code(), error),
        ArchiveError::Disk(_) => Failure::failed(error.code(), format_args!("{folder}: {error}")),
        ArchiveError::Missing { .. } => {
            Failure::not_verified(error.code(), format_args!("{folder}: {error}"))
        }
        _ => Failure::not_verified(error.code(), format_args!("{folder}/{error}")),
    }
}

/// Turns damage into a finding. An I/O error remains a failure.
pub(crate) fn to_audit_error(failure: Failure) -> AuditError {
    match failure.exit {
        Exit::NotVerified => Finding::new(failure.code, failure.message).into(),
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
pub(crate) async fn audit(
    policies: &PolicyChain,
    files: &ArchiveFiles,
    scope: Scope,
    services: &Services,
    replayer: Replayer,
    console: &Console,
) -> AuditResult<report::AuditReport> {
    let started = Instant::now();
    ChainRules::of_policy(policies.first().text())
        .map_err(|error| Failure::usage(error.code(), error))?;
    let (Some(first), Some(last)) = (files.parts.first(), files.parts.last()) else {
        return Err(Failure::usage("audit-folder", "the archive has no files").into());
    };
    let open = |part| files.open(part, policies).map_err(to_audit_error);
    let certified = witnessed(policies, open(*last)?.certificate());
    let from = scope.from.max(first.first);
    if from > 1 && matches!(replayer, Replayer::Instance(_)) {
        let message = format!("an instance cannot start at entry {from}");
        return Err(Failure::usage("audit-from", message).into());
    }
    let mut walk =
        LogWalk::new(policies, certified.head, Scope { from, ..scope }, services, replayer)?;
    walk.start_after(open(*first)?.start_frontier().clone());
    let bar = console.progress_bar(certified.head.size, super::walk::PROGRESS_TEMPLATE);
    bar.set_position(first.first);
    if let Err(error) = check_files(files, &mut walk, policies, from, &bar).await {
        return Err(walk.first_defect(error));
    }
    bar.finish_and_clear();
    let summary = walk.finish()?;
    let count = files.parts.len();
    let notes = vec![format!("{count} files of an archive; archives have no tiles to check")];
    Ok(report::AuditReport::new(policies, &certified, summary, notes, started.elapsed()))
}

async fn check_files(
    files: &ArchiveFiles,
    walk: &mut LogWalk<'_>,
    policies: &PolicyChain,
    from: u64,
    bar: &ProgressBar,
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
            bar.inc(1);
        }
        let head = super::evidence::SlotProof::Head(archived.certificate().head);
        walk.close_slot(Some(head), engine)?;
        walk.discard_tiles();
    }
    Ok(gap.close(from)?)
}
