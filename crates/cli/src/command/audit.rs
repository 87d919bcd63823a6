//! `quorate audit`: walks a log and believes none of it.
//!
//! | file | holds |
//! |---|---|
//! | [`source`] | where the log is read from: a gateway, a replica's data folder, or a backup |
//! | [`folder`], [`overlay`] | a data folder, read without changing a byte of it |
//! | [`archive`] | files of `quorate archive` |
//! | [`walk`] | the checks, entry by entry |
//! | [`tiles`] | the Merkle tree, compared with the tiles that are published |
//! | [`upstream`] | a fresh instance of an outside service, which executes all again |
//! | [`differences`] | its answers that differ from the log, and what operators accepted |
//! | [`told`] | the report |

pub(super) mod archive;
mod differences;
mod folder;
mod overlay;
mod source;
mod tiles;
mod told;
mod upstream;
pub(super) mod walk;

pub(super) use overlay::Overlay;

use super::{block_on, curl::parse_url, snapshot::manifest::Manifest, verify::unverified};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    program::Program,
    trust,
};
use folder::Folder;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_ledger::{DiskError, FileDisk, Owner};
use quorate_node::backup::Folders;
use quorate_proof::{ChainRules, Coverage, Entry, Policy};
use quorate_replica::Rules;
use quorate_service::Services;
use quorate_types::{Index, UnixMillis};
use source::{Exchanges, Source};
use std::{
    path::{Path, PathBuf},
    time::Instant,
};
use upstream::Upstream;
use walk::Walk;

/// Arguments.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate audit --policy policy.txt http://127.0.0.1:7400\n  \
    quorate audit --policy policy.txt --output json cluster/r0/data\n  \
    quorate audit --policy policy.txt --from 100000 http://127.0.0.1:7400\n  \
    quorate audit --policy policy.txt --upstream http://127.0.0.1:9004 http://127.0.0.1:7400\n  \
    quorate audit --policy policy.txt --config r0/quorate.toml r0/data\n  \
    quorate audit --policy policy.txt archive\n\n\
    Checks the newest head, the head of every slot, every tile and every exchange against its\n\
    entry, executes all requests again, and compares the state roots; in a folder, those of the\n\
    newest snapshot too. Gateways show requests and answers in development alone: elsewhere only\n\
    operators can have them executed again, from a data folder or a backup. The first thing found\n\
    wrong ends the audit with exit 3 and is named. A folder is only read, and may be in use.")]
pub(crate) struct Audit {
    #[command(flatten)]
    policy: trust::PolicyArgument,
    /// The first entry to check; those before it only enter the Merkle root, and nothing is
    /// executed again, since the state before it is not known
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    /// The service to execute again; else what the gateway says, or the one that `dev` would take
    #[arg(long, value_name = "S")]
    service: Option<String>,
    /// A fresh instance of a service that runs outside, to execute everything again
    #[arg(long, value_name = "URL", conflicts_with = "service")]
    upstream: Option<String>,
    /// A replica's quorate.toml, for its `[limits]` and public URLs; without --upstream, also for
    /// the program that the replica runs, which is started once more to execute everything again
    #[arg(long, value_name = "FILE", conflicts_with = "service")]
    config: Option<PathBuf>,
    /// A gateway, a replica's data folder, a backup, or files of `quorate archive`
    #[arg(value_name = "URL or DIR")]
    source: String,
}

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

    /// Exit 3.
    fn failure(&self) -> Failure {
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

impl Audit {
    /// Audits.
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        match block_on(self.audit(program, console))? {
            Ok(report) => {
                if console.is_json() {
                    console.json(&report);
                } else {
                    console.line(report.text());
                }
                Ok(Exit::Done)
            }
            Err(Stop::Failed(failure)) => Err(failure),
            Err(Stop::Found(finding)) => {
                let (index, code) = (finding.index, finding.code);
                let failure = finding.failure();
                if console.is_json() {
                    let mut json = unverified(&failure);
                    json["index"] = index.map_or(serde_json::Value::Null, |index| index.0.into());
                    console.json(&json);
                }
                let check = match code {
                    "audit-state" => "check that --service or --config is what made this log; ",
                    _ => "",
                };
                Err(failure.hint(format!("{check}`quorate explain {code}` tells more")))
            }
        }
    }

    async fn audit(&self, program: &Program, console: &Console) -> Result<told::Report, Stop> {
        let services = program.services();
        if let Some(files) = archive::Files::find(Path::new(&self.source)).map_err(archive::stop)? {
            let policy = self.policy_for_files()?;
            let by = (services, self.by(&policy).await?);
            return archive::audit(&policy, &files, self.from, by, console).await;
        }
        let (policy, mut source) = self.open().await?;
        let by = (services, self.by(&policy).await?);
        audit(&policy, &mut source, self.from, by, console).await
    }

    /// What is to execute again.
    async fn by(&self, policy: &Policy) -> Result<By, Failure> {
        let upstream = match (&self.upstream, &self.config) {
            (None, None) => return Ok(By::Service(self.service.clone())),
            _ if self.from > 1 => {
                let message = format!("a fresh instance cannot begin at entry {}", self.from);
                return Err(Failure::usage("audit-from", message));
            }
            (Some(url), config) => Upstream::new(url, config.as_deref(), policy)?,
            (None, Some(config)) => Upstream::start(config, policy).await?,
        };
        Ok(By::Copy(Box::new(upstream)))
    }

    fn policy_for_files(&self) -> Result<Policy, Failure> {
        let file = self.policy.given().ok_or_else(|| {
            Failure::usage("policy-needed", "a folder has no policy that could be believed")
                .hint("name it by --policy or $QUORATE_POLICY")
        })?;
        trust::read_policy(&file)
    }

    async fn open(&self) -> Result<(Policy, Source), Stop> {
        let path = Path::new(&self.source);
        if path.is_dir() {
            let policy = self.policy_for_files()?;
            let manifest = Manifest::is_in(path).then(|| Manifest::checked(path)).transpose()?;
            let mut folder = Folder::open(PathBuf::from(path), &policy)?;
            if let Some(manifest) = manifest {
                folder.name_service(manifest.service);
            }
            return Ok((policy, Source::Folder(Box::new(folder))));
        }
        crate::files::check_is_url(&self.source)?;
        let endpoint = parse_url(&self.source)?.endpoint;
        let trusted = self.policy.find(&endpoint).await?;
        let source = Source::gateway(endpoint, &trusted.policy, self.policy.authorities());
        Ok((trusted.policy, source))
    }
}

/// What executes again.
enum By {
    /// A service that this program has; by its name, or as the source names it.
    Service(Option<String>),
    /// A fresh instance of one that runs outside.
    Copy(Box<Upstream>),
}

/// Audits a data folder or a backup by a policy that is believed, and executes everything again.
pub(super) async fn of_folder(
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

/// The log and the snapshots of a data folder or a backup, of which no byte is changed.
pub(super) fn read_only(dir: &Path, owner: Owner) -> Result<Folders<Overlay>, DiskError> {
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

async fn audit(
    policy: &Policy,
    source: &mut Source,
    from: u64,
    (services, by): (&Services, By),
    console: &Console,
) -> Result<told::Report, Stop> {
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
    if let (1.., Some(instance)) = (pruned, &instance) {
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
    Ok(told::Report::new(policy, &certified, walked, source.notes(), started.elapsed()))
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

/// What execution knows of a cluster, as far as an audit does.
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
        // Nobody deploys where no instances are.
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
