//! Measures the counters in `bench/programs` behind four replicas. Each replica runs an instance.

use super::{Scenario, connection_rows, rounds, seconds};
use crate::{
    find_program,
    measure::{
        load::{Load, Request},
        runner::{Report, Runner},
        table::{Column, P50, P99, THROUGHPUT, Table},
    },
    path_error, stdout_of,
};
use std::{fs, path::Path, process::Command};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "programs",
    about: "HTTP programs in Go, Node and Python, where these are installed",
    flags: &[connection_rows("1,50"), rounds("1"), seconds("5")],
    run,
};

/// Each program's name in the table, the tool that it needs, and the command that starts it.
const PROGRAMS: [(&str, &str, &str); 3] = [
    ("Go", "go", "./counter"),
    ("Node", "node", "exec node counter.mjs"),
    ("Python, which closes each connection", "python3", "exec python3 counter.py"),
];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let (sources, files) = (Path::new("bench/programs"), runner.dir.join("files"));
    fs::create_dir_all(&files).map_err(path_error(&files))?;
    for name in ["counter.mjs", "counter.py"] {
        fs::copy(sources.join(name), files.join(name)).map_err(path_error(sources))?;
    }
    if let Some(go) = find_program("go") {
        let mut build = Command::new(go);
        stdout_of(
            build.args(["build", "-o"]).args([files.join("counter"), sources.join("counter.go")]),
        )?;
    }
    let mut table = Table::new(&["program", "connections"], &[THROUGHPUT, P50, P99]);
    for _ in runner.rounds() {
        for (name, tool, command) in PROGRAMS {
            if find_program(tool).is_none() {
                eprintln!("skipped {name}: {tool} is not installed");
                continue;
            }
            let arguments = ["--files", &files.to_string_lossy(), "--run", command];
            let cluster = runner.start_cluster(&arguments)?;
            for connections in runner.options.numbers("connections") {
                let sample =
                    runner.measure(&Load::new(&cluster.nodes, Request::get("/"), connections))?;
                table.add(
                    &[&name, &connections],
                    &[sample.per_second, sample.p50_ms, sample.p99_ms],
                );
            }
        }
    }
    let mut ratios = Table::new(
        &["Go, 100 connections"],
        &[THROUGHPUT, Column::Median("other per second", 0), Column::Ratio("ratio")],
    );
    for _ in runner.rounds().filter(|_| find_program("go").is_some()) {
        let mut rate = |options: &[&str], path, is_current| -> Result<f64, String> {
            let cluster = runner.start_cluster(
                &[&["--files", &files.to_string_lossy(), "--run", "./counter"], options].concat(),
            )?;
            Ok(runner
                .measure(&Load::new(&cluster.nodes, Request::get(path), 100).reading(is_current))?
                .per_second)
        };
        let tracer =
            (rate(&["--agree", "trace"], "/", false)?, rate(&["--agree", "none"], "/", false)?);
        let reads = (rate(&["--read-route", "/slow"], "/slow", true)?, rate(&[], "/slow", false)?);
        for (name, (ours, other)) in
            [("traced, to untraced", tracer), ("current reads of 20 ms, to ordered", reads)]
        {
            ratios.add(&[&name], &[ours, other, ours / other]);
        }
    }
    Ok(Report::new([table, ratios]))
}
