//! Defines and checks `[copy]`, the settings of the service instance beside a replica.

use super::{Config, ConfigError, ConfigFile, counter_lock_path, invalid, read_text};
use crate::answers::AnswerRules;
use quorate_client::{Endpoint, Url};
use quorate_gateway::SandboxStatus;
use quorate_host::{
    InstanceSnapshotPlan, ResetMethod,
    agreed::AgreedValues,
    program::{ProgramPlan, Saving, SecretFolders},
};
use quorate_proof::RequestRules;
use quorate_sandbox::{Allowance, SandboxExceptions};
use quorate_types::Digest;
use quorate_version::{Inputs, Profile, Readiness, Version};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

/// The file that identifies a replica's folder.
const CONFIG_FILE: &str = "quorate.toml";

/// The folder in which the example systemd unit keeps backups.
const BACKUP_DIR: &str = "/var/lib/quorate-backups";

/// The maximum length of `reset_command`, including the program.
const COMMAND_WORDS_MAX: usize = 32;

/// The value of `service` with which the replica runs its own instance.
pub const PROGRAM_SERVICE: &str = "program";

/// The service instance, if `service` is `program` or a URL. The keys from `run` to `allow` apply
/// to `program`, and those from `restore` to `snapshot_bytes_max` to a URL. Clients cannot reach
/// the paths in the `_url` keys.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct InstanceTable {
    /// The command that starts the program. `{port}` (also `$PORT`) is its port, `{i}` the
    /// replica's id, and `{dir}` its working folder. Sequencers are numbered after the replicas.
    /// For an image, it is a JSON list of words. Without it, a replica fetches the first version.
    pub run: Option<String>,
    /// The runtime profile of the program's first version: `folder` lets checkpoints change nothing
    /// (`docs/reference/programs.md`), and `contained` stores linked folders with the version. The
    /// mechanisms of `--agree`, `edition-N` and `own-port-N` give instances equal surroundings
    /// (`docs/tasks/determinism.md`). Fixed; `deploy --agree` sets those of later ones.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub agree: Vec<String>,
    /// What the first version replaces in response bodies: tables with `route`, `text` or `json`,
    /// and `with`, as for `--replace-text` and `--replace-json`. Fixed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replace: Vec<quorate_version::BodyRule>,
    /// The routes whose reads a second instance answers without ordering (`docs/tasks/reads.md`):
    /// paths, which may end with `*`. They must change nothing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub read_routes: Vec<String>,
    /// The folder that is copied into the empty working folder at each start.
    pub files: Option<PathBuf>,
    /// The archive with the first version's root file system. `agree` has its hash, as `root-HASH`.
    /// For an image, that is its ID, beside `image`, `volume-PATH`, `service-port-N` and
    /// `user-NAME`.
    pub root: Option<PathBuf>,
    /// The file with the first version's variables. `agree` has their hash, as `env-file-HASH`.
    pub env_file: Option<PathBuf>,
    /// The file with the settings and the mounted files of the first version's services
    /// (`docs/reference/compose.md`). `agree` has its hash, as `bundle-HASH`.
    pub bundle: Option<PathBuf>,
    /// The archives of the first version's further images, by their names. `agree` has their order,
    /// as `with-NAME=ID`, and their volumes, as `with-NAME=PATH`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub with: BTreeMap<String, PathBuf>,
    /// The words that replace the `CMD` of such an image, by its name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub with_run: BTreeMap<String, Vec<String>>,
    /// The files with the first version's own dump scripts. `agree` has each script's hash, as
    /// `dump-HASH` or `dump-NAME=HASH`, beside `dump-entries-N`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub dump_scripts: Vec<PathBuf>,
    /// Whether the replica exchanges decided versions (`docs/reference/programs.md`) with the other
    /// members, including their variables. `both` sends and fetches them, and `send` only sends.
    /// With either, it deletes unused versions. `init` and `join` write `both`.
    pub share_versions: Option<ShareVersions>,
    /// How long the program may take to listen: 100 ms to 1 hour. Also the longest wait before
    /// retrying a replay that differed.
    pub start_timeout_ms: u64,
    /// How long the program may take to save and exit at a checkpoint or deployment: 100 ms to 10
    /// minutes; 60,000 if not set. After a kill it replays, and gets twice the time.
    pub save_timeout_ms: Option<u64>,
    /// The version whose files are kept although it failed to save. Its unsaved writes are lost.
    pub keep_killed: Option<String>,
    /// Text that the program prints when it is ready. Requests wait for it.
    pub ready_output: Option<String>,
    /// How long requests wait after each start: up to 1 hour.
    pub start_wait_ms: Option<u64>,
    /// The log entries between checkpoints, at least 10. A checkpoint restarts the program from its
    /// files, which must hold all its state. Earlier requests can then be pruned. Fixed; `deploy
    /// --checkpoint-entries` overrides it, except with layer 2. There it counts positions in
    /// layer 2's order.
    pub checkpoint_entries: Option<u64>,
    /// The routes whose data a checkpoint may lose, each with the paths below it. A path without
    /// the first slash names a folder outside an image's volumes. With `/`, the replica votes for
    /// checkpoints without a rehearsal (`docs/reference/programs.md`).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub discard: Vec<String>,
    /// Extra paths that the sandbox (`docs/reference/sandbox.md`) lets the program read or connect
    /// to. Replicas' keys and data stay closed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<PathBuf>,
    /// What the program may use where the sandbox has no namespaces to confine it: `file-modes`,
    /// `unix-sockets`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<Allowance>,
    /// The timeout for one request to the instance: 10 ms to 10 minutes. From edition 2 on, a
    /// request outside `read_routes` gets three times as long.
    pub call_timeout_ms: u64,
    /// What happens to an instance whose state is unknown. `fence` continues without it. `replay`
    /// resets it and replays all requests. `snapshot` loads its saved state and replays later
    /// requests.
    pub restore: RestoreMode,
    /// A POST to this `http://` URL resets the instance.
    pub reset_url: Option<String>,
    /// A program and its arguments that reset the instance instead. It runs in this file's folder.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reset_command: Vec<String>,
    /// With `snapshot`: a GET of this URL returns the state.
    pub save_url: Option<String>,
    /// With `snapshot`: a PUT to this URL loads a state.
    pub load_url: Option<String>,
    /// The log entries between saved states, at least 1.
    pub snapshot_entries: u64,
    /// The maximum size of a saved state: up to 1 GiB.
    pub snapshot_bytes_max: usize,
    /// Up to 32 extra lower-case request headers that instances see and proofs cover. Fixed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub request_fields: Vec<String>,
    /// Up to 32 extra lower-case response headers that clients see and proofs cover. Fixed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub response_fields: Vec<String>,
    /// Response headers to drop because they differ between instances. Fixed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volatile_fields: Vec<String>,
    /// Canonicalises JSON bodies, so that instances may order object members differently. Fixed.
    pub canonical_json: bool,
}

