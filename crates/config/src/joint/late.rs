//! Writes the files of a member that joins a running cluster.

use super::{
    PROGRAM_DIR, SEAL_FILE, SequencerSecrets,
    change::{
        rotation::check_not_replaced,
        settings::{self, Settings},
    },
    contact,
    contact::Contact,
    roster::Roster,
};
use crate::{
    config::{
        Config, ConfigError, ConfigFile, MembershipConfig, Participation, ShareVersions,
        epochs::read_chain, folder_of, is_external, participation::ProposalFile, read_text,
    },
    init::{
        ClusterPlan, InitError, NewCluster, POLICY_FILE, ProgramSetup, begin_staging, config_file,
        config_text_with, copy_inputs, copy_program, write_new,
    },
    joint_error::JointSetupError,
    member::MEMBER_FILE,
    secrets::Secrets,
    sequencer::SequencerConfig,
};
use quorate_gateway::HIDDEN_VARIABLES;
use quorate_proof::{NextEpoch, PolicyChain, PolicyTree};
use quorate_system::files;
use quorate_types::Digest;
use quorate_version::{Change, DumpScript, Profile, RootId, Version};
use std::{collections::BTreeMap, path::PathBuf};
use toml::{Table, Value};

const LACKS_PROGRAM: &str = "the cluster runs a program: pass its first version with \
    --first-version, with --image, or with --files and --run. A replica can `join` without it at a \
    member with `copy.share_versions`";

/// Decides whether a member may begin with this version and [`LateMember::first_files`].
pub type ProgramCheck<'a> = &'a dyn Fn(&Version) -> Result<(), ConfigError>;

/// What a new member's operator supplies. All else comes from the chain.
#[derive(Clone, Debug)]
pub struct LateMember {
    /// The folder that `member new` has made.
    pub dir: PathBuf,
    /// The first version of the service's program.
    pub program: Option<ProgramSetup>,
    /// What its replica does with decided versions.
    pub share_versions: Option<ShareVersions>,
    /// The URL of an instance that the operator runs.
    pub service: Option<String>,
    /// The file with its counter's identity key, if the cluster has such identities.
    pub counter_identity: Option<PathBuf>,
    /// The destinations whose calls must wait for the file `NAME.headers`. The names need no trust.
    pub credentials: Vec<String>,
}

impl LateMember {
    /// The path of the member's configuration.
    #[must_use]
    pub fn config_path(&self) -> PathBuf {
        self.dir.join("quorate.toml")
    }

    /// The files of the member's first version. Those that its folder has already take precedence.
    #[must_use]
    pub fn first_files(&self) -> Option<PathBuf> {
        let (given, own) =
            (self.program.as_ref()?.version.files.clone()?, self.dir.join(PROGRAM_DIR));
        Some(own.canonicalize().unwrap_or(given))
    }

    /// Reads that configuration.
    pub fn config_file(&self) -> Result<ConfigFile, ConfigError> {
        ConfigFile::parse(&read_text(&self.config_path())?)
    }

