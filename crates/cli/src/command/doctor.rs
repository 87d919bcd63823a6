//! `quorate doctor`: finds the problems that keep a service from running behind a quorum.
//!
//! | file | holds |
//! |---|---|
//! | this | arguments and output |
//! | [`search`] | tries further settings |
//! | [`guess`] | the settings that no finding calls for |
//! | [`stages`] | runs the checks under one choice of settings |
//! | [`conclusion`] | proposes checkpoints, and adds the last notes |
//! | [`progress`] | shows what is going on |
//! | [`settings`] | the settings, and the ports and times that the program needs |
//! | [`replay`] | the requests that both instances receive |
//! | [`instances`] | starts two instances in different environments |
//! | [`compare`] | finds where two responses differ |
//! | [`checkpoint`] | restarts a program from its files between requests |
//! | [`start_secret`] | finds values that a restart voids |
//! | [`databases`] | finds the built-in dump script for its files |
//! | [`timing`] | pauses between requests, and slows a start |
//! | [`tls`] | finds a program that speaks TLS |
//! | [`cause`] | guesses the cause of a difference, and suggests a fix |
//! | [`durations`] | finds durations, and the body rules that remove them |
//! | [`file_routes`] | finds folders that could be read routes |
//! | [`record`] | writes the requests of a person or a client to a file |
//! | [`command_line`] | writes the settings that worked as a command |
//! | [`findings`] | writes them as keys, beside a Compose file |
//! | [`report`] | groups the differences into findings |
//! | [`run`] | runs one command in an image's sandbox |

mod cause;
mod checkpoint;
mod command_line;
mod compare;
mod conclusion;
mod databases;
mod durations;
mod file_routes;
mod findings;
mod guess;
mod instances;
mod progress;
mod record;
mod replay;
mod report;
mod run;
mod search;
mod settings;
mod stages;
mod start_secret;
mod timing;
mod tls;

use crate::{
    Console, Exit, Failure,
    files::{load_config, load_sequencer},
    notices::note_if_untraced,
    runtime::{block_on, exit_at_next_signal, stop_signal},
    setup::{
        ProgramArguments, check_network, check_root,
        compose::{self, ComposeArguments},
        drop_missing_mechanisms, warn_of_ignored,
    },
};
use instances::{Launcher, Service};
use quorate_host::{CallRules, InstanceProblem};
use quorate_sandbox::NoticeBoard;
use quorate_version::{Change, Mechanism, quote_for_shell};
use search::{Found, Search};
use serde_json::{Value, json};
use settings::Settings;
use stages::{Attempt, Stage, Stages};
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// Many programs have a timer of one minute.
const PAUSE_SECONDS: u64 = 70;

#[derive(clap::Subcommand)]
pub(crate) enum Doctor {
    /// Send the same requests to two instances of a service, and report how the responses differ
    Determinism(Determinism),
    /// Run one command in an image's sandbox, and pass on its output and its exit status
    #[command(hide = true)]
    Run(run::Run),
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate doctor determinism compose.yaml --record requests.jsonl\n  \
    quorate doctor determinism --image shop.tar --env-file shop.env --record requests.jsonl\n  \
    quorate doctor determinism --run 'flask --app shop run --port {port}'\n  \
    quorate doctor determinism --run 'node app.mjs {port}' --files shop --replay requests.jsonl\n  \
    quorate doctor determinism --run ./server --record requests.jsonl\n  \
    quorate doctor determinism --service 'python3 app.py 127.0.0.1:{port}'\n  \
    quorate doctor determinism --service 'node app.mjs {port}' --replay requests.jsonl\n  \
    quorate doctor determinism --service 'http://127.0.0.1:900{i}' --replay requests.jsonl\n  \
    quorate doctor determinism --service 'node app.mjs {port}' --config r0/quorate.toml\n\n\
    With --run, the program is started twice in the way that replicas start it, but with\n\
    different start times, private folders and thread counts. With --service, the two\n\
    instances get different hash seeds, time zones, locales, thread counts, working folders,\n\
    temporary folders and start times. If you give the URL of running instances, use freshly\n\
    started ones.\n\n\
    Both instances receive all requests in order, with equal Quorate-Index, Quorate-Time and\n\
    Quorate-Seed headers, as from a replica. GET and HEAD are sent several times. Each finding\n\
    shows what differs, both values, the likely cause and the fix. The exit code is 1 if any\n\
    responses differ. With --run, it then tries settings, and prints a command that works.\n\n\
    A line of the --replay file looks like this:\n  \
    {\"method\": \"POST\", \"path\": \"/o?x=1\", \"headers\": {\"Accept\": \"*/*\"}, \
    \"body\": {\"item\": \"tea\"}}\n\
    Only the path is required. A body that is a string is sent unchanged.")]
