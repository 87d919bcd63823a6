//! `quorate doctor`: finds the problems that keep a service from running behind a quorum.
//!
//! | file | holds |
//! |---|---|
//! | this | arguments and output |
//! | [`replay`] | the requests that both instances receive |
//! | [`instances`] | starts two instances in different environments |
//! | [`compare`] | finds where two responses differ |
//! | [`checkpoint`] | restarts a program from its files between requests |
//! | [`cause`] | guesses the cause of a difference, and suggests a fix |
//! | [`durations`] | finds durations, and the body rules that remove them |
//! | [`record`] | writes the requests of a person or a client to a file |
//! | [`command_line`] | writes the settings that worked as a command |
//! | [`report`] | groups the differences into findings |

mod cause;
mod checkpoint;
mod command_line;
mod compare;
mod durations;
mod instances;
mod record;
mod replay;
mod report;

use crate::{
    Console, Exit, Failure,
    files::{load_config, load_sequencer},
    runtime::{block_on, stop_signal},
    setup::{ProgramArguments, drop_missing_mechanisms},
};
use instances::{Launcher, Service};
use quorate_host::{CallRules, InstanceProblem, route};
use quorate_replica::reads::is_eligible;
use replay::Replay;
use report::Report;
use std::{
    path::{Path, PathBuf},
    time::Duration,
};

/// How often the check is repeated with further settings.
const ATTEMPTS_MAX: usize = 5;

/// What one comparison found.
struct Comparison {
    report: Report,
    /// Whether the answers survive checkpoints, if that was tested.
    checkpoints: Option<Result<(), InstanceProblem>>,
}

#[derive(clap::Subcommand)]
pub(crate) enum Doctor {
    /// Send the same requests to two instances of a service, and report how the responses differ
    Determinism(Determinism),
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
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
    #[arg(long, value_name = "SERVICE", required_unless_present = "run")]
    service: Option<String>,
    #[command(flatten)]
    program: ProgramArguments,
    /// The requests to send, one JSON object per line [default: a few probes]
    #[arg(long, value_name = "FILE")]
    replay: Option<PathBuf>,
    /// The quorate.toml of a replica or sequencer, whose `[copy]` applies to requests and responses
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// First serve one instance on a local port, and write its requests to this new file until
    /// Ctrl-C. Then check them. The file suits --replay, and holds any passwords that you send
    #[arg(long, value_name = "FILE", requires = "run", conflicts_with = "replay")]
    record: Option<PathBuf>,
}

impl Doctor {
    pub(crate) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let Self::Determinism(determinism) = self;
        determinism.run(console)
    }
}

fn configured_rules(path: &Path) -> Result<Option<CallRules>, Failure> {
    Ok(match load_sequencer(path)? {
        Some(config) => config.program.map(|program| program.rules),
        None => load_config(path)?.instance_rules(),
    })
}

