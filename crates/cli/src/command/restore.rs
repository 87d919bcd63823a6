//! `quorate restore`: creates a data folder from a backup.

use crate::{
    Console, Exit, Failure, Program, files, first_version, notices::listener, runtime::block_on,
};
use quorate_audit::{
    audit_folder,
    backup::{
        Manifest, check_origin, encryption::secret_files, failure, sequencer::SequencerManifest,
        states::BackupStates,
    },
    overlay,
};
use quorate_config::{Config, SequencerConfig};
use quorate_ledger::{DiskKey, Owner};
use quorate_node::{ReplaySettings, backup, record::Organisations, sequencer_backup};
use quorate_types::ReplicaId;
use std::path::PathBuf;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate restore --config cluster/r3/quorate.toml backup-r3\n  \
    quorate start --config cluster/r3/quorate.toml\n\n\
    The data folder must be empty or missing, and the replica must be stopped. The backup is\n\
    audited first, against the policy in the replica's own configuration. It may come from any\n\
    replica of the cluster.\n\n\
    Backups contain no votes, so a restored replica behaves like one that lost its disk: it\n\
    does not vote until it has rejoined, which needs a quorum of the others. The backup only\n\
    saves it from fetching the data. Never restore more than f replicas at once.\n\n\
    A sequencer restores only its own backups. It too starts as after a lost disk.")]
pub(crate) struct Restore {
    /// The quorate.toml of a replica or a sequencer
    #[arg(long)]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
    /// The folder that `quorate snapshot` created
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
    /// Only append the backup's newer entries to the existing data, so that no rejoin is needed.
    /// This repairs an epoch whose end state only a removed member has
    #[arg(long)]
    keep_votes: bool,
    /// Start the program from this packed state, without checking signatures. Otherwise the replica
    /// replays its log, or fetches a state from its peers
    #[arg(long, value_name = "FILE", conflicts_with = "keep_votes")]
    trust_state: Option<PathBuf>,
    /// A copy of the common.key with which the backup is encrypted, if this member lacks that
    #[arg(long, value_name = "FILE")]
    secret: Vec<PathBuf>,
}