    /// Writes the member's files, if the newest epoch of a verified chain lists its keys, or if a
    /// proposal that a quorum accepts makes it a learner. An existing `quorate.toml` stays as it
    /// is. Before a new one is written, `check` gets its first version.
    pub fn join(
        &self,
        tree: &PolicyTree,
        accepted: Option<&NextEpoch>,
        check: ProgramCheck<'_>,
    ) -> Result<Option<Config>, InitError> {
        if self.config_path().exists() {
            let updated = self.update(tree.clone(), accepted)?;
            updated
                .iter()
                .try_for_each(|config| check_not_replaced(&config.keys(), config.policies()))?;
            return Ok(updated);
        }
        let (own, keys) =
            (Roster::read_replica(&self.dir.join(MEMBER_FILE))?, self.dir.join("keys"));
        // After a rotation, the member file has the old keys.
        let cosign = Secrets::read(&keys)?.keys.public().cosign.to_string();
        let proposed = accepted.map(|it| MembershipConfig::of(&it.successors[0])).transpose()?;
        let own_id = |config: &MembershipConfig| {
            Some(config.members.iter().find(|it| it.cosign.eq_ignore_ascii_case(&cosign))?.id)
        };
        let meant = own.group()?;
        let newest = tree
            .chains()
            .iter()
            .filter(|chain| meant.is_none_or(|it| chain.group().is_within(it)))
            .filter_map(|it| it.successors().next_back());
        let mut configs =
            proposed.into_iter().chain(newest.filter_map(|it| MembershipConfig::of(it).ok()));
        let Some((id, membership)) = configs.find_map(|it| Some((own_id(&it)?, it))) else {
            tree.chains().iter().try_for_each(|chain| check_not_replaced(&keys, chain))?;
            return Ok(None);
        };
        let (plan, mut file) = self.derive(tree, membership, id, &own.contact())?;
        // The member may have published another port since its member file was written. A port
        // that was forwarded before probably still is.
        let port_of = |address: &str| address.rsplit_once(':')?.1.parse().ok();
        if port_of(&own.address) == Some(file.listen.replica.port())
            && let Some(listed) = file.members.iter().find(|member| member.id == id)
            && let Some(port) = port_of(&listed.address)
        {
            file.listen.replica.set_port(port);
        }
        if file.members.iter().any(|it| it.counter_identity.is_some())
            && self.counter_identity.is_none()
        {
            return Err(mismatch(
                "the cluster's counters have identities: pass yours with --counter-identity",
            )
            .into());
        }
        let counter_identity = self
            .counter_identity
            .as_ref()
            .map(std::path::absolute)
            .transpose()
            .map_err(mismatch)?;
        let file = ConfigFile { counter_identity, ..file };
        let load = |text: &str| self.parse(text)?.with_tree(tree.clone(), accepted.cloned());
        let config = load(&config_text_with(&file, true))?;
        if *config.participation() == Participation::Unlisted {
            return Ok(None);
        }
        let text =
            config_text_with(&ConfigFile { data_id: config.earlier_id_of_data(), ..file }, true);
        let config = load(&text)?;
        self.write(&plan, &config, &text, check)?;
        Ok(Some(config))
    }

    /// Whether the folder has a sequencer's keys.
    #[must_use]
    pub fn is_sequencer(&self) -> bool {
        self.dir.join("keys").join(SEAL_FILE).exists()
    }

    /// Like [`Self::join`], for a sequencer. It must wait for the epoch that lists it.
    ///
    /// # Errors
    /// [`InitError`] if the folder does not fit the chain, or cannot be written.
    pub fn join_sequencer(
        &self,
        tree: &PolicyTree,
        check: ProgramCheck<'_>,
    ) -> Result<Option<SequencerConfig>, InitError> {
        let path = self.config_path();
        if path.exists() {
            self.update(tree.clone(), None)?;
            return Ok(Some(SequencerConfig::load(&path)?));
        }
        let (own, keys) =
            (Roster::read_sequencer(&self.dir.join(MEMBER_FILE))?, self.dir.join("keys"));
        if !own.matches_secrets(&SequencerSecrets::read(&keys)?) {
            return Err(JointSetupError::NotListed(keys).into());
        }
        let Some(membership) = MembershipConfig::all(&tree.chains()[0])?.pop() else {
            return Ok(None);
        };
        let mut tables = (0..=u8::MAX).zip(membership.layer2.iter().flat_map(|it| &it.tables));
        let Some((id, _)) = tables.find(|(_, it)| it.tls.eq_ignore_ascii_case(&own.tls)) else {
            return Ok(None);
        };
        let number = u16::try_from(membership.members.len() + usize::from(id)).map_err(mismatch)?;
        let (plan, file) = self.derive(tree, membership, number, &own.contact())?;
        let text =
            config_text_with(&ConfigFile { replica: None, sequencer: Some(id), ..file }, true);
        let config = self.parse(&text)?.with_tree(tree.clone(), None)?;
        self.write(&plan, &config, &text, check)?;
        Ok(Some(SequencerConfig::from_config(&config)?))
    }

