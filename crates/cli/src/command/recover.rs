//! `quorate recover`: continues a chain from a backup, after more than f members are lost.

use crate::{
    Console, Exit, Failure, Program, files, first_version,
    notices::listener,
    policies,
    runtime::block_on,
    saved_member,
    setup::{LateMemberArguments, failure, print_tls_advice},
};
use quorate_audit::{
    audit_folder,
    backup::{
        Manifest, check_origin, encryption::secret_files, failure as backup_failure,
        states::BackupStates,
    },
    overlay,
};
use quorate_config::{
    Config,
    joint::{
        change::recovery::{Recovery, settings_left_behind},
        late::LateMember,
    },
};
use quorate_ledger::{FileDisk, Log, Owner};
use quorate_node::{
    ReplaySettings,
    backup::{self, BackupError, Folders},
};
use quorate_proof::PolicyChain;
use quorate_store::{
    Store,
    states::StateFile,
    versions::{ProgramVersions, UNKNOWN_FIRST},
};
use quorate_types::{Digest, ReplicaId, StableCertificate};
use quorate_version::{Profile, Version};
use serde_json::json;
use std::path::{Path, PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate recover --from backup --config old/quorate.toml --member *.toml --dir replica\n\n\
    Each new member runs this twice, with the same files. The first run writes recovery.txt,\n\
    which all exchange. The second takes those with --signed, and writes the replica's folder.\n\n\
    Writes after the backup are lost. No old member vouches for the new ones, so clients\n\
    refuse all responses until they get the new policy.txt. First stop all old replicas\n\
    and sequencers.")]
pub(crate) struct Recover {
    /// The longest backup. Run `quorate snapshot` at every survivor first
    #[arg(long, value_name = "BACKUP")]
    from: PathBuf,
    /// The quorate.toml in your saved copy of an old member's folder. That folder also supplies the
    /// policy, and by default the program's first version and its secrets
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// The files of all new members, from `quorate member new`
    #[arg(long, value_name = "FILE", required = true, num_args = 1..)]
    member: Vec<PathBuf>,
    /// Your folder from `quorate member new`
    #[arg(long)]
    dir: PathBuf,
    /// For a program: a copy of each common.key in an old member's key folder [default: those that
    /// --config leads to]
    #[arg(long, value_name = "FILE", num_args = 1..)]
    secret: Vec<PathBuf>,
    /// In the second run: the recovery.txt of every new member
    #[arg(long, value_name = "FILE", num_args = 1..)]
    signed: Vec<PathBuf>,
    /// Replay the whole log, instead of starting the program from the backup's signed state
    #[arg(long, conflicts_with = "trust_state")]
    replay: bool,
    /// Start the program from this packed state, without checking signatures. Compare its digest
    /// with other members' states first
    #[arg(long, value_name = "FILE")]
    trust_state: Option<PathBuf>,
    #[command(flatten)]
    own: LateMemberArguments,
}

/// An audited backup.
struct Source {
    from: Folders<overlay::Overlay>,
    /// The old configuration's chain, with what the backup adds.
    chain: PolicyChain,
    last: StableCertificate,
    states: BackupStates,
    /// The state from which the program starts, unless it replays the whole log.
    state: Option<StateFile>,
}

impl Recover {
    pub(crate) fn run(mut self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let member = self.own.member(&self.dir, console)?;
        let (old, source) = self.open(program, console)?;
        let member = self.complete(member, &old, console)?;
        self.check_program(&old, &member, &source, console)?;
        if old.destinations().is_some() {
            console.note(
                "warning: the new cluster sends the backup's calls and runs its jobs, also in a \
                 rehearsal; for one, cut it off from the destinations",
            );
        }
        let state = source.state.as_ref().map(|file| file.state);
        let recovery =
            Recovery::new(old, &source.chain, &source.last, state, &self.member, &self.secret)
                .map_err(|it| failure(&it))?;
        quorate_audit::backup::warn_of_other_settings(
            &self.from,
            &source.from,
            recovery.before(),
            &listener(console),
        );
        let noted = ReplaySettings::read(&self.from)
            .map_err(|error| Failure::not_verified("backup-damaged", error))?;
        if let Some(hash) = noted.and_then(|noted| noted.secret) {
            recovery.check_first_secret(&hash).map_err(|error| failure(&error.into()))?;
        }
        if let Some(warning) = recovery.secret_warning() {
            console.warning("secret-revived", &warning);
        }
        let signed = recovery.sign(&self.dir).map_err(|it| failure(&it))?;
        if self.signed.is_empty() {
            let path = self.dir.join("recovery.txt");
            quorate_system::files::write(&path, signed)
                .map_err(|error| Failure::file(&path, &error))?;
            let next = format!(
                "compare the ID with the others, and send them {}\nthen run this again, with all \
                 such files after --signed",
                path.display()
            );
            return Ok(report(&recovery, &source, None, &next, console));
        }
        let config = self.write_folder(&recovery, &member, &source, console)?;
        let whom = match (config.ordering_policy(), config.policy().shard()) {
            (Some(_), _) => "for `propose replace-group`, give the ordering group's operators",
            (None, Some(_)) => "give every client and the other groups' operators",
            (None, None) => "give every client",
        };
        let next = format!(
            "all members must now run\n  {} start --config {}\n{whom} {}",
            program.name(),
            self.dir.join("quorate.toml").display(),
            self.dir.join("policy.txt").display()
        );
        let exit = report(&recovery, &source, Some(config.me()), &next, console);
        if !console.is_json() {
            LateMemberArguments::note_credentials(&config, console);
        }
        if config.is_exposed() && !console.is_json() {
            print_tls_advice(&program.name(), console);
        }
        crate::setup::warn_of_public_development(&member.config_path(), console);
        Ok(exit)
    }

    /// Takes what the arguments leave out from the old member's folder.
    fn complete(
        &mut self,
        mut member: LateMember,
        old: &Config,
        console: &Console,
    ) -> Result<LateMember, Failure> {
        member.share_versions = old.file().instance.share_versions;
        match self.own.unnamed_program() {
            Some(given) if old.program().is_some() => {
                member.program = saved_member::first_version(old, console)?;
                if let Some(saved) = &mut member.program {
                    saved.start_timeout_ms = given.start_timeout_ms.or(saved.start_timeout_ms);
                    saved.call_timeout_ms = given.call_timeout_ms.or(saved.call_timeout_ms);
                }
            }
            _ => self.own.check_timeouts()?,
        }
        if self.secret.is_empty() {
            self.secret = saved_member::secrets(old, console);
        }
        member.credentials = old.file().outbox.with_credentials().cloned().collect();
        Ok(member)
    }

    /// Returns the old configuration and the backup, if that can serve a recovery.
    fn open(&self, program: &Program, console: &Console) -> Result<(Config, Source), Failure> {
        let old = files::load_config(&self.config)?;
        files::check_exists(&self.from)?;
        let manifest = Manifest::read_and_check(&self.from)?;
        let old = policies::with_backup(old, &self.from)?;
        let split = backup::split_from(
            old.policies(),
            crate::groups::group_of(&[old.policy()], &manifest.origin),
        );
        match split {
            Some(_) => console.note(
                "warning: this is the other half's backup, so all writes since the split are lost",
            ),
            None => check_origin(&manifest.origin, old.policy())?,
        }
        let shared = old.policies().up_to(split.map_or(u64::MAX, |it| it.head.size - 1));
        let service = Some(old.file().service.as_str());
        let key = manifest.key(&[self.secret.clone(), secret_files(&old)].concat())?;
        block_on(audit_folder(
            (&self.from, key),
            &shared,
            program.services(),
            service,
            &listener(console),
        ))??;
        let unreadable = |error: BackupError| backup_failure(&error);
        let mut chain = old.policies().as_ref().clone();
        quorate_audit::files::add_stored_policies(
            &mut chain,
            &FileDisk::open(self.from.join("log")).map_err(|it| unreadable(it.into()))?,
        )?;
        let owner = Owner { chain: old.chain(), replica: ReplicaId(manifest.replica) };
        let from =
            overlay::open_backup(&self.from, owner, key).map_err(|it| unreadable(it.into()))?;
        let log = Log::open(from.log.clone(), owner).map_err(|it| unreadable(it.into()))?.log;
        let last = backup::last_usable(&log.reader(), &chain, &from.log).map_err(unreadable)?;
        if chain.first_index().0 > last.head.size {
            console.note(format_args!(
                "warning: the log had at least {} entries; look for a newer backup",
                chain.first_index()
            ));
        }
        let contents = backup::Contents::read(&from, &chain).map_err(unreadable)?;
        contents.check_reach(None).map_err(unreadable)?;
        let states = BackupStates::new(&self.from, contents, &old.file().service);
        let state = match &self.trust_state {
            Some(path) => Some(states.trusted(path, &old, &from, &listener(console))?),
            None if self.replay || self.own.has_own_instance() => {
                states.check_replayable("state that suits --replay or --service").map(|()| None)?
            }
            None => states.proven()?,
        };
        states.warn_of_missing_versions(state.as_ref(), &listener(console));
        Ok((old, Source { from, chain, last, states, state }))
    }

    /// Compares the first version with the backup's, and names what rests on the backup's supplier.
    fn check_program(
        &self,
        old: &Config,
        member: &LateMember,
        Source { states, state, .. }: &Source,
        console: &Console,
    ) -> Result<(), Failure> {
        let Some((plan, given)) = old.program().zip(member.program.as_ref()) else { return Ok(()) };
        let deployed = states.contents.deployed.last().and_then(|(_, version)| {
            states.store.versions().interval_of(version, plan.checkpoint_entries)
        });
        let interval = deployed.or(plan.checkpoint_entries).unwrap_or(0);
        if let Some(warning) =
            quorate_config::joint::change::restart::recovery_warning(old, interval > 0)
        {
            console.warning("tokens-repeat", warning);
        }
        if let Some(warning) = quorate_audit::backup::hold::hold_warning(&self.from) {
            console.warning(quorate_host::CHECKPOINT_HELD, warning);
        }
        let needed = states.needed_versions(state.as_ref());
        if !given.is_named() {
            let store = states.store.versions();
            let first = if state.is_none() { Some(first_of_backup(store, console)?) } else { None };
            let needed = needed.into_iter().chain(first);
            for warning in unhashed_warnings(store, UNKNOWN_FIRST, None, needed) {
                console.warning("version-unhashed", &warning);
            }
            return Ok(());
        }
        // A configuration that an earlier run has written stays as it is.
        let line = member.config_file().ok().and_then(|file| file.instance.run);
        let mut rules = plan.rules().clone();
        let named = given.rules_in(rules.edition);
        Profile { root: rules.root, env_file: rules.env_file, bundle: rules.bundle, .. } = named;
        for (image, given) in rules.with.iter_mut().zip(named.with) {
            image.run = given.run;
        }
        let version = Version::new(rules, line.as_ref().unwrap_or(&given.version.line));
        let own = first_version::hash(&version, member.first_files().as_deref())?.version;
        first_version::with_backup(
            own,
            &version,
            states.store.versions(),
            &states.contents.deployed,
        )
        .enforce(self.own.other_first_version, console)?;
        if let (Some(files), Ok(backup)) = (&given.version.files, self.from.canonicalize())
            && files.starts_with(backup)
        {
            let warning = "--files is in the backup, so its supplier chooses the program; inspect \
                           all of it, also __pycache__ and the targets of links";
            console.warning("version-unhashed", warning);
        }
        let saved = (!self.own.names_program()).then(|| old.folder());
        for warning in unhashed_warnings(states.store.versions(), own, saved, needed) {
            console.warning("version-unhashed", &warning);
        }
        Ok(())
    }

    fn write_folder(
        &self,
        recovery: &Recovery,
        member: &LateMember,
        source: &Source,
        console: &Console,
    ) -> Result<Config, Failure> {
        let chain =
            recovery.complete(&self.signed).map_err(|error| Failure::usage(error.code(), error))?;
        backup::check_empty(&self.dir.join("data")).map_err(|it| backup_failure(&it))?;

        let is_new = !member.config_path().exists();
        // The program was compared with the backup already.
        let config = member.join(&chain, None, &|_| Ok(())).map_err(|it| failure(&it))?;
        let config = config.ok_or_else(|| {
            Failure::usage("recovery-invalid", "the folder's quorate.toml is another member's")
        })?;
        self.own.warn_of_differences(config.local_file(), is_new, console)?;
        let left = settings_left_behind(recovery.before().local_file(), config.local_file());
        if !left.is_empty() && !console.is_json() {
            console.note(format_args!(
                "warning: before you start, compare these with the old quorate.toml: {}",
                left.join(", ")
            ));
        }
        recovery.save_secrets(&config).map_err(|it| failure(&it))?;
        backup::restore(
            &config,
            &source.from,
            source.states.store.versions(),
            source.state.as_ref(),
        )
        .map_err(|it| backup_failure(&it))?;
        if source.state.is_none() && config.program().is_some_and(|plan| !plan.version.is_named()) {
            // No other member may know the name any more.
            let named =
                source.states.store.versions().copy_first_to(&Store::at(&config.data()).versions());
            named.map_err(|error| Failure::failed(error.code(), error))?;
        }
        crate::files::give_to_owner(&config.data(), &config.keys(), console)?;
        Ok(config)
    }
}

fn report(
    recovery: &Recovery,
    Source { last, states, state, .. }: &Source,
    replica: Option<ReplicaId>,
    next: &str,
    console: &Console,
) -> Exit {
    let id = recovery.id();
    let entry = last.head.size - 1;
    let state = state.as_ref().map(|file| states.report(&file.state));
    let epoch = recovery.newest_epoch().0;
    let carried = recovery.carried_over();
    let json = json!({
        "recovery": id, "last_entry": entry, "time": last.record.time.0,
        "replica": replica.map(|id| id.0), "state": state,
        "newest_epoch": epoch, "carried_over": carried,
    });
    let state = state.map(|state| format!("\n{state}")).unwrap_or_default();
    let mut trust =
        format!("epoch {epoch} is the newest that the old policy.txt and the backup know");
    trust.extend(carried.iter().map(|line| format!("\n  {}", crate::members::printable(line))));
    console.result(
        &json,
        format_args!("recovery {id}\nentry {entry} is the last that survives{state}\n{trust}"),
    );
    if !console.is_json() {
        console.note(next);
    }
    Exit::Done
}

/// Returns the version with which a backup's log begins, for a member that has none of its own.
fn first_of_backup(store: &ProgramVersions, console: &Console) -> Result<Digest, Failure> {
    let Some(first) = store.stored_first().filter(|first| store.is_complete(first)) else {
        let message = "the replay needs the program's first version, which neither the saved \
                       folder nor the backup has";
        return Err(Failure::usage(first_version::CODE, message)
            .hint("use another member's backup, or pass --first-version or its options"));
    };
    let warning = format!(
        "only the backup says that the first version is {first}; ask an operator who knows it"
    );
    console.warning(first_version::CODE, &warning);
    Ok(first)
}

/// Names the parts of the `needed` versions that no hash covers. Those of the `first` version come
/// from the `saved` folder, or else from the operator's own options, which need no warning.
fn unhashed_warnings(
    store: &ProgramVersions,
    first: Digest,
    saved: Option<&Path>,
    needed: impl IntoIterator<Item = Digest>,
) -> Vec<String> {
    let later = needed.into_iter().filter(|version| *version != first);
    let folders = (saved.map(|folder| (first, folder.to_owned())).into_iter())
        .chain(later.map(|version| (version, store.folder(&version))));
    folders
        .map(|(version, folder)| (store.unhashed_parts(&version), folder))
        .filter(|(parts, _)| !parts.is_empty())
        .map(|(parts, folder)| format!("no hash covers all of {parts:?} in {}", folder.display()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_without_a_saved_first_version_needs_the_backups() {
        let home = tempfile::tempdir().unwrap();
        let store = Store::at(home.path()).versions();
        let console = Console::new(crate::console::OutputFormat::Text);
        let (first, _is_new) = store.add("run", None).unwrap();
        assert_eq!(first_of_backup(&store, &console).unwrap_err().code, first_version::CODE);
        store.name_first(&first).unwrap();
        assert_eq!(first_of_backup(&store, &console), Ok(first));
    }

    #[test]
    fn unhashed_parts_are_named_unless_the_operator_supplied_them() {
        let home = tempfile::tempdir().unwrap();
        let store = Store::at(home.path()).versions();
        let versions = ["run", "run 2", "run 3"].map(|line| store.add(line, None).unwrap().0);
        let [first, later, _fully_hashed] = versions;
        for version in [first, later] {
            std::fs::write(store.folder(&version).join("ready"), "").unwrap();
        }
        let about =
            |folder: &Path| format!("no hash covers all of [\"ready\"] in {}", folder.display());
        let saved = Path::new("saved");
        let about_later = about(&store.folder(&later));
        assert_eq!(unhashed_warnings(&store, first, None, versions), [about_later.as_str()]);
        assert_eq!(
            unhashed_warnings(&store, first, Some(saved), versions),
            [about(saved), about_later]
        );
    }
}
