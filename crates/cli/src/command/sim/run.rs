//! `quorate sim run`: runs one plan, and reports what happened.

use super::{
    Engine,
    table::{count_cells, row, with_commas},
};
use crate::{Console, Exit, Failure, files::read_text};
use clap::builder::{PossibleValue, PossibleValuesParser};
use quorate_protocol::EngineKind;
use quorate_sim::{
    Outcome, Plan,
    checks::violation,
    faults::scenario::Scenario,
    reports::{
        diagram::{self, DiagramOptions},
        journal::{Journal, NoteKind, run_recorded},
    },
    search::minimise::{Minimised, RUNS_MAX, minimise},
    world::keys::Signatures,
};
use quorate_types::Time;
use serde_json::{Value, json};
use std::path::{Path, PathBuf};

/// The number of trace lines that are printed after a failed run.
const TRACE_LINES: usize = 40;

/// The default file for a minimised plan.
const MINIMAL_PLAN_FILE: &str = "minimal.toml";

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim run view-change\n  \
    quorate sim run lost-disk --seed 3 --replicas 7 --trace -\n  \
    quorate sim run swarm --seed 4711 --replicas 4 --trace trace.txt\n  \
    quorate sim run swarm --seed 4711 --minimise --save-plan small.toml\n  \
    quorate sim run --plan small.toml --trace -\n  \
    quorate sim run view-change --svg run.svg --from 390 --until 1300\n\n\
    The same seed always gives the same run. The trace shows each message with its sender,\n\
    receiver and arrival time, each replica's decisions and their reasons, the injected\n\
    faults, and the responses to clients. If a check fails, the end of the trace is printed\n\
    and the exit code is 1.")]
pub(crate) struct Run {
    /// The scenario to run
    #[arg(value_name = "SCENARIO", value_parser = scenarios(), required_unless_present = "plan")]
    scenario: Option<String>,
    /// The seed for all random choices
    #[arg(long, value_name = "S", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u64).range(..1 << 63))]
    seed: u64,
    /// The number of replicas [default: 4; in `swarm` the seed chooses]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(3..=100))]
    replicas: Option<u16>,
    /// The total number of client requests [default: the seed chooses]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    commands: Option<u32>,
    /// The kind of signature that replicas and clients use [default: macs; in `swarm` the seed
    /// chooses]
    #[arg(long, value_name = "KIND")]
    signatures: Option<SignatureKind>,
    /// Run the plan in this file instead of a scenario
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["scenario", "seed", "replicas", "sites"])]
    plan: Option<PathBuf>,
    /// Write the plan to a file, which you can edit and run with --plan; - is standard output. With
    /// --minimise, the minimised plan is written, by default to minimal.toml
    #[arg(long, value_name = "FILE")]
    save_plan: Option<PathBuf>,
    /// Write the whole trace to a file; - is standard output
    #[arg(long, value_name = "FILE")]
    trace: Option<PathBuf>,
    /// If the run fails, find the smallest plan that fails the same check
    #[arg(long)]
    minimise: bool,
    /// The maximum number of runs for --minimise
    #[arg(long, value_name = "N", default_value_t = RUNS_MAX, requires = "minimise")]
    runs: u32,
    #[command(flatten)]
    drawing: DiagramArguments,
    #[command(flatten)]
    engine: Engine,
    #[command(flatten)]
    sites: super::Sites,
}

/// The arguments for a message sequence diagram.
#[derive(clap::Args)]
struct DiagramArguments {
    /// Write a sequence diagram of part of the run to this SVG file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// The start of the diagram, in milliseconds of the run [default: the first request]
    #[arg(long, value_name = "MS", requires = "svg")]
    from: Option<u64>,
    /// The end of the diagram, in milliseconds of the run
    #[arg(long, value_name = "MS", requires = "svg")]
    until: Option<u64>,
    /// The maximum number of messages in the diagram
    #[arg(long, value_name = "N", default_value_t = 400, requires = "svg")]
    messages: usize,
    /// Also draw the periodic messages between replicas (Status, Progress)
    #[arg(long, requires = "svg")]
    chatter: bool,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum SignatureKind {
    /// Keyed hashes, about 100 times cheaper
    Macs,
    /// Ed25519, as in production
    Real,
}

fn scenarios() -> PossibleValuesParser {
    let values = Scenario::ALL.iter().map(|it| PossibleValue::new(it.name).help(it.about));
    PossibleValuesParser::new(values)
}

impl Run {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let mut plan = self.build_plan()?;
        let minimised = if self.minimise { self.minimise_plan(console, &plan) } else { None };
        let minimal = minimised.is_some().then(|| PathBuf::from(MINIMAL_PLAN_FILE));
        let saved = self.save_plan.clone().or(minimal);
        let minimised_file = saved.clone().filter(|_| minimised.is_some());
        plan = minimised.unwrap_or(plan);
        match &saved {
            Some(path) if console.is_json() && path.as_os_str() == "-" => {
                console.json(&json!({ "event": "plan", "text": plan_text(&plan)? }));
            }
            Some(path) => write(console, path, &plan_text(&plan)?)?,
            None => {}
        }
        let report = RunReport { run: &self, plan: &plan, saved: minimised_file };
        if !console.is_json() {
            console.line(report.plan()?.trim_end());
        }
        let (outcome, journal) = run_recorded(plan.clone());
        self.write_trace(console, &journal, &outcome)?;
        self.draw(&journal, &plan)?;
        console.result(&report.json(&outcome), report.outcome(&outcome).trim_end());
        Ok(if outcome.failures.is_empty() { Exit::Done } else { Exit::Failed })
    }

