//! `quorate sim figure`: compares the engines in a table and a chart.

mod chart;
mod dqbft;
mod experiments;
mod groups;
mod points;
mod sites;
mod table;

use crate::{Console, Exit, Failure};
use chart::Row;
use clap::{
    ValueEnum,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use experiments::Experiment;
use groups::Sharding;
use points::{LANES_MAX, Point};
use quorate_protocol::EngineKind;
use quorate_sim::fleet::{FleetConfig, capacity::Design};
use sites::Topology;
use std::{collections::BTreeSet, num::NonZero, path::PathBuf};
use table::Table;

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim figure replicas --out figures                     # 10 minutes\n  \
    quorate sim figure replicas --out figures --replicas 4,19 --engine pbft,dqpbft\n  \
    quorate sim figure replicas --out figures --saturate --replicas 97 --engine destiny\n  \
    quorate sim figure timeline --out figures                     # 1 minute\n  \
    quorate sim figure dqbft-paper --out figures\n  \
    quorate sim figure sites-bandwidth --out figures\n  \
    quorate sim figure groups --out figures\n\n\
    Simulates each engine in ten regions of the world, with 512-byte writes and 1 Gbit/s\n\
    links. The figures of sites compare steward with pbft on slow links, with 200-byte\n\
    writes. Writes throughput and latency to NAME.csv and NAME.svg.")]
pub(crate) struct Figure {
    /// The figure to produce
    #[arg(value_name = "NAME", value_parser = names())]
    name: String,
    /// The output folder
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// The cluster sizes; `batch` and `timeline` take only one. Above 100, add --saturate
    #[arg(long, value_name = "N,..", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u16).range(4..=301))]
    replicas: Vec<u16>,
    /// The engines to compare [default: all]
    #[arg(long, value_name = "ENGINE,..", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(EngineKind::SIMULATED.map(EngineKind::name))
        .map(|name| EngineKind::from_name(&name).unwrap_or_default()))]
    engine: Vec<EngineKind>,
    /// The number of clients; each sends its next request when it gets a response
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=16_000))]
    clients: Option<u16>,
    /// Use enough clients to keep the cluster busy, and compare with a model. Lanes above 100
    /// replicas are only modelled
    #[arg(long, conflicts_with = "clients")]
    saturate: bool,
    /// The number of runs at a time. One with 97 lanes takes about 3 GiB [default: one per core]
    #[arg(long, value_name = "N")]
    threads: Option<NonZero<usize>>,
}

const SATURATED_NOTE: &str =
    "Solid: simulated, without the limit on a proposal's age. Dashed, with crosses: only modelled.";

fn names() -> PossibleValuesParser {
    let flat = Experiment::value_variants().iter().map(ValueEnum::to_possible_value);
    let sites = Topology::value_variants().iter().map(ValueEnum::to_possible_value);
    let groups = Sharding::value_variants().iter().map(ValueEnum::to_possible_value);
    let paper = clap::builder::PossibleValue::new(dqbft::NAME)
        .help("Figures 7 to 10 of the DQBFT paper, with up to 301 replicas");
    PossibleValuesParser::new(flat.chain([Some(paper)]).chain(sites).chain(groups).flatten())
}

fn failed(config: &FleetConfig, reason: &str) -> Failure {
    let (name, replicas) = (config.engine.name(), config.replicas);
    Failure::failed("sim-figure", format!("{name} with {replicas} replicas: {reason}"))
}