/// What a replica does with the decided versions of its program.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ShareVersions {
    /// It sends them to members that lack them, but runs only what its operator has supplied.
    Send,
    /// It also fetches those that it lacks.
    Both,
}

/// How a replica restores a service instance whose state is unknown.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreMode {
    /// The replica stops using the instance.
    Fence,
    /// The replica resets the instance and replays all requests.
    Replay,
    /// The replica loads the instance's saved state and replays the later requests.
    Snapshot,
}

impl Default for InstanceTable {
    fn default() -> Self {
        Self {
            run: None,
            agree: Vec::new(),
            read_routes: Vec::new(),
            replace: Vec::new(),
            files: None,
            root: None,
            env_file: None,
            bundle: None,
            with: BTreeMap::new(),
            with_run: BTreeMap::new(),
            dump_scripts: Vec::new(),
            share_versions: None,
            start_timeout_ms: 30_000,
            save_timeout_ms: None,
            keep_killed: None,
            ready_output: None,
            start_wait_ms: None,
            checkpoint_entries: None,
            discard: Vec::new(),
            open: Vec::new(),
            allow: Vec::new(),
            call_timeout_ms: 2_000,
            restore: RestoreMode::Fence,
            reset_url: None,
            reset_command: Vec::new(),
            save_url: None,
            load_url: None,
            snapshot_entries: 1_000,
            snapshot_bytes_max: 64 << 20,
            request_fields: Vec::new(),
            response_fields: Vec::new(),
            volatile_fields: Vec::new(),
            canonical_json: false,
        }
    }
}