    /// Finds the smallest plan that fails the same check, and shows a progress bar meanwhile.
    fn minimise_plan(&self, console: &Console, plan: &Plan) -> Option<Plan> {
        let bar = console.progress_bar(self.runs.into(), "{bar:32} {pos}/{len} runs, {msg}");
        let minimised = minimise(plan, self.runs, |progress| {
            bar.set_position(progress.runs.into());
            let finding = if progress.fails { "still fails without" } else { "needs" };
            bar.set_message(format!("{finding} {}", progress.tried));
        });
        bar.finish_and_clear();
        let Some(Minimised { runs, failure, plan, .. }) = minimised else {
            console.note("the run does not fail, so there is nothing to minimise");
            return None;
        };
        console.note(format_args!("minimised in {runs} runs: {failure}"));
        Some(plan)
    }

    fn draw(&self, journal: &Journal, plan: &Plan) -> Result<(), Failure> {
        let Some(path) = &self.drawing.svg else { return Ok(()) };
        let name = self.scenario.as_deref().unwrap_or("plan");
        let Plan { seed, n, .. } = plan;
        let ms = |ms: u64| Time(ms.saturating_mul(1_000_000));
        let first_call =
            journal.notes.iter().find(|note| matches!(note.kind, NoteKind::Requested { .. }));
        let first_call = first_call.map_or(0, |note| note.at.0 / 1_000_000);
        let options = DiagramOptions {
            from: ms(self.drawing.from.unwrap_or(first_call)),
            until: self.drawing.until.map_or(Time(u64::MAX), ms),
            messages_max: self.drawing.messages,
            chatter: self.drawing.chatter,
            ..DiagramOptions::new(format!("{name}, seed {seed}, {n} replicas"))
        };
        crate::files::write(path, diagram::draw(journal, &options))
    }

    fn build_plan(&self) -> Result<Plan, Failure> {
        let mut plan = match (&self.plan, &self.scenario) {
            (Some(path), _) => read_plan(path)?,
            (None, name) => {
                let name = name.as_deref().unwrap_or_default();
                let scenario = Scenario::named(name).ok_or_else(|| {
                    Failure::usage("scenario-unknown", format!("no scenario is called {name:?}"))
                })?;
                let default = scenario.engine();
                let engine = self.engine.kind_or(default, self.replicas)?;
                if default.has_lanes() && !engine.has_lanes() {
                    let message = format!("`{name}` needs lanes, and `{}` has none", engine.name());
                    return Err(Failure::usage("scenario-unknown", message)
                        .hint("use --engine dqpbft, dqhybster or destiny"));
                }
                let sites = self.sites.checked(engine, self.replicas)?;
                match engine.has_sites() {
                    true => scenario
                        .plan_with_sites(self.seed, self.replicas, sites)
                        .ok_or_else(|| super::without_sites(name))?,
                    false => scenario.plan_with_engine(engine, self.seed, self.replicas),
                }
            }
        };
        if let Some(commands) = self.commands {
            plan = plan.with_commands(commands);
        }
        plan.signatures = match self.signatures {
            None => plan.signatures,
            Some(SignatureKind::Macs) => Signatures::Macs,
            Some(SignatureKind::Real) => Signatures::Real,
        };
        Ok(plan)
    }

    /// Returns the command that repeats the run.
    fn repeat_command(&self, plan: &Plan) -> String {
        let mut command = "quorate sim run".to_owned();
        match (&self.plan, &self.scenario) {
            (Some(path), _) => command += &format!(" --plan {}", path.display()),
            (None, name) => {
                let name = name.as_deref().unwrap_or_default();
                command += &format!(" {name} --seed {} --replicas {}", plan.seed, plan.n);
                command.extend(plan.sites.map(|sites| format!(" --sites {}", sites.count)));
            }
        }
        if self.plan.is_none() && plan.engine != EngineKind::Pbft {
            command += &format!(" --engine {}", plan.engine.name());
        }
        if let Some(commands) = self.commands {
            command += &format!(" --commands {commands}");
        }
        command
            + match self.signatures {
                None => "",
                Some(SignatureKind::Macs) => " --signatures macs",
                Some(SignatureKind::Real) => " --signatures real",
            }
    }

