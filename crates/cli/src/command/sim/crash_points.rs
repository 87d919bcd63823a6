//! `quorate sim crash-points`: repeats short runs, and crashes one replica after each of its
//! effects.

use super::{
    Engine,
    table::{row, with_commas},
};
use crate::{Console, Exit, Failure};
use clap::builder::PossibleValuesParser;
use quorate_protocol::EngineKind;
use quorate_sim::{
    faults::watch::CrashSite,
    search::crash_points::{CrashOptions, CrashReport, CrashScenario, crash_points},
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, num::NonZero, time::Instant};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim crash-points --one-in 20\n  \
    quorate sim crash-points --course transfer --losses 3\n  \
    quorate sim crash-points --course restart --at 13\n\n\
    A first run counts one replica's crash points: each disk write, each message to each\n\
    receiver, and each response. The run is then repeated for each point, and the replica\n\
    crashes there, by a process crash and by a power failure. It restarts, and all the usual\n\
    checks must pass. The exit code is 1 if any check fails.")]
pub(crate) struct CrashPoints {
    /// Run only this scenario [default: all]
    #[arg(long = "course", value_name = "SCENARIO", value_parser = scenarios())]
    scenario: Option<String>,
    /// Test only one in N crash points
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    one_in: u64,
    /// Test only the crash point with this number
    #[arg(long, value_name = "NUMBER", conflicts_with = "one_in")]
    at: Option<u64>,
    /// The number of power failures to test at each point, in addition to one process crash
    #[arg(long, value_name = "N", default_value_t = 1)]
    losses: u64,
    /// The number of threads [default: one per core]
    #[arg(long, value_name = "N")]
    threads: Option<NonZero<usize>>,
    #[command(flatten)]
    engine: Engine,
}

fn scenarios() -> PossibleValuesParser {
    PossibleValuesParser::new(CrashScenario::ALL.map(CrashScenario::name))
}

impl CrashPoints {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let all = std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
        let threads = self.threads.unwrap_or(all);
        let engine = self.engine.kind(None)?;
        if engine.has_sites() {
            return Err(super::without_sites("crash-points"));
        }
        let (one_in, at, losses) = (self.one_in, self.at, self.losses);
        let options = CrashOptions { engine, one_in, at, losses, threads };
        let chosen =
            |it: &CrashScenario| self.scenario.as_deref().is_none_or(|name| name == it.name());
        let (started, mut total) = (Instant::now(), CrashReport::default());
        for scenario in CrashScenario::of(engine).filter(chosen) {
            let report = crash_points(scenario, options);
            let text = scenario_text(engine, scenario, &report);
            console.result(&scenario_json(engine, scenario, &report), text.trim_end());
            total.merge(report);
        }
        let seconds = (started.elapsed().as_secs_f64() * 10.0).round() / 10.0;
        let failures = total.failures.len();
        let json = json!({
            "event": "done", "crashes": total.points, "places": total.passed,
            "failures": failures, "seconds": seconds,
        });
        let (mut text, crashes) = (String::new(), format!("{} crashes", with_commas(total.points)));
        row(&mut text, "total", [crashes, format!("{failures} failures"), format!("{seconds} s")]);
        console.result(&json, text.trim_end());
        if total.points == 0 {
            let message = format!("there is no crash point {}", self.at.unwrap_or(0));
            return Err(Failure::usage("place-unknown", message));
        }
        if let Some(missed) = self.missed(&total) {
            console.note(format_args!("warning: no crash was tested at: {missed}"));
        }
        Ok(if failures == 0 { Exit::Done } else { Exit::Failed })
    }

    /// Lists the kinds of crash point that a complete run never reached.
    fn missed(&self, total: &CrashReport) -> Option<String> {
        let all = self.scenario.is_none() && self.at.is_none() && self.one_in == 1;
        let missed = CrashSite::ALL.into_iter().filter(|site| !total.sites.contains_key(site));
        let missed: Vec<&str> = missed.map(CrashSite::name).collect();
        (all && !missed.is_empty()).then(|| missed.join(", "))
    }
}

/// Formats the result of a scenario, with a command that repeats each failure.
fn scenario_text(engine: EngineKind, scenario: CrashScenario, report: &CrashReport) -> String {
    let (mut out, crashes) = (String::new(), with_commas(report.points));
    let summary = format!("{crashes} crashes at {} points", with_commas(report.passed));
    let sites = report.sites.iter().map(|(site, count)| format!("{} {count}", site.name()));
    row(&mut out, scenario.name(), std::iter::once(summary).chain(sites));
    for (point, power, failure) in &report.failures {
        let cause = if *power { "power failure" } else { "process crash" };
        out += &format!("{}  # {cause}: {failure}\n", repeat_command(engine, scenario, *point));
    }
    out
}

fn scenario_json(engine: EngineKind, scenario: CrashScenario, report: &CrashReport) -> Value {
    let sites = report.sites.iter().map(|(site, count)| (site.name(), *count));
    let failure = |(point, power, failure): &(u64, bool, quorate_sim::Failure)| {
        json!({
            "at": point, "power": power, "check": failure.violation.check.name(),
            "reason": failure.violation.reason, "repeat": repeat_command(engine, scenario, *point),
        })
    };
    json!({
        "event": "course", "course": scenario.name(), "crashes": report.points,
        "places": report.passed, "crashes_at": sites.collect::<BTreeMap<_, _>>(),
        "failures": report.failures.iter().map(failure).collect::<Vec<_>>(),
    })
}

fn repeat_command(engine: EngineKind, scenario: CrashScenario, point: u64) -> String {
    let command = format!("quorate sim crash-points --course {} --at {point}", scenario.name());
    match engine {
        EngineKind::Pbft => command,
        other => format!("{command} --engine {}", other.name()),
    }
}
