//! Audits a sequencer's data folder or backup, without changing it.

use crate::{
    Error,
    backup::{Manifest, failure, sequencer::SequencerManifest},
    files,
    finding::{AuditError, AuditResult, Finding},
    overlay::Overlay,
};
use quorate_config::{SequencerConfig, create_service};
use quorate_ledger::{FileDisk, Owner, Wal, WalError};
use quorate_node::sequencer_backup::{owner, read_checkpoint};
use quorate_proof::{Policy, PolicyChain};
use quorate_rollup::{
    execute::Executor,
    sequencer::{AuditDefect, Checkpoint, WalRecord, audit},
};
use quorate_service::Services;
use quorate_types::Wire as _;
use serde::Serialize;
use std::{
    fmt,
    path::{Path, PathBuf},
};

/// How often a folder is read while its sequencer replaces files.
const ATTEMPTS_MAX: u32 = 3;

/// The report of an audit that found nothing wrong. Its numbers are positions and counts.
#[derive(Serialize)]
pub struct SequencerReport {
    verified: bool,
    origin: String,
    sequencer: u8,
    snapshot: u64,
    proven: u64,
    next: u64,
    batches_checked: u64,
    seals_checked: u64,
    /// Whether the service executed the requests after the snapshot. A program does not.
    re_executed: bool,
}

impl fmt::Display for SequencerReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sequencer, snapshot, proven, next, .. } = self;
        let outcomes = if self.re_executed { "re-executed" } else { "not re-executed" };
        let (records, batches, seals) = (next - snapshot, self.batches_checked, self.seals_checked);
        write!(
            f,
            "audited: sequencer s{sequencer}, {batches} proofs up to position {proven}, {seals} \
             seals; {records} records after position {snapshot}, {outcomes}\n\
             note: no quorum certifies a sequencer's state; audit a replica for the whole log"
        )
    }
}

const CONFIG_NAMES: [&str; 2] = ["quorate.toml", "sequencer.toml"];

/// Returns the sequencer's configuration that is in a folder or next to it.
pub(crate) fn config_near(dir: &Path) -> Option<PathBuf> {
    let folders = [dir.to_owned(), dir.join("..")];
    let mut files = folders.iter().flat_map(|folder| CONFIG_NAMES.map(|name| folder.join(name)));
    files.find(|file| SequencerConfig::is_sequencer_file(file))
}

/// A sequencer's configuration, and its data folder or backup.
pub struct SequencerFolder {
    config: SequencerConfig,
    data: PathBuf,
}

impl SequencerFolder {
    /// Returns `None` unless `config`, or else a configuration in or next to `source`, is a
    /// sequencer's.
    pub fn find(source: &Path, config: Option<&Path>) -> Result<Option<Self>, Error> {
        // Only replicas have a log.
        if !source.is_dir() || source.join("log").is_dir() || source.join("data/log").is_dir() {
            return Ok(None);
        }
        let file = config.map(Path::to_owned).or_else(|| config_near(source));
        let Some(config) = file.map(|it| files::load_sequencer(&it)).transpose()?.flatten() else {
            return Ok(None);
        };

        let is_home = CONFIG_NAMES.iter().any(|name| source.join(name).is_file());
        let data = if is_home { config.data.clone() } else { source.to_owned() };
        Ok(Some(Self { config, data }))
    }

    /// Checks the folder against a trusted policy.
    pub fn audit(self, policy: Policy, services: &Services) -> AuditResult<SequencerReport> {
        let Self { config, data } = self;
        // Merging stops at a recovery, which anybody can sign.
        let mut trusted = PolicyChain::of(policy.clone()).map_err(Error::from)?;
        if trusted.merge(&config.policies).is_err() || trusted.newest() != config.policies.newest()
        {
            let reason = "the sequencer's policy is not the trusted one";
            return Err(Finding::new("foreign-data", reason).into());
        }
        if Manifest::exists_in(&data) {
            SequencerManifest::read_and_check(&data, &config)?;
        }
        let name = &policy.origin().name;
        let executor = match &config.program {
            Some(program) => Executor::for_program(program.rules.coverage.clone(), name),
            None => create_service(&config.service, services)
                .map(|service| Executor::new(service, name))
                .map_err(|error| Error::usage(error.code(), error))?,
        };
        let executor = executor.under(&policy);
        let mut read = read_folder(&data, owner(&config));
        for _ in 1..ATTEMPTS_MAX {
            read = read.or_else(|_| read_folder(&data, owner(&config)));
        }
        let (checkpoint, records) = read?;
        let origin = policy.origin_text().to_owned();
        let summary = audit(&config.policies, executor, checkpoint, records)
            .map_err(|defect| Finding::new(code_of(&defect), defect))?;
        Ok(SequencerReport {
            verified: true,
            origin,
            sequencer: config.me,
            snapshot: summary.snapshot.0,
            proven: summary.proven.0,
            next: summary.next.0,
            batches_checked: summary.batches,
            seals_checked: summary.seals,
            re_executed: config.program.is_none(),
        })
    }
}

fn code_of(defect: &AuditDefect) -> &'static str {
    match defect {
        AuditDefect::Proof(..) | AuditDefect::Seal(_) | AuditDefect::Order(_) => "audit-sequencer",
        AuditDefect::Outcomes(_) => "audit-state",
    }
}

/// The log comes first. A running sequencer removes records only once a snapshot covers them.
fn read_folder(data: &Path, owner: Owner) -> AuditResult<(Checkpoint, Vec<WalRecord>)> {
    data.metadata().map_err(|error| Error::file(data, &error))?;
    let disk = FileDisk::open(data).and_then(Overlay::new);
    let disk = disk.map_err(|error| Error::failed(error.code(), error))?;
    let log = Wal::open(disk, owner).map_err(|error| match error {
        WalError::Disk(_) => AuditError::from(Error::failed(error.code(), error)),
        _ => Finding::new(error.code(), error).into(),
    })?;
    let records = log.records.into_iter().map(|it| WalRecord::from_wire(&it.bytes, usize::MAX));
    let records = records.collect::<Result<Vec<_>, _>>();
    let records = records.map_err(|it| Finding::new("corrupt-log", format!("a record is {it}")))?;
    let (checkpoint, damaged) = read_checkpoint(data, owner).map_err(|error| failure(&error))?;
    if let Some(damage) = damaged.first() {
        let reason = format!("{} is damaged: {}", damage.file, damage.reason);
        return Err(Finding::new("corrupt-snapshot", reason).into());
    }
    if checkpoint.is_none() && records.is_empty() && !Manifest::exists_in(data) {
        let message = format!("{} holds no data of a sequencer", data.display());
        return Err(Error::usage("audit-folder", message).into());
    }
    Ok((checkpoint.unwrap_or_else(Checkpoint::start), records))
}
