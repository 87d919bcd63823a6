//! Checks a whole log without trusting any part of it.
//!
//! | module | job |
//! |---|---|
//! | [`source`] | reads the log from a gateway, a replica's data folder or a backup |
//! | [`folder`], [`overlay`] | read a data folder without changing it |
//! | [`archive`] | reads the files of `quorate archive` |
//! | [`walk`] | checks each entry |
//! | [`exchanges`] | checks the exchange that is stored beside an entry |
//! | [`signatures`] | verifies the signatures in those exchanges |
//! | [`replay`] | replays the log through the replicas' code, and compares the state roots |
//! | [`since`] | compares the log with an earlier head |
//! | [`tiles`] | compares the Merkle tree with the published tiles |
//! | [`upstream`] | executes all requests again on a fresh service instance |
//! | [`program`] | starts that instance, in each version that the log names |
//! | [`outsider`] | prepares that program from a backup alone |
//! | [`differences`] | collects that instance's differences from the log, and their acceptances |
//! | [`report`] | prints the result |
//! | [`sequencer`] | checks a sequencer's folder, which has no log |

pub(crate) mod archive;
mod differences;
pub(crate) mod exchanges;
pub(crate) mod folder;
pub(crate) mod outsider;
mod overlay;
mod program;
mod replay;
pub(crate) mod report;
pub(crate) mod sequencer;
mod signatures;
pub(crate) mod since;
pub(crate) mod source;
mod tiles;
pub(crate) mod upstream;
mod walk;

pub(crate) use overlay::Overlay;

use crate::{Console, Failure};
use folder::DataFolder;
use indicatif::ProgressBar;
use quorate_ledger::{DiskError, FileDisk, Owner};
use quorate_node::backup::Folders;
use quorate_proof::{ChainRules, Coverage, PolicyChain, RequestRules};
use quorate_replica::{ExecutionRules, epochs::EpochRules};
use quorate_service::Services;
use quorate_types::{Index, UnixMillis};
use since::EarlierHead;
use source::{Exchanges, LogSource};
use std::{borrow::Cow, path::Path, time::Instant};
use upstream::FreshInstance;
use walk::LogWalk;

const PROGRESS_TEMPLATE: &str = "{bar:40} {pos}/{len} entries, {per_sec}, {eta} left";

fn nothing_certified() -> Failure {
    Failure::failed("audit-empty", "nothing is certified yet")
}

/// A defect that an audit found in the log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Finding {
    /// The affected entry, if it is known.
    pub(crate) index: Option<Index>,
    /// A stable error code.
    pub(crate) code: Cow<'static, str>,
    /// The defect, in one sentence.
    pub(crate) reason: String,
}

/// The reason why an audit ends early.
#[derive(Clone, Debug)]
pub(crate) enum AuditError {
    /// The log has a defect.
    Finding(Finding),
    /// The audit could not continue. This says nothing about the log.
    Failed(Failure),
}

pub(crate) type AuditResult<T> = Result<T, AuditError>;

impl Finding {
    fn new(code: impl Into<Cow<'static, str>>, reason: impl std::fmt::Display) -> Self {
        Self { index: None, code: code.into(), reason: reason.to_string() }
    }

    pub(crate) fn at(index: u64, code: &'static str, reason: impl std::fmt::Display) -> Self {
        Self { index: Some(Index(index)), ..Self::new(code, reason) }
    }

    /// Returns the failure, with exit code 3.
    pub(crate) fn failure(&self) -> Failure {
        let prefix = self.index.map_or_else(String::new, |index| format!("entry {index}: "));
        Failure::not_verified(self.code.clone(), format!("{prefix}{}", self.reason))
    }
}

impl AuditError {
    /// Returns the failure that a command reports.
    pub(crate) fn failure(self) -> Failure {
        match self {
            Self::Finding(finding) => finding.failure(),
            Self::Failed(failure) => failure,
        }
    }
}

impl From<Finding> for AuditError {
    fn from(finding: Finding) -> Self {
        Self::Finding(finding)
    }
}

impl From<Finding> for Failure {
    fn from(finding: Finding) -> Self {
        finding.failure()
    }
}

impl From<Failure> for AuditError {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// What an audit covers.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Scope {
    /// The first entry to check.
    pub(crate) from: u64,
    pub(crate) since: Option<EarlierHead>,
}

/// The service that executes the logged requests again.
pub(crate) enum Replayer {
    /// A built-in service: the named one, or else the one that the source names.
    Service(Option<String>),
    /// A fresh instance of an HTTP program.
    Instance(Box<FreshInstance>),
}

/// Audits a data folder or a backup against a trusted policy, and executes all requests again.
pub(crate) async fn audit_folder(
    dir: &Path,
    policies: &PolicyChain,
    services: &Services,
    service: Option<&str>,
    console: &Console,
) -> Result<(), Failure> {
    let audited = async {
        let mut source =
            LogSource::Folder(Box::new(DataFolder::open(dir.to_owned(), policies.first())?));
        let policies = &source.extended(policies.clone()).await?;
        let replayer = Replayer::Service(service.map(str::to_owned));
        audit(policies, &mut source, Scope::default(), services, replayer, console).await
    };
    match audited.await {
        Ok(_) => Ok(()),
        Err(AuditError::Failed(failure)) => Err(failure),
        Err(AuditError::Finding(finding)) => Err(finding.failure()),
    }
}

