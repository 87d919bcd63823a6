//! Measures the ratios by which layer 2 is judged, and prints each with its bar.
//!
//! A measurement of layer 2 ends when its last request is final, and that wait counts towards the
//! throughput. The run fails unless every soft response becomes final as promised.

mod bounds;
mod ratios;

use super::{PAYLOAD, Scenario, connection_rows, rounds, seconds};
use crate::{
    measure::{
        load::{Load, Sample},
        machine::processor_time,
        options::{Flag, Kind},
        peers::Peer,
        relay::Relay,
        runner::{Report, Runner},
        sequencers::Sequencers,
        system::System,
        table::{Column, P50, P99, THROUGHPUT, Table},
    },
    stdout_of,
};
use ratios::{Bar::AtLeast, Ratios};
use std::{
    path::Path,
    process::Command,
    time::{Duration, Instant},
};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "layer2",
    about: "layer 2's speed and bounds, as ratios with their bars",
    flags: &[
        Flag::new("rows", Kind::Text, ROWS, "the ratios to measure"),
        Flag::new("unsynced", Kind::Switch, "", "respond before the sequencers sync their files"),
        Flag::new("writes", Kind::AtLeast(10), "10000000", "for `age`: the writes in all"),
        Flag::new("keys", Kind::AtLeast(1), "10000", "for `age`: the number of distinct keys"),
        Flag::new("state-mib", Kind::AtLeast(1), "500", "for `saving`: the size of the state"),
        connection_rows("1,100,200"),
        PAYLOAD,
        rounds("3"),
        seconds("10"),
    ],
    run,
};

const ROWS: &str = "cometbft,pbft,processor,distance,age,saving";

/// The one-way delays of the row `distance`.
const REPLICA_DELAY_MS: u64 = 50;
const PAIR_DELAY_MS: u64 = 1;

const PROCESSOR: Column = Column::Median("a replica's processor µs per request", 0);

/// The numbers of a run: the ratios, and the measurements behind them.
struct Results {
    ratios: Ratios,
    speed: Table,
    age: Table,
    saving: Table,
}

/// One measurement, with the mean processor time that a replica spent on a request.
#[derive(Clone, Copy)]
struct Speed {
    connections: u64,
    sample: Sample,
    processor_us: f64,
}

fn run(runner: &mut Runner) -> Result<Report, String> {
    let rows = runner.options.list("rows");
    if let Some(row) = rows.iter().find(|row| !ROWS.split(',').any(|known| known == *row)) {
        return Err(format!("--rows takes {ROWS}, not `{row}`"));
    }
    let has = |name: &str| rows.iter().any(|row| row == name);
    let mut notes = vec![
        "Layer 2's latencies are those of soft responses. All of them became final, and its \
         throughput includes the wait for that."
            .to_owned(),
    ];
    let cometbft = has("cometbft").then(|| Peer::COMETBFT_TUNED.locate(runner)).transpose();
    let cometbft = cometbft.unwrap_or_else(|error| {
        notes.push(format!("CometBFT was skipped: {error}."));
        None
    });
    let mut results = Results {
        ratios: Ratios::new(),
        speed: Table::new(&["system", "connections"], &[THROUGHPUT, P50, P99, PROCESSOR]),
        age: bounds::age_table(),
        saving: bounds::saving_table(),
    };
    for _ in runner.rounds() {
        if let Some(program) = &cometbft {
            measure_cometbft(runner, &mut results, program)?;
        }
        if has("pbft") || has("processor") {
            measure_pbft(runner, &mut results, has)?;
        }
        if has("distance") {
            measure_distance(runner, &mut results)?;
        }
    }
    // These take most of the time and vary least, so they have no rounds.
    if has("age") {
        bounds::measure_age(runner, &mut results)?;
    }
    if has("saving") {
        bounds::measure_saving(runner, &mut results)?;
    }
    let Results { ratios, speed, age, saving } = results;
    notes.extend(ratios.misses());
    let mut tables = vec![ratios.table, speed, age, saving];
    tables.retain(|table| table.medians().next().is_some());
    Ok(Report { notes, ..Report::new(tables) })
}

fn measure_cometbft(runner: &mut Runner, out: &mut Results, program: &Path) -> Result<(), String> {
    let (peer, payload) = (Peer::COMETBFT_TUNED, runner.options.number("payload"));
    let network = peer.start(runner, program)?;
    let alone = add_rows(runner, out, "CometBFT alone", |runner, connections| {
        let sample = runner.measure(&peer.writes(&network.nodes, payload, connections))?;
        Ok(Speed { connections, sample, processor_us: f64::NAN })
    })?;
    drop(network);
    let engine = ["--engine", "cometbft", "--cometbft", &program.to_string_lossy()];
    let cluster = runner.start_cluster(&engine)?;
    add_rows(runner, out, "base layer on CometBFT", base_layer(cluster))?;
    let sequencers = Sequencers::start(runner, &engine)?;
    let layer2 = add_rows(runner, out, "layer 2 on CometBFT", layer2(sequencers))?;
    for (alone, layer2) in under_load(alone, layer2) {
        let name = "requests/s of layer 2 on CometBFT, to CometBFT alone";
        let ratio = layer2.sample.per_second / alone.sample.per_second;
        out.ratios.add(&format!("{name}, {} connections", alone.connections), AtLeast(3.0), ratio);
    }
    Ok(())
}