    fn derive(
        &self,
        tree: &PolicyTree,
        membership: MembershipConfig,
        number: u16,
        own: &Contact,
    ) -> Result<(ClusterPlan, ConfigFile), ConfigError> {
        let MembershipConfig { mut settings, members, layer2, group, outbox, .. } = membership;
        if let Some(program) = &self.program {
            prefer_own_choices(&mut settings, program);
        }
        let origin = tree.root().origin();
        let plan = self.plan(&origin.name, &settings)?;
        let aliases = contact::aliases([own].into_iter(), &plan.name);
        let cluster =
            NewCluster { chain: origin.chain, genesis_ms: 0, aliases, members, bootstrap: false };
        let mut file = config_file(&plan, &cluster, number, own.port, &own.host());
        layer2.into_iter().for_each(|it| it.apply(&mut file));
        if plan.program.is_some() {
            file.instance.share_versions = self.share_versions;
        }
        file.joined_group = group.map(|it| it.own);
        let mut file = with_settings(file, &settings)?;
        let agreed = outbox.or(file.outbox.destinations.clone()).unwrap_or_default().into_keys();
        let names = agreed.filter(|name| self.credentials.contains(name));
        file.outbox.headers =
            names.map(|name| (name.clone(), format!("{name}.headers").into())).collect();
        Ok((plan, file))
    }

    fn parse(&self, text: &str) -> Result<Config, ConfigError> {
        Config::check_either(ConfigFile::parse(text)?, folder_of(&self.config_path())?)
    }

    fn write(
        &self,
        plan: &ClusterPlan,
        config: &Config,
        text: &str,
        check: ProgramCheck<'_>,
    ) -> Result<(), InitError> {
        if let Some(program) = config.program().filter(|plan| plan.version.is_named()) {
            check(&program.version)?;
        }
        let staging = begin_staging(&self.dir)?;
        if self.dir.join(PROGRAM_DIR).symlink_metadata().is_err() {
            copy_program(plan, staging.path())?;
        }
        copy_inputs(plan, &self.dir, staging.path())?;
        self.write_chain(config)?;
        write_new(&staging.path().join("quorate.toml"), text)?;
        staging
            .commit_to_owner()
            .map_err(|source| InitError::Write { path: self.dir.clone(), source })
    }

    fn update(
        &self,
        mut chain: PolicyTree,
        accepted: Option<&NextEpoch>,
    ) -> Result<Option<Config>, InitError> {
        let config = self.parse(&read_text(&self.config_path())?)?;
        // A gateway that lags must not set the file back.
        if let Ok(known) = read_chain(&self.policy_path(&config)) {
            chain.merge(&known).map_err(ConfigError::from)?;
            // Nor must a policy from before a recovery.
            let lacks = |it: &PolicyChain| {
                chain
                    .for_origin(it.newest().origin_text())
                    .is_none_or(|new| new.epoch() < it.epoch())
            };
            if known.chains().iter().any(lacks) {
                chain = known;
            }
        }
        if accepted.is_none()
            && chain.for_group(config.policy().group()).is_some_and(|it| it.end().is_none())
            && config.joining_path().exists()
        {
            return Ok(None);
        }
        let config = config.with_tree(chain, accepted.cloned())?;
        if config.pinned_chain().has_changes() || config.joining().is_some() {
            self.correct_addresses(&config)?;
            self.write_chain(&config)?;
        }
        Ok(Some(config).filter(|it| *it.participation() != Participation::Unlisted))
    }

    /// Replaces the addresses that the file got from a proposal that was corrected since. They
    /// would count as the operator's own choice.
    fn correct_addresses(&self, config: &Config) -> Result<(), InitError> {
        let current = config
            .joining()
            .map(|next| &next.successors[0])
            .or(config.policies().successors().next_back());
        let (Ok(Some(earlier)), Some(current)) = (config.read_joining(), current) else {
            return Ok(());
        };
        let (path, current) = (self.config_path(), MembershipConfig::of(current)?.members);
        let before = read_text(&path)?;
        let mut tables = Vec::from_iter(before.split_inclusive("[[members]]").map(str::to_owned));
        for old in MembershipConfig::of(&earlier.successors[0])?.members {
            if let Some(new) = current.iter().find(|member| member.cosign == old.cosign)
                && let Some(table) = tables.iter_mut().find(|table| table.contains(&old.cosign))
            {
                let [old, new] = [&old, new]
                    .map(|member| format!("\naddress = {}", Value::from(&*member.address)));
                *table = table.replacen(&old, &new, 1);
            }
        }
        if tables.concat() == before {
            return Ok(());
        }
        let written =
            files::replace(&[(&path, tables.concat().as_bytes())]).map_err(|(_, error)| error);
        written
            .and_then(|()| files::give_to_owner(&path))
            .map_err(|source| InitError::Write { path, source })
    }

