//! Measures what replicas add to a program's own cost, in one build or in two that take turns.

use super::{
    Scenario, connections,
    programs::{FILES, FLASK, build_programs, start_alone},
    rounds, seconds,
};
use crate::{
    measure::{
        load::{Load, Request},
        machine::memory_mib,
        options::{Flag, Kind},
        runner::{Report, Runner},
        system::System,
        table::{Column, Table},
        usage::Usage,
    },
    require_program,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "overhead",
    about: "a Go program's rate to that of `kv`, and a replica's time per write to that of Flask",
    flags: &[
        Flag::new("baseline", Kind::Text, "", "a second `quorate` binary to compare with"),
        connections("48"),
        rounds("5"),
        seconds("4"),
    ],
    run,
};

const COLUMNS: [Column; 7] = [
    Column::Median("kv, writes/s", 0),
    Column::Median("Go, requests/s", 0),
    Column::Ratio("Go / kv"),
    Column::Median("peak MiB with Go", 0),
    Column::Median("Flask alone, µs", 0),
    Column::Median("a replica with Flask, µs", 0),
    Column::Ratio("replica / alone"),
];

/// A system's costs under a load.
struct Costs {
    per_second: f64,
    /// The processor time per request of one node, with its descendants.
    node_us: f64,
    peak_mib: f64,
}

fn run(runner: &mut Runner) -> Result<Report, String> {
    ["go", "gunicorn"].into_iter().try_for_each(|tool| require_program(tool).map(drop))?;
    let files = build_programs(runner)?;
    let mut binaries = vec![("this", runner.quorate.clone())];
    if let Some(baseline) = runner.options.text("baseline") {
        binaries.push(("baseline", require_program(baseline)?));
    }
    let mut table = Table::new(&["binary"], &COLUMNS);
    for _ in runner.rounds() {
        for (label, binary) in &binaries {
            let mut cluster = |options: &[&str], request| {
                let dir = runner.dir.join("quorate");
                let system = System::start_cluster(binary, &dir, runner.port, options)?;
                measure(runner, &system, request)
            };
            let kv = cluster(&[], Request::put(512))?.per_second;
            let go = cluster(&["--files", &files, "--run", "./counter"], Request::get("/"))?;
            let replica = cluster(&["--files", FILES, "--run", FLASK], Request::get("/"))?.node_us;
            let flask = start_alone(runner, FILES, FLASK)?;
            let alone = measure(runner, &flask, Request::get("/"))?.node_us;
            let of_go = [kv, go.per_second, go.per_second / kv, go.peak_mib];
            table.add(&[label], &[&of_go[..], &[alone, replica, replica / alone]].concat());
        }
        binaries.reverse();
    }
    Ok(Report::new([table]))
}

fn measure(runner: &mut Runner, system: &System, request: Request) -> Result<Costs, String> {
    let load = Load::new(&system.nodes, request, runner.options.number("connections"));
    runner.warm_up(&load)?;
    let before = Usage::of(&system.pids);
    let sample = runner.sample(&load)?;
    let each = Usage::of(&system.pids).per_request(before, sample.responses);
    let mut peaks = system.pids.iter().map(|pid| memory_mib(*pid, "VmHWM"));
    Ok(Costs {
        per_second: sample.per_second,
        node_us: each.processor_us / system.nodes.len() as f64,
        peak_mib: peaks.try_fold(0.0, |peak, next| next.map(|it| it.max(peak)))?,
    })
}
