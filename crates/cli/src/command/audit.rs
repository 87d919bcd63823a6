//! `quorate audit`: checks a whole log.

use crate::{
    Console, Exit, Failure, Program,
    arguments::{parse_instance_url, parse_url},
    audit_report::AuditReport,
    files,
    groups::GroupChoice,
    notices::listener,
    runtime::block_on,
    status, trust,
    verdict::unverified,
};
use quorate_audit::{
    archive, audit,
    backup::{Manifest, encryption::secret_files},
    finding::{AuditError, AuditResult},
    folder::DataFolder,
    outsider::Outsider,
    sequencer::{SequencerFolder, SequencerReport},
    since::EarlierHead,
    source::LogSource,
    upstream::FreshInstance,
    walk::{Replayer, Scope},
};
use quorate_proof::{Policy, PolicyChain};
use quorate_store::Store;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate audit --policy policy.txt http://127.0.0.1:7400\n  \
    quorate audit --policy policy.txt --output json cluster/r0/data\n  \
    quorate audit --policy policy.txt --from 100000 http://127.0.0.1:7400\n  \
    quorate audit --policy policy.txt --since yesterday.json http://127.0.0.1:7400\n  \
    quorate audit --policy policy.txt --upstream http://127.0.0.1:9004 http://127.0.0.1:7400\n  \
    quorate audit --policy policy.txt --config r0/quorate.toml r0/data\n  \
    quorate audit --policy policy.txt --secret common.key backup\n  \
    quorate audit --policy policy.txt archive\n  \
    quorate audit --policy policy.txt sequencer/data\n\n\
    Checks every head, tile and client's signature, and every exchange against its\n\
    entry. Executes all requests again and compares the state roots, in a folder also those of\n\
    the newest snapshot. Only development gateways publish requests and responses; otherwise an\n\
    operator must audit a data folder or a backup to execute them again. The audit stops at the\n\
    first defect, names it, and exits with code 3. A folder is only read, and may be in use.\n\n\
    A sequencer has no log. The audit of its folder or backup verifies the stored proofs and\n\
    seals, and compares its records and their responses with what the quorum has proven.")]
pub(crate) struct Audit {
    #[command(flatten)]
    policy: trust::PolicyArgument,
    #[command(flatten)]
    group: GroupChoice,
    /// The first entry to check. Earlier entries only count towards the Merkle root, and no request
    /// is executed again, because the state before this entry is unknown
    #[arg(long, value_name = "N", default_value_t = 0)]
    from: u64,
    /// An earlier `log/checkpoint`, or the JSON report of an earlier audit. The log must continue
    /// that head
    #[arg(long, value_name = "FILE")]
    since: Option<PathBuf>,
    /// The service that executes the requests again [default: the one that the gateway or folder
    /// names, or else the default of `dev`]
    #[arg(long, value_name = "S")]
    service: Option<String>,
    /// A fresh instance of the HTTP program, which executes all requests again
    #[arg(long, value_name = "URL", conflicts_with = "service")]
    upstream: Option<String>,
    /// A replica's quorate.toml, for its `[limits]` and public URLs. Without --upstream, the audit
    /// also starts a fresh instance of that replica's program to execute all requests again, or
    /// those after a folder's signed state if its log is pruned or a version is missing. A
    /// sequencer's backup needs that sequencer's quorate.toml
    #[arg(long, value_name = "FILE", conflicts_with = "service")]
    config: Option<PathBuf>,
    /// For a program's backup: copies of each common.key of a member. The audit then executes the
    /// backup's own versions, needs no quorate.toml, and fails unless it has executed everything
    #[arg(long, value_name = "FILE", num_args = 1..)]
    #[arg(conflicts_with_all = ["service", "upstream", "config", "from"])]
    secret: Option<Vec<PathBuf>>,
    /// A gateway, a data folder, a backup, or files from `quorate archive`
    #[arg(value_name = "URL or DIR", required_unless_present = "secret", default_value = "")]
    #[arg(hide_default_value = true)]
    source: String,
}

impl Audit {
    pub(crate) fn run(mut self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        if let Some(secrets) = &mut self.secret {
            // The list of secrets has taken the argument that follows it.
            if self.source.is_empty() {
                self.source = secrets.pop().unwrap_or_default().to_string_lossy().into_owned();
            }
            self.check_is_backup()?;
        }
        let audited = match SequencerFolder::find(Path::new(&self.source), self.config.as_deref())?
        {
            Some(folder) => {
                self.audit_sequencer(folder, program).map(|it| console.result(&it, &it))
            }
            None => {
                block_on(self.audit(program, console))?.map(|it| console.result(&it, it.text()))
            }
        };
        match audited {
            Ok(()) => Ok(Exit::Done),
            Err(AuditError::Failed(failure)) => {
                Err(files::note_missing_path(&self.source, failure.into()))
            }
            Err(AuditError::Finding(mut finding)) => {
                if finding.code == "audit-upstream-differs"
                    && let Some(changes) = self.system_changes()
                {
                    finding.reason += &format!("; {changes}");
                }
                let (index, code) = (finding.index, &*finding.code);
                let failure = Failure::from(finding.failure());
                if console.is_json() {
                    let mut json = unverified(&failure);
                    json["index"] = index.map_or(serde_json::Value::Null, |index| index.0.into());
                    console.json(&json);
                }
                let advice = match code {
                    "audit-state" => {
                        "check that --service or --config matches the service that wrote this log; "
                    }
                    _ => "",
                };
                Err(failure.hint(format!("{advice}`quorate explain {code}` has details")))
            }
        }
    }