impl InstanceTable {
    fn saving(&self) -> Result<Saving, ConfigError> {
        let keep_killed = self.keep_killed.as_deref().map(str::to_ascii_lowercase);
        let is_version = |it: &str| it.len() == 64 && it.bytes().all(|it| it.is_ascii_hexdigit());
        if let Some(text) = keep_killed.as_ref().filter(|it| !is_version(it)) {
            return Err(invalid("copy.keep_killed", text, "expected a version: 64 hex digits"));
        }
        let timeout = self.save_timeout_ms.map_or(Saving::default().timeout, Duration::from_millis);
        Ok(Saving { timeout, keep_killed, ..Saving::default() })
    }

    fn fetches_first_version(&self) -> bool {
        self.share_versions == Some(ShareVersions::Both)
            && self.run.is_none()
            && [&self.files, &self.root, &self.env_file, &self.bundle]
                .iter()
                .all(|path| path.is_none())
            && self.with.is_empty()
    }

    /// Returns the first version, for a configuration in this folder.
    pub fn first_version(&self, folder: &Path) -> Result<Version, ConfigError> {
        let rules = first_rules(self)?;
        let line = self.run.as_deref().unwrap_or_default();
        let text = rules.clone().with(rules.mechanisms, self.replace.clone()).join(line);
        let mut version =
            Version::parse(text).map_err(|_| invalid("copy.run", line, "its rules are unknown"))?;
        let place = |path: &PathBuf| folder.join(path);
        version.files = self.files.as_ref().map(place);
        version.inputs = Inputs {
            root: self.root.as_ref().map(place),
            images: self.with.iter().map(|(name, path)| (name.clone(), place(path))).collect(),
            env_file: self.env_file.as_ref().map(place),
            bundle: self.bundle.as_ref().map(place),
            scripts: self.dump_scripts.iter().map(place).collect(),
        };
        Ok(version)
    }

    /// Returns the default table with these answer rules.
    pub(crate) fn from_answer_rules(answers: &AnswerRules) -> Self {
        Self {
            request_fields: answers.request_fields.clone(),
            response_fields: answers.response_fields.clone(),
            volatile_fields: answers.volatile_fields.iter().cloned().collect(),
            canonical_json: answers.canonical_json,
            ..Self::default()
        }
    }

    /// Returns the conditions under which the program counts as ready.
    pub fn readiness(&self) -> Readiness {
        let wait = Duration::from_millis(self.start_wait_ms.unwrap_or(0));
        Readiness { output: self.ready_output.clone(), wait }
    }

    /// Returns the answer rules, which all members share through the policy.
    pub fn answers(&self) -> AnswerRules {
        AnswerRules {
            canonical_json: self.canonical_json,
            volatile_fields: self.volatile_fields.iter().cloned().collect(),
            request_fields: self.request_fields.clone(),
            response_fields: self.response_fields.clone(),
        }
    }
}

/// The checked settings of a service instance.
#[derive(Clone, Debug)]
pub struct InstancePlan {
    /// The instance's address. It is a placeholder if the replica starts the instance.
    pub endpoint: Endpoint,
    /// How the replica resets the instance, if it can.
    pub reset: Option<ResetMethod>,
    /// How the replica takes snapshots of the instance, if it does.
    pub snapshots: Option<InstanceSnapshotPlan>,
    pub(crate) call_timeout: Duration,
    /// The parts of the instance's responses that proofs cover.
    pub answers: AnswerRules,
    /// The instance's paths that only this replica may call.
    pub reserved_paths: Vec<String>,
    /// The paths that the gateway refuses. On an older chain, only these include the paths of URLs
    /// that spell the instance's address differently.
    pub internal_paths: Vec<String>,
}

impl Config {
    /// Returns what the sandbox enforces for a version, or else for the first. Returns `None` if
    /// the replica runs no program.
    pub fn sandbox(&self, version: Option<Digest>) -> io::Result<Option<SandboxStatus>> {
        self.program().map(|plan| plan.sandbox_status(version)).transpose()
    }
}

/// Returns whether `service` names an HTTP program, which runs outside the replica's process.
pub fn is_external(service: &str) -> bool {
    service == PROGRAM_SERVICE || service.contains("://")
}

