//! `quorate sim layer2`: runs seeds of two sequencers in front of four replicas.

use super::{
    interrupt::interrupt_flag,
    table::{count_cells, row, with_commas},
};
use crate::{Console, Exit, Failure};
use quorate_sim::layer2::{
    Plan, run_traced,
    swarm::{Summary, swarm},
};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    num::NonZero,
    ops::ControlFlow,
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

const SEEDS_DEFAULT: u64 = 100;

/// A swarm with at least this many seeds warns about situations that it never reached.
const SEEDS_TO_REACH_ALL: u64 = 100;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim layer2 --seeds 1000\n  \
    quorate sim layer2 --first-seed 5000 --seconds 1800\n  \
    quorate sim layer2 --seed 4711 > trace.txt\n\n\
    Each seed generates a service, its clients and its faults: crashes, lost disks, pauses,\n\
    failing links, a Byzantine replica and a Byzantine sequencer. A pair's receipt must become\n\
    final as promised while one correct sequencer can post it. The exit code is 1 if any seed\n\
    violates a check or gets stuck, and each failure is printed as the command that repeats it.\n\
    Ctrl-C stops early, and prints the results so far.")]
pub(crate) struct Layer2 {
    /// How many seeds to run [default: 100, or any number with --seconds]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    seeds: Option<u64>,
    /// The first seed
    #[arg(long, visible_alias = "first", value_name = "S", default_value_t = 0)]
    first_seed: u64,
    /// Start no further seed after this many seconds
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    seconds: Option<u64>,
    /// Run only this seed, and print its trace
    #[arg(long, value_name = "S", conflicts_with_all = ["seeds", "first_seed", "seconds"])]
    seed: Option<u64>,
    /// The number of threads [default: one per core]
    #[arg(long, value_name = "N")]
    threads: Option<NonZero<usize>>,
}

impl Layer2 {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let started = Instant::now();
        let summary = match self.seed {
            Some(seed) => trace(seed, console),
            None => self.run_seeds(console, started)?,
        };
        let (first, time) = (self.seed.unwrap_or(self.first_seed), started.elapsed());
        if console.is_json() {
            summary.failed.iter().for_each(|(seed, it)| console.json(&failure_json(*seed, it)));
        }
        console.result(&json(&summary, first, time), text(&summary, first, time).trim_end());
        let missed: Vec<_> = summary.missed().map(|name| name.replace('_', " ")).collect();
        if summary.seeds >= SEEDS_TO_REACH_ALL && !missed.is_empty() {
            let missed = missed.join(", ");
            console.note(format!(
                "warning: no seed reached any of: {missed}; these cases were not tested"
            ));
        }
        Ok(if summary.failed.is_empty() { Exit::Done } else { Exit::Failed })
    }

    fn run_seeds(&self, console: &Console, started: Instant) -> Result<Summary, Failure> {
        let seeds = self.seeds.unwrap_or(self.seconds.map_or(SEEDS_DEFAULT, |_| u64::MAX));
        let cores = || std::thread::available_parallelism().unwrap_or(NonZero::<usize>::MIN);
        let (threads, stop) = (self.threads.unwrap_or_else(cores), interrupt_flag()?);
        let bar = console.progress_bar(self.seconds.unwrap_or(seeds), "{bar:32} {msg}");
        let summary = swarm(self.first_seed, seeds, threads, |summary| {
            let elapsed_s = started.elapsed().as_secs();
            bar.set_position(self.seconds.map_or(summary.seeds, |_| elapsed_s));
            bar.set_message(format!("{} seeds, {} failed", summary.seeds, summary.failed.len()));
            match stop.load(Ordering::Relaxed) || self.seconds.is_some_and(|it| elapsed_s >= it) {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        bar.finish_and_clear();
        Ok(summary)
    }
}

/// Runs one seed, and prints its trace.
fn trace(seed: u64, console: &Console) -> Summary {
    let (outcome, lines) = run_traced(Plan::draw(seed));
    for line in lines {
        console.result(&json!({ "event": "trace", "line": line }), &line);
    }
    let mut summary = Summary::default();
    summary.add(seed, outcome);
    summary
}

/// Returns how many seeds violated safety, and how many got stuck.
fn failure_counts(summary: &Summary) -> (usize, usize) {
    let stuck = summary.failed.values().filter(|it| it.violation.check.is_liveness()).count();
    (summary.failed.len() - stuck, stuck)
}

fn repeat(seed: u64) -> String {
    format!("quorate sim layer2 --seed {seed}")
}

fn failure_json(seed: u64, failure: &quorate_sim::Failure) -> Value {
    let check = failure.violation.check;
    json!({
        "event": "failure", "seed": seed, "at_ms": failure.at.0 / 1_000_000,
        "check": check.name(), "stuck": check.is_liveness(),
        "reason": failure.violation.reason, "repeat": repeat(seed),
    })
}

fn json(summary: &Summary, first: u64, time: Duration) -> Value {
    let Summary { seeds, sum, reached, hash, .. } = summary;
    let events = reached.iter().map(|(&name, it)| (name, it.events));
    let in_seeds = reached.iter().map(|(&name, it)| (name, it.seeds));
    let (violations, stuck) = failure_counts(summary);
    json!({
        "event": "done",
        "seeds": seeds,
        "first_seed": first,
        "violations": violations,
        "stuck": stuck,
        "seconds": (time.as_secs_f64() * 10.0).round() / 10.0,
        "reached": events.collect::<BTreeMap<_, _>>(),
        "reached_in_seeds": in_seeds.collect::<BTreeMap<_, _>>(),
        "injected": sum.injected,
        "events": sum.events,
        "entries": sum.entries,
        "hash": format!("{hash:016x}"),
    })
}

fn text(summary: &Summary, first: u64, time: Duration) -> String {
    let Summary { seeds, sum, reached, hash, failed } = summary;
    let mut out = String::new();
    let count = format!("{} starting at {first}", with_commas(*seeds));
    row(&mut out, "seeds", [count, format!("{:.1} s", time.as_secs_f64())]);
    for (index, (name, it)) in reached.iter().enumerate() {
        let (name, events) = (name.replace('_', " "), with_commas(it.events));
        let cell = format!("{name:<18} {events:>8} in {} seeds", with_commas(it.seeds));
        row(&mut out, if index == 0 { "reached" } else { "" }, [cell]);
    }
    row(&mut out, "faults", count_cells(&sum.injected));
    row(&mut out, "hash", [format!("{hash:016x}")]);
    let result = match failure_counts(summary) {
        (0, 0) => "no violation, nobody stuck".to_owned(),
        (violations, stuck) => format!("{violations} violations, {stuck} stuck:"),
    };
    row(&mut out, "result", [result]);
    for (seed, failure) in failed {
        out.push_str(&format!("{}  # {:.240}\n", repeat(*seed), failure.to_string()));
    }
    out
}