    fn check_is_backup(&self) -> Result<(), Failure> {
        let path = Path::new(&self.source);
        if Manifest::exists_in(path) && path.join("log").is_dir() {
            return Ok(());
        }
        Err(Failure::usage("audit-folder", format_args!("{} is no replica's backup", self.source))
            .hint("use `--secret FILE.. BACKUP`, with a folder from `quorate snapshot`"))
    }

    /// Describes the machine's files that have changed since the replica's program used them.
    fn system_changes(&self) -> Option<String> {
        let config = files::load_config_for_log(self.config.as_deref()?).ok()?;
        let changes = quorate_host::program::SystemChanges::since_first_runs(
            &Store::at(&config.data()).versions(),
            config.program()?,
        );
        changes.warning(true).map(|warning| warning.reason)
    }

    fn audit_sequencer(
        &self,
        folder: SequencerFolder,
        program: &Program,
    ) -> AuditResult<SequencerReport> {
        if self.from > 0
            || self.since.is_some()
            || self.service.is_some()
            || self.upstream.is_some()
        {
            let message = "--from, --since, --service and --upstream need a log";
            return Err(Failure::usage("audit-folder", message).hint(files::NO_LOG_HINT).into());
        }
        folder.audit(self.policy_for_files()?.newest().clone(), program.services())
    }

    async fn audit(&self, program: &Program, console: &Console) -> AuditResult<AuditReport> {
        let services = program.services();
        // A sequencer's operator must learn where to audit, whatever else the command lacks.
        self.config.as_deref().map(files::load_config_for_log).transpose()?;
        // An archive's file in a backup must not take the place of its log.
        let path = Path::new(&self.source);
        if !Manifest::exists_in(path)
            && let Some(files) =
                archive::ArchiveFiles::find(path).map_err(archive::to_audit_error)?
        {
            let mut policies = self.policy_for_files()?;
            files.add_policies(&mut policies)?;
            let (scope, replayer) = (self.scope(&policies)?, self.replayer(&policies, console)?);
            let audited =
                archive::audit(&policies, &files, scope, services, replayer, &listener(console))
                    .await?;
            return Ok(AuditReport::new(&policies, audited));
        }
        let (trusted, mut source) = self.open_source().await?;
        let policies = source.extended(trusted).await?;
        if let LogSource::Folder(folder) = &mut source {
            folder.check_snapshot_early(&policies);
        }
        let policy = policies.newest();
        if let Some(group) =
            policy.group().filter(|_| self.group.group.is_none() && !console.is_json())
        {
            console
                .note(format_args!("note: this audits only {group}; each group has its own log"));
        }
        let scope = self.scope(&policies)?;
        let mut replayer = match (&self.secret, &source) {
            (Some(secrets), LogSource::Folder(log)) => {
                let backup = Path::new(&self.source);
                let outsider = Outsider { backup, secrets, policies: &policies };
                Replayer::Instance(Box::new(outsider.instance(log, &listener(console))?))
            }
            _ => self.replayer(&policies, console)?,
        };
        if self.secret.is_none()
            && let (Replayer::Instance(instance), LogSource::Folder(log)) = (&mut replayer, &source)
        {
            instance.use_states_of(log, path).await;
        }
        let result =
            audit(&policies, &mut source, scope, services, replayer, &listener(console)).await;
        if result.is_err() && policy.group().is_some() && matches!(source, LogSource::Gateway(_)) {
            self.check_is_one_group(policy).await?;
        }
        if matches!(result, Err(AuditError::Finding(_)))
            && source.extended(policies.clone()).await.is_ok_and(|it| it.epoch() > policies.epoch())
        {
            return Err(Failure::failed("epoch-change", "the members changed during the audit")
                .hint("run it again")
                .into());
        }
        if result.is_ok()
            && let LogSource::Folder(folder) = &source
            && !folder.is_locked()
            && Manifest::exists_in(Path::new(&self.source))
        {
            folder
                .backup_states(Path::new(&self.source), &policies)?
                .warn_of_gaps(&listener(console));
        }
        Ok(AuditReport::new(&policies, result?))
    }

    /// A load balancer before several groups mixes their logs, which proves nothing against any.
    async fn check_is_one_group(&self, policy: &Policy) -> Result<(), Failure> {
        let (endpoint, own) =
            (parse_url(&self.source)?.endpoint, policy.group().map(|it| it.to_string()));
        for _ in 0..16 {
            let Ok(status) = status::fetch(&self.policy.authorities(), &endpoint).await else {
                break;
            };
            if status.group != own {
                return Err(self.other_group());
            }
        }
        Ok(())
    }

