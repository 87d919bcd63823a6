//! Checks a whole log without trusting any part of it.
//!
//! Each module uses only those after it.
//!
//! | module | job |
//! |---|---|
//! | [`archive`] | reads the files of `quorate archive` |
//! | [`outsider`] | prepares the service's program from a backup alone |
//! | [`report`] | prints the result |
//! | [`walk`] | checks each entry |
//! | [`upstream`] | executes all requests again on a fresh service instance |
//! | [`shortcut`] | finds signed states for that instance, if it cannot execute the whole log |
//! | [`program`] | starts that instance, in each version that the log names |
//! | [`differences`] | collects that instance's differences from the log, and their acceptances |
//! | [`tiles`] | compares the Merkle tree with the published tiles |
//! | [`source`], [`folder`] | read the log from a gateway, a replica's data folder or a backup |
//! | [`sequencer`] | checks a sequencer's folder, which has no log |
//! | [`summary`] | holds what was checked |
//! | [`exchanges`], [`signatures`] | check the exchange beside an entry, and its signatures |
//! | [`replay`] | replays the log through the replicas' code, and compares the state roots |
//! | [`since`] | compares the log with an earlier head |
//! | [`evidence`], [`finding`] | hold what sources supply, and why an audit ends early |

pub(crate) mod archive;
mod differences;
mod evidence;
pub(crate) mod exchanges;
pub(crate) mod finding;
pub(crate) mod folder;
pub(crate) mod outsider;
mod program;
mod replay;
pub(crate) mod report;
pub(crate) mod sequencer;
mod shortcut;
mod signatures;
pub(crate) mod since;
pub(crate) mod source;
pub(crate) mod summary;
mod tiles;
pub(crate) mod upstream;
pub(crate) mod walk;

use crate::{Console, Failure};
use evidence::Exchanges;
use finding::{AuditError, AuditResult};
use folder::DataFolder;
use indicatif::ProgressBar;
use quorate_proof::{ChainRules, PolicyChain};
use quorate_service::Services;
use source::LogSource;
use std::{path::Path, time::Instant};
use walk::{LogWalk, PROGRESS_TEMPLATE, Replayer, Scope};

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
