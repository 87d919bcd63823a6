//! `quorate snapshot`: backs up a replica's certified data, or a sequencer's final data.
//!
//! ```text
//! BACKUP/log/           the log up to a certified head, and its certificates
//! BACKUP/snapshots/     the newest snapshot, if there is one
//! BACKUP/versions/      a program's versions, and its newest packed states with their signatures
//! BACKUP/replay.toml    the settings under which an instance executed the log
//! BACKUP/checkpoint-held   empty; only if the replica had a hold
//! BACKUP/policy.txt     the policy of the cluster
//! BACKUP/manifest.json  the replica, and every file with its SHA-256; written last
//! ```
//!
//! `log` and `snapshots` have the layout of a data folder, so `quorate audit` can read a backup.
//! A sequencer's backup has no `log/`, and its `versions/` has the program's kept files too.

use crate::{Console, Exit, Failure, Program, files, notices::listener, runtime::block_on};
use quorate_audit::{
    audit_folder,
    backup::{
        ENCRYPTED_FORMAT, FORMAT, Manifest,
        capture::{Captured, capture},
        encryption::BackupSecret,
        failure,
        hold::note_hold,
        list_files,
        sequencer::SequencerManifest,
        states::{BackupStates, StateReport},
    },
};
use quorate_config::{Config, SequencerConfig};
use quorate_node::{ReplaySettings, changed_settings, record::Organisations, sequencer_backup};
use quorate_store::Store;
use serde::Serialize;
use std::{
    fs,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate snapshot --config cluster/r3/quorate.toml backup-r3\n  \
    quorate audit --policy policy.txt backup-r3\n  \
    quorate restore --config cluster/r3/quorate.toml backup-r3\n\n\
    Copies the log up to its newest certified head, its certificates, the newest snapshot,\n\
    a program's versions and newest states, and the policy, but no keys or votes. The replica\n\
    may be running. It fails if a pruned log lacks a state, and warns if none is signed.\n\
    The backup gets its name only after it has passed an audit, which runs no HTTP program.\n\
    A program's requests and responses are encrypted with the common secret in keys/.\n\n\
    A sequencer's backup holds its newest snapshot, and a program's versions and kept files. No\n\
    quorum certifies those, so the sequencer's key signs the backup.")]
pub(crate) struct Snapshot {
    /// The quorate.toml of a replica or a sequencer
    #[arg(long)]
    #[arg(env = crate::own_member::VARIABLE, hide_env_values = true)]
    config: PathBuf,
    /// Do not execute the requests again; check only the format and the newest head. Also keep a
    /// backup that lacks a state
    #[arg(long)]
    no_audit: bool,
    /// Do not encrypt the requests and responses, so that an auditor can read them without the
    /// common secret. They hold your users' passwords
    #[arg(long)]
    plain: bool,
    /// The folder to create. It must not exist
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
}

const NOT_ENCRYPTED: &str = "anybody who gets this backup can read its requests and responses, \
    because this member runs no program or lacks the common secret; --plain accepts that";

/// The command's result.
#[derive(Serialize)]
struct BackupReport<'a, M> {
    backup: &'a Path,
    #[serde(flatten)]
    manifest: &'a M,
    audited: bool,
    states: &'a [StateReport],
}

