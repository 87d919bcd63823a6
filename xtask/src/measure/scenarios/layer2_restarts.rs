//! Writes at full load while the sequencers are killed in turn, and checks every soft response.
//!
//! `quorate bench --soft` is the client. It fails over with the same key, and compares each promise
//! with the quorum's proof. The run fails if a promise of both sequencers does not become final.

use super::{PAYLOAD, Scenario, connections, rounds};
use crate::{
    measure::{
        machine::memory_mib,
        options::{Flag, Kind},
        runner::{Report, Runner},
        sequencers::Sequencers,
        system::System,
        table::{Column, THROUGHPUT, Table},
    },
    path_error,
};
use serde_json::Value;
use std::{
    fs,
    process::Command,
    thread::sleep,
    time::{Duration, Instant},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "layer2-restarts",
    about: "layer 2's promises and memory at full load, with a kill -9 every minute",
    flags: &[
        Flag::new("minutes", Kind::AtLeast(1), "20", "the number of minutes, each with one kill"),
        Flag::new("seconds", Kind::AtLeast(1), "60", "the length of such a minute"),
        Flag::new("keys", Kind::AtLeast(1), "10000", "the number of distinct keys"),
        connections("100"),
        PAYLOAD,
        rounds("1"),
    ],
    run,
};

const MINUTE_COLUMNS: [Column; 5] = [
    THROUGHPUT,
    Column::Median("start ms", 0),
    Column::Median("s0 peak MiB", 0),
    Column::Median("s1 peak MiB", 0),
    Column::Median("largest replica's peak MiB", 0),
];

/// The members of a class in the client's report.
const VERDICTS: [&str; 3] = ["final", "void", "unchecked"];

const MEMORY_PERIOD: Duration = Duration::from_millis(100);

fn run(runner: &mut Runner) -> Result<Report, String> {
    let mut minutes = Table::new(&["minute", "killed"], &MINUTE_COLUMNS);
    let mut promises = Table::new(&["soft responses"], &VERDICTS.map(Column::Sum));
    let mut notes = Vec::new();
    for _ in runner.rounds() {
        let report = run_round(runner, &mut minutes)?;
        let count = |value: &Value| value.as_u64().ok_or(format!("a count is missing in {report}"));
        let class = |name: &str| -> Result<[u64; 3], String> {
            let [settled, void, unchecked] = VERDICTS.map(|it| count(&report["soft"][name][it]));
            Ok([settled?, void?, unchecked?])
        };
        let (paired, alone) = (class("paired")?, class("alone")?);
        promises.add(&[&"signed by both sequencers"], &paired.map(|count| count as f64));
        promises.add(&[&"signed by the leader alone"], &alone.map(|count| count as f64));
        let receipts = count(&report["soft"]["receipts"])?;
        let lacking = count(&report["soft"]["receipts_lacking"])?;
        notes.push(format!(
            "Each soft response was compared with the quorum's proven outcome at its position. {} \
             by the leader alone became void, which its receipt allows and which does not fail \
             the run. Of a sample, {receipts} final receipts verified and {lacking} did not. \
             Requests without a response: {}. Slowest response: {} ms.",
            alone[1], report["errors"], report["latency_ms"]["max"],
        ));
        let broken = paired[1] + paired[2] + alone[2] + lacking;
        runner.count_failures(count(&report["failed"])? + broken);
        if paired[0] == 0 {
            return Err(format!("no promise of both sequencers became final: {report}"));
        }
    }
    Ok(Report { notes, ..Report::new([minutes, promises]) })
}

/// Runs the load and the kills, and returns the client's report.
fn run_round(runner: &Runner, table: &mut Table) -> Result<Value, String> {
    let (count, length) = (runner.options.number("minutes"), runner.options.seconds("seconds"));
    let mut sequencers = Sequencers::start_pruning(runner)?;
    let urls: Vec<_> = sequencers.gateways().iter().map(|it| format!("http://{it}")).collect();
    let mut command = Command::new(&runner.quorate);
    command.args(["bench", "--soft", "--output=json", "--warm-up=0s", "--target", &urls.join(",")]);
    command.arg(format!("--duration={}s", count * length.as_secs()));
    command.arg("--policy").arg(sequencers.cluster.cluster_dir().join("policy.txt"));
    for name in ["connections", "payload", "keys"] {
        command.arg(format!("--{name}={}", runner.options.number(name)));
    }
    let mut client = System::new(&runner.dir.join("client"))?;
    let (log, start, mut ordered) = (client.spawn("bench", &mut command)?, Instant::now(), 0);
    for minute in 1..=count {
        let (end, mut peaks) = (start + length * minute as u32, [0.0; 3]);
        watch_memory(&sequencers, end - length / 2, &mut peaks)?;
        let (leader, kills_leader) = (sequencers.wait_until_paired()?, minute % 2 == 1);
        let start_time = sequencers.restart(if kills_leader { leader } else { 1 - leader })?;
        watch_memory(&sequencers, end, &mut peaks)?;
        let before = ordered;
        ordered = sequencers.number(0, "soft")?.max(sequencers.number(1, "soft")?);
        let per_second = ordered.saturating_sub(before) as f64 / length.as_secs_f64();
        let values = [&[per_second, start_time.as_secs_f64() * 1e3], &peaks[..]].concat();
        table.add(&[&minute, &if kills_leader { "leader" } else { "standby" }], &values);
    }
    client.wait_until_exited()?;
    let text = fs::read_to_string(&log).map_err(path_error(&log))?;
    let mut lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    lines.find(|line| line["soft"].is_object()).ok_or(format!("quorate bench failed: {text}"))
}

/// Raises the peaks of both sequencers and of the replicas, until `end`.
fn watch_memory(sequencers: &Sequencers, end: Instant, peaks: &mut [f64; 3]) -> Result<(), String> {
    while Instant::now() < end {
        for (id, peak) in peaks.iter_mut().take(2).enumerate() {
            *peak = peak.max(sequencers.memory_mib(id)?);
        }
        for pid in &sequencers.cluster.pids {
            peaks[2] = peaks[2].max(memory_mib(*pid, "VmRSS")?);
        }
        sleep(MEMORY_PERIOD);
    }
    Ok(())
}