impl Figure {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        if self.saturate
            && !Experiment::from_str(&self.name, false).is_ok_and(|it| it != Experiment::Timeline)
        {
            return Err(Failure::usage(
                "sim-figure",
                format!("`{}` takes no --saturate", self.name),
            ));
        }
        if self.name == dqbft::NAME {
            if !self.engine.is_empty() || self.clients.is_some() {
                return Err(Failure::usage(
                    "sim-figure",
                    format!("`{}` takes no --engine or --clients", self.name),
                ));
            }
            return dqbft::write(&self.out, &self.replicas, self.threads, console)
                .map(|()| Exit::Done);
        }
        if let Ok(figure) = Sharding::from_str(&self.name, false) {
            return self.compare_groups(figure, console);
        }
        match (Experiment::from_str(&self.name, false), Topology::from_str(&self.name, false)) {
            (Ok(experiment), _) => self.compare_engines(experiment, console),
            (_, Ok(topology)) => self.compare_sites(topology, console),
            (Err(reason), _) => Err(Failure::usage("sim-figure", reason)),
        }
    }

    fn compare_engines(&self, experiment: Experiment, console: &Console) -> Result<Exit, Failure> {
        let point = |config: FleetConfig| {
            let config = if self.saturate { config.saturated() } else { config };
            Point::new(experiment, Design::Engine(config.engine), config)
        };
        let points: Vec<_> = self.settings(experiment)?.into_iter().map(point).collect();
        crate::files::prepare_folder(&self.out)?;
        let mut table = Table::begin(console, experiment.columns(self.saturate));
        points::run_all(&points, self.threads, console, |index, row| {
            table.add(points[index].design.name(), row)
        })?;
        self.write(&table, if self.saturate { SATURATED_NOTE } else { "Simulated." })
    }

    fn compare_sites(&self, topology: Topology, console: &Console) -> Result<Exit, Failure> {
        let engines = self.engines(|it| sites::ENGINES.contains(it))?;
        if !self.replicas.is_empty() {
            let message = format!("`{}` has the paper's sizes, and takes no --replicas", self.name);
            return Err(Failure::usage("sim-figure", message));
        }
        crate::files::prepare_folder(&self.out)?;
        let columns =
            if topology == Topology::Reads { sites::READ_COLUMNS } else { sites::COLUMNS };
        let mut table = Table::begin(console, columns);
        for (series, config) in engines.into_iter().flat_map(|it| topology.clusters(it)) {
            if topology == Topology::Reads {
                for percent in sites::READ_PERCENTS {
                    let numbers = sites::run_reads(&config, self.clients.unwrap_or(10), percent)
                        .map_err(|it| failed(&config, &it))?;
                    table.add(config.engine.name(), Row::new(&series, numbers));
                }
                continue;
            }
            let run = |clients| sites::run(&config, clients).map_err(|it| failed(&config, &it));
            for clients in self.clients.map_or(sites::CLIENTS.into(), |it| vec![it]) {
                let numbers = run(clients)?;
                table.add(config.engine.name(), Row::new(&series, numbers));
            }
            if self.clients.is_none() {
                table.list(
                    config.engine.name(),
                    &Row::new(&series, run(topology.saturating_clients())?),
                );
            }
        }
        self.write(&table, topology.note())
    }

    fn compare_groups(&self, figure: Sharding, console: &Console) -> Result<Exit, Failure> {
        if !self.replicas.is_empty() || !self.engine.is_empty() || self.clients.is_some() {
            let message = format!("`{}` takes no --replicas, --engine or --clients", self.name);
            return Err(Failure::usage("sim-figure", message));
        }
        crate::files::prepare_folder(&self.out)?;
        let mut table = Table::begin(console, figure.columns());
        let result = figure.run(&mut |series, numbers| {
            table.add(series, Row::new(series, numbers.into()));
        });
        result.map_err(|reason| Failure::failed("sim-figure", reason))?;

        self.write(&table, figure.note())
    }

    /// Returns the selected engines, which the figure must have.
    fn engines(&self, has: fn(&EngineKind) -> bool) -> Result<Vec<EngineKind>, Failure> {
        if let Some(other) = self.engine.iter().find(|it| !has(it)) {
            let message = format!("`{}` does not compare the engine {}", self.name, other.name());
            return Err(Failure::usage("sim-figure", message));
        }
        let is_selected = |it: &EngineKind| self.engine.is_empty() || self.engine.contains(it);
        Ok(EngineKind::SIMULATED.into_iter().filter(has).filter(is_selected).collect())
    }

    fn settings(&self, experiment: Experiment) -> Result<Vec<FleetConfig>, Failure> {
        let (default_sizes, clients) = experiment.defaults();
        let sizes = if self.replicas.is_empty() { default_sizes } else { &self.replicas };
        let sizes = BTreeSet::from_iter(sizes);
        if default_sizes.len() == 1 && sizes.len() > 1 {
            let message = format!("`{}` takes only one value of --replicas", self.name);
            return Err(Failure::usage("sim-figure", message));
        }
        if !self.saturate && sizes.iter().any(|it| **it > LANES_MAX) {
            return Err(Failure::usage(
                "sim-figure",
                format!("more than {LANES_MAX} replicas need --saturate"),
            ));
        }
        let clients = self.clients.unwrap_or(clients).into();
        let engines = self.engines(|it| !it.has_sites() && *it != EngineKind::Ring)?.into_iter();
        let clusters = engines.flat_map(|engine| sizes.iter().map(move |size| (engine, **size)));
        Ok(clusters.flat_map(|(engine, size)| experiment.settings(engine, size, clients)).collect())
    }

    fn write(&self, table: &Table<'_>, note: &str) -> Result<Exit, Failure> {
        table.write(&self.out.join(&self.name), note).map(|()| Exit::Done)
    }
}
