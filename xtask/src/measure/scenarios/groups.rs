//! Measures how the rate grows with the number of groups, beside controls in which it should not.

use super::{Scenario, rounds, seconds};
use crate::{
    measure::{
        load::{Load, Request},
        machine::CpuTicks,
        options::{Flag, Kind},
        runner::{Report, Runner},
        table::{Column, P50, THROUGHPUT, Table},
    },
    path_error, require_program, stdout_of,
};
use std::{fs, process::Command};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "groups",
    about: "1, 2 and 4 groups of a Go program that waits, with controls",
    flags: &[
        Flag::new("waits", Kind::Text, "5,20", "the milliseconds that the program takes"),
        Flag::new("agree", Kind::Text, "trace,namespaces", "the program's mechanisms, or `none`"),
        Flag::new("parts", Kind::Text, "groups,split", "the tables to measure"),
        rounds("1"),
        seconds("10"),
    ],
    run,
};

mod split;

const CONNECTIONS_PER_GROUP: u64 = 50;
const BY: &str = "path:/shops/{tenant}";
const TENANTS: u64 = 1_000;

/// Each row's name, groups, replicas per group and tenants. The first row is the baseline.
type Row = (&'static str, u64, u64, u64);

const ROWS: [Row; 7] = [
    ("1 group", 1, 4, TENANTS),
    ("2 groups", 2, 4, TENANTS),
    ("4 groups", 4, 4, TENANTS),
    ("`ring`, 1 group", 1, 3, TENANTS),
    ("`ring`, 4 groups", 4, 3, TENANTS),
    ("control: 1 group of 16", 1, 16, TENANTS),
    ("control: 4 groups, 1 tenant", 4, 4, 1),
];
const KV_ROWS: [Row; 2] = [ROWS[0], ("control: 4 groups", 4, 4, TENANTS)];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let files = runner.dir.join("files");
    fs::create_dir_all(&files).map_err(path_error(&files))?;
    let mut build = Command::new(require_program("go")?);
    stdout_of(build.args(["build", "-o"]).arg(files.join("shop")).arg("bench/programs/shop.go"))?;
    let columns =
        [THROUGHPUT, P50, Column::Ratio("this / 1 group"), Column::Median("CPU busy, %", 0)];
    let mut table = Table::new(&["service", "cluster"], &columns);
    let (mut splits, parts) = (split::table(), runner.options.list("parts").join(","));
    let agree = runner.options.list("agree").join(",");
    for _ in runner.rounds() {
        for wait in runner.options.list("waits") {
            let wait: u16 = wait.parse().map_err(|_| "--waits needs numbers")?;
            let (files, line) = (files.to_string_lossy(), format!("./shop {wait}ms"));
            let program = ["--files", &files, "--run", &line, "--agree", &agree];
            let options = [&program[..], &["--by", BY]].concat();
            let service = format!("waits {wait} ms");
            if parts.contains("groups") {
                measure(runner, &mut table, &service, &options, &ROWS)?;
            }
            if parts.contains("split") {
                split::measure(runner, &mut splits, &service, &program)?;
            }
        }
        if parts.contains("groups") {
            measure(runner, &mut table, "`kv`", &[], &KV_ROWS)?;
        }
    }
    Ok(Report::new([table, splits]))
}

fn measure(
    runner: &mut Runner,
    table: &mut Table,
    service: &str,
    options: &[&str],
    rows: &[Row],
) -> Result<(), String> {
    let mut baseline = None;
    for &(name, groups, replicas, keys) in rows {
        let sizes = ["--groups", &groups.to_string(), "--replicas", &replicas.to_string()];
        let engine = ["--engine", if name.starts_with("`ring`") { "ring" } else { "pbft" }];
        let cluster = runner.start_cluster(&[options, &sizes, &engine].concat())?;
        let request =
            if options.is_empty() { Request::put(512) } else { Request::get("/shops/{n}") };
        let connections = CONNECTIONS_PER_GROUP * groups.min(keys);
        let load = Load { keys, ..Load::new(&cluster.nodes, request, connections) };
        let before = CpuTicks::now()?;
        let sample = runner.measure(&load)?;
        let busy = CpuTicks::now()?.busy_since(before) * 100.0;
        let ratio = sample.per_second / *baseline.get_or_insert(sample.per_second);
        table.add(&[&service, &name], &[sample.per_second, sample.p50_ms, ratio, busy]);
    }
    Ok(())
}