pub(crate) struct Determinism {
    /// A command with `{port}` that starts an instance, or the URL of two running instances, with
    /// `{i}` in place of 0 and 1
    #[arg(long, value_name = "SERVICE", required_unless_present_any = ["run", "image", "compose"])]
    service: Option<String>,
    #[command(flatten)]
    program: ProgramArguments,
    #[command(flatten)]
    compose: ComposeArguments,
    /// The requests to send, one JSON object per line [default: a few probes]
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// The quorate.toml of a replica or sequencer, whose `[copy]` applies to requests and responses
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// First serve one instance on a local port, and write its requests to this new file until
    /// Ctrl-C. Then check them. The file suits --replay, and holds any passwords that you send
    #[arg(long, value_name = "FILE", requires = "program", conflicts_with = "replay")]
    record: Option<PathBuf>,
    /// The port at which --record serves the program [default: 7400, as for `quorate dev`]
    #[arg(long, requires = "record", value_parser = clap::value_parser!(u16).range(1..))]
    port: Option<u16>,
    /// With --run, also check that a pause this long, or a start this much slower, changes no
    /// response. That sends the last requests a second time. 0 skips it [default: 70]
    #[arg(long, value_name = "SECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(..=3_600))]
    pause: Option<u64>,
}

impl Doctor {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        match self {
            Self::Determinism(determinism) => determinism.run(console),
            Self::Run(command) => command.run(console),
        }
    }
}

fn configured_rules(path: &Path) -> Result<Option<CallRules>, Failure> {
    Ok(match load_sequencer(path)? {
        Some(config) => config.program.map(|program| program.rules),
        None => load_config(path)?.instance_rules(),
    })
}

impl Determinism {
    fn run(mut self, console: &Console) -> Result<Exit, Failure> {
        let (answers, _outbox) = self.program.read_files(&self.compose.compose, console)?;
        let mut settings = self.settings()?;
        settings
            .rules
            .volatile
            .extend(answers.volatile_field.iter().map(|it| it.to_ascii_lowercase()));
        settings.rules.canonical_json |= answers.canonical_json;
        let started = settings.clone();
        self.warn_of_other_options(&settings.service, console);
        let adds_runtimes =
            settings.spec().is_some_and(|it| it.version.rules.mechanisms == Change::Keep);
        if let Service::Managed(spec) = &mut settings.service {
            check_root(spec).and_then(|()| drop_missing_mechanisms(spec, console))?;
            check_network(spec)?;
            note_if_untraced(spec.rules().has(Mechanism::Trace), console);
            if let Some(first) =
                spec.rules().users.iter().flat_map(|it| it.organisations.keys()).next()
            {
                let name = format!("{first}.{}", quorate_host::program::DOCTOR);
                progress::say(console, format!("all requests are those of the person {name}"));
            }
        }
        let mut recorder = None;
        if let Some(path) = &self.record {
            let recording =
                record::record(path, self.port, settings.clone(), adds_runtimes, console);
            let (start, launcher) = block_on(recording)??;
            settings.fit_start(start);
            recorder = Some(launcher);
        }
        let file = self.replay.as_ref().or(self.record.as_ref());
        let replay =
            file.map_or(Ok(replay::probes()), |it| replay::read(it, &settings.rules.coverage))?;
        if let Some(recording) = &replay.recording {
            settings.rules = record::at_host(&settings.rules, recording.host.clone());
            settings.add_mechanisms(&recording.runtimes);
            // Its tokens follow from the seeds of that edition.
            let edition = recording.edition.unwrap_or(replay::UNNAMED_EDITION);
            if let Service::Managed(spec) = &mut settings.service
                && spec.rules().edition > edition
            {
                spec.version.edition.get_or_insert(edition);
            }
        }
        let launcher = recorder.map_or_else(|| Launcher::new(replay.recording.as_ref()), Ok)?;
        let search = Search(Stages {
            replay: &replay,
            launcher: &launcher,
            calls: replay.calls(launcher.start_time()),
            pause: Duration::from_secs(self.pause.unwrap_or(PAUSE_SECONDS)),
            console,
        });
        let mut found = Found::default();
        let ended = block_on(async {
            let stop = stop_signal()?;
            tokio::select! {
                ended = search.run(settings, &mut found) => ended,
                never = launcher.starts.show(console) => match never {},
                () = stop => {
                    exit_at_next_signal();
                    Err(Failure::failed("stopped", "stopped before the check was complete"))
                }
            }
        })?;
        match ended {
            Ok(()) => self.report(&started, &found, launcher.starts.count(), console),
            Err(failure) => {
                print_unfinished(&found, launcher.starts.count(), console);
                Err(failure)
            }
        }
    }

