//! Measures the memory and disk use of each replica after many writes.

use super::{PAYLOAD, Scenario, connections, rounds};
use crate::measure::{
    load::Load,
    machine::{MIB, dir_bytes, memory_mib},
    options::{Flag, Kind},
    runner::{Report, Runner},
    system::{System, fetch_json},
    table::{Column, Table},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "endurance",
    about: "memory and disk use of each replica after many writes",
    flags: &[
        Flag::new("requests", Kind::AtLeast(1), "1000000", "the minimum number of writes"),
        Flag::new("keys", Kind::AtLeast(0), "0", "the number of distinct keys; 0 for no limit"),
        Flag::new("seconds", Kind::AtLeast(1), "20", "the time between progress reports"),
        connections("200"),
        PAYLOAD,
        rounds("1"),
    ],
    run,
};

const COLUMNS: [Column; 7] = [
    Column::Median("log entries", 0),
    Column::Median("peak memory MiB", 0),
    Column::Median("final memory MiB", 0),
    Column::Median("snapshots MiB", 0),
    Column::Median("other data MiB", 0),
    Column::Median("bytes per request", 0),
    Column::Median("bytes / payload", 1),
];

fn run(runner: &mut Runner) -> Result<Report, String> {
    let [requests, keys, connections, payload] =
        ["requests", "keys", "connections", "payload"].map(|name| runner.options.number(name));
    let mut table = Table::new(&["replica"], &COLUMNS);
    for _ in runner.rounds() {
        let cluster = runner.start_cluster(&[])?;
        let load = Load { keys, ..cluster.writes(payload, connections) };
        let mut written = 0;
        while written < requests {
            let sample = runner.sample(&load)?;
            written += sample.responses;
            let (per_second, p99_ms) = (sample.per_second, sample.p99_ms);
            eprintln!("{written} of {requests} writes: {per_second:.0}/s, p99 {p99_ms:.1} ms");
        }
        let entries = log_size(&cluster)? as f64;
        for (id, pid) in cluster.pids.iter().enumerate() {
            let (peak, current) = (memory_mib(*pid, "VmHWM")?, memory_mib(*pid, "VmRSS")?);
            let dir = cluster.cluster_dir().join(format!("r{id}/data"));
            let snapshots = dir_bytes(&dir.join("snapshots"));
            let data = dir_bytes(&dir) - snapshots;
            let (per_request, ratio) = (data / entries, data / entries / payload.max(1) as f64);
            let values = [entries, peak, current, snapshots / MIB, data / MIB, per_request, ratio];
            table.add(&[&format!("r{id}")], &values);
        }
    }
    Ok(Report::new([table]))
}

/// Returns the number of log entries. It includes requests whose client stopped waiting.
fn log_size(cluster: &System) -> Result<u64, String> {
    let size = |node: &String| fetch_json(node, "/status")?["last_head"]["size"].as_u64();
    let sizes = cluster.operations.iter().filter_map(size);
    sizes.max().ok_or_else(|| "no replica reports its status".to_owned())
}