fn measure_pbft(
    runner: &mut Runner,
    out: &mut Results,
    has: impl Fn(&str) -> bool,
) -> Result<(), String> {
    let cluster = runner.start_cluster(&[])?;
    let base = add_rows(runner, out, "base layer", base_layer(cluster))?;
    let sequencers = Sequencers::start(runner, &[])?;
    let layer2 = add_rows(runner, out, "layer 2", layer2(sequencers))?;
    for (base, layer2) in under_load(base, layer2) {
        let mut add = |name, bar, ratio| {
            out.ratios.add(&format!("{name}, {} connections", base.connections), bar, ratio);
        };
        if has("pbft") {
            let name = "requests/s of layer 2 on `pbft`, to the base layer";
            add(name, AtLeast(1.5), layer2.sample.per_second / base.sample.per_second);
        }
        if has("processor") {
            let name = "a replica's processor time per request without layer 2, to that with it";
            add(name, AtLeast(2.0), base.processor_us / layer2.processor_us);
        }
    }
    Ok(())
}

/// Measures one client's latency while the replicas are far apart, and the sequencers are close.
fn measure_distance(runner: &mut Runner, out: &mut Results) -> Result<(), String> {
    let cluster = runner.start_cluster(&[])?;
    delay_replicas(runner, &cluster)?;
    let base = base_layer(cluster)(runner, 1)?;
    let (mut sequencers, mut relays) = (Sequencers::start(runner, &[])?, Vec::new());
    for (id, port) in (0..2).zip(runner.port + 900..) {
        sequencers.redirect_peer(id, |peer| {
            let relay = Relay::start(port, peer, Duration::from_millis(PAIR_DELAY_MS));
            let relay = relay.map_err(|error| format!("no relay at port {port}: {error}"))?;
            let address = relay.address.clone();
            relays.push(relay);
            Ok(address)
        })?;
    }
    delay_replicas(runner, &sequencers.cluster)?;
    let soft = layer2(sequencers)(runner, 1)?;
    base.add_to(&mut out.speed, "base layer, distant replicas");
    soft.add_to(&mut out.speed, "layer 2, distant replicas");
    let name = format!(
        "p50 of the base layer, to p50 of soft responses; {REPLICA_DELAY_MS} ms between replicas, \
         {PAIR_DELAY_MS} ms within the pair"
    );
    out.ratios.add(&name, AtLeast(20.0), base.sample.p50_ms / soft.sample.p50_ms);
    Ok(())
}

fn delay_replicas(runner: &Runner, cluster: &System) -> Result<(), String> {
    cluster.operations.iter().enumerate().try_for_each(|(id, listener)| {
        let mut command = Command::new(&runner.quorate);
        command.args(["fault", "set", &format!("r{id}"), &format!("--delay={REPLICA_DELAY_MS}")]);
        stdout_of(command.arg(format!("--url=http://{listener}"))).map(drop)
    })
}

/// Pairs the measurements of two systems. One connection measures latency, so it has no ratio.
fn under_load(one: Vec<Speed>, other: Vec<Speed>) -> impl Iterator<Item = (Speed, Speed)> {
    one.into_iter().zip(other).filter(|(speed, _)| speed.connections > 1)
}

/// Measures a system with each number of connections. A system that `measure` owns then stops.
fn add_rows(
    runner: &mut Runner,
    out: &mut Results,
    name: &str,
    measure: impl Fn(&mut Runner, u64) -> Result<Speed, String>,
) -> Result<Vec<Speed>, String> {
    let rows = runner.options.numbers("connections").into_iter();
    rows.map(|connections| {
        measure(runner, connections).inspect(|it| it.add_to(&mut out.speed, name))
    })
    .collect()
}

fn base_layer(cluster: System) -> impl Fn(&mut Runner, u64) -> Result<Speed, String> {
    move |runner, connections| {
        let load = cluster.writes(runner.options.number("payload"), connections);
        runner.warm_up(&load)?;
        Speed::measure(&cluster, &load, || runner.sample(&load))
    }
}

fn layer2(sequencers: Sequencers) -> impl Fn(&mut Runner, u64) -> Result<Speed, String> {
    move |runner, connections| {
        let leader = sequencers.wait_until_paired()?;
        let load = sequencers.writes(leader, runner.options.number("payload"), connections);
        runner.warm_up(&load)?;
        let (first, term) =
            (sequencers.wait_until_final(leader)?, sequencers.number(leader, "epoch")?);
        Speed::measure(&sequencers.cluster, &load, || {
            let (start, sample) = (Instant::now(), runner.sample(&load)?);
            let responses = sequencers.wait_until_final(leader)? - first;
            let per_second = responses as f64 / start.elapsed().as_secs_f64();
            // A leader without a standby is faster, and promises less.
            match sequencers.number(leader, "epoch")? == term {
                true => Ok(Sample { responses, per_second, ..sample }),
                false => Err("the pair of sequencers changed during a measurement".to_owned()),
            }
        })
    }
}

impl Speed {
    fn measure(
        cluster: &System,
        load: &Load,
        apply: impl FnOnce() -> Result<Sample, String>,
    ) -> Result<Self, String> {
        let spent =
            || cluster.pids.iter().copied().map(processor_time).sum::<Result<Duration, _>>();
        let (before, sample, after) = (spent()?, apply()?, spent()?);
        let executions = sample.responses as f64 * cluster.pids.len() as f64;
        let processor_us = (after - before).as_secs_f64() * 1e6 / executions;
        Ok(Self { connections: load.connections, sample, processor_us })
    }

    fn add_to(&self, table: &mut Table, name: &str) {
        let Sample { per_second, p50_ms, p99_ms, .. } = self.sample;
        table.add(&[&name, &self.connections], &[per_second, p50_ms, p99_ms, self.processor_us]);
    }
}