    /// Prints what the first attempt and the best one have found, and writes the findings' file.
    fn report(
        &self,
        started: &Settings,
        found: &Found,
        starts: u32,
        console: &Console,
    ) -> Result<Exit, Failure> {
        let Some((first, last)) = found.first_and_last() else { return Ok(Exit::Done) };
        let has_checkpoints = started.spec().is_some_and(|it| it.checkpoint_entries.is_some());
        let findings = self.program.application().and_then(|it| it.findings.as_ref());
        let written = findings.map(|file| findings::write(file, started, &last.settings));
        // The findings' file has all options then.
        let options = findings.and(started.named_files.clone()).or_else(|| last.settings.options());
        let port = self.port.map(|port| format!(" --port {port}")).unwrap_or_default();
        let options = options.map(|options| options + &port);
        if console.is_json() {
            console.json(&as_json(first, last, options, starts));
        } else {
            if !found.has_printed {
                console.line(first.report.text().trim_end());
            }
            print_settings(found, options, console);
            print_notes(last, self.replay.is_some() || self.record.is_some(), console);
        }
        if let Some((file, written)) = findings.zip(written) {
            written.map_err(compose::refusal)?;
            if !console.is_json() {
                console
                    .note(format_args!("wrote {}; keep it with your files", file.path.display()));
            }
        }
        let judged = if findings.is_some() { last } else { first };
        match (&last.checkpoints, judged.report.failure_reason()) {
            (Some(Err(InstanceProblem { code, reason })), _) if has_checkpoints => {
                Err(Failure::failed(*code, reason)
                    .hint("it must keep all state in files, and exit on SIGTERM without an error"))
            }
            (_, Some(reason)) if last.report.is_clean() => {
                Err(Failure::failed("answers-differ", reason).hint(
                    "that is with your options; the printed command has none of these differences",
                ))
            }
            (_, Some(reason)) => Err(Failure::failed("answers-differ", reason)),
            (_, None) => Ok(Exit::Done),
        }
    }

    fn warn_of_other_options(&self, service: &Service, console: &Console) {
        self.program.warn_of_doubts(console);
        let ignores_pause = self.pause > Some(0) && self.service.is_some();
        warn_of_ignored([("--pause", ignores_pause)], "it needs --run", console);
        let ignores_start =
            self.program.start_time.is_some() && matches!(service, Service::Running(_));
        warn_of_ignored([("--start-time", ignores_start)], "the instances run already", console);
    }

    fn settings(&self) -> Result<Settings, Failure> {
        let names = self.compose.compose.iter().map(|it| quote_for_shell(&it.to_string_lossy()));
        Ok(Settings {
            service: match (self.program.spec(Some(Path::new(".")))?, &self.service) {
                (Some(program), _) => Service::Managed(program.into()),
                (None, service) => Service::parse(service.as_deref().unwrap_or_default())?,
            },
            rules: self.rules()?,
            named_files: Some(Vec::from_iter(names).join(" ")).filter(|names| !names.is_empty()),
            given_start_timeout: self.program.start_time.map(Duration::from_secs),
            is_call_timeout_given: self.program.call_timeout.is_some() || self.config.is_some(),
            // The warnings are printed at the end, when the program's own ports are known.
            notices: NoticeBoard::reporting_to(drop),
        })
    }

    /// Returns the rules for calling an instance: those of `--config`, or else the defaults.
    fn rules(&self) -> Result<CallRules, Failure> {
        let mut rules = match &self.config {
            None => instances::default_rules(self.service.is_none()),
            Some(path) => configured_rules(path)?.ok_or_else(|| {
                let message = format!("{} configures no service instance", path.display());
                Failure::usage("doctor-config", message)
                    .hint("use the configuration of a replica whose `service` is a URL")
            })?,
        };
        if let Some(milliseconds) = self.program.call_timeout {
            rules.call_timeout = Duration::from_millis(milliseconds);
        }
        Ok(rules)
    }
}

