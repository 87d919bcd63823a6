//! `quorate init`.

use crate::{
    console::Console,
    failure::{Exit, Failure},
    program::Program,
};
use quorate_config::{
    AnswerRules, InitError, InstanceTable, Joined, Made, Plan, init::ProgramChoice, is_outside,
    service_named,
};
use quorate_host::program::Readiness;
use serde_json::json;
use std::path::{Path, PathBuf};

/// Arguments.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  quorate init --replicas 4 --dir cluster\n  \
                        quorate init --dir cluster --files shop \\\n    \
                        --run 'flask --app shop run --port {port}'\n  \
                        quorate init --dir cluster --service 'http://127.0.0.1:900{i}' \\\n    \
                        --canonical-json --volatile-field etag\n  \
                        quorate init --replicas 4 --dir cluster --name shop.example \\\n    \
                        --host a.example --host b.example --host c.example --host d.example\n  \
                        quorate init --name shop.example --dir replica --member a.toml \\\n    \
                        --member b.toml --member c.toml --member d.toml\n\n\
                        With --member: see `quorate member new`")]
pub(crate) struct Init {
    /// How many replicas; 3f+1 survive f faults, with trusted counters 2f+1
    #[arg(long, default_value_t = 4)]
    replicas: u16,
    /// The folder to make the cluster in
    #[arg(long)]
    dir: PathBuf,
    /// The ordering engine: pbft; dqpbft, in which every replica proposes; or cometbft, a program
    /// of its own beside each replica. With trusted counters, for 2f+1 replicas: hybster,
    /// dqhybster; for many replicas: linear-hybster, destiny
    #[arg(long, default_value = "pbft")]
    engine: String,
    /// The service: `kv`, `cart`, or `http://HOST:PORT` of an HTTP program, one instance beside
    /// each replica; `{i}` in it stands for the replica's number [default: kv]
    #[arg(long)]
    service: Option<String>,
    #[command(flatten)]
    program: ProgramArguments,
    /// The port of the first gateway
    #[arg(long, default_value_t = 7400)]
    port: u16,
    /// The host of each replica, or one for all; without it, 127.0.0.1
    #[arg(long)]
    host: Vec<String>,
    /// The public authority that all replicas serve
    #[arg(long, default_value = "dev.localhost")]
    name: String,
    /// The public file of each member, this one's included: makes this organisation's part of a
    /// cluster that all set up together, each by this command with its own folder
    #[arg(long, value_name = "FILE", conflicts_with_all = ["replicas", "host", "port"])]
    member: Vec<PathBuf>,
    #[command(flatten)]
    answers: AnswerArguments,
}

/// A program that the replicas run themselves.
#[derive(clap::Args)]
pub(super) struct ProgramArguments {
    /// The service, as the command line that starts it: each replica runs an instance of its own,
    /// watches and restores it. `{port}` is replaced by the port to listen at (also in PORT),
    /// `{i}` by the replica's number, `{dir}` by the instance's private folder
    #[arg(long, value_name = "COMMAND", conflicts_with = "service")]
    run: Option<String>,
    /// The folder of the program's files. Each instance works in a copy of it
    #[arg(long, value_name = "DIR", requires = "run")]
    files: Option<PathBuf>,
    /// For a program that keeps its state in files alone: start it anew after every so many entries
    /// of the log, with the files that it wrote. They replace the requests before
    #[arg(long, value_name = "ENTRIES", requires = "run")]
    checkpoint_entries: Option<u64>,
    /// For a program that listens before it is ready: a text that it prints once it is
    #[arg(long, value_name = "TEXT", requires = "run")]
    ready_output: Option<String>,
    /// For such a program that prints nothing: how long to wait after each start
    #[arg(long, value_name = "MS", requires = "run")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600_000))]
    start_wait_ms: Option<u64>,
}

impl ProgramArguments {
    /// Whether a cluster was made with another program than is asked for.
    pub(super) fn differs(&self, table: &InstanceTable) -> bool {
        let files = self.files.as_ref().map(|path| path.canonicalize().unwrap_or_default());
        self.run.is_some() && self.run != table.run
            || files.is_some() && files != table.files
            || self.checkpoint_entries.is_some()
                && self.checkpoint_entries != table.checkpoint_entries
            || self.ready_output.is_some() && self.ready_output != table.ready_output
            || self.start_wait_ms.is_some() && self.start_wait_ms != table.start_wait_ms
    }

    /// What they say, with files that each replica gets a copy of, or else those of this folder.
    pub(super) fn choice(&self, here: Option<&Path>) -> Result<Option<ProgramChoice>, Failure> {
        let Some(run) = &self.run else { return Ok(None) };
        let files = self.files.as_deref().or(here);
        let files = files.map(|path| {
            let found = path.canonicalize().map_err(|error| Failure::file(path, &error))?;
            let wrong = || Failure::file(path, &std::io::ErrorKind::NotADirectory.into());
            if found.is_dir() { Ok(found) } else { Err(wrong()) }
        });
        let with_files = here.is_none();
        let (files, checkpoint_entries) = (files.transpose()?, self.checkpoint_entries);
        let wait = std::time::Duration::from_millis(self.start_wait_ms.unwrap_or(0));
        let readiness = Readiness { output: self.ready_output.clone(), wait };
        Ok(Some(ProgramChoice {
            run: run.clone(),
            files,
            with_files,
            checkpoint_entries,
            readiness,
        }))
    }
}

