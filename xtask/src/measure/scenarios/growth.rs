//! Measures throughput by the number of replicas and by the size of the body.

use super::{Scenario, rounds, seconds};
use crate::measure::{
    chart::{self, Bar, Panel},
    machine::CpuTicks,
    options::{Flag, Kind},
    runner::{Report, Runner},
    table::{Column, P50, THROUGHPUT, Table},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "growth",
    about: "throughput by the number of replicas and by the size of the body",
    flags: &[
        Flag::new("replicas-most", Kind::AtLeast(4), "13", "the largest cluster, of 4, 7, 10, .."),
        rounds("3"),
        seconds("10"),
    ],
    run,
};

/// The bytes per body and the connections of the rows that vary the size of the body.
const PAYLOADS: [(u64, u64); 4] = [(64, 100), (4 << 10, 100), (32 << 10, 50), (256 << 10, 10)];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let sizes = (4..=runner.options.number("replicas-most")).step_by(3);
    let mut rows: Vec<_> = sizes.map(|replicas| (replicas, 512, 100)).collect();
    rows.extend(PAYLOADS.map(|(payload, connections)| (4, payload, connections)));
    let columns = [THROUGHPUT, P50, Column::Median("cores busy", 2)];
    let mut table = Table::new(&["replicas", "body bytes", "connections"], &columns);
    for _ in runner.rounds() {
        for (replicas, payload, connections) in &rows {
            let cluster = runner.start_cluster(&["--replicas", &replicas.to_string()])?;
            let load = cluster.writes(*payload, *connections);
            runner.warm_up(&load)?;
            let start = CpuTicks::now()?;
            let sample = runner.sample(&load)?;
            let busy = CpuTicks::now()?.busy_since(start);
            table.add(&[replicas, payload, connections], &[sample.per_second, sample.p50_ms, busy]);
        }
    }
    let panels = [
        panel(&table, "512 bytes per body", "replicas", |row| (row[1] == "512").then(|| &row[0])),
        panel(&table, "4 replicas", "bytes", |row| (row[0] == "4").then(|| &row[1])),
    ];
    let footer = "All replicas and the load generator share one machine.";
    let chart = chart::draw(&panels, footer).map_err(|error| error.to_string())?;
    Ok(Report { chart: Some(chart), ..Report::new([table]) })
}

/// Returns one bar for each row that `select` maps to a number of `unit`, in ascending order.
fn panel(
    table: &Table,
    title: &str,
    unit: &str,
    select: impl Fn(&[String]) -> Option<&String>,
) -> Panel {
    let rows = table.medians().filter_map(|(labels, medians)| Some((select(labels)?, medians)));
    let mut rows: Vec<_> = rows.collect();
    rows.sort_by_key(|(count, _)| count.parse::<u64>().ok());
    let bars = rows.iter().map(|(count, medians)| Bar {
        label: format!("{count} {unit}"),
        value: medians[0],
        note: format!("{} ms", chart::two_digits(medians[1])),
        is_quorate: true,
        is_bold: false,
    });
    Panel { title: format!("{title}: requests per second (median latency)"), bars: bars.collect() }
}
