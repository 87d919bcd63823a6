//! `quorate sim swarm`: runs many seeds, and prints a summary.

use super::{
    Engine,
    interrupt::interrupt_flag,
    table::{count_cells, row, with_commas},
};
use crate::{Console, Exit, Failure};
use clap::builder::PossibleValuesParser;
use indicatif::ProgressBar;
use quorate_sim::{
    Behaviour,
    search::swarm::{Event, FailedSeed, Mix, Options, Summary},
};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    num::NonZero,
    ops::ControlFlow,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

/// The minimum time between two progress events in JSON.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A swarm with at least this many seeds warns about situations that it never reached.
const SEEDS_TO_REACH_ALL: u64 = 100;

/// The length at which the reason on a failure's line is truncated.
const REASON_CHARS_MAX: usize = 240;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim swarm --seeds 1000\n  \
    quorate sim swarm --seeds 100 --first-seed 5000 --replicas 4\n  \
    quorate sim swarm --seeds 1000 --mix twins\n  \
    quorate sim swarm --seeds 10000 --output json > swarm.ndjson\n\n\
    Each seed generates a cluster, its clients and its faults: message loss, partitions,\n\
    crashes, lost disks and Byzantine replicas. Safety must hold at all times. After the\n\
    faults end, every replica must recover and every client must get its response. The exit\n\
    code is 1 if any seed violates a check or gets stuck, and each failure is printed as the\n\
    command that repeats it. Ctrl-C stops early, and prints the results so far.")]
pub(crate) struct Swarm {
    /// How many seeds to run
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    seeds: u64,
    /// The first seed
    #[arg(long, value_name = "S", default_value_t = 0)]
    first_seed: u64,
    /// The faults to generate: all kinds, twins (two processes with one key), disks that fail or
    /// return wrong data, service instances that disagree, counters that restart or roll back, or
    /// Byzantine leaders of lanes and of the order. The other mixes add reads, changes of members,
    /// splits or outside calls to such faults
    #[arg(long, value_name = "MIX", default_value = Mix::Swarm.name(), value_parser = mixes())]
    mix: String,
    /// The number of replicas in each run [default: the seed chooses 4 to 10]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(3..=100))]
    replicas: Option<u16>,
    /// The total number of client requests in each run [default: the seed chooses]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    commands: Option<u32>,
    /// Use Ed25519, as in production, for one in N seeds; 0 means never
    #[arg(long, value_name = "N", default_value_t = 30)]
    real_one_in: u64,
    /// The number of threads [default: one per core]
    #[arg(long, value_name = "N")]
    threads: Option<NonZero<usize>>,
    #[command(flatten)]
    engine: Engine,
    #[command(flatten)]
    sites: super::Sites,
}

fn mixes() -> PossibleValuesParser {
    PossibleValuesParser::new(Mix::ALL.map(Mix::name))
}

impl Swarm {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let mut options = Options::new(self.first_seed, self.seeds);
        options.engine = self.engine.kind(self.replicas)?;
        options.mix = Mix::ALL.into_iter().find(|mix| mix.name() == self.mix).unwrap_or(Mix::Swarm);
        options.replicas = self.replicas;
        options.sites = self.sites.checked(options.engine, self.replicas)?;
        options.commands = self.commands;
        options.real_one_in = self.real_one_in;
        options.threads = self.threads.unwrap_or(options.threads);
        let stop = interrupt_flag()?;
        let mut progress = Progress::new(console, self.seeds);
        let summary = quorate_sim::search::swarm::swarm(&options, |event| {
            progress.event(&event);
            match stop.load(Ordering::Relaxed) {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        progress.bar.finish_and_clear();
        let report = SwarmReport { summary: &summary, options: &options, time: progress.time() };
        console.result(&report.json(), report.text().trim_end());
        if let Some(warning) = report.warning() {
            console.note(warning);
        }
        Ok(if summary.failed.is_empty() { Exit::Done } else { Exit::Failed })
    }
}

/// The elapsed wall-clock time and CPU time.
#[derive(Clone, Copy)]
struct Elapsed {
    wall: Duration,
    cpu: Duration,
}

/// Reports the progress of a running swarm.
struct Progress<'a> {
    console: &'a Console,
    seeds_total: u64,
    failures: u64,
    started: Instant,
    cpu: Duration,
    last_progress: Instant,
    bar: ProgressBar,
}

impl<'a> Progress<'a> {
    fn new(console: &'a Console, seeds_total: u64) -> Self {
        let template = "{bar:32} {human_pos}/{human_len} seeds, {msg}, {eta} left";
        let bar = console.progress_bar(seeds_total, template).with_message("no failure");
        let (started, cpu) = (Instant::now(), cpu_time());
        Self { console, seeds_total, failures: 0, started, cpu, last_progress: started, bar }
    }