/// Checks `[copy]`. Returns `None` if the service runs inside the replica.
pub(super) fn instance_plan(
    file: &ConfigFile,
    folder: &Path,
) -> Result<Option<InstancePlan>, ConfigError> {
    let table = &file.instance;
    if !is_external(&file.service) {
        let is_default = *table == InstanceTable::default();
        let reason = "[copy] is allowed only if `service` is `program` or a URL";
        return if is_default { Ok(None) } else { Err(invalid("service", &file.service, reason)) };
    }
    let answers = table.answers();
    answers.check().map_err(ConfigError::AnswerRules)?;
    let (endpoint, reset, snapshots) = if file.service == PROGRAM_SERVICE {
        // The endpoint is a placeholder, because the program gets a new port at each start.
        let program = Box::new(program_plan(file, folder)?);
        (parse_endpoint("http://127.0.0.1:1")?, Some(ResetMethod::Program(program)), None)
    } else {
        let refuse = |reason| Err(invalid("service", &file.service, reason));
        if table.run.is_some() || table.files.is_some() || table.checkpoint_entries.is_some() {
            return refuse(
                "must be `program` if [copy] has `run`, `files` or `checkpoint_entries`",
            );
        }
        if file.log.erase_after_days.is_some() {
            return refuse(
                "must be `program` with `log.erase_after_days`, which needs checkpoints",
            );
        }
        if !table.open.is_empty() || !table.allow.is_empty() || !table.discard.is_empty() {
            return refuse("must be `program` if [copy] has `open`, `allow` or `discard`");
        }
        if table.readiness() != Readiness::default() {
            return refuse("must be `program` if [copy] has `ready_output` or `start_wait_ms`");
        }
        (parse_endpoint(&file.service)?, reset_method(table, folder)?, snapshot_plan(table)?)
    };
    let reset_url = match &reset {
        Some(ResetMethod::Url(url)) => Some(url),
        _ => None,
    };
    let reserved =
        reset_url.into_iter().chain(snapshots.iter().flat_map(|plan| [&plan.save, &plan.load]));
    let internal = reserved.filter(|url| is_same_listener(&url.endpoint, &endpoint));
    let internal_paths = internal.clone().map(|url| url.path.clone()).collect();
    let reserved = internal.filter(|url| file.hardening.is_some() || url.endpoint == endpoint);
    let reserved_paths = reserved.map(|url| url.path.clone()).collect();
    Ok(Some(InstancePlan {
        endpoint,
        reset,
        snapshots,
        call_timeout: Duration::from_millis(table.call_timeout_ms),
        answers,
        reserved_paths,
        internal_paths,
    }))
}

/// Whether two addresses lead to one listener, as `localhost:80` and `127.0.0.1` do.
fn is_same_listener(one: &Endpoint, other: &Endpoint) -> bool {
    let [one, other] = [one, other].map(|endpoint| {
        let address = endpoint.address().to_ascii_lowercase();
        match address.rsplit_once(':') {
            Some(("127.0.0.1" | "[::1]", port)) => format!("localhost:{port}"),
            _ => address,
        }
    });
    one == other
}

