//! Compares layer 2 with the base layer. If CometBFT is installed, it is also measured alone, as
//! the engine of the base layer, and below layer 2.
//!
//! A measurement of layer 2 ends when its last request is final, and that wait counts towards the
//! throughput. The run fails unless every soft response becomes final as promised.

use super::{PAYLOAD, Scenario, connection_rows, rounds, seconds};
use crate::measure::{
    load::{Load, Sample},
    options::{Flag, Kind},
    peers::Peer,
    runner::{Report, Runner},
    system::{System, fetch_json, poll},
    table::{P50, P99, THROUGHPUT, Table},
};
use std::{fs, time::Instant};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "layer2",
    about: "layer 2 and the base layer, also on CometBFT if that is installed",
    flags: &[
        Flag::new("unsynced", Kind::Switch, "", "respond before the sequencers sync their files"),
        connection_rows("1,100,200"),
        PAYLOAD,
        rounds("1"),
        seconds("5"),
    ],
    run,
};

/// The text that a sequencer logs when it revokes soft responses.
const REVOKED: &str = "ordered again";

fn run(runner: &mut Runner) -> Result<Report, String> {
    let payload = runner.options.number("payload");
    let mut layer2 = vec!["--layer2"];
    layer2.extend(runner.options.text("unsynced").map(|_| "--layer2-unsynced"));
    let peer = Peer::COMETBFT_TUNED;
    let cometbft = peer.locate(runner).inspect_err(|error| eprintln!("skipped: {error}")).ok();
    let mut table = Table::new(&["system", "connections"], &[THROUGHPUT, P50, P99]);
    let base_layer = |runner: &mut Runner, cluster: &System, connections| {
        runner.measure(&cluster.writes(payload, connections))
    };
    let cometbft_alone = |runner: &mut Runner, network: &System, connections| {
        runner.measure(&peer.writes(&network.nodes, payload, connections))
    };
    for _ in runner.rounds() {
        let cluster = runner.start_cluster(&[])?;
        add_rows(runner, &mut table, "base layer", cluster, base_layer)?;
        let cluster = runner.start_cluster(&layer2)?;
        add_rows(runner, &mut table, "layer 2", cluster, measure_sequencer)?;
        let Some(program) = &cometbft else { continue };
        let network = peer.start(runner, program)?;
        add_rows(runner, &mut table, "CometBFT alone", network, cometbft_alone)?;
        let engine = ["--engine", "cometbft", "--cometbft", &program.to_string_lossy()];
        let cluster = runner.start_cluster(&engine)?;
        add_rows(runner, &mut table, "base layer on CometBFT", cluster, base_layer)?;
        let cluster = runner.start_cluster(&[&engine[..], &layer2].concat())?;
        add_rows(runner, &mut table, "layer 2 on CometBFT", cluster, measure_sequencer)?;
    }
    let note = "Layer 2's latencies are those of soft responses. All of them became final, and \
                its throughput includes the wait for that.";
    Ok(Report { notes: vec![note.to_owned()], ..Report::new([table]) })
}

/// Measures a system with each number of connections, and then stops it.
fn add_rows(
    runner: &mut Runner,
    table: &mut Table,
    name: &str,
    system: System,
    measure: impl Fn(&mut Runner, &System, u64) -> Result<Sample, String>,
) -> Result<(), String> {
    for connections in runner.options.numbers("connections") {
        let sample = measure(runner, &system, connections)?;
        table.add(&[&name, &connections], &[sample.per_second, sample.p50_ms, sample.p99_ms]);
    }
    Ok(())
}

fn measure_sequencer(
    runner: &mut Runner,
    cluster: &System,
    connections: u64,
) -> Result<Sample, String> {
    // The leading sequencer listens at the port after the last gateway.
    let sequencer = format!("127.0.0.1:{}", usize::from(runner.port) + cluster.nodes.len());
    let load = cluster.writes(runner.options.number("payload"), connections);
    let load = Load { targets: vec![sequencer.clone()], ..load };
    runner.warm_up(&load)?;
    let (first, start) = (wait_until_final(cluster, &sequencer)?, Instant::now());
    let sample = runner.sample(&load)?;
    let settled = wait_until_final(cluster, &sequencer)? - first;
    Ok(Sample { per_second: settled as f64 / start.elapsed().as_secs_f64(), ..sample })
}

/// Waits until every soft response is final, and returns their number. A sequencer counts a
/// position as final only if the quorum's result is the promised one.
fn wait_until_final(cluster: &System, sequencer: &str) -> Result<u64, String> {
    let count = poll(|| {
        let status = fetch_json(sequencer, "/.well-known/quorate/status")?;
        status["final"].as_u64().filter(|_| status["final"] == status["soft"])
    });
    for name in ["s0", "s1"] {
        let log = cluster.cluster_dir().join(name).join("sequencer.log");
        if fs::read_to_string(&log).map_err(crate::path_error(&log))?.contains(REVOKED) {
            return Err(format!("a sequencer revoked soft responses; see {}", log.display()));
        }
    }
    count.ok_or_else(|| "some soft responses did not become final".to_owned())
}
