//! `quorate sim figure`: compares the engines in a table and a chart.

mod chart;
mod experiments;
mod groups;
mod sites;

use crate::{Console, Exit, Failure};
use chart::Row;
use clap::{
    ValueEnum,
    builder::{PossibleValuesParser, TypedValueParser as _},
};
use experiments::Experiment;
use groups::Sharding;
use quorate_protocol::EngineKind;
use quorate_sim::fleet::FleetConfig;
use serde_json::Value;
use sites::Topology;
use std::{collections::BTreeSet, path::PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim figure replicas --out figures                     # 10 minutes\n  \
    quorate sim figure replicas --out figures --replicas 4,19 --engine pbft,dqpbft\n  \
    quorate sim figure timeline --out figures                     # 1 minute\n  \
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
    /// The cluster sizes; `batch` and `timeline` take only one
    #[arg(long, value_name = "N,..", value_delimiter = ',')]
    #[arg(value_parser = clap::value_parser!(u16).range(4..=100))]
    replicas: Vec<u16>,
    /// The engines to compare [default: all]
    #[arg(long, value_name = "ENGINE,..", value_delimiter = ',')]
    #[arg(value_parser = PossibleValuesParser::new(EngineKind::SIMULATED.map(EngineKind::name))
        .map(|name| EngineKind::from_name(&name).unwrap_or_default()))]
    engine: Vec<EngineKind>,
    /// The number of clients; each sends its next request when it gets a response
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=16_000))]
    clients: Option<u16>,
}

fn names() -> PossibleValuesParser {
    let flat = Experiment::value_variants().iter().map(ValueEnum::to_possible_value);
    let sites = Topology::value_variants().iter().map(ValueEnum::to_possible_value);
    let groups = Sharding::value_variants().iter().map(ValueEnum::to_possible_value);
    PossibleValuesParser::new(flat.chain(sites).chain(groups).flatten())
}

/// Prints each row when it is known, and collects the CSV.
struct Table<'a> {
    console: &'a Console,
    columns: &'static [&'static str],
    csv: String,
}

impl<'a> Table<'a> {
    fn begin(console: &'a Console, columns: &'static [&'static str]) -> Self {
        if !console.is_json() {
            console.line(format_args!("{:<14}  {}", "engine", columns.join("  ")));
        }
        Self { console, columns, csv: format!("engine,{}\n", columns.join(",")) }
    }

    fn add(&mut self, name: &str, numbers: &[f64]) {
        let columns = self.columns;
        let mut cells: Vec<String> = numbers.iter().map(|it| format!("{it:.0}")).collect();
        cells.resize(columns.len(), String::new());
        self.csv += &format!("{name},{}\n", cells.join(","));
        let padded =
            cells.iter().zip(columns).map(|(it, column)| format!("{it:>0$}", column.len()));
        let text = format!("{name:<14}  {}", padded.collect::<Vec<_>>().join("  "));
        let mut json = Value::from_iter(columns.iter().copied().zip(numbers.iter().copied()));
        json["engine"] = name.into();
        self.console.result(&json, text);
    }
}

fn failed(config: &FleetConfig, reason: &str) -> Failure {
    let (name, replicas) = (config.engine.name(), config.replicas);
    Failure::failed("sim-figure", format!("{name} with {replicas} replicas: {reason}"))
}

impl Figure {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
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
        let settings = self.settings(experiment)?;
        crate::files::prepare_folder(&self.out)?;
        let (mut table, mut rows) = (Table::begin(console, experiment.columns()), Vec::new());
        for config in settings {
            for numbers in experiment.run(&config).map_err(|reason| failed(&config, &reason))? {
                table.add(config.engine.name(), &numbers);
                rows.push(Row { series: config.engine.name().to_owned(), numbers });
            }
        }
        self.write(&table, &rows, None)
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
        let (mut table, mut rows) = (Table::begin(console, columns), Vec::new());
        for (series, config) in engines.into_iter().flat_map(|it| topology.clusters(it)) {
            if topology == Topology::Reads {
                for percent in sites::READ_PERCENTS {
                    let numbers = sites::run_reads(&config, self.clients.unwrap_or(10), percent)
                        .map_err(|it| failed(&config, &it))?;
                    table.add(config.engine.name(), &numbers);
                    rows.push(Row { series: series.clone(), numbers });
                }
                continue;
            }
            let run = |clients| sites::run(&config, clients).map_err(|it| failed(&config, &it));
            for clients in self.clients.map_or(sites::CLIENTS.into(), |it| vec![it]) {
                let numbers = run(clients)?;
                table.add(config.engine.name(), &numbers);
                rows.push(Row { series: series.clone(), numbers });
            }
            if self.clients.is_none() {
                table.add(config.engine.name(), &run(topology.saturating_clients())?);
            }
        }
        self.write(&table, &rows, Some(topology.note()))
    }

    fn compare_groups(&self, figure: Sharding, console: &Console) -> Result<Exit, Failure> {
        if !self.replicas.is_empty() || !self.engine.is_empty() || self.clients.is_some() {
            let message = format!("`{}` takes no --replicas, --engine or --clients", self.name);
            return Err(Failure::usage("sim-figure", message));
        }
        crate::files::prepare_folder(&self.out)?;
        let (mut table, mut rows) = (Table::begin(console, figure.columns()), Vec::new());
        let result = figure.run(&mut |series, numbers| {
            table.add(series, numbers);
            rows.push(Row { series: series.to_owned(), numbers: numbers.into() });
        });
        result.map_err(|reason| Failure::failed("sim-figure", reason))?;
        if !console.is_json() {
            console.note(figure.note());
        }
        self.write(&table, &rows, Some(figure.note()))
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
        let clients = self.clients.unwrap_or(clients).into();
        let engines = self.engines(|it| !it.has_sites() && *it != EngineKind::Ring)?.into_iter();
        let clusters = engines.flat_map(|engine| sizes.iter().map(move |size| (engine, **size)));
        Ok(clusters.flat_map(|(engine, size)| experiment.settings(engine, size, clients)).collect())
    }

    fn write(&self, table: &Table<'_>, rows: &[Row], note: Option<&str>) -> Result<Exit, Failure> {
        let path = self.out.join(&self.name);
        crate::files::write(&path.with_extension("csv"), &table.csv)?;
        let svg = chart::draw(table.columns, rows, note).map_err(|error| {
            Failure::failed("sim-figure", format!("cannot draw the chart: {error}"))
        })?;
        crate::files::write(&path.with_extension("svg"), svg).map(|()| Exit::Done)
    }
}
