//! Measures how a program's own worker processes speed up reads that are not ordered.

use super::{
    Scenario, connection_rows,
    programs::{FILES, FLASK},
    rounds, seconds,
};
use crate::{
    measure::{
        load::{Load, Request},
        runner::{Report, Runner},
        system::{System, metric},
        table::{Column, Table},
    },
    require_program,
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "workers",
    about: "Flask with one and with four workers, if nine requests in ten are reads of 20 ms",
    flags: &[connection_rows("16,64"), rounds("3"), seconds("10")],
    run,
};

const READ_ROUTE: &str = "/slow";

fn run(runner: &mut Runner) -> Result<Report, String> {
    require_program("gunicorn")?;
    let columns = [
        Column::Median("requests/s, 1 worker", 0),
        Column::Median("4 workers", 0),
        Column::Ratio("ratio"),
        Column::Median("% ordered, 1 worker", 1),
        Column::Median("4 workers", 1),
    ];
    let mut table = Table::new(&["connections"], &columns);
    for _ in runner.rounds() {
        for connections in runner.options.numbers("connections") {
            let (one, one_ordered) = measure(runner, 1, connections)?;
            let (four, four_ordered) = measure(runner, 4, connections)?;
            table.add(&[&connections], &[one, four, four / one, one_ordered, four_ordered]);
        }
    }
    Ok(Report::new([table]))
}

/// Returns the rate, and the percentage of reads that were ordered.
fn measure(runner: &mut Runner, workers: u8, connections: u64) -> Result<(f64, f64), String> {
    let line = format!("{FLASK} --preload --workers {workers}");
    let cluster =
        runner.start_cluster(&["--files", FILES, "--run", &line, "--read-route", READ_ROUTE])?;
    let writes = Load::new(&cluster.nodes, Request::get("/"), connections);
    let load = Load { mixed_reads: Some(READ_ROUTE), ..writes };
    runner.warm_up(&load)?;
    let before = count_reads(&cluster)?;
    let sample = runner.sample(&load)?;
    let after = count_reads(&cluster)?;
    let [proven, ordered] = [0, 1].map(|kind| after[kind] - before[kind]);
    Ok((sample.per_second, 100.0 * ordered / (proven + ordered)))
}

/// Returns how many reads all gateways have proven without ordering, and how many they ordered.
fn count_reads(cluster: &System) -> Result<[f64; 2], String> {
    let sum = |name| -> Result<f64, String> {
        cluster.operations.iter().map(|listener| metric(listener, name)).sum()
    };
    Ok([sum("quorate_reads_proven_total")?, sum("quorate_reads_ordered_total")?])
}
