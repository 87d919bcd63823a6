//! Compares Quorate with other systems, and with another build of itself.

use super::{PAYLOAD, Scenario, connection_rows, rounds, seconds};
use crate::measure::{
    chart::{self, Bar, Panel},
    load::{Load, Sample},
    machine::{MIB, dir_bytes, memory_mib},
    options::{Flag, Kind},
    peers::{Peer, PeerKind},
    runner::{Report, Runner},
    system::System,
    table::{Column, THROUGHPUT, Table},
};
use std::path::{Path, PathBuf};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "compare",
    about: "Quorate and its peers. The systems are quorate, cometbft-tuned, cometbft,\n\
            cometbft-sync, etcd, etcd-client and plain; `bench/compare.sh --install` installs them",
    flags: &[
        Flag::new("only", Kind::Text, "", "these systems, instead of all that are installed"),
        Flag::new("baseline", Kind::Text, "", "a second `quorate` binary to compare with"),
        Flag::new("to", Kind::Text, "all,one", "connect to all nodes, or to one (etcd's leader)"),
        Flag::new("stored", Kind::AtLeast(0), "0", "also measure Quorate with this many keys"),
        connection_rows("1,100,200"),
        PAYLOAD,
        rounds("3"),
        seconds("10"),
    ],
    run,
};

/// The systems that get the same HTTP request from the same generator, and return the result.
const HEADLINE: [&str; 3] = ["quorate", "cometbft-tuned", "etcd"];

/// The size of the small state for `--stored`.
const FEW_KEYS: u64 = 20_000;

/// One row of one round.
#[derive(Debug)]
struct Measurement {
    peer: Peer,
    /// `all` or `one`: the nodes that the clients connect to.
    to: String,
    connections: u64,
    sample: Sample,
}

fn run(runner: &mut Runner) -> Result<Report, String> {
    if let Some(to) = runner.options.list("to").iter().find(|to| *to != "all" && *to != "one") {
        return Err(format!("--to takes `all` and `one`, not `{to}`"));
    }
    let mut peers = select_peers(runner)?;
    let latencies = [Column::Median("p50 ms", 2), Column::Median("p99 ms", 2)];
    let totals = [Column::Sum("errors"), Column::Ratio("Quorate / this")];
    let columns = [&[THROUGHPUT][..], &latencies, &totals].concat();
    let mut table = Table::new(&["system", "to", "connections"], &columns);
    let columns = [Column::Median("peak memory MiB", 0), Column::Median("disk MiB", 0)];
    let mut resources = Table::new(&["one node of"], &columns);
    let mut reads = Table::new(
        &["system", "reads", "connections"],
        &[THROUGHPUT, Column::Median("p50 ms", 2), Column::Ratio("current / this")],
    );
    for _ in runner.rounds() {
        measure_reads(runner, &peers, &mut reads)?;
        let mut round = Vec::new();
        for (peer, program) in &peers {
            round.extend(measure_peer(runner, *peer, program, &mut resources)?);
        }
        for row @ Measurement { peer, to, connections, sample } in &round {
            let Sample { per_second, p50_ms, p99_ms, errors, .. } = *sample;
            let values = [per_second, p50_ms, p99_ms, errors as f64, ratio(row, &round)];
            table.add(&[&peer.name, to, connections], &values);
        }
        // The two builds take turns to run first, so that neither profits from its position.
        if peers.get(1).is_some_and(|(peer, _)| is_quorate(*peer)) {
            peers.swap(0, 1);
        }
    }
    let chart = Some(draw(&table, &runner.options.numbers("connections"))?);
    let note = "The last column divides Quorate's row `all` with as many connections by this row, \
                within each round. For `baseline`, or without such a row, it uses the one with \
                the same `to`.";
    let tables = [table, resources, reads].into_iter().chain(measure_stored(runner)?).collect();
    Ok(Report { tables, notes: vec![note.to_owned()], chart })
}