/// Returns the plan for the replica's program. Its sandbox closes the keys and data of all replicas
/// on this machine.
fn program_plan(file: &ConfigFile, folder: &Path) -> Result<ProgramPlan, ConfigError> {
    let table = &file.instance;
    let command = table.run.clone().unwrap_or_default();
    if command.trim().is_empty() && (!table.fetches_first_version() || file.sequencer.is_some()) {
        let reason = "expected the program's command line. Only a replica with `share_versions = \
                      \"both\"`, and without any file of the first version, may omit it";
        return Err(invalid("copy.run", command, reason));
    }
    let version = table.first_version(folder)?;
    let rules = version.profile();
    check_routes(file)?;
    if !file.layer2.is_empty() {
        rules.check_layer2().map_err(|reason| invalid("copy.agree", "..", reason))?;
    }
    let requests = if file.request_rules.is_some() { RequestRules::V1 } else { RequestRules::None };
    rules.check_requests(requests).map_err(|reason| invalid("copy.agree", "..", reason))?;
    if file.groups.is_some() {
        rules.check_group().map_err(|reason| invalid("copy.agree", "..", reason))?;
    }
    let has_restore_settings = table.restore != RestoreMode::Fence
        || !table.reset_command.is_empty()
        || [&table.reset_url, &table.save_url, &table.load_url].iter().any(|url| url.is_some());
    if has_restore_settings {
        let reason = "remove the restore settings: with `run`, the replica restarts the program";
        return Err(invalid("copy.restore", "..", reason));
    }
    let (data, keys) = (folder.join(&file.data), folder.join(&file.keys));
    // A cluster without shares has no common secret from which to derive agreed values.
    let has_secret = file.members.iter().all(|member| member.share.is_some());
    let agreed = has_secret.then(|| AgreedValues::at_genesis(keys.clone(), file.genesis_ms));
    let mut closed = vec![keys.clone(), data.clone()];
    closed.extend(file.tls.iter().map(|tls| folder.join(&tls.key)));
    let others = [&file.log.archive, &file.counter_identity, &file.counter_socket];
    closed.extend(others.into_iter().flatten().map(|path| folder.join(path)));
    closed.extend(file.counter_socket.iter().map(|path| counter_lock_path(&folder.join(path))));
    closed.extend(file.outbox.headers.values().map(|path| folder.join(path)));
    closed.extend(file.mail.password_file.iter().map(|path| folder.join(path)));
    closed.push(BACKUP_DIR.into());
    let open = table.open.iter().map(|path| folder.join(path)).collect();
    let siblings = sibling_folders(folder);
    let ports: Vec<_> = siblings.iter().filter_map(|other| operations_port(other)).collect();
    let secret_folders = secret_folders(keys, data.clone(), &siblings);
    closed.extend(siblings);
    Ok(ProgramPlan {
        version,
        number: file.number().saturating_add(file.groups.as_ref().map_or(0, |it| it.offset)),
        home: data.join("program"),
        closed,
        secret_folders,
        closed_ports: [&ports[..], &[file.listen.operations.port()]].concat(),
        exceptions: SandboxExceptions { open, allow: table.allow.clone() },
        agreed,
        saving: table.saving()?,
        start_timeout: Duration::from_millis(table.start_timeout_ms),
        readiness: table.readiness(),
        checkpoint_entries: table.checkpoint_entries,
        ..ProgramPlan::default()
    })
}

fn check_routes(file: &ConfigFile) -> Result<(), ConfigError> {
    for route in &file.instance.read_routes {
        let is_ordered = !file.layer2.is_empty();
        let checked = if is_ordered {
            Err("with layer 2, all reads are ordered")
        } else {
            quorate_version::route::check(route)
        };
        checked.map_err(|reason| invalid("copy.read_routes", route, reason))?;
    }
    let names_nothing = |path: &&String| {
        !path.starts_with('/') && path.trim_end_matches('/').split('/').any(is_no_name)
    };
    match file.instance.discard.iter().find(names_nothing) {
        Some(path) => Err(invalid("copy.discard", path, DISCARD_FORMS)),
        None => Ok(()),
    }
}

const DISCARD_FORMS: &str =
    "a route begins with a slash, and a folder of an image does not, as in srv/uploads";

fn is_no_name(segment: &str) -> bool {
    ["", ".", "..", "*"].contains(&segment)
}

/// Returns the rules of the first version, apart from its body rules, which it only checks.
fn first_rules(table: &InstanceTable) -> Result<Profile, ConfigError> {
    let rules = Profile::of_names(&table.agree);
    let mut rules = rules.map_err(|_| {
        invalid("copy.agree", table.agree.join(", "), "this build does not know all of these")
    })?;
    rules.with.iter_mut().for_each(|image| image.run = table.with_run.get(&image.name).cloned());
    let mut names = table.with.keys().chain(table.with_run.keys());
    if let Some(name) = names.find(|name| !rules.further_names().contains(name)) {
        let reason = "the first version has no such image; use `quorate deploy --with`";
        return Err(invalid("copy.with", name, reason));
    }
    rules.check().map_err(|it| invalid("copy.agree", it, "these rules do not fit together"))?;
    if let (Some(root), None) = (&table.root, &rules.root) {
        return Err(invalid(
            "copy.root",
            root.display().to_string(),
            "the first version has no root; use `quorate deploy --root`",
        ));
    }
    if let (Some(file), None) = (&table.env_file, &rules.env_file) {
        let reason = "the first version has no variables; use `quorate deploy --env-file`";
        return Err(invalid("copy.env_file", file.display().to_string(), reason));
    }
    quorate_version::BodyRules::new(&table.replace)
        .map_err(|it| invalid("copy.replace", it, "the rule is invalid"))?;
    Ok(rules)
}

fn secret_folders(keys: PathBuf, data: PathBuf, siblings: &[PathBuf]) -> SecretFolders {
    let all = |own, name| siblings.iter().map(|other| other.join(name)).chain([own]).collect();
    SecretFolders { keys: all(keys, "keys"), data: all(data, "data") }
}