impl Snapshot {
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        if let Some(config) = files::load_sequencer(&self.config)? {
            return self.back_up_sequencer(&config, console);
        }
        let config = files::load_config(&self.config)?;
        let (manifest, states) =
            self.create(&config.data(), |dir| self.write_backup(&config, dir, program, console))?;
        let report = BackupReport {
            backup: &self.backup,
            manifest: &manifest,
            audited: !self.no_audit,
            states: &states,
        };
        let audited = if self.no_audit { "not audited" } else { "audited" };
        let lines: String = states.iter().map(|state| format!("\n{state}")).collect();
        console.result(&report, format_args!("backed up: {manifest}; {audited}{lines}"));
        Ok(Exit::Done)
    }

    fn back_up_sequencer(
        &self,
        config: &SequencerConfig,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let (seal, _) =
            config.load_keys().map_err(|error| Failure::config(&self.config, &error))?;
        let manifest = self.create(&config.data, |dir| {
            let copied = sequencer_backup::copy(config, dir).map_err(|error| failure(&error))?;
            warn_of_outside_paths(dir, console);
            files::write(&dir.join("policy.txt"), config.policy.text())?;
            Ok(SequencerManifest::write(dir, config, &seal, copied)?)
        })?;
        let report =
            BackupReport { backup: &self.backup, manifest: &manifest, audited: false, states: &[] };
        console.result(&report, format_args!("backed up: {manifest}"));
        Ok(Exit::Done)
    }

    /// Creates the backup of a data folder. It gets its name only if `write_into` succeeds.
    fn create<T>(
        &self,
        data: &Path,
        write_into: impl FnOnce(&Path) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if self.backup.symlink_metadata().is_ok() {
            let message = format!("{} already exists", self.backup.display());
            return Err(
                Failure::usage("backup-exists", message).hint("a backup is never overwritten")
            );
        }
        files::check_exists(data)?;
        files::create_one(&self.backup, |dir| {
            // Requests and responses are private.
            let created = fs::DirBuilder::new().mode(0o700).create(dir);
            created.map_err(|error| Failure::file(&self.backup, &error))?;
            write_into(dir)
        })
    }

    fn write_backup(
        &self,
        config: &Config,
        dir: &Path,
        program: &Program,
        console: &Console,
    ) -> Result<(Manifest, Vec<StateReport>), Failure> {
        let secret = BackupSecret::of(config).filter(|_secret| !self.plain);
        if secret.is_none() && !self.plain {
            console.warning("backup-plain", NOT_ENCRYPTED);
        }
        let Captured { copied, contents, key } =
            capture(config, dir, secret.as_ref(), &listener(console))?;
        let (encryption, key) = key.unzip();
        let states = BackupStates::new(dir, contents, &config.file().service);
        if !self.no_audit {
            states.check_reach().map_err(|error| {
                failure(&error)
                    .hint("back up another replica; --no-audit keeps this log all the same")
            })?;
        }
        states.warn_of_gaps(&listener(console));
        ReplaySettings::back_up(config, dir);
        Organisations::in_folder(&config.data())
            .add_to(dir)
            .map_err(|it| Failure::file(dir, &it))?;
        note_hold(&config.data(), &Store::at(&config.data()).states(), dir)?;
        warn_of_outside_paths(dir, console);
        files::write(&dir.join("policy.txt"), config.pinned_policy().text())?;
        let (head, record) = (copied.certificate.head, copied.certificate.record);
        let manifest = Manifest {
            format: if key.is_some() { ENCRYPTED_FORMAT } else { FORMAT }.to_owned(),
            encryption,
            origin: config.policy().origin_text().to_owned(),
            replica: config.owner().replica.0,
            service: config.file().service.clone(),
            size: head.size,
            root: quorate_proof::digest_value(&head.root),
            slot: record.slot.0,
            time: record.time.0,
            snapshot: copied.snapshot.map(|slot| slot.0),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            files: list_files(dir)?,
        };
        if !self.no_audit {
            let (services, service) = (program.services(), Some(config.file().service.as_str()));
            let audited = block_on(audit_folder(
                (dir, key),
                config.policies(),
                services,
                service,
                &listener(console),
            ))?;
            audited
                .map_err(|error| Failure::from(error).blame_setting(changed_settings(config)))?;
        }
        manifest.write(dir)?;
        Ok((manifest, states.reports()))
    }
}

fn warn_of_outside_paths(backup: &Path, console: &Console) {
    if console.is_json() {
        return;
    }
    for path in Store::at(backup).versions().outside_paths() {
        console.note(format_args!(
            "warning: the backup lacks {}, which the program links to",
            path.display()
        ));
    }
}