    fn policy_path(&self, config: &Config) -> PathBuf {
        self.dir.join(config.file().policy.clone().unwrap_or(POLICY_FILE.into()))
    }

    fn write_chain(&self, config: &Config) -> Result<(), InitError> {
        let write = |path: PathBuf, text| {
            files::write(&path, text)
                .and_then(|()| files::give_to_owner(&path))
                .map_err(|source| InitError::Write { path, source })
        };
        if let Some(next) = config.joining() {
            write(
                config.joining_path(),
                toml::to_string(&ProposalFile::of(next)).map_err(mismatch)?,
            )?;
        }
        write(self.policy_path(config), config.pinned_chain().text())
    }

    fn plan(&self, name: &str, settings: &Settings) -> Result<ClusterPlan, ConfigError> {
        let published = settings.get("service").and_then(Value::as_str).unwrap_or_default();
        let has_instance =
            self.program.is_some() || self.service.as_deref().is_some_and(is_external);
        if has_instance != (published == "http") {
            return Err(mismatch(match has_instance {
                true => format!("the cluster runs {published:?}, so omit --run and --service"),
                false => LACKS_PROGRAM.to_owned(),
            }));
        }
        let call_timeout_ms =
            settings.get("copy.call_timeout_ms").and_then(|it| it.clone().try_into().ok());
        // The gateway's timeout depends on these.
        let names = settings.get("copy.agree").and_then(|names| names.clone().try_into().ok());
        let rules = names.and_then(|names: Vec<String>| Profile::of_names(&names).ok());
        let edition = rules.as_ref().map(|rules| rules.edition);
        let mechanisms = rules.map(|rules| rules.mechanisms).filter(|names| !names.is_empty());
        let complete = |mut program: ProgramSetup| {
            program.version.edition = edition;
            program.version.rules.mechanisms = mechanisms.map_or(Change::Keep, Change::Set);
            ProgramSetup { call_timeout_ms, ..program }
        };
        Ok(ClusterPlan {
            dir: self.dir.clone(),
            name: name.to_owned(),
            service: self.service.clone().unwrap_or(published.to_owned()),
            program: self.program.clone().map(complete),
            ..ClusterPlan::example(&self.dir)
        })
    }
}

/// Overrides the settings that the chain only suggests.
fn prefer_own_choices(settings: &mut Settings, program: &ProgramSetup) {
    if let Some(timeout_ms) = program.call_timeout_ms {
        let timeout_ms = i64::try_from(timeout_ms).unwrap_or(i64::MAX);
        settings.insert("copy.call_timeout_ms".to_owned(), timeout_ms.into());
    }
    if !program.read_routes.is_empty() {
        settings.insert("copy.read_routes".to_owned(), program.read_routes.clone().into());
    }
}

/// Replaces this build's defaults with what the chain was created with.
fn with_settings(mut file: ConfigFile, settings: &Settings) -> Result<ConfigFile, ConfigError> {
    (file.request_rules, file.hardening) = (None, None);
    let given = first_rules(&file);
    file.instance.agree.clear();
    file.instance.replace.clear();
    file.instance.checkpoint_entries = None;
    let mut table = Table::try_from(&file).map_err(mismatch)?;
    for (field, value) in settings.iter().filter(|(field, _)| *field != "service") {
        insert_nested(&mut table, field, value);
    }
    let mut file: ConfigFile = table.try_into().map_err(mismatch)?;
    if file.instance.run.is_some() {
        // Only another operator can confirm the hash of the variables.
        if let Some(hash) = given.env_file.as_ref().or(given.bundle.as_ref()) {
            let hidden = file.instance.agree.iter_mut().filter(|it| it.ends_with(HIDDEN_VARIABLES));
            hidden.for_each(|rule| *rule = rule.replace(HIDDEN_VARIABLES, hash));
        }
        check_inputs(&first_rules(&file), &given)?;
    }
    // This also refuses every key that a chain has no say in, such as a command line or a path.
    settings::difference(&file, settings).map_or(Ok(file), |it| Err(mismatch(it)))
}