/// Opens the log and the snapshots of a data folder or a backup without changing them.
pub(crate) fn open_read_only(dir: &Path, owner: Owner) -> Result<Folders<Overlay>, DiskError> {
    let open = |name: &str| {
        let path = dir.join(name);
        if !path.is_dir() {
            let missing = std::io::ErrorKind::NotFound.into();
            return Err(DiskError::from_io("read", &path.display().to_string(), missing));
        }
        Overlay::new(FileDisk::open(path)?)
    };
    Ok(Folders { log: open("log")?, snapshots: open("snapshots")?, owner })
}

/// Audits the log of a source.
pub(crate) async fn audit(
    policies: &PolicyChain,
    source: &mut LogSource,
    scope: Scope,
    services: &Services,
    replayer: Replayer,
    console: &Console,
) -> AuditResult<report::AuditReport> {
    let started = Instant::now();
    ChainRules::of_policy(policies.first().text())
        .map_err(|error| Failure::usage(error.code(), error))?;
    let certified = source.head(policies).await?;
    let replayer = match replayer {
        Replayer::Service(None) => Replayer::Service(source.service().await),
        chosen => chosen,
    };
    let mut walk = LogWalk::new(policies, certified.head, scope, services, replayer)?;
    if let Some(head) = source.snapshot_head(policies)? {
        walk.expect_head(&head, head.size.saturating_sub(1))?;
    }
    let bar = console.progress_bar(certified.head.size, PROGRESS_TEMPLATE);
    walk.skip_exchanges(source.pruned())?;
    while walk.next_index() < certified.head.size {
        let checked = check_bundle(source, &mut walk, policies, certified.head.size, &bar).await;
        if let Err(error) = checked {
            return Err(walk.first_defect(error));
        }
    }
    bar.finish_and_clear();
    let summary = walk.finish()?;
    Ok(report::AuditReport::new(policies, &certified, summary, source.notes(), started.elapsed()))
}

/// Checks the entries of one bundle.
async fn check_bundle(
    source: &mut LogSource,
    walk: &mut LogWalk<'_>,
    policies: &PolicyChain,
    size: u64,
    bar: &ProgressBar,
) -> AuditResult<()> {
    /// How many exchanges are in memory at once.
    const EXCHANGES_MAX: usize = 32;
    let first = walk.next_index();
    let entries = source.entries(first / 256, (size - first).min(256)).await?;
    for chunk in entries.chunks(EXCHANGES_MAX) {
        let indices = walk.next_index()..walk.next_index() + chunk.len() as u64;
        let wanted =
            indices.clone().zip(chunk).map(|(index, entry)| walk.wants_exchange(index, entry));
        let wanted: Vec<bool> = wanted.collect();
        let exchanges = source.exchanges(indices, &wanted).await?;
        if let Exchanges::Withheld(reason) = &exchanges {
            walk.mark_exchanges_withheld(reason);
        }
        // A gateway reveals its pruning only now, and a replica may prune during the audit.
        walk.skip_exchanges(source.pruned())?;
        for (position, entry) in chunk.iter().enumerate() {
            if walk.slot_ends_before(entry) {
                close_slot(source, walk, policies).await?;
            }
            walk.check_entry(entry.clone(), exchanges.get(position)).await?;
            bar.inc(1);
        }
    }
    if walk.next_index() == size {
        close_slot(source, walk, policies).await?;
    }
    walk.compare_tiles(source).await
}

/// Returns the rules for executing requests, as far as the policy defines them.
fn execution_rules(
    policies: &PolicyChain,
    genesis: UnixMillis,
    coverage: Coverage,
) -> ExecutionRules {
    // Unknown rules were rejected when the audit began.
    let version = ChainRules::of_policy(policies.first().text()).unwrap_or_default();
    let limits = quorate_config::chain_limits(policies.first(), version);
    ExecutionRules {
        authority: policies.first().origin().name.clone(),
        chain: policies.first().origin().chain,
        version,
        requests: RequestRules::of_policy(policies.first().text()),
        hardening: quorate_proof::Hardening::of_policy(policies.first().text()),
        coverage,
        policy: policies.first().digest(),
        epochs: Some(EpochRules::of(policies.clone().into())),
        genesis,
        body_max: limits.body_max,
        replay_window: limits.replay_window,
        replay_signed_max: limits.replay_signed_max,
        has_instances: false,
        // Without instances there are no deployments.
        committee: None,
    }
}

async fn close_slot(
    source: &mut LogSource,
    walk: &mut LogWalk<'_>,
    policies: &PolicyChain,
) -> AuditResult<()> {
    let proof = match walk.wants_proof() {
        Some(last) => Some(source.proof(policies, last).await?),
        None => None,
    };
    let engine = match walk.wants_engine_digest() {
        Some(last) => source.engine_digest(last).await?,
        None => None,
    };
    walk.skip_exchanges(source.pruned())?;
    Ok(walk.close_slot(proof, engine)?)
}
