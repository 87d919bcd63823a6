//! The service as an HTTP program of which an instance runs beside each replica.

use super::{Config, ConfigError, ConfigFile, counter_lock_beside, invalid, read_text};
use crate::answers::AnswerRules;
use quorate_client::{Endpoint, Url};
use quorate_gateway::SandboxStatus;
use quorate_host::{
    Reset, SavePlan,
    agreed::Agreed,
    program::{Allowance, Exceptions, Kernel, ProgramPlan, Readiness},
};
use quorate_service::Elsewhere;
use serde::{Deserialize, Serialize};
use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};

/// What a replica's folder is known by.
const CONFIG_FILE: &str = "quorate.toml";

/// Where the example unit keeps backups.
const BACKUP_DIR: &str = "/var/lib/quorate-backups";

/// The most arguments of a command.
const COMMAND_WORDS_MAX: usize = 32;

/// What `service` says where the replica runs its instance itself.
pub const PROGRAM: &str = "program";

/// The instance of the service beside this replica, where `service` is `program` or a URL.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields, default)]
pub struct InstanceTable {
    /// With `service = "program"`: the command line that starts the instance, which the replica
    /// then watches, restores and ends. `{port}` in it is the port to listen at, also in `PORT`,
    /// `{i}` the number of the replica, `{dir}` the private folder that the program works in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// With `run`: the folder of the program's files, relative to this file. The program works in a
    /// copy of it, which is made anew for each start; without it, in an empty folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<PathBuf>,
    /// With `run`: milliseconds that the program may take until it listens. Also the longest wait
    /// before a replay that differed is tried again.
    pub start_timeout_ms: u64,
    /// With `run`, for a program that listens before it is ready: a text that it prints once it is.
    /// It gets no request before that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ready_output: Option<String>,
    /// With `run`, for such a program that prints nothing: milliseconds to wait after each start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_wait_ms: Option<u64>,
    /// With `run`, for a program that keeps its state in files alone: after how many entries of the
    /// log it is started anew with the files that it wrote. What it held then replaces the requests
    /// before, so that the log can be pruned and a start executes the newest ones alone. The same
    /// at all members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint_entries: Option<u64>,
    /// With `run`: further files and folders that the program may read, and sockets that it may
    /// connect to, relative to this file (docs/sandbox.md). Keys and data of replicas stay closed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub open: Vec<PathBuf>,
    /// With `run`, on a system without namespaces: what the program may do although the sandbox
    /// cannot limit it to its own folder there, of `file-modes` and `unix-sockets`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<Allowance>,
    /// Milliseconds that the instance has for one request; after them it gave no answer.
    pub call_timeout_ms: u64,
    /// What becomes of an instance of which it is not known what it holds. `fence`: this replica
    /// goes on without it, and says so. `replay`: it is reset, and executes all requests again.
    /// `snapshot`: a state of its own that was saved is put back, and it executes the requests
    /// since. An instance that the replica runs itself is always replayed, in a fresh folder.
    pub restore: RestoreMode,
    /// `http://HOST:PORT/PATH` that a POST puts the instance back to its beginning at. No client's
    /// request reaches a path of the service that stands here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reset_url: Option<String>,
    /// A program and its arguments that put the instance back to its beginning, run in the folder
    /// of this file; instead of `reset_url`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub reset_command: Vec<String>,
    /// `http://HOST:PORT/PATH` that a GET fetches the instance's state from, with `snapshot`. No
    /// client's request reaches a path of the service that stands here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub save_url: Option<String>,
    /// `http://HOST:PORT/PATH` that a PUT of such a state brings the instance back to it at. No
    /// client's request reaches a path of the service that stands here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load_url: Option<String>,
    /// After how many entries of the log the instance's state is saved again.
    pub snapshot_entries: u64,
    /// The most bytes of a state that is saved.
    pub snapshot_bytes_max: usize,
    /// Further request fields, in lower case, that the instances see and proofs cover.
    /// As the policy says.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub request_fields: Vec<String>,
    /// Further response fields, in lower case, that clients see and proofs cover.
    /// As the policy says.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub response_fields: Vec<String>,
    /// Response fields that the instances give different values, and that are dropped for it.
    /// As the policy says.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volatile_fields: Vec<String>,
    /// Whether JSON contents are put into one spelling, so that instances may order the members of
    /// objects differently. As the policy says.
    pub canonical_json: bool,
}