impl Determinism {
    fn run(self, console: &Console) -> Result<Exit, Failure> {
        let mut service = match (self.program.spec(Some(Path::new(".")))?, &self.service) {
            (Some(program), _) => Service::Managed(program.into()),
            (None, service) => Service::parse(service.as_deref().unwrap_or_default())?,
        };
        if let Service::Managed(spec) = &mut service {
            drop_missing_mechanisms(spec, console)?;
        }
        let (mut rules, file) = (self.rules()?, self.replay.as_ref().or(self.record.as_ref()));
        if let Some(path) = &self.record {
            block_on(record::record(path, &service, &rules, self.start_timeout(), console))??;
        }
        let replay = file.map_or(Ok(replay::probes()), |it| replay::read(it, &rules.coverage))?;
        if let Some(recording) = &replay.recording {
            rules = record::at_host(&rules, recording.host.clone());
        }
        let (Comparison { report, checkpoints }, command) = block_on(async {
            let stop = stop_signal()?;
            tokio::select! {
                found = self.find_settings(&mut service, &replay, rules) => found,
                () = stop => {
                    Err(Failure::failed("stopped", "stopped before the check was complete"))
                }
            }
        })??;
        if console.is_json() {
            let mut json = report.json();
            json["survives_checkpoints"] = checkpoints.as_ref().map(Result::is_ok).into();
            json["command"] = command.into();
            console.json(&json);
        } else {
            console.line(report.text().trim_end());
            let is_news = replay.recording.is_some() || report.failure_reason().is_some();
            if let Some(command) = command.filter(|_| is_news) {
                console.line(format_args!("\nall responses were equal with:\n\n  {command}\n"));
            }
            if file.is_none() {
                console.note("only a few probes were sent; use --replay to test real requests");
            }
        }
        let has_checkpoints =
            matches!(service, Service::Managed(it) if it.checkpoint_entries.is_some());
        match checkpoints {
            Some(Err(InstanceProblem { code, reason })) if has_checkpoints => {
                return Err(Failure::failed(code, reason)
                    .hint("it must keep all state in files, and exit on SIGTERM"));
            }
            _ if console.is_json() => {}
            Some(Err(it)) => {
                console.note(format_args!("do not use --checkpoint-entries: {}", it.reason))
            }
            Some(Ok(())) if file.is_some() => console.note(
                "these answers survive a restart, so --checkpoint-entries may suit the program",
            ),
            _ => {}
        }
        match report.failure_reason() {
            Some(reason) => Err(Failure::failed("answers-differ", reason)),
            None => Ok(Exit::Done),
        }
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

    fn start_timeout(&self) -> Duration {
        Duration::from_secs(self.program.start_time.unwrap_or(30))
    }

    /// Compares with the given settings, and then adds others until all responses are equal.
    /// Returns the first findings, and the command with which none were left.
    async fn find_settings(
        &self,
        service: &mut Service,
        replay: &Replay,
        mut rules: CallRules,
    ) -> Result<(Comparison, Option<String>), Failure> {
        let (mut first, mut latest) =
            (self.compare_instances(service, replay, &rules).await?, None);
        for attempt in 0.. {
            let Service::Managed(spec) = service else { break };
            let report: &Report = latest.as_ref().unwrap_or(&first.report);
            if report.failure_reason().is_none() {
                return Ok((
                    first,
                    Some(format!("quorate dev {}", command_line::options(spec, &rules))),
                ));
            }
            if attempt == ATTEMPTS_MAX || !report.amend(spec, &mut rules) {
                break;
            }
            let next = self.compare_instances(service, replay, &rules).await?;
            (latest, first.checkpoints) = (Some(next.report), next.checkpoints);
        }
        Ok((first, None))
    }

    async fn compare_instances(
        &self,
        service: &Service,
        replay: &Replay,
        rules: &CallRules,
    ) -> Result<Comparison, Failure> {
        let (launcher, start_timeout) =
            (Launcher::new(replay.recording.as_ref())?, self.start_timeout());
        let calls = replay.calls(launcher.start_time());
        let mut first = launcher.instance(service, 0, start_timeout, rules).await?;
        let first_results = first.send_all(&calls).await;
        let mut second = launcher.instance(service, 1, start_timeout, rules).await?;
        let second_results = second.send_all(&calls).await;
        first.stop().await;
        second.stop().await;
        let ports = [first.port, second.port];
        let report = Report::new(
            &replay.requests,
            &replay.schedule(),
            [&first_results, &second_results],
            ports,
        );
        let (Service::Managed(spec), None) = (service, report.failure_reason()) else {
            return Ok(Comparison { report, checkpoints: None });
        };
        if !spec.read_routes.is_empty() {
            let (mut third, mut results) =
                (launcher.instance(service, 1, start_timeout, rules).await?, first_results.clone());
            for (call, result) in calls.iter().zip(&mut results) {
                let has_route = route::is_read_path(&spec.read_routes, &call.request.path);
                if !(has_route && is_eligible(&call.request)) {
                    *result = third.send(call).await;
                }
            }
            third.stop().await;
            let report = Report::new(
                &replay.requests,
                &replay.schedule(),
                [&first_results, &results],
                ports,
            );
            if report.failure_reason().is_some() {
                return Ok(Comparison { report: report.blaming_reads(), checkpoints: None });
            }
        }
        let mut plan = launcher.plan(spec, 0, start_timeout);
        if spec.checkpoint_entries.is_none() {
            // A mere note is not worth a long wait.
            plan.saving.timeout = Duration::from_secs(5);
        }
        let checked = checkpoint::check(plan, rules, &calls, &first_results).await;
        let checkpoints =
            Some(checked).filter(|it| it.is_err() || checkpoint::is_meaningful(&calls));
        Ok(Comparison { report, checkpoints })
    }
}
