//! Prepares the execution of a backup for an auditor who has only the program's secrets.
//!
//! The backup's supplier chooses the first version and `replay.toml`. The responses must be equal
//! under whatever it chooses, and the report names that version.

use crate::{
    Error, Listener,
    folder::DataFolder,
    program::{OwnedProgram, TemporaryFolder},
    summary::Beginning,
    upstream::FreshInstance,
};
use quorate_config::MembershipConfig;
use quorate_crypto::CommonSecret;
use quorate_host::{
    CallRules, LaterEpoch, LaterEpochs, REPLAY_TIMEOUT_FACTOR, ReplayProgram,
    agreed::AgreedValues,
    program::{ProgramPlan, Saving},
};
use quorate_node::{ProgramWaits, ReplaySettings};
use quorate_proof::PolicyChain;
use quorate_replica::epochs::committee_of;
use quorate_sandbox::Author;
use quorate_store::Store;
use quorate_types::Digest;
use quorate_version::{Mechanism, Readiness};
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

/// The least time that a program gets to start or to save, and the most that a backup can ask for.
const WAIT_MIN: Duration = Duration::from_secs(60);
const WAIT_MAX: Duration = Duration::from_secs(3_600);

/// What an outside auditor has.
pub struct Outsider<'a> {
    /// A replica's backup.
    pub backup: &'a Path,
    /// The files with the chain's common secrets.
    pub secrets: &'a [PathBuf],
    /// The trusted policy, with its successors.
    pub policies: &'a PolicyChain,
}

impl Outsider<'_> {
    /// Returns an instance that executes the backup's log, from a signed state if that is pruned.
    pub fn instance(&self, log: &DataFolder, listener: &Listener) -> Result<FreshInstance, Error> {
        let settings = self.settings()?;
        let store = Store::at(self.backup).versions();
        let states = log.backup_states(self.backup, self.policies)?;
        // A member that has joined later may know only the first version's name.
        let lacks_first = store.stored_first().is_some_and(|first| !store.contains(&first));
        let state =
            if states.contents.is_whole() && !lacks_first { None } else { states.proven()? };
        let first = state.as_ref().map(|state| state.version).or_else(|| store.stored_first());
        let first = first.ok_or_else(|| self.lacks("versions/first"))?;

        let folder = TemporaryFolder::create()?;
        let secrets = self.store_secrets(&settings, &folder.path().join("secrets"))?;
        let epochs = later_epochs(self.policies, &settings, &secrets)?;
        let waits = settings.waits.clone().unwrap_or_default();
        let mut plan = self.plan(first, &waits, folder.path(), listener);
        plan.checkpoint_entries = settings.checkpoint_entries;
        if settings.has_shares {
            let agreed = AgreedValues::at_genesis(secrets.folder_of(None), log.genesis_time()?.0);
            plan.agreed = Some(AgreedValues { epochs: epochs.clone(), ..agreed });
        }
        let start_timeout = plan.start_timeout;
        let program = ReplayProgram::of_audited(plan, store, first, state.as_ref())
            .map_err(crate::program::failed)?;
        let owned = OwnedProgram::new(program, Some(folder), start_timeout, secrets.lack());

        let beginning = match &state {
            Some(file) => Beginning::SignedState { next: file.state.next, missing_from: None },
            None => Beginning::FirstVersion(first),
        };
        let rules = FreshInstance::call_rules(self.policies)?;
        let call_timeout = bounded(waits.call_timeout_ms, Duration::ZERO) * REPLAY_TIMEOUT_FACTOR;
        let rules = CallRules {
            epochs,
            public_urls: settings.urls().map(|(url, _)| url).collect(),
            body_max: quorate_config::body_bytes_max(rules.chain.number()),
            call_timeout: rules.call_timeout.max(call_timeout),
            ..rules
        };
        FreshInstance::of_backup(owned, beginning, rules, self.policies)
    }

    fn settings(&self) -> Result<ReplaySettings, Error> {
        let noted = ReplaySettings::read(self.backup);
        noted
            .map_err(|error| Error::not_verified("backup-damaged", error))?
            .ok_or_else(|| self.lacks("replay.toml"))
    }

    fn lacks(&self, file: &str) -> Error {
        Error::usage("audit-folder", format_args!("{} has no {file}", self.backup.display()))
            .hint("--secret needs a program's backup, from `quorate snapshot` of 0.6.0 or later")
    }

    /// Copies each secret into a folder that is named after its hash.
    fn store_secrets(&self, settings: &ReplaySettings, root: &Path) -> Result<Secrets, Error> {
        let configs = membership_configs(self.policies)?;
        let mut named: Vec<String> = configs.into_iter().filter_map(|later| later.secret).collect();
        named.splice(..0, settings.secret.clone());
        named.dedup();
        for path in self.secrets {
            let unusable = |error: quorate_crypto::KeyError| Error::usage(error.code(), error);
            let secret = CommonSecret::read_file(path.clone()).map_err(unusable)?;
            let hash = secret.hash().to_string();
            if named.is_empty() {
                named.push(hash.clone());
            } else if !named.contains(&hash) {
                let message = format!("{} is no secret of this backup's chain", path.display());
                return Err(Error::usage("agreed-secret", message));
            }
            let folder = root.join(hash);
            if !folder.exists() {
                fs::create_dir_all(&folder).map_err(|error| Error::file(&folder, &error))?;
                secret.create(&folder).map_err(unusable)?;
            }
        }
        Ok(Secrets { root: root.to_owned(), named })
    }

    /// Returns how to run the program. It must read neither the secrets nor the logged responses.
    fn plan(
        &self,
        first: Digest,
        waits: &ProgramWaits,
        own: &Path,
        listener: &Listener,
    ) -> ProgramPlan {
        // The start reads the stored version itself, and reports one that it cannot read.
        let mut version = Store::at(self.backup).versions().get(&first).unwrap_or_default();
        version.files = None;
        let closed = [self.backup.to_owned(), own.join("secrets")];
        let wait = bounded(waits.start_wait_ms.unwrap_or(0), Duration::ZERO);
        let timeout = bounded(waits.save_timeout_ms.unwrap_or(0), WAIT_MIN);
        ProgramPlan {
            notices: listener.notice_board(version.profile().has(Mechanism::Trace)),
            version,
            home: own.join("program"),
            closed: [&closed, self.secrets].concat(),
            author: Author::Stranger,
            start_timeout: bounded(waits.start_timeout_ms, WAIT_MIN),
            saving: Saving { timeout, ..Saving::default() },
            readiness: Readiness { output: waits.ready_output.clone(), wait },
            ..ProgramPlan::default()
        }
    }
}

