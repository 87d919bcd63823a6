//! Compares the ordering engines, each with the fewest replicas that tolerate one fault.

use super::{PAYLOAD, Scenario, connection_rows, rounds, seconds};
use crate::measure::{
    options::{Flag, Kind},
    runner::{Report, Runner},
    table::{Column, P50, P99, THROUGHPUT, Table},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "engines",
    about: "the ordering engines, with a new cluster for each row",
    flags: &[
        Flag::new("engines", Kind::Text, "pbft,dqpbft,hybster,destiny", "the engines"),
        connection_rows("1,100,200"),
        PAYLOAD,
        rounds("1"),
        seconds("10"),
    ],
    run,
};

fn run(runner: &mut Runner) -> Result<Report, String> {
    let columns = [THROUGHPUT, P50, P99, Column::Ratio("this / first engine")];
    let mut table = Table::new(&["engine", "replicas", "connections"], &columns);
    for _ in runner.rounds() {
        for connections in runner.options.numbers("connections") {
            let mut first = None;
            for engine in runner.options.list("engines") {
                // By default, `quorate dev` starts the fewest replicas that the engine allows.
                let cluster = runner.start_cluster(&["--engine", &engine])?;
                let load = cluster.writes(runner.options.number("payload"), connections);
                let sample = runner.measure(&load)?;
                let ratio = first.map_or(f64::NAN, |first| sample.per_second / first);
                first.get_or_insert(sample.per_second);
                table.add(
                    &[&format!("`{engine}`"), &cluster.nodes.len(), &connections],
                    &[sample.per_second, sample.p50_ms, sample.p99_ms, ratio],
                );
            }
        }
    }
    Ok(Report::new([table]))
}