fn first_rules(file: &ConfigFile) -> Profile {
    Profile::of_names(&file.instance.agree).unwrap_or_default()
}

/// Checks that a new member has exactly the root and the variables of the first version.
fn check_inputs(first: &Profile, given: &Profile) -> Result<(), ConfigError> {
    if first.bundle.is_some() != given.bundle.is_some() {
        return Err(mismatch(match first.bundle {
            Some(_) => {
                "the first version is from a Compose file; pass the file of `quorate pack` \
                        with --first-version, or omit the program's options to fetch it"
            }
            None => {
                "the first version is not from a Compose file; pass its options instead of \
                     --first-version, or omit both to fetch it"
            }
        }));
    }
    let images = |rules: &Profile| (rules.root.clone(), rules.with.clone(), rules.bundle.clone());
    if first.bundle.is_some() && images(first) != images(given) {
        return Err(mismatch(
            "the first version has other images or services; pass the file with which the cluster \
             was created, or omit --first-version to fetch it",
        ));
    }
    let root = first.root_id().or(given.root_id()).map_or("--root", RootId::option);
    let inputs =
        [(root, &first.root, &given.root), ("--env-file", &first.env_file, &given.env_file)];
    let given_ids = BTreeMap::from_iter(given.further_ids());
    if let Some((name, id)) = first.further_ids().find(|(name, id)| given_ids.get(name) != Some(id))
    {
        let id = id.hash();
        return Err(mismatch(format!("pass the first version's --with {name}=, whose ID is {id}")));
    }
    if given.with.len() > first.with.len() {
        return Err(mismatch("the first version has fewer --with; deploy the later version"));
    }
    let is_missing = |hash: &Digest| {
        DumpScript::built_in_with(hash).is_none() && given.scripts().all(|other| other != *hash)
    };
    if let Some(hash) = first.scripts().find(is_missing) {
        return Err(mismatch(format!("pass the first version's --dump, whose hash is {hash}")));
    }
    match inputs.into_iter().find(|(_, first, given)| first != given) {
        None => Ok(()),
        Some((option, Some(hash), _)) if hash == HIDDEN_VARIABLES => {
            Err(mismatch(format!("pass the first version's {option}")))
        }
        Some((option, Some(hash), _)) => {
            Err(mismatch(format!("pass the first version's {option}, whose hash is {hash}")))
        }
        Some((option, None, _)) => Err(mismatch(format!(
            "the first version has no {option}; omit that, and deploy the later version"
        ))),
    }
}

fn insert_nested(table: &mut Table, field: &str, value: &Value) {
    // No setting is nested more deeply than a destination's keys.
    let (mut parent, mut keys) = (Some(table), Vec::from_iter(field.splitn(4, '.')));
    let last = keys.pop().unwrap_or_default();
    for key in keys {
        parent = parent.and_then(|it| it.entry(key).or_insert(Table::new().into()).as_table_mut());
    }
    if let Some(parent) = parent {
        parent.insert(last.to_owned(), value.clone());
    }
}

fn mismatch(reason: impl ToString) -> ConfigError {
    ConfigError::Referenced { code: "join-settings", message: reason.to_string() }
}

#[cfg(test)]
mod input_tests {
    use super::*;

    #[test]
    fn a_new_member_needs_exactly_the_root_and_the_variables_of_the_first_version() {
        let names = ["folder", "root-a", "root-b", "env-file-a", "env-file-b"];
        let all = names.map(|name| Profile::of_names(&[name.to_owned()]).unwrap());
        for first in &all {
            for given in &all {
                assert_eq!(check_inputs(first, given).is_ok(), first == given);
            }
        }
    }
}