    fn other_group(&self) -> Failure {
        Failure::usage("group-needed", format!("{} answers for another group", self.source))
            .hint("audit the URL of one of the group's gateways, not that of a load balancer")
    }

    fn scope(&self, policies: &PolicyChain) -> Result<Scope, Failure> {
        let since = self.since.as_ref().map(|file| EarlierHead::read(file, policies));
        Ok(Scope { from: self.from, since: since.transpose()? })
    }

    /// Chooses the service or instance that executes the requests again.
    fn replayer(&self, policies: &PolicyChain, console: &Console) -> Result<Replayer, Failure> {
        let upstream = match (&self.upstream, &self.config) {
            (None, None) => return Ok(Replayer::Service(self.service.clone())),
            _ if self.from > 1 => {
                let message = format!("a fresh instance cannot start at entry {}", self.from);
                return Err(Failure::usage("audit-from", message));
            }
            (Some(url), config) => {
                FreshInstance::new((url, parse_instance_url(url)?), config.as_deref(), policies)?
            }
            (None, Some(config)) => FreshInstance::of_replica(
                config,
                Path::new(&self.source),
                policies,
                &listener(console),
            )?,
        };
        Ok(Replayer::Instance(Box::new(upstream)))
    }

    fn policy_for_files(&self) -> Result<PolicyChain, Failure> {
        let file = self.policy.given().ok_or_else(|| {
            Failure::usage("policy-needed", "auditing a folder needs a trusted policy")
                .hint("pass it with --policy or $QUORATE_POLICY")
        })?;
        let chain = crate::policies::read(&file)?;
        let origin = (chain.chains().len() > 1).then(|| self.origin_of_files()).flatten();
        self.group.select_for_files(chain, Path::new(&self.source), origin)
    }

    /// Returns the origin that a backup names, or a configuration that is given or near the folder.
    fn origin_of_files(&self) -> Option<String> {
        let path = Path::new(&self.source);
        if Manifest::exists_in(path) {
            return Manifest::read_and_check(path).ok().map(|it| it.origin);
        }
        let near = ["quorate.toml", "../quorate.toml"].map(|it| path.join(it));
        let config = self.config.iter().chain(&near).find_map(|it| files::load_config(it).ok())?;
        Some(config.policy().origin_text().to_owned())
    }

    /// Returns the files that may hold a backup's secret, or `None` if the audit can do without.
    fn secrets(&self) -> Result<Option<Vec<PathBuf>>, Failure> {
        let config = self.config.as_deref().map(files::load_config_for_log).transpose()?;
        let secrets = self.secret.clone().or(config.as_ref().map(secret_files));
        Ok(secrets.or(self.upstream.is_some().then(Vec::new)))
    }

    async fn open_source(&self) -> AuditResult<(PolicyChain, LogSource)> {
        let path = Path::new(&self.source);
        if path.is_dir() {
            let policy = self.policy_for_files()?;
            let manifest =
                Manifest::exists_in(path).then(|| Manifest::read_and_check(path)).transpose();
            let manifest = manifest.map_err(|failure| match &*failure.code {
                "backup-other-member" => {
                    failure.hint("pass that sequencer's quorate.toml with --config")
                }
                _ => failure,
            })?;
            let secrets = self.secrets()?;
            let key = manifest.as_ref().zip(secrets.as_ref()).map(|(it, secrets)| it.key(secrets));
            let key = key.transpose()?.flatten();
            let mut folder = DataFolder::with_key(PathBuf::from(path), policy.first(), key)?;
            if let Some(manifest) = manifest {
                if manifest.encryption.is_some() && key.is_none() {
                    folder.lock();
                }
                (folder.service, folder.listed_size) =
                    (Some(manifest.service), Some(manifest.size));
            }
            return Ok((policy, LogSource::Folder(Box::new(folder))));
        }
        files::check_is_url(&self.source)?;
        let endpoint = parse_url(&self.source)?.endpoint;
        let mut trusted = self.policy.find(&endpoint)?;
        if trusted.policy.parts().len() > 1 && trusted.policy.ordering_part().is_some() {
            // Only the ordering group's chain leads to a lost group's replacement.
            let mut tree = crate::policies::trusted(&trusted)?;
            let _ = crate::policies::follow(&mut tree, &endpoint, &self.policy.authorities()).await;
            if !tree.lost_groups().replaced.is_empty()
                && let Ok(current) = tree.current()
            {
                trusted.policy = current;
            }
        }
        let origin = match trusted.policy.parts().len() > 1 || self.group.group.is_some() {
            true => Some(status::fetch(&self.policy.authorities(), &endpoint).await?.origin),
            false => None,
        };
        let policy = self.group.select(&trusted.policy, origin.as_deref()).map_err(|failure| {
            let is_sibling = origin.is_some_and(|it| {
                crate::groups::group_of(&Vec::from_iter(trusted.policy.parts()), &it).is_some()
            });
            if is_sibling && failure.code == "origin-differs" {
                self.other_group()
            } else {
                failure
            }
        })?;
        let source = LogSource::gateway(endpoint, &policy, self.policy.authorities());
        Ok((PolicyChain::of(policy).map_err(Failure::from)?, source))
    }
}