impl Restore {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        if let Some(config) = files::load_sequencer(&self.config)? {
            return self.restore_sequencer(&config, console);
        }
        let config = files::load_config(&self.config)?;
        // Check this first, because the audit may take long.
        let data = config.data();
        if !self.keep_votes {
            backup::check_empty(&data).map_err(|error| failure(&error))?;
        }
        self.check_backup_exists()?;
        let manifest = Manifest::read_and_check(&self.backup)?;
        let config = crate::policies::with_backup(config, &self.backup)?;
        // A half continues the log of its ancestors.
        let ancestor = config.policies().policies().find(|it| it.origin_text() == manifest.origin);
        let group = crate::groups::group_of(&[config.policy()], &manifest.origin);
        let split = backup::split_from(config.policies(), group).filter(|_| self.keep_votes);
        if split.is_none() {
            check_origin(&manifest.origin, ancestor.unwrap_or(config.policy()))?;
        }
        let shared = config.policies().up_to(split.map_or(u64::MAX, |it| it.head.size - 1));
        let (services, service) = (program.services(), Some(config.file().service.as_str()));
        let (configured, saved) = (&config.file().service, &manifest.service);
        let changed = (configured != saved).then(|| {
            format!("`service` is {configured:?} in the configuration, and {saved:?} in the backup")
        });
        let key = manifest.key(&[secret_files(&config), self.secret.clone()].concat())?;
        block_on(audit_folder(
            (&self.backup, key),
            &shared,
            services,
            service,
            &listener(console),
        ))?
        .map_err(|error| Failure::from(error).blame_setting(changed))?;
        let owner = Owner { chain: config.chain(), replica: ReplicaId(manifest.replica) };
        let copied = self.write_data(&config, (owner, key), console)?;
        files::give_to_owner(&data, &config.keys(), console)?;
        let (size, replica) = (copied.certificate.head.size, config.me());
        if console.is_json() {
            console.json(&serde_json::json!({
                "restored": true,
                "replica": replica.0,
                "data": data,
                "size": size,
                "slot": copied.certificate.slot().0,
                "snapshot": copied.snapshot.map(|slot| slot.0),
            }));
        } else if self.keep_votes {
            console
                .line(format_args!("extended: {replica} has {size} entries. Start the replica."));
        } else {
            console.line(format_args!(
                "restored: {size} entries for {replica}, in {}\n\
                 Start the replica. It rejoins as after a lost disk, and fetches newer entries.\n\
                 That needs a quorum with intact disks. Without one, use `quorate recover`.",
                data.display()
            ));
        }
        Ok(Exit::Done)
    }

    fn write_data(
        &self,
        config: &Config,
        (owner, key): (Owner, Option<DiskKey>),
        console: &Console,
    ) -> Result<backup::Copied, Failure> {
        let failed = |error: backup::BackupError| Failure::from(failure(&error));
        let from =
            overlay::open_backup(&self.backup, owner, key).map_err(|error| failed(error.into()))?;
        let contents = backup::Contents::read(&from, config.policies()).map_err(failed)?;
        if self.keep_votes {
            return backup::extend(config, &from).map_err(failed);
        }
        quorate_audit::backup::warn_of_other_settings(
            &self.backup,
            &from,
            config,
            &listener(console),
        );
        let states = BackupStates::new(&self.backup, contents, &config.file().service);
        if let Some(plan) = config.program().filter(|plan| plan.version.is_named())
            && let Ok(own) = first_version::hash(&plan.version, plan.version.files.as_deref())
        {
            // Another member's backup may name another interpreter, so this only warns.
            first_version::with_backup(
                own.version,
                &plan.version,
                states.store.versions(),
                &states.contents.deployed,
            )
            .enforce(true, console)?;
        }
        let state = match &self.trust_state {
            Some(path) => Some(states.trusted(path, config, &from, &listener(console))?),
            None => {
                states.warn_of_gaps(&listener(console));
                None
            }
        };
        let copied = backup::restore(config, &from, states.store.versions(), state.as_ref())
            .map_err(failed)?;
        ReplaySettings::restore(&self.backup, config);
        let data = config.data();
        Organisations::in_folder(&self.backup)
            .add_to(&data)
            .map_err(|it| Failure::file(&data, &it))?;
        Ok(copied)
    }

    fn restore_sequencer(
        &self,
        config: &SequencerConfig,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let options =
            [("--keep-votes", self.keep_votes), ("--trust-state", self.trust_state.is_some())];
        crate::setup::warn_of_ignored(options, "this is a sequencer", console);
        sequencer_backup::check_no_data(config).map_err(|error| failure(&error))?;
        self.check_backup_exists()?;
        let manifest = SequencerManifest::read_and_check(&self.backup, config)?;
        let copied =
            sequencer_backup::restore(config, &self.backup).map_err(|error| failure(&error))?;
        let data = &config.data;
        files::give_to_owner(data, &config.seal_key, console)?;
        let json = serde_json::json!({
            "restored": true,
            "sequencer": config.me,
            "data": data.to_string_lossy(),
            "snapshot": copied.snapshot.map(|position| position.0),
            "versions": copied.program.versions,
            "kept": copied.program.kept.map(|position| position.0),
        });
        let next = "Start the sequencer. It fetches newer requests from the replicas.";
        console.result(&json, format_args!("restored: {manifest}, in {}\n{next}", data.display()));
        Ok(Exit::Done)
    }

    fn check_backup_exists(&self) -> Result<(), Failure> {
        files::check_exists(&self.backup)
            .map_err(|failure| Failure::usage("backup-format", failure.message))
    }
}