/// Returns the folders of other replicas and sequencers beside `folder`.
fn sibling_folders(folder: &Path) -> Vec<PathBuf> {
    let entries = folder.parent().and_then(|parent| fs::read_dir(parent).ok());
    let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    let has_keys =
        |path: &Path| [CONFIG_FILE, "sequencer.toml"].iter().any(|name| path.join(name).exists());
    paths.filter(|path| path != folder && has_keys(path)).collect()
}

/// Returns the operations port that the `quorate.toml` in `folder` names, if it is readable.
fn operations_port(folder: &Path) -> Option<u16> {
    let table: toml::Table = read_text(&folder.join(CONFIG_FILE)).ok()?.parse().ok()?;
    let address = table.get("listen")?.get("operations")?.as_str()?;
    address.parse::<SocketAddr>().ok().map(|address| address.port())
}

fn parse_endpoint(service: &str) -> Result<Endpoint, ConfigError> {
    let error = || invalid("service", service, "expected http://HOST:PORT, without a path");
    let authority = service.strip_prefix("http://").ok_or_else(error)?;
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let has_port = authority
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    Endpoint::parse(authority).ok().filter(|_| has_port).ok_or_else(error)
}

fn reset_method(table: &InstanceTable, folder: &Path) -> Result<Option<ResetMethod>, ConfigError> {
    let command = &table.reset_command;
    let url = parse_url("copy.reset_url", table.reset_url.as_ref())?;
    if command.len() > COMMAND_WORDS_MAX || command.first().is_some_and(String::is_empty) {
        let reason = "expected a program and at most 31 arguments";
        return Err(invalid("copy.reset_command", command.join(" "), reason));
    }
    match (table.restore, url, command.is_empty()) {
        (RestoreMode::Fence | RestoreMode::Snapshot, None, true) => Ok(None),
        (RestoreMode::Fence, ..) => {
            let reason = "never resets the instance; use `replay` with reset_url or reset_command";
            Err(invalid("copy.restore", "fence", reason))
        }
        (_, Some(url), true) => Ok(Some(ResetMethod::Url(url))),
        (_, None, false) => {
            Ok(Some(ResetMethod::Command { argv: command.clone(), folder: folder.to_owned() }))
        }
        (RestoreMode::Replay, ..) => Err(invalid(
            "copy.restore",
            "replay",
            "requires exactly one of reset_url and reset_command",
        )),
        (RestoreMode::Snapshot, Some(_), false) => {
            let reason = "allows at most one of reset_url and reset_command";
            Err(invalid("copy.restore", "snapshot", reason))
        }
    }
}

fn parse_url(field: &str, text: Option<&String>) -> Result<Option<Url>, ConfigError> {
    let Some(text) = text else { return Ok(None) };
    let url = Url::parse(text).ok().filter(|_| text.starts_with("http://"));
    Ok(Some(url.ok_or_else(|| invalid(field, text, "expected http://HOST:PORT/PATH"))?))
}

fn snapshot_plan(table: &InstanceTable) -> Result<Option<InstanceSnapshotPlan>, ConfigError> {
    let save = parse_url("copy.save_url", table.save_url.as_ref())?;
    let load = parse_url("copy.load_url", table.load_url.as_ref())?;
    let (entries, bytes_max) = (table.snapshot_entries, table.snapshot_bytes_max);
    match (table.restore, save, load) {
        (RestoreMode::Snapshot, Some(save), Some(load)) => {
            Ok(Some(InstanceSnapshotPlan { save, load, entries, bytes_max }))
        }
        (RestoreMode::Snapshot, ..) => {
            Err(invalid("copy.restore", "snapshot", "requires save_url and load_url"))
        }
        (_, None, None) => Ok(None),
        _ => {
            let reason = "only this mode uses save_url and load_url; set it, or remove them";
            Err(invalid("copy.restore", "snapshot", reason))
        }
    }
}

impl InstancePlan {
    /// The list from which the program's starts take their secret.
    pub(super) fn later_epochs(&self) -> quorate_host::LaterEpochs {
        let Some(ResetMethod::Program(plan)) = &self.reset else { return Default::default() };
        plan.agreed.as_ref().map(|it| it.epochs.clone()).unwrap_or_default()
    }
}
