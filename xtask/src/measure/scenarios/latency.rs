//! Measures latency at fixed rates. It counts from the time at which a request was due, so a pause
//! of the cluster shows in every request that it delays.

use super::{PAYLOAD, Scenario, connections, rounds, seconds};
use crate::measure::{
    load::{Generator, Load},
    options::{Flag, Kind},
    runner::{Report, Runner},
    table::{Column, P50, P99, THROUGHPUT, Table},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "latency",
    about: "latency at fixed request rates",
    flags: &[
        Flag::new("rates", Kind::Numbers, "200,4000", "the requests per second, for each row"),
        connections("100"),
        PAYLOAD,
        rounds("1"),
        seconds("10"),
    ],
    run,
};

fn run(runner: &mut Runner) -> Result<Report, String> {
    let mut table = Table::new(&["rate"], &[THROUGHPUT, P50, P99, Column::Median("p99.9 ms", 1)]);
    let [payload, connections] = ["payload", "connections"].map(|it| runner.options.number(it));
    for _ in runner.rounds() {
        let cluster = runner.start_cluster(&[])?;
        for rate in runner.options.numbers("rates") {
            let load = cluster.writes(payload, connections);
            let load = Load { generator: Generator::Bench, rate: Some(rate), ..load };
            let sample = runner.measure(&load)?;
            table.add(&[&rate], &[sample.per_second, sample.p50_ms, sample.p99_ms, sample.p999_ms]);
        }
    }
    Ok(Report::new([table]))
}