/// What proofs cover of the answers of a service that runs outside. It stands in the policy, and is
/// fixed with it.
#[derive(clap::Args)]
pub(super) struct AnswerArguments {
    /// Put JSON contents of instances into one spelling: members in the order of their names, no
    /// blanks
    #[arg(long)]
    canonical_json: bool,
    /// A response field to which instances give different values: dropped, so not covered by proofs
    #[arg(long, value_name = "NAME")]
    volatile_field: Vec<String>,
    /// A further request field that instances see and proofs cover, in lower case
    #[arg(long, value_name = "NAME")]
    request_field: Vec<String>,
    /// A further response field that clients see and proofs cover, in lower case
    #[arg(long, value_name = "NAME")]
    response_field: Vec<String>,
}

impl AnswerArguments {
    /// The rules that they make.
    pub(super) fn rules(&self) -> AnswerRules {
        AnswerRules {
            canonical_json: self.canonical_json,
            volatile_fields: self.volatile_field.iter().cloned().collect(),
            request_fields: self.request_field.clone(),
            response_fields: self.response_field.clone(),
        }
    }
}

impl Init {
    /// Makes the cluster's files.
    pub(crate) fn run(self, program: &Program, console: &Console) -> Result<Exit, Failure> {
        let service = service_for(program, self.service)?;
        let plan = Plan {
            replicas: self.replicas,
            dir: self.dir,
            engine: self.engine,
            service,
            program: self.program.choice(None)?,
            port: self.port,
            hosts: self.host,
            name: self.name,
            answers: self.answers.rules(),
        };
        if !self.member.is_empty() {
            let joined =
                quorate_config::join(&plan, &self.member).map_err(|error| failure(&error))?;
            report_joined(program, console, &joined);
            return Ok(Exit::Done);
        }
        let made = quorate_config::init(&plan).map_err(|error| failure(&error))?;
        report(program, console, &made);
        Ok(Exit::Done)
    }
}

/// The service of a new cluster: one that this program has, or one that runs outside.
pub(super) fn service_for(program: &Program, asked: Option<String>) -> Result<String, Failure> {
    let services = program.services();
    let service = asked.unwrap_or_else(|| services.first().to_owned());
    if !is_outside(&service) {
        service_named(&service, services).map_err(|error| Failure::usage(error.code(), error))?;
    }
    Ok(service)
}

/// What `init` and `dev` say when no cluster could be made.
pub(super) fn failure(error: &InitError) -> Failure {
    let exit = match error {
        InitError::Ports { .. }
        | InitError::Hosts { .. }
        | InitError::OneInstance(_)
        | InitError::Joint(_)
        | InitError::Config(_) => Exit::Usage,
        InitError::Exists(_)
        | InitError::Files(_)
        | InitError::Key(_)
        | InitError::Ledger(_)
        | InitError::Write { .. } => Exit::Failed,
    };
    Failure { exit, ..Failure::failed(error.code(), error) }
}

fn report(program: &Program, console: &Console, made: &Made) {
    if console.is_json() {
        console.json(&json!({
            "policy": made.policy, "configs": made.configs, "exposed": made.exposed,
        }));
        return;
    }
    console.line(format_args!("policy    {}", made.policy.display()));
    for config in &made.configs {
        console.line(format_args!("replica   {}", config.display()));
    }
    let name = program.name();
    console.note("give each organisation its own folder, and start each with");
    if let Some(config) = made.configs.first() {
        console.note(format_args!("  {name} start --config {}", config.display()));
    }
    if !made.exposed.is_empty() {
        note_certificate(program, console);
    }
}

fn report_joined(program: &Program, console: &Console, joined: &Joined) {
    let Joined { fingerprint, replica, members, policy, config, exposed } = joined;
    if console.is_json() {
        console.json(&json!({
            "fingerprint": fingerprint, "replica": replica.0, "members": members,
            "policy": policy, "config": config, "exposed": exposed,
        }));
        return;
    }
    for (id, name) in members.iter().enumerate() {
        let here = if id == replica.position() { "   (this one)" } else { "" };
        console.line(format_args!("replica r{id}  {name}{here}"));
    }
    console.line(format_args!("fingerprint {fingerprint}"));
    console.note(format_args!(
        "read the fingerprint to each other, by telephone: where one differs, the files or the\n\
         settings do. Then start, all of you, since the first start needs all replicas:\n  \
         {} start --config {}",
        program.name(),
        config.display()
    ));
    if *exposed {
        note_certificate(program, console);
    }
}

fn note_certificate(program: &Program, console: &Console) {
    let name = program.name();
    console.note(format_args!(
        "gateways that others reach speak TLS. Before it starts, each organisation gets a \
         certificate\nfor its host, from any authority, and names it in its quorate.toml:\n  \
         [tls]\n  certificate = \"fullchain.pem\"\n  key = \"privkey.pem\"\n\
         Where a front end does TLS, or the network is trusted: {name} start --insecure-http",
    ));
}
