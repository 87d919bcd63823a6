//! Figures 7 to 10 of arXiv 2109.00097, and the ratios that its text claims.

use super::{
    SATURATED_NOTE,
    chart::Row,
    experiments::Experiment,
    points::{self, LANES_MAX, Point},
    table::Table,
};
use crate::{console::Console, failure::Failure};
use quorate_protocol::EngineKind::{
    self, Destiny, DqHybster, DqPbft, Hybster, LinearDqPbft, LinearHybster, LinearPbft, Pbft,
};
use quorate_sim::{
    fleet::{FleetConfig, Incident, capacity::Design},
    world::regions::Region,
};
use std::{collections::BTreeSet, num::NonZero, path::Path, time::Duration};

pub(super) const NAME: &str = "dqbft-paper";

const SIZES: [u16; 5] = [19, 49, 97, 193, 301];
const BATCHES: [usize; 4] = [10, 50, 200, 1_200];
const ENGINES: [EngineKind; 8] =
    [Pbft, LinearPbft, Hybster, LinearHybster, DqPbft, LinearDqPbft, DqHybster, Destiny];

/// The designs whose rates in figure 8 are divided.
const RATIOS: [(&str, &str); 4] = [
    ("dqpbft", "pbft"),
    ("destiny", "dqpbft"),
    ("destiny", "linear-dqpbft"),
    ("destiny", "dqsbft"),
];

/// Writes the four figures and `ratios.csv`. Figures 7 and 10 take the largest size with simulated
/// lanes.
pub(super) fn write(
    out: &Path,
    sizes: &[u16],
    threads: Option<NonZero<usize>>,
    console: &Console,
) -> Result<(), Failure> {
    let sizes: BTreeSet<u16> =
        if sizes.is_empty() { &SIZES } else { sizes }.iter().copied().collect();
    let Some(&size) = sizes.range(..=LANES_MAX).next_back() else {
        return Err(Failure::usage(
            "sim-figure",
            format!("`{NAME}` needs one size of at most {LANES_MAX} replicas"),
        ));
    };
    crate::files::prepare_folder(out)?;
    let figures = [
        ("figure-7", Experiment::Batch, SATURATED_NOTE),
        ("figure-8", Experiment::Replicas, SATURATED_NOTE),
        ("figure-9", Experiment::Failed, SATURATED_NOTE),
        (
            "figure-10",
            Experiment::Timeline,
            "Simulated. At 4 s the clients double, except in one region. At 8 s a backup dies.",
        ),
    ];
    // The longest run comes first, so that no core idles at the end.
    let mut points = vec![timeline(size)];
    for design in ENGINES.map(Design::Engine).into_iter().chain(Design::RIVALS) {
        points.extend(BATCHES.map(|batch| with_batches(design, size, batch)));
        for experiment in [Experiment::Replicas, Experiment::Failed] {
            let configs = sizes.iter().flat_map(|it| experiment.settings(design.engine(), *it, 0));
            points.extend(configs.map(|it| Point::new(experiment, design, it.saturated())));
        }
    }
    let mut rows = Vec::new();
    points::run_all(&points, threads, console, |index, row| rows.push((&points[index], row)))?;
    for (name, experiment, note) in figures {
        let mut table = Table::begin(console, experiment.columns(true));
        for (point, row) in rows.extract_if(.., |(point, _)| point.experiment == experiment) {
            table.add(point.design.name(), row);
        }
        table.write(&out.join(name), note)?;
        if experiment == Experiment::Replicas {
            crate::files::write(&out.join("ratios.csv"), ratios(&table.rows))?;
        }
    }
    Ok(())
}

fn with_batches(design: Design, replicas: u16, batch: usize) -> Point {
    let config =
        FleetConfig { batch, ..FleetConfig::worldwide(design.engine(), replicas) }.saturated();
    let is_modelled = !matches!(design, Design::Engine(Pbft | DqPbft | Destiny));
    Point { experiment: Experiment::Batch, design, config, is_modelled }
}

fn timeline(replicas: u16) -> Point {
    let seconds = Duration::from_secs;
    let config = FleetConfig {
        clients: 4_000,
        surge: Region::named("southeastasia").map(|spared| (seconds(4), spared)),
        incidents: vec![(seconds(8), replicas - 1, Incident::Killed)],
        time_max: seconds(12),
        view_timeout: seconds(2),
        ..FleetConfig::worldwide(DqPbft, replicas).saturated()
    };
    Point::new(Experiment::Timeline, Design::Engine(DqPbft), config)
}

/// A ratio never mixes sources: unless both rates are simulated, both come from the model.
fn ratios(rows: &[Row]) -> String {
    let columns = Experiment::Replicas.columns(true);
    let number =
        |row: &Row, name: &str| row.numbers[columns.iter().take_while(|it| **it != name).count()];
    let mut csv = "rate_of,divided_by,replicas,ratio,source\n".to_owned();
    for (first, second) in RATIOS {
        let series = |name| rows.iter().filter(move |it| it.series == name);
        for (above, below) in series(first).zip(series(second)) {
            let (column, source) = match above.is_modelled || below.is_modelled {
                true => ("model_per_s", "modelled"),
                false => ("requests_per_s", "simulated"),
            };
            let (replicas, ratio) =
                (number(above, "replicas"), number(above, column) / number(below, column));
            csv += &format!("{first},{second},{replicas},{ratio:.2},{source}\n");
        }
    }
    csv
}
