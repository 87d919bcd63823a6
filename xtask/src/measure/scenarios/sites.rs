//! Compares `steward` with `pbft`, with the same twelve replicas and delays between three sites.

use super::{PAYLOAD, Scenario, connection_rows, rounds, seconds};
use crate::measure::{
    load::{Load, Request},
    machine::memory_mib,
    options::{Flag, Kind},
    runner::{Report, Runner},
    table::{Column, P50, THROUGHPUT, Table},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sites",
    about: "steward against pbft, with delays between three sites",
    flags: &[
        Flag::new("wan-delay", Kind::AtLeast(0), "50", "milliseconds between sites, one way"),
        connection_rows("1"),
        PAYLOAD,
        rounds("3"),
        seconds("10"),
    ],
    run,
};

/// Neither gateway belongs to the primary or to a representative.
const GATEWAYS: [(&str, usize); 2] = [("leading", 1), ("another", 5)];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let memory = Column::Median("largest replica, MiB", 1);
    let columns =
        [THROUGHPUT, P50, Column::Ratio("p50 / pbft"), memory, Column::Ratio("memory / pbft")];
    let mut table = Table::new(&["engine", "client's site", "connections"], &columns);
    let delay = runner.options.number("wan-delay").to_string();
    for _ in runner.rounds() {
        for connections in runner.options.numbers("connections") {
            let mut of_pbft = [None; GATEWAYS.len()];
            for engine in ["pbft", "steward"] {
                let cluster = runner.start_cluster(&["--engine", engine, "--wan-delay", &delay])?;
                for ((site, at), of_pbft) in GATEWAYS.into_iter().zip(&mut of_pbft) {
                    let request = Request::put(runner.options.number("payload"));
                    let sample = runner.measure(&Load::new(
                        &cluster.nodes[at..=at],
                        request,
                        connections,
                    ))?;
                    let peaks = cluster.pids.iter().map(|pid| memory_mib(*pid, "VmHWM"));
                    let peak =
                        peaks.collect::<Result<Vec<_>, _>>()?.into_iter().fold(0.0, f64::max);
                    let (p50, memory) =
                        of_pbft.replace((sample.p50_ms, peak)).unwrap_or((f64::NAN, f64::NAN));
                    table.add(
                        &[&format!("`{engine}`"), &site, &connections],
                        &[
                            sample.per_second,
                            sample.p50_ms,
                            sample.p50_ms / p50,
                            peak,
                            peak / memory,
                        ],
                    );
                }
            }
        }
    }
    Ok(Report::new([table]))
}