    fn time(&self) -> Elapsed {
        Elapsed { wall: self.started.elapsed(), cpu: cpu_time().saturating_sub(self.cpu) }
    }

    fn event(&mut self, event: &Event<'_>) {
        match event {
            Event::Failed(failed) => {
                self.failures += 1;
                match self.console.is_json() {
                    true => self.console.json(&failure_json(failed)),
                    false => self.bar.println(failure_line(failed)),
                }
            }
            Event::Ended(summary) | Event::Waiting(summary) => {
                self.bar.set_position(summary.seeds);
                let rate = per_second(summary.seeds, self.started.elapsed());
                let failures = match self.failures {
                    0 => "no failure".to_owned(),
                    1 => "1 failure".to_owned(),
                    more => format!("{more} failures"),
                };
                self.bar.set_message(format!("{rate:.1}/s, {failures}"));
                if self.console.is_json() && self.last_progress.elapsed() >= PROGRESS_INTERVAL {
                    self.last_progress = Instant::now();
                    self.console.json(&json!({
                        "event": "progress", "seeds": summary.seeds, "of": self.seeds_total,
                        "failures": self.failures, "seeds_per_second": rounded(rate),
                    }));
                }
            }
        }
    }
}

/// Formats the summary of a finished swarm.
struct SwarmReport<'a> {
    summary: &'a Summary,
    options: &'a Options,
    time: Elapsed,
}