/// Measures reads of one key, on systems of their own, which leaves the writes' memory unchanged.
fn measure_reads(
    runner: &mut Runner,
    peers: &[(Peer, PathBuf)],
    table: &mut Table,
) -> Result<(), String> {
    let mut current = std::collections::BTreeMap::new();
    for (peer, program) in
        peers.iter().filter(|it| matches!(it.0.kind, PeerKind::Quorate | PeerKind::Etcd))
    {
        let system = peer.start(runner, program)?;
        for connections in runner.options.numbers("connections") {
            let Some((write, reads)) =
                peer.reads(&system.nodes, runner.options.number("payload"), connections)
            else {
                continue;
            };
            runner.apply(&write, std::time::Duration::from_secs(1))?;
            for (name, load) in reads {
                let Sample { per_second, p50_ms, .. } = runner.measure(&load)?;
                let ratio = current.get(&connections).map_or(f64::NAN, |it| it / per_second);
                current.extend(load.is_current.then_some((connections, per_second)));
                table.add(&[&peer.name, &name, &connections], &[per_second, p50_ms, ratio]);
            }
        }
    }
    Ok(())
}

/// Compares new keys in a large state with overwritten keys in a small one. The two clusters take
/// turns, because the machine's speed drifts while the large one fills.
fn measure_stored(runner: &mut Runner) -> Result<Option<Table>, String> {
    let [stored, payload] = ["stored", "payload"].map(|name| runner.options.number(name));
    if stored == 0 {
        return Ok(None);
    }
    let large =
        System::start_cluster(&runner.quorate, &runner.dir.join("large"), runner.port + 500, &[])?;
    let clusters = [runner.start_cluster(&[])?, large];
    let [small, large] = clusters.each_ref().map(|it| it.writes(payload, 100));
    let small = Load { keys: FEW_KEYS, ..small };
    for (load, mut missing) in [(&large, stored), (&small, FEW_KEYS)] {
        while missing > 0 {
            missing = missing.saturating_sub(runner.sample(load)?.responses);
        }
    }
    let mut table = Table::new(&["keys stored"], &[THROUGHPUT, Column::Ratio("/ few keys")]);
    for _ in runner.rounds() {
        let (few, many) = (runner.measure(&small)?.per_second, runner.measure(&large)?.per_second);
        table.add(&[&FEW_KEYS], &[few, f64::NAN]);
        table.add(&[&stored], &[many, many / few]);
    }
    Ok(Some(table))
}

fn is_quorate(peer: Peer) -> bool {
    matches!(peer.kind, PeerKind::Quorate | PeerKind::Baseline)
}

/// Returns the systems to measure, each with its program. A system that was named must exist.
fn select_peers(runner: &mut Runner) -> Result<Vec<(Peer, PathBuf)>, String> {
    let only = runner.options.list("only");
    if let Some(name) = only.iter().find(|name| Peer::ALL.iter().all(|peer| peer.name != *name)) {
        return Err(format!("unknown system `{name}`; --help lists the systems"));
    }
    let mut peers = Vec::new();
    for peer in Peer::ALL {
        let is_named = only.iter().any(|name| name == peer.name)
            || is_quorate(peer) && runner.options.text("baseline").is_some();
        if is_named || only.is_empty() && peer.kind != PeerKind::Baseline {
            match peer.locate(runner) {
                Ok(program) => peers.push((peer, program)),
                Err(error) if is_named => return Err(error),
                Err(error) => eprintln!("skipped {}: {error}", peer.name),
            }
        }
    }
    Ok(peers)
}

