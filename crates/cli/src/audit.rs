//! Checks a whole log, and trusts nothing in it.
//!
//! | module | job |
//! |---|---|
//! | [`source`] | reads the log from a gateway, a replica's data folder or a backup |
//! | [`folder`], [`overlay`] | read a data folder without changing it |
//! | [`archive`] | reads the files of `quorate archive` |
//! | [`walk`] | checks each entry |
//! | [`tiles`] | compares the Merkle tree with the published tiles |
//! | [`upstream`] | executes all requests again on a fresh service instance |
//! | [`differences`] | collects its answers that differ from the log, and what operators accepted |
//! | [`report`] | prints the result |

pub(crate) mod archive;
mod differences;
pub(crate) mod folder;
mod overlay;
pub(crate) mod report;
pub(crate) mod source;
mod tiles;
pub(crate) mod upstream;
pub(crate) mod walk;

pub(crate) use overlay::Overlay;

use crate::{console::Console, failure::Failure};
use folder::Folder;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_ledger::{DiskError, FileDisk, Owner};
use quorate_node::backup::Folders;
use quorate_proof::{ChainRules, Coverage, Entry, Policy};
use quorate_replica::Rules;
use quorate_service::Services;
use quorate_types::{Index, UnixMillis};
use source::{Exchanges, Source};
use std::{path::Path, time::Instant};
use upstream::Upstream;
use walk::Walk;

/// What an audit found wrong.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Finding {
    /// The entry, where one can be named.
    pub(crate) index: Option<Index>,
    /// A stable word.
    pub(crate) code: &'static str,
    /// One sentence.
    pub(crate) reason: String,
}

/// Why an audit ends early.
#[derive(Clone, Debug)]
pub(crate) enum Stop {
    /// Something is wrong.
    Found(Finding),
    /// The audit cannot go on, which says nothing about the log.
    Failed(Failure),
}

impl Finding {
    fn at(index: u64, code: &'static str, reason: impl std::fmt::Display) -> Self {
        Self { index: Some(Index(index)), code, reason: reason.to_string() }
    }

    /// Returns the failure, with exit code 3.
    pub(crate) fn failure(&self) -> Failure {
        let place = self.index.map_or_else(String::new, |index| format!("entry {index}: "));
        Failure::not_verified(self.code, format!("{place}{}", self.reason))
    }
}

impl From<Finding> for Stop {
    fn from(finding: Finding) -> Self {
        Self::Found(finding)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failed(failure)
    }
}

/// What executes the requests again.
pub(crate) enum By {
    /// A built-in service: the named one, or else the one that the source names.
    Service(Option<String>),
    /// A fresh instance of an HTTP program.
    Copy(Box<Upstream>),
}

/// Audits a data folder or a backup against a trusted policy, and executes all requests again.
pub(crate) async fn of_folder(
    dir: &Path,
    policy: &Policy,
    (services, service): (&Services, Option<&str>),
    console: &Console,
) -> Result<(), Failure> {
    let audited = async {
        let mut source = Source::Folder(Box::new(Folder::open(dir.to_owned(), policy)?));
        let by = By::Service(service.map(str::to_owned));
        audit(policy, &mut source, 0, (services, by), console).await
    };
    match audited.await {
        Ok(_) => Ok(()),
        Err(Stop::Failed(failure)) => Err(failure),
        Err(Stop::Found(finding)) => Err(finding.failure()),
    }
}

/// Opens the log and the snapshots of a data folder or a backup without changing them.
pub(crate) fn read_only(dir: &Path, owner: Owner) -> Result<Folders<Overlay>, DiskError> {
    let part = |name: &str| {
        let path = dir.join(name);
        if !path.is_dir() {
            let missing = std::io::ErrorKind::NotFound.into();
            return Err(DiskError::from_io("read", &path.display().to_string(), missing));
        }
        Overlay::over(FileDisk::open(path)?)
    };
    Ok(Folders { log: part("log")?, snapshots: part("snapshots")?, owner })
}