    fn write_trace(
        &self,
        console: &Console,
        journal: &Journal,
        outcome: &Outcome,
    ) -> Result<(), Failure> {
        match &self.trace {
            Some(path) if console.is_json() && path.as_os_str() == "-" => {
                for note in &journal.notes {
                    console.json(&json!({
                        "event": "note", "at_us": note.at.0 / 1_000, "text": journal.line(note),
                    }));
                }
                Ok(())
            }
            Some(path) => write(console, path, &journal.to_string()),
            None if outcome.failures.is_empty() || console.is_json() => Ok(()),
            None => {
                let trace = journal.to_string();
                let lines: Vec<&str> = trace.lines().collect();
                let skipped = lines.len().saturating_sub(TRACE_LINES);
                let count = with_commas(skipped as u64);
                console.line(format_args!("trace      {count} earlier lines omitted"));
                lines.iter().skip(skipped).for_each(|line| console.line(line));
                Ok(())
            }
        }
    }
}

/// Writes to a file, or to standard output if the path is `-`.
fn write(console: &Console, path: &Path, text: &str) -> Result<(), Failure> {
    if path.as_os_str() == "-" {
        console.bytes(text.as_bytes());
        return Ok(());
    }
    crate::files::write(path, text)
}

fn read_plan(path: &Path) -> Result<Plan, Failure> {
    let text = read_text(path)?;
    Plan::parse(&text).map_err(|error| {
        let message = format!("{}: {}", path.display(), error.trim_end());
        Failure::usage("plan-malformed", message)
    })
}

fn plan_text(plan: &Plan) -> Result<String, Failure> {
    plan.text().map_err(|error| Failure::failed("plan-unwritable", error))
}

/// Formats the plan and the outcome of a run.
struct RunReport<'a> {
    run: &'a Run,
    plan: &'a Plan,
    /// The file that holds the plan, if the plan was minimised.
    saved: Option<PathBuf>,
}

impl RunReport<'_> {
    fn plan(&self) -> Result<String, Failure> {
        let mut out = String::new();
        let rows = self.plan.rows().map_err(|error| Failure::failed("plan-unwritable", error))?;
        for (label, cells) in rows {
            row(&mut out, &label, cells);
        }
        Ok(out)
    }

    /// Returns the command that repeats the run.
    fn repeat_command(&self) -> String {
        match &self.saved {
            Some(path) => format!("quorate sim run --plan {}", path.display()),
            None => self.run.repeat_command(self.plan),
        }
    }

    fn outcome(&self, outcome: &Outcome) -> String {
        let mut out = String::new();
        let reached = outcome.reached().into_iter().filter(|(_, events)| *events > 0);
        let mut reached: Vec<String> =
            reached.map(|(name, events)| format!("{} {events}", name.replace('_', " "))).collect();
        reached.insert(0, format!("{} entries", with_commas(outcome.entries)));
        reached.insert(1, format!("{} events", with_commas(outcome.events)));
        row(&mut out, "reached", reached);
        row(&mut out, "injected", count_cells(&outcome.injected));
        row(&mut out, "checked", count_cells(&outcome.checked));
        row(&mut out, "accused", count_cells(&outcome.accusations));
        row(&mut out, "hash", [format!("{:016x}", outcome.hash)]);
        if outcome.failures.is_empty() {
            row(&mut out, "result", ["no violation, nobody stuck".to_owned()]);
        }
        for violation::Failure { at, violation } in &outcome.failures {
            let ms = at.0 / 1_000_000;
            row(&mut out, "FAILED", [format!("at {ms} ms, {violation}")]);
        }
        row(&mut out, "repeat", [self.repeat_command()]);
        out
    }

    fn json(&self, outcome: &Outcome) -> Value {
        let failures = outcome.failures.iter().map(|violation::Failure { at, violation }| {
            json!({
                "at_ms": at.0 / 1_000_000,
                "check": violation.check.name(),
                "stuck": violation.check.is_liveness(),
                "reason": violation.reason,
            })
        });
        json!({
            "event": "done",
            "scenario": self.run.scenario,
            "seed": self.plan.seed,
            "replicas": self.plan.n,
            "failures": failures.collect::<Vec<_>>(),
            "reached": outcome.reached().into_iter().collect::<std::collections::BTreeMap<_, _>>(),
            "injected": outcome.injected,
            "checked": outcome.checked,
            "accusations": outcome.accusations,
            "events": outcome.events,
            "entries": outcome.entries,
            "hash": format!("{:016x}", outcome.hash),
            "repeat": self.repeat_command(),
        })
    }
}