impl SwarmReport<'_> {
    fn json(&self) -> Value {
        let Summary { seeds, sizes, sum, reached, hash, .. } = self.summary;
        let events = reached.iter().map(|(&name, it)| (name, it.events));
        let in_seeds = reached.iter().map(|(&name, it)| (name, it.seeds));
        let sizes = sizes.iter().map(|(n, seeds)| (n.to_string(), *seeds));
        json!({
            "event": "done",
            "mix": self.options.mix.name(),
            "seeds": seeds,
            "first_seed": self.options.first,
            "interrupted": *seeds < self.options.seeds,
            "violations": self.summary.violations(),
            "stuck": self.summary.stuck(),
            "seconds": rounded(self.time.wall.as_secs_f64()),
            "cpu_seconds": rounded(self.time.cpu.as_secs_f64()),
            "seeds_per_second": rounded(per_second(*seeds, self.time.wall)),
            "seeds_per_second_per_core": rounded(per_second(*seeds, self.time.cpu)),
            "replicas": sizes.collect::<BTreeMap<_, _>>(),
            "real_signatures": self.summary.real,
            "reached": events.collect::<BTreeMap<_, _>>(),
            "reached_in_seeds": in_seeds.collect::<BTreeMap<_, _>>(),
            "injected": sum.injected,
            "checked": sum.checked,
            "accusations": sum.accusations,
            "events": sum.events,
            "entries": sum.entries,
            "hash": format!("{hash:016x}"),
        })
    }

    fn text(&self) -> String {
        let Summary { seeds, sizes, sum, reached, hash, .. } = self.summary;
        let mut out = String::new();
        let of_total = match *seeds < self.options.seeds {
            true => format!(" of {}", with_commas(self.options.seeds)),
            false => String::new(),
        };
        row(
            &mut out,
            "seeds",
            [
                format!("{}{of_total} starting at {}", with_commas(*seeds), self.options.first),
                format!("{:.1} s", self.time.wall.as_secs_f64()),
                format!("{:.1} seeds/s", per_second(*seeds, self.time.wall)),
                format!("{:.1} per CPU second", per_second(*seeds, self.time.cpu)),
            ],
        );
        let real = format!("Ed25519 in {}", with_commas(self.summary.real));
        let sizes = sizes.iter().map(|(n, seeds)| format!("{n} in {}", with_commas(*seeds)));
        row(&mut out, "replicas", sizes.chain([real]));
        for (index, (name, it)) in reached.iter().enumerate() {
            let label = if index == 0 { "reached" } else { "" };
            let (name, events) = (name.replace('_', " "), with_commas(it.events));
            let cell = match it.seeds {
                0 => format!("{name:<16}     none"),
                seeds => format!("{name:<16} {events:>8} in {} seeds", with_commas(seeds)),
            };
            row(&mut out, label, [cell]);
        }
        for kind in ["faults", "byzantine", "clients"] {
            let injected = sum.injected.iter().filter(|(name, _)| kind_of(name) == kind);
            row(&mut out, kind, count_cells(injected));
        }
        row(&mut out, "checked", count_cells(&sum.checked));
        row(&mut out, "accused", count_cells(&sum.accusations));
        row(&mut out, "hash", [format!("{hash:016x}")]);
        let result = match (self.summary.violations(), self.summary.stuck()) {
            (0, 0) => "no violation, nobody stuck".to_owned(),
            (violations, stuck) => format!("{violations} violations, {stuck} stuck:"),
        };
        row(&mut out, "result", [result]);
        for failed in &self.summary.failed {
            out.push_str(&failure_line(failed));
            out.push('\n');
        }
        out
    }

    /// Returns a warning about the situations that this many seeds should have reached, but did
    /// not.
    fn warning(&self) -> Option<String> {
        let missed: Vec<_> = self.summary.missed().map(|name| name.replace('_', " ")).collect();
        let enough = self.summary.seeds >= SEEDS_TO_REACH_ALL && !missed.is_empty();
        let missed = missed.join(", ");
        enough.then(|| {
            format!("warning: no seed reached any of: {missed}; these cases were not tested")
        })
    }
}

/// Returns the row for an injected fault, by its source: environment, Byzantine replica or client.
fn kind_of(name: &str) -> &'static str {
    let mut behaviours = Behaviour::ALL
        .iter()
        .chain(&Behaviour::ABOUT_ANSWERS)
        .chain(&Behaviour::OF_LEADERS)
        .chain(&[Behaviour::ClaimReady]);
    if behaviours.any(|behaviour| behaviour.name() == name) {
        "byzantine"
    } else if name.starts_with("client-") || name.starts_with("salt-") {
        "clients"
    } else {
        "faults"
    }
}

/// Returns the command that repeats a failure, followed by the reason as a shell comment.
fn failure_line(failed: &FailedSeed) -> String {
    let reason = failed.failure.to_string();
    let mut short: String = reason.chars().take(REASON_CHARS_MAX).collect();
    if short.len() < reason.len() {
        short.push_str("...");
    }
    format!("{}  # {short}", failed.repeat())
}

fn failure_json(failed: &FailedSeed) -> Value {
    let (seed, n, failure) = (failed.seed, failed.n, &failed.failure);
    json!({
        "event": "failure", "seed": seed, "replicas": n, "at_ms": failure.at.0 / 1_000_000,
        "check": failure.violation.check.name(), "stuck": failed.is_stuck(),
        "reason": failure.violation.reason, "repeat": failed.repeat(),
    })
}

fn per_second(number: u64, time: Duration) -> f64 {
    number as f64 / time.as_secs_f64().max(1e-9)
}

fn rounded(number: f64) -> f64 {
    (number * 10.0).round() / 10.0
}

/// Returns the CPU time that all threads of this process have used.
fn cpu_time() -> Duration {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    let nanos = u32::try_from(spent.tv_nsec).unwrap_or(0);
    Duration::new(u64::try_from(spent.tv_sec).unwrap_or(0), nanos)
}
