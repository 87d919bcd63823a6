//! Checks a whole log without trusting any part of it, and without changing it.
//!
//! # What an audit proves
//!
//! The auditor trusts one policy, and that at most f members of each epoch lie. From that:
//!
//! 1. **The members agreed on this log.** The policies that follow the trusted one are proven, a
//!    quorum has signed the newest head, and the entries have exactly that head's Merkle root.
//! 2. **The requests and responses are those of the entries,** as far as the source supplies them.
//!    Each has its entry's hash, and each client's signature is valid.
//! 3. **The log continues an earlier head,** if the auditor has saved one ([`since`]). Otherwise a
//!    valid log may still be an old one, or another branch after a recovery.
//!
//! If the source has every request, an audit also proves these two without trusting any member:
//!
//! 4. **The replicas followed their rules.** A replay through their code gives each slot's state
//!    root, so no request was executed twice, and each decision had its votes.
//! 5. **The service gives these responses.** A built-in or Rust service runs in that replay. A
//!    program runs only if the auditor supplies an instance, a configuration or the secret. If it
//!    begins from a signed state, the earlier responses rest on the f + 1 signers. No entry names a
//!    program's first version, so the auditor must compare that.
//!
//! An audit does not prove that every request was ordered, or that no later head exists. A defect
//! is a [`finding::Finding`]. Without one, the [`summary`] says which points were checked.
//!
//! A [`backup`] is audited like a replica's folder. Its manifest is unsigned, and only finds
//! accidental damage sooner.
//!
//! # Modules
//!
//! Each module uses only those after it.
//!
//! | module | job |
//! |---|---|
//! | [`search`] | finds entries in a folder or an archive, and checks those |
//! | [`archive`] | reads the files of `quorate archive` |
//! | [`outsider`] | prepares the service's program from a backup alone |
//! | [`export`] | replays the end of a member's own log, and keeps the program's files |
//! | [`walk`] | checks each entry |
//! | [`upstream`] | executes all requests again on a fresh service instance |
//! | `shortcut` | finds signed states for that instance, if it cannot execute the whole log |
//! | `program` | starts that instance, in each version that the log names |
//! | `differences` | collects that instance's differences from the log, and their acceptances |
//! | `tiles` | compares the Merkle tree with the published tiles |
//! | [`source`], [`folder`] | read the log from a gateway, a replica's data folder or a backup |
//! | [`sequencer`] | checks a sequencer's folder, which has no log |
//! | [`summary`] | holds what was checked |
//! | [`exchanges`], `signatures` | check the exchange beside an entry, and its signatures |
//! | `replay` | replays the log through the replicas' code, and compares the state roots |
//! | [`since`] | compares the log with an earlier head |
//! | `evidence`, [`finding`] | hold what sources supply, and why an audit ends early |
//! | [`backup`], [`overlay`] | write and check a backup's manifest; open a folder without changing it |
//! | [`files`], `events`, `error` | read what lies beside a log; inform the caller |

pub mod archive;
pub mod backup;
mod differences;
mod error;
mod events;
mod evidence;
pub mod exchanges;
pub mod export;
pub mod files;
pub mod finding;
pub mod folder;
pub mod outsider;
pub mod overlay;
mod program;
mod replay;
pub mod search;
pub mod sequencer;
mod shortcut;
mod signatures;
pub mod since;
pub mod source;
pub mod summary;
mod tiles;
pub mod upstream;
pub mod walk;

pub use error::{Error, ErrorKind};
pub use events::{Event, Listener};
pub use replay::NotExecuted;

use evidence::Exchanges;
use finding::{AuditError, AuditResult};
use folder::DataFolder;
use quorate_ledger::DiskKey;
use quorate_proof::{ChainRules, PolicyChain};
use quorate_service::Services;
use source::LogSource;
use std::{path::Path, time::Instant};
use summary::Audited;
use walk::{LogWalk, Replayer, Scope};

/// Audits a data folder, or a backup with its key, against a trusted policy. It executes all
/// requests again.
pub async fn audit_folder(
    (dir, key): (&Path, Option<DiskKey>),
    policies: &PolicyChain,
    services: &Services,
    service: Option<&str>,
    listener: &Listener,
) -> Result<(), Error> {
    let audited = async {
        let mut source = LogSource::Folder(Box::new(DataFolder::with_key(
            dir.to_owned(),
            policies.first(),
            key,
        )?));
        let policies = &source.extended(policies.clone()).await?;
        let replayer = Replayer::Service(service.map(str::to_owned));
        audit(policies, &mut source, Scope::default(), services, replayer, listener).await
    };
    match audited.await {
        Ok(_) => Ok(()),
        Err(AuditError::Failed(failure)) => Err(failure),
        Err(AuditError::Finding(finding)) => Err(finding.failure()),
    }
}

/// Audits the log of a source.
pub async fn audit(
    policies: &PolicyChain,
    source: &mut LogSource,
    scope: Scope,
    services: &Services,
    replayer: Replayer,
    listener: &Listener,
) -> AuditResult<Audited> {
    let started = Instant::now();
    ChainRules::of_policy(policies.first().text())
        .map_err(|error| Error::usage(error.code(), error))?;
    let certified = source.head(policies).await?;
    let replayer = match replayer {
        Replayer::Service(None) => Replayer::Service(source.service().await),
        chosen => chosen,
    };
    let mut walk = LogWalk::new(policies, certified.head, scope, services, replayer)?;
    if let Some(head) = source.snapshot_head(policies)? {
        walk.expect_head(&head, head.size.saturating_sub(1))?;
    }
    listener.tell(Event::Began { size: certified.head.size, first: 0 });
    walk.skip_exchanges(source.pruned())?;
    while walk.next_index() < certified.head.size {
        let checked =
            check_bundle(source, &mut walk, policies, certified.head.size, listener).await;
        if let Err(error) = checked {
            return Err(walk.first_defect(error));
        }
    }
    listener.tell(Event::Ended);
    let summary = walk.finish()?;
    Ok(Audited { certified, summary, notes: source.notes(), elapsed: started.elapsed() })
}

/// Checks the entries of one bundle.
async fn check_bundle(
    source: &mut LogSource,
    walk: &mut LogWalk<'_>,
    policies: &PolicyChain,
    size: u64,
    listener: &Listener,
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
            listener.tell(Event::Checked);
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