/// Starts a system once, and measures it under every load.
fn measure_peer(
    runner: &mut Runner,
    peer: Peer,
    program: &Path,
    resources: &mut Table,
) -> Result<Vec<Measurement>, String> {
    let system = peer.start(runner, program)?;
    let mut rows = Vec::new();
    for to in if system.nodes.len() > 1 { runner.options.list("to") } else { vec!["one".into()] } {
        let targets = if to == "all" { &system.nodes } else { &system.nodes[system.leader..][..1] };
        for connections in runner.options.numbers("connections") {
            let load = peer.writes(targets, runner.options.number("payload"), connections);
            let sample = peer.measure(runner, &load)?;
            rows.push(Measurement { peer, to: to.clone(), connections, sample });
        }
    }
    let peaks = system.pids.iter().map(|pid| memory_mib(*pid, "VmHWM"));
    let peak_mib = peaks.collect::<Result<Vec<_>, _>>()?.into_iter().fold(0.0, f64::max);
    let disk_mib = dir_bytes(&system.dir) / MIB / system.nodes.len() as f64;
    resources.add(&[&peer.name], &[peak_mib, disk_mib]);
    Ok(rows)
}

/// Divides Quorate's throughput in the same round by that of `row`.
fn ratio(row: &Measurement, round: &[Measurement]) -> f64 {
    let has_all = round.iter().any(|other| other.to == "all");
    let to = if has_all && row.peer.kind != PeerKind::Baseline { "all" } else { &row.to };
    let quorate = round.iter().find(|other| {
        other.peer.kind == PeerKind::Quorate
            && other.to == to
            && other.connections == row.connections
    });
    let quorate = quorate.filter(|_| row.peer.kind != PeerKind::Quorate);
    quorate.map_or(f64::NAN, |quorate| quorate.sample.per_second / row.sample.per_second)
}

/// Draws one panel per number of connections. It omits `plain`, which would dwarf the other bars.
fn draw(table: &Table, connections: &[u64]) -> Result<String, String> {
    let panel = |connections: &u64| {
        let rows = table.medians().filter(|(labels, _)| labels[2] == connections.to_string());
        let bars = rows.filter_map(|(labels, medians)| {
            let peer = Peer::ALL.into_iter().find(|peer| peer.name == labels[0])?;
            let nodes = if labels[1] == "all" { "all nodes" } else { "one node" };
            // Errors return at once, so they would look like a low latency.
            let note = match medians[3] > 0.0 {
                true => format!("{:.0} errors", medians[3]),
                false => format!("{} ms", chart::two_digits(medians[1])),
            };
            (peer.kind != PeerKind::Plain).then(|| Bar {
                label: format!("{}, {nodes}", peer.title),
                value: medians[0],
                note,
                is_quorate: is_quorate(peer),
                is_bold: HEADLINE.contains(&peer.name),
            })
        });
        let noun = if *connections == 1 { "connection" } else { "connections" };
        let title = format!("{connections} {noun}: requests per second (median latency)");
        Panel { title, bars: bars.collect() }
    };
    let panels: Vec<_> = connections.iter().map(panel).collect();
    let footer = "Bold: the client sends an HTTP request, and the response contains the result.";
    chart::draw(&panels, footer).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(peer: Peer, to: &str, connections: u64, per_second: f64) -> Measurement {
        let sample = Sample { per_second, ..Sample::default() };
        Measurement { peer, to: to.to_owned(), connections, sample }
    }

    #[test]
    fn a_peer_is_compared_with_one_gateway_if_no_row_has_all() {
        let [quorate, _, cometbft, ..] = Peer::ALL;
        let round = [row(cometbft, "one", 100, 100.0), row(quorate, "one", 100, 600.0)];
        assert_eq!(ratio(&round[0], &round).to_string(), "6");
    }

    #[test]
    fn a_baseline_is_compared_with_the_same_row_and_a_peer_with_all_gateways() {
        let [quorate, baseline, cometbft, ..] = Peer::ALL;
        let round = [
            row(baseline, "one", 100, 300.0),
            row(cometbft, "one", 100, 100.0),
            row(cometbft, "one", 200, 100.0),
            row(quorate, "all", 100, 800.0),
            row(quorate, "one", 100, 600.0),
        ];
        let ratios = round.each_ref().map(|row| ratio(row, &round).to_string());
        assert_eq!(ratios, ["2", "8", "NaN", "NaN", "NaN"]);
    }
}