/// Audits the log of a source, from entry `from` on.
pub(crate) async fn audit(
    policy: &Policy,
    source: &mut Source,
    from: u64,
    (services, by): (&Services, By),
    console: &Console,
) -> Result<report::Report, Stop> {
    let started = Instant::now();
    ChainRules::of_policy(policy.text()).map_err(|error| Failure::usage(error.code(), error))?;
    let certified = source.head(policy).await?;
    let (service, mut instance) = match by {
        By::Service(Some(service)) => (Some(service), None),
        By::Service(None) => (source.service().await, None),
        By::Copy(instance) => (Some(instance.url().to_owned()), Some(instance)),
    };
    let mut walk = Walk::new(policy, certified.head, from, (services, service.as_deref()))?;
    if let Some(head) = source.snapshot_head(policy)? {
        walk.state_head(&head, head.size.saturating_sub(1))?;
    }
    let bar = progress(console, certified.head.size);
    let pruned = source.pruned();
    // No instance can begin after the first request. `--config` has other uses, so with it alone
    // the audit goes on, and its report says that nothing was executed.
    if let Some(instance) = instance.take_if(|_| pruned > 0).filter(|it| it.is_external()) {
        let url = instance.url();
        let message = format!("{url} cannot begin at entry {pruned}: what lies before was pruned");
        return Err(Failure::usage("audit-from", message).into());
    }
    walk.skip_exchanges(pruned);
    while walk.next() < certified.head.size {
        bundle(source, &mut walk, (policy, certified.head.size), instance.as_deref_mut(), &bar)
            .await?;
    }
    bar.finish_and_clear();
    let mut walked = walk.finish();
    if let (Some(instance), None) = (&instance, &walked.not_shown) {
        let (executed, accepted) = instance.finish()?;
        (walked.executed_by, walked.accepted_differences) = (Some(executed), accepted);
    }
    Ok(report::Report::new(policy, &certified, walked, source.notes(), started.elapsed()))
}

/// Checks the entries of one tile.
async fn bundle(
    source: &mut Source,
    walk: &mut Walk<'_>,
    (policy, size): (&Policy, u64),
    mut instance: Option<&mut Upstream>,
    bar: &ProgressBar,
) -> Result<(), Stop> {
    /// How many exchanges are in memory at once.
    const EXCHANGES: usize = 32;
    let first = walk.next();
    let entries = source.entries(first / 256, (size - first).min(256)).await?;
    for part in entries.chunks(EXCHANGES) {
        let run = walk.next()..walk.next() + part.len() as u64;
        let asked = run.clone().zip(part).map(|(index, entry)| walk.wants_exchange(index, entry));
        let asked: Vec<bool> = asked.collect();
        let exchanges = source.exchanges(run, &asked).await?;
        if let Exchanges::Withheld(reason) = &exchanges {
            walk.give_up_exchanges(reason);
        }
        // A replica that runs prunes meanwhile.
        walk.skip_exchanges(source.pruned());
        for (place, entry) in part.iter().enumerate() {
            if walk.slot_ends_before(entry) {
                close_slot(source, walk, policy).await?;
            }
            let exchange = exchanges.at(place);
            let parts = (instance.as_mut(), exchange.clone(), Entry::parse(entry));
            walk.take(entry.clone(), exchange)?;
            if let (Some(instance), Some(exchange), Ok(entry)) = parts {
                instance.repeat(&entry, &exchange).await?;
            }
            bar.inc(1);
        }
    }
    if walk.next() == size {
        close_slot(source, walk, policy).await?;
    }
    walk.compare_tiles(source).await
}

/// Returns the rules for executing requests, as far as the policy shows them.
fn rules(policy: &Policy, genesis: UnixMillis, coverage: Coverage) -> Rules {
    // Rules that are not known were refused when the audit began.
    let version = ChainRules::of_policy(policy.text()).unwrap_or_default();
    let limits = quorate_config::chain_limits(policy, version);
    Rules {
        authority: policy.origin().name.clone(),
        chain: policy.origin().chain,
        version,
        coverage,
        policy: policy.digest(),
        genesis,
        body_max: limits.body_max,
        replay_window: limits.replay_window,
        replay_signed_max: limits.replay_signed_max,
        instances: false,
        // Without instances there are no deployments.
        quorum: policy.witnesses().len(),
    }
}

async fn close_slot(source: &mut Source, walk: &mut Walk<'_>, policy: &Policy) -> Result<(), Stop> {
    let proof = match walk.wants_proof() {
        Some(last) => Some(source.proof(policy, last).await?),
        None => None,
    };
    let engine = match walk.wants_engine() {
        Some(last) => source.engine(last).await?,
        None => None,
    };
    Ok(walk.close_slot(proof, engine)?)
}

fn progress(console: &Console, size: u64) -> ProgressBar {
    if console.is_json() || !console.shows_progress() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{bar:40} {pos}/{len} entries, {per_sec}, {eta} left");
    ProgressBar::new(size).with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()))
}