fn as_json(first: &Attempt, last: &Attempt, options: Option<String>, starts: u32) -> Value {
    let mut json = first.report.json();
    json["starts"] = starts.into();
    json["survives_checkpoints"] = last.checkpoints.as_ref().map(Result::is_ok).into();
    json["notes"] = json!(last.notes);
    json["untested"] = json!(last.untested);
    json["warnings"] = json!(last.settings.warnings());
    (json["command"], json["remaining"]) = match options {
        None => (Value::Null, Value::Null),
        Some(options) if last.report.is_clean() => {
            (format!("quorate dev {options}").into(), Value::Null)
        }
        Some(options) => {
            (Value::Null, json!({ "options": options, "findings": last.report.json()["findings"] }))
        }
    };
    json
}

/// Prints the command that works, or else what the best settings leave.
fn print_settings(found: &Found, options: Option<String>, console: &Console) {
    let Some((options, last)) = options.zip(found.attempts.last()) else { return };
    last.reasons.iter().for_each(|reason| console.note(reason));
    if last.report.is_clean() {
        return console
            .line(format_args!("\nall responses were equal with:\n\n  quorate dev {options}\n"));
    }
    if found.attempts.len() > 1 {
        console.line(format_args!("\nthe best settings were:\n\n  {options}\n\nthey leave:\n"));
        console.line(last.report.text().trim_end());
    }
    console.line("\nno setting that the doctor knows removes these differences; fix their causes");
    if !found.useless.is_empty() {
        console.line(format_args!("these did not help: {}", found.useless.join("; ")));
    }
}

/// Prints what a check has found before it was stopped, or failed.
fn print_unfinished(found: &Found, starts: u32, console: &Console) {
    let Some((first, last)) = found.first_and_last() else { return };
    if console.is_json() {
        return console.json(&as_json(first, last, None, starts));
    }
    if !found.has_printed {
        console.line(first.report.text().trim_end());
    }
    if let Some(options) = last.settings.options().filter(|_options| found.attempts.len() > 1) {
        console.line(format_args!("\nthe best settings so far were:\n\n  {options}\n"));
        console.line(last.report.text().trim_end());
    }
    console.note(match last.stage {
        _ if !last.report.is_clean() => "not checked: further settings",
        Stage::Compared => "not checked: a pause, a slow start and checkpoints",
        Stage::Timed | Stage::Restarted => "not checked: checkpoints",
    });
}

fn print_notes(last: &Attempt, has_requests: bool, console: &Console) {
    last.settings.warnings().iter().for_each(|it| console.warning(&it.code, &it.reason));
    last.workers_warning().iter().for_each(|reason| console.warning("program-workers", reason));
    let rules = last.settings.spec().map(|it| it.rules()).unwrap_or_default();
    for runtime in
        last.seen.runtimes.iter().filter(|it| rules.has(Mechanism::Trace) && !rules.has(**it))
    {
        let (name, loss) = (runtime.name(), runtime.loss());
        console
            .note(format_args!("other requests may need `{name}` in --agree: without it, {loss}"));
    }
    // A further image, such as a database, has its own volumes.
    let lacks_volumes = match last.settings.spec().and_then(|spec| spec.version.bundle.as_ref()) {
        Some(bundle) => bundle.volumes().is_empty(),
        None => rules.with.is_empty() && rules.image.is_some_and(|image| image.volumes.is_empty()),
    };
    if lacks_volumes {
        console.note("warning: these requests wrote no data; use --volume none only if none does");
    }
    last.notes.iter().for_each(|note| console.note(note));
    if !has_requests {
        console.note("only a few probes were sent; use --replay to test real requests");
    } else if let Some(reason) = &last.untested {
        let options = last.settings.options().map(|options| format!("{options} "));
        console.note(format_args!(
            "warning: {reason}; correct the requests, or record new ones with `quorate doctor \
             determinism {}--record FILE`",
            options.unwrap_or_default()
        ));
    }
    match &last.checkpoints {
        Some(Err(problem)) if problem.code == "program-not-saved" => {
            let reason = format!("no checkpoint or deployment could finish: {}", problem.reason);
            console.warning(problem.code, &reason)
        }
        Some(Err(it)) => console.note(format_args!(
            "do not use --checkpoint-entries: {}; each deployment restarts it in the same way",
            it.reason
        )),
        Some(Ok(())) if has_requests && last.untested.is_none() => console.note(
            "these answers survive checkpoints, but the test covers only these requests; omit \
             --checkpoint-entries if others keep state in memory",
        ),
        _ => {}
    }
}