/// What becomes of an instance of which it is not known what it holds.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RestoreMode {
    /// It is left alone.
    Fence,
    /// It is reset, and executes all requests again.
    Replay,
    /// Its saved state is put back, and it executes the requests since.
    Snapshot,
}

impl Default for InstanceTable {
    fn default() -> Self {
        Self {
            run: None,
            files: None,
            start_timeout_ms: 30_000,
            ready_output: None,
            start_wait_ms: None,
            checkpoint_entries: None,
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
    /// A table with these rules about answers, and defaults.
    pub(crate) fn from_answer_rules(answers: &AnswerRules) -> Self {
        Self {
            request_fields: answers.request_fields.clone(),
            response_fields: answers.response_fields.clone(),
            volatile_fields: answers.volatile_fields.iter().cloned().collect(),
            canonical_json: answers.canonical_json,
            ..Self::default()
        }
    }

    /// When its program is ready.
    #[must_use]
    pub fn readiness(&self) -> Readiness {
        let wait = Duration::from_millis(self.start_wait_ms.unwrap_or(0));
        Readiness { output: self.ready_output.clone(), wait }
    }

    /// What it says about answers, which all members share by their policy.
    #[must_use]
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
    /// Where the instance listens, unless the replica starts it.
    pub at: Endpoint,
    /// How the replica resets it, if it can.
    pub reset: Option<Reset>,
    /// How the replica takes snapshots of it, if it does.
    pub saves: Option<SavePlan>,
    pub(crate) call_timeout: Duration,
    pub(crate) service: Elsewhere,
    /// Which parts of its answers the proofs cover.
    pub answers: AnswerRules,
    /// The instance's paths that only this replica may call.
    pub own_paths: Vec<String>,
}

impl Config {
    /// What the sandbox of this replica's program enforces; `None` where it runs no program.
    pub fn sandbox(&self) -> io::Result<Option<SandboxStatus>> {
        let Some(Reset::Program(plan)) = self.instance().and_then(|plan| plan.reset.as_ref())
        else {
            return Ok(None);
        };
        Ok(Some(Kernel::get()?.status(&plan.exceptions.with_environment()?)))
    }
}

/// Whether a service's name says that it runs outside, as instances.
#[must_use]
pub fn is_outside(service: &str) -> bool {
    service == PROGRAM || service.contains("://")
}

/// The instance of a service that runs outside; `None` for one that is built in.
pub(super) fn instance_plan(
    file: &ConfigFile,
    folder: &Path,
) -> Result<Option<InstancePlan>, ConfigError> {
    let table = &file.instance;
    if !is_outside(&file.service) {
        let is_default = *table == InstanceTable::default();
        let reason = "a table [copy] only where `service` is `program` or a URL";
        return if is_default { Ok(None) } else { Err(invalid("service", &file.service, reason)) };
    }
    let is_program = file.service == PROGRAM;
    let answers = table.answers();
    answers.check()?;
    let (endpoint, reset, snapshots) = if is_program {
        // It listens elsewhere with each start.
        let program = Box::new(program_plan(file, folder)?);
        (parse_endpoint("http://127.0.0.1:1")?, Some(Reset::Program(program)), None)
    } else {
        if table.run.is_some() || table.files.is_some() || table.checkpoint_entries.is_some() {
            let reason = "`program` where [copy] has `run`, `files` or `checkpoint_entries`";
            return Err(invalid("service", &file.service, reason));
        }
        if !table.open.is_empty() || !table.allow.is_empty() {
            let reason = "`program` where [copy] has `open` or `allow`";
            return Err(invalid("service", &file.service, reason));
        }
        if table.readiness() != Readiness::default() {
            let reason = "`program` where [copy] has `ready_output` or `start_wait_ms`";
            return Err(invalid("service", &file.service, reason));
        }
        (parse_endpoint(&file.service)?, reset_method(table, folder)?, snapshot_plan(table)?)
    };
    let reset_url = match &reset {
        Some(Reset::Url(url)) => Some(url),
        _ => None,
    };
    let reserved =
        reset_url.into_iter().chain(snapshots.iter().flat_map(|plan| [&plan.save, &plan.load]));
    let reserved_paths =
        reserved.filter(|url| url.endpoint == endpoint).map(|url| url.path.clone()).collect();
    Ok(Some(InstancePlan {
        at: endpoint,
        reset,
        saves: snapshots,
        call_timeout: Duration::from_millis(table.call_timeout_ms),
        service: Elsewhere {
            request_fields: answers.request_fields.clone(),
            response_fields: answers.response_fields.clone(),
        },
        answers,
        own_paths: reserved_paths,
    }))
}

/// The program that this replica runs, kept away from the keys and data of all replicas here.
fn program_plan(file: &ConfigFile, folder: &Path) -> Result<ProgramPlan, ConfigError> {
    let table = &file.instance;
    let command = table.run.clone().unwrap_or_default();
    if command.trim().is_empty() {
        return Err(invalid(
            "copy.run",
            command,
            "the command line that starts the service's program",
        ));
    }
    let has_restore_settings = table.restore != RestoreMode::Fence
        || !table.reset_command.is_empty()
        || [&table.reset_url, &table.save_url, &table.load_url].iter().any(|url| url.is_some());
    if has_restore_settings {
        let reason = "nothing about restoring: with `run` the replica starts the program anew";
        return Err(invalid("copy.restore", "..", reason));
    }
    let (data, keys) = (folder.join(&file.data), folder.join(&file.keys));
    // Clusters that were made without shares have no secret to agree by.
    let has_secret = file.members.iter().all(|member| member.share.is_some());
    let agreed = has_secret.then(|| Agreed::at_the_beginning(keys.clone(), file.genesis_ms));
    let mut closed = vec![keys, data.clone()];
    closed.extend(file.tls.iter().map(|tls| folder.join(&tls.key)));
    let others = [&file.log.archive, &file.counter_identity, &file.counter_socket];
    closed.extend(others.into_iter().flatten().map(|path| folder.join(path)));
    closed.extend(file.counter_socket.iter().map(|path| counter_lock_beside(&folder.join(path))));
    closed.push(BACKUP_DIR.into());
    let open = table.open.iter().map(|path| folder.join(path)).collect();
    let siblings = sibling_folders(folder);
    let ports: Vec<_> = siblings.iter().filter_map(|other| operations_port(other)).collect();
    closed.extend(siblings);
    Ok(ProgramPlan {
        line: command,
        number: file.replica,
        files: table.files.as_ref().map(|files| folder.join(files)),
        inherits: None,
        home: data.join("program"),
        closed,
        closed_ports: [&ports[..], &[file.listen.operations.port()]].concat(),
        exceptions: Exceptions { open, allow: table.allow.clone() },
        variables: Vec::new(),
        agreed,
        start_timeout: Duration::from_millis(table.start_timeout_ms),
        readiness: table.readiness(),
        checkpoint_entries: table.checkpoint_entries,
    })
}

/// Folders of other replicas and of sequencers on this machine, as `quorate dev` makes them.
fn sibling_folders(folder: &Path) -> Vec<PathBuf> {
    let entries = folder.parent().and_then(|parent| fs::read_dir(parent).ok());
    let paths = entries.into_iter().flatten().flatten().map(|entry| entry.path());
    let has_keys =
        |path: &Path| [CONFIG_FILE, "sequencer.toml"].iter().any(|name| path.join(name).exists());
    paths.filter(|path| path != folder && has_keys(path)).collect()
}

/// Where the replica of a folder listens for operators, if that can be read.
fn operations_port(folder: &Path) -> Option<u16> {
    let table: toml::Table = read_text(&folder.join(CONFIG_FILE)).ok()?.parse().ok()?;
    let address = table.get("listen")?.get("operations")?.as_str()?;
    address.parse::<SocketAddr>().ok().map(|address| address.port())
}

fn parse_endpoint(service: &str) -> Result<Endpoint, ConfigError> {
    let error = || invalid("service", service, "http://HOST:PORT, without a path");
    let authority = service.strip_prefix("http://").ok_or_else(error)?;
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let has_port = authority
        .rsplit_once(':')
        .is_some_and(|(_, port)| port.parse::<u16>().is_ok_and(|port| port > 0));
    Endpoint::parse(authority).ok().filter(|_| has_port).ok_or_else(error)
}

fn reset_method(table: &InstanceTable, folder: &Path) -> Result<Option<Reset>, ConfigError> {
    let command = &table.reset_command;
    let url = parse_url("copy.reset_url", table.reset_url.as_ref())?;
    if command.len() > COMMAND_WORDS_MAX || command.first().is_some_and(String::is_empty) {
        let reason = "a program and at most 31 arguments";
        return Err(invalid("copy.reset_command", command.join(" "), reason));
    }
    match (table.restore, url, command.is_empty()) {
        (RestoreMode::Fence, None, true) => Ok(None),
        (RestoreMode::Fence, ..) => {
            let reason = "nothing is reset with it; `replay` takes reset_url or reset_command";
            Err(invalid("copy.restore", "fence", reason))
        }
        (RestoreMode::Snapshot, None, true) => Ok(None),
        (RestoreMode::Replay | RestoreMode::Snapshot, Some(url), true) => Ok(Some(Reset::Url(url))),
        (RestoreMode::Replay | RestoreMode::Snapshot, None, false) => {
            Ok(Some(Reset::Command { argv: command.clone(), folder: folder.to_owned() }))
        }
        (RestoreMode::Replay, ..) => {
            let reason = "exactly one of reset_url and reset_command goes with it";
            Err(invalid("copy.restore", "replay", reason))
        }
        (RestoreMode::Snapshot, Some(_), false) => {
            let reason = "at most one of reset_url and reset_command goes with it";
            Err(invalid("copy.restore", "snapshot", reason))
        }
    }
}

fn parse_url(field: &str, text: Option<&String>) -> Result<Option<Url>, ConfigError> {
    let Some(text) = text else { return Ok(None) };
    let url = Url::parse(text).ok().filter(|_| text.starts_with("http://"));
    Ok(Some(url.ok_or_else(|| invalid(field, text, "http://HOST:PORT/PATH"))?))
}

fn snapshot_plan(table: &InstanceTable) -> Result<Option<SavePlan>, ConfigError> {
    let save = parse_url("copy.save_url", table.save_url.as_ref())?;
    let load = parse_url("copy.load_url", table.load_url.as_ref())?;
    let (entries, bytes_max) = (table.snapshot_entries, table.snapshot_bytes_max);
    match (table.restore, save, load) {
        (RestoreMode::Snapshot, Some(save), Some(load)) => {
            Ok(Some(SavePlan { save, load, entries, bytes_max }))
        }
        (RestoreMode::Snapshot, ..) => {
            let reason = "save_url and load_url go with it";
            Err(invalid("copy.restore", "snapshot", reason))
        }
        (_, None, None) => Ok(None),
        _ => {
            let reason = "the only one that takes save_url and load_url";
            Err(invalid("copy.restore", "snapshot", reason))
        }
    }
}