fn bounded(milliseconds: u64, least: Duration) -> Duration {
    Duration::from_millis(milliseconds).clamp(least, WAIT_MAX)
}

fn membership_configs(policies: &PolicyChain) -> Result<Vec<MembershipConfig>, Error> {
    MembershipConfig::all(policies).map_err(|error| Error::usage(error.code(), error))
}

/// The auditor's copies of the common secrets.
struct Secrets {
    root: PathBuf,
    /// The hashes of the chain's secrets, oldest first.
    named: Vec<String>,
}

impl Secrets {
    /// Returns the folder of the secret with this hash, or else of the first one.
    fn folder_of(&self, hash: Option<&String>) -> PathBuf {
        self.root.join(hash.or(self.named.first()).map_or("first", String::as_str))
    }

    /// Returns the failure for a start without the secret that it needs.
    fn lack(&self) -> Error {
        let mut numbers = (1..).zip(&self.named);
        let lacking = numbers.find(|(_, hash)| !self.root.join(hash).exists());
        let (number, count) = (lacking.map_or(1, |(number, _)| number), self.named.len().max(1));
        let message =
            format!("the program needs a missing secret, such as number {number} of {count}");
        Error::usage("agreed-secret", message)
            .hint("pass each common.key from a member's keys/ and keys/secret-*/ with --secret")
    }
}

fn later_epochs(
    policies: &PolicyChain,
    settings: &ReplaySettings,
    secrets: &Secrets,
) -> Result<LaterEpochs, Error> {
    let listed =
        policies.later().zip(membership_configs(policies)?).map(|((first, policy), config)| {
            LaterEpoch {
                first,
                policy: policy.clone(),
                quorum: committee_of(policy).map_or(usize::MAX, |committee| committee.quorum_min()),
                new_urls: settings
                    .urls()
                    .filter(|(_, since)| *since == first)
                    .map(|(url, _)| url)
                    .collect(),
                secret_dir: secrets.folder_of(config.secret.as_ref()),
                restarts: config.restarts,
            }
        });
    let epochs = LaterEpochs::default();
    epochs.set(listed.collect());
    Ok(epochs)
}
