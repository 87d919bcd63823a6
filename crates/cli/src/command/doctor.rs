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
//! | [`report`] | groups the differences into findings |

mod cause;
mod checkpoint;
mod compare;
mod instances;
mod replay;
mod report;

use crate::{
    Console, Exit, Failure,
    files::{load_config, load_sequencer},
    runtime::{block_on, stop_signal},
    setup::ProgramArguments,
};
use instances::{Launcher, Service};
use quorate_host::{CallRules, InstanceProblem};
use quorate_system::clock::wall_clock;
use quorate_types::Request;
use report::Report;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

#[derive(clap::Subcommand)]
pub(crate) enum Doctor {
    /// Send the same requests to two instances of a service, and report how the responses differ
    Determinism(Determinism),
}

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate doctor determinism --run 'flask --app shop run --port {port}'\n  \
    quorate doctor determinism --run 'node app.mjs {port}' --files shop --replay requests.jsonl\n  \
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
    responses differ.\n\n\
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
    /// How long to wait for a program to start listening
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=600))]
    start_time: u64,
    /// How long to wait for each response [default: `call_timeout_ms` of --config, or else 5000
    /// with --run and 2000 with --service]
    #[arg(long, value_name = "MILLISECONDS")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=60_000))]
    call_timeout: Option<u64>,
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
        let service = match (self.program.spec(Some(Path::new(".")))?, &self.service) {
            (Some(program), _) => Service::Managed(program),
            (None, service) => Service::parse(service.as_deref().unwrap_or_default())?,
        };
        let rules = self.rules()?;
        let requests = match &self.replay {
            Some(path) => replay::read(path, &rules.coverage)?,
            None => replay::probes(),
        };
        let requests: Vec<_> = requests.into_iter().map(Arc::new).collect();
        let (report, checkpoints) = block_on(async {
            let stop = stop_signal()?;
            tokio::select! {
                report = self.compare_instances(&service, &requests, &rules) => report,
                () = stop => {
                    Err(Failure::failed("stopped", "stopped before the check was complete"))
                }
            }
        })??;
        if console.is_json() {
            let mut json = report.json();
            json["survives_checkpoints"] = checkpoints.as_ref().map(Result::is_ok).into();
            console.json(&json);
        } else {
            console.line(report.text().trim_end());
            if self.replay.is_none() {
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
            Some(Ok(())) if self.replay.is_some() => console.note(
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
        if let Some(milliseconds) = self.call_timeout {
            rules.call_timeout = Duration::from_millis(milliseconds);
        }
        Ok(rules)
    }

    async fn compare_instances(
        &self,
        service: &Service,
        requests: &[Arc<Request>],
        rules: &CallRules,
    ) -> Result<(Report, Option<Result<(), InstanceProblem>>), Failure> {
        let start_timeout = Duration::from_secs(self.start_time);
        let (first_time, schedule) = (wall_clock(), replay::schedule(requests));
        let launcher = Launcher::new(first_time)?;
        let mut first = launcher.instance(service, 0, start_timeout, rules).await?;
        let first_results = first.send_all(requests, &schedule, first_time).await;
        let mut second = launcher.instance(service, 1, start_timeout, rules).await?;
        let second_results = second.send_all(requests, &schedule, first_time).await;
        first.stop().await;
        second.stop().await;
        let ports = [first.port, second.port];
        let report = Report::new(requests, &schedule, [&first_results, &second_results], ports);
        let (Service::Managed(spec), None) = (service, report.failure_reason()) else {
            return Ok((report, None));
        };
        let mut plan = launcher.plan(spec, 0, start_timeout);
        if spec.checkpoint_entries.is_none() {
            // A mere note is not worth a long wait.
            plan.saving.timeout = Duration::from_secs(5);
        }
        let calls = instances::calls(requests, &schedule, first_time);
        Ok((report, Some(checkpoint::check(plan, rules, &calls, &first_results).await)))
    }
}
