//! `quorate sim figure`: compares the engines in a table and a chart.

mod chart;
mod experiments;

use crate::{Console, Exit, Failure};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use experiments::Experiment;
use quorate_protocol::EngineKind;
use quorate_sim::fleet::FleetConfig;
use serde_json::Value;
use std::{collections::BTreeSet, path::PathBuf};

#[derive(clap::Args)]
#[command(after_help = "Examples:\n  \
    quorate sim figure replicas --out figures                     # 10 minutes\n  \
    quorate sim figure replicas --out figures --replicas 4,19 --engine pbft,dqpbft\n  \
    quorate sim figure timeline --out figures                     # 1 minute\n\n\
    Simulates each engine in ten regions of the world, with 512-byte writes and 1 Gbit/s\n\
    links. Writes throughput and latency to NAME.csv and NAME.svg.")]
pub(crate) struct Figure {
    /// The figure to produce
    #[arg(value_name = "NAME")]
    name: Experiment,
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

/// One row of the table, with the numbers that [`Experiment::columns`] names.
struct Row {
    engine: EngineKind,
    numbers: Vec<f64>,
}

impl Figure {
    pub(super) fn run(self, console: &Console) -> Result<Exit, Failure> {
        let settings = self.settings()?;
        crate::files::prepare_folder(&self.out)?;
        let (columns, mut rows) = (self.name.columns(), Vec::new());
        let mut table = format!("engine,{}\n", columns.join(","));
        if !console.is_json() {
            console.line(format_args!("{:<14}  {}", "engine", columns.join("  ")));
        }
        for config in settings {
            let FleetConfig { engine, replicas, .. } = config;
            let name = engine.name();
            let failed = |reason| format!("{name} with {replicas} replicas: {reason}");
            let result = self.name.run(&config);
            for numbers in result.map_err(|reason| Failure::failed("sim-figure", failed(reason)))? {
                let mut cells: Vec<String> = numbers.iter().map(|it| format!("{it:.0}")).collect();
                cells.resize(columns.len(), String::new());
                table += &format!("{name},{}\n", cells.join(","));
                let padded =
                    cells.iter().zip(columns).map(|(it, column)| format!("{it:>0$}", column.len()));
                let text = format!("{name:<14}  {}", padded.collect::<Vec<_>>().join("  "));
                let mut json = Value::from_iter(columns.iter().copied().zip(numbers.clone()));
                json["engine"] = name.into();
                console.result(&json, text);
                rows.push(Row { engine, numbers });
            }
        }
        self.write("csv", &table)?;
        let svg = chart::draw(columns, &rows).map_err(|error| {
            Failure::failed("sim-figure", format!("cannot draw the chart: {error}"))
        })?;
        self.write("svg", &svg)?;
        Ok(Exit::Done)
    }

    fn settings(&self) -> Result<Vec<FleetConfig>, Failure> {
        let (default_sizes, clients) = self.name.defaults();
        let sizes = if self.replicas.is_empty() { default_sizes } else { &self.replicas };
        let sizes = BTreeSet::from_iter(sizes);
        if default_sizes.len() == 1 && sizes.len() > 1 {
            let message = format!("`{}` takes only one value of --replicas", self.name.name());
            return Err(Failure::usage("sim-figure", message));
        }
        let clients = self.clients.unwrap_or(clients).into();
        let is_selected = |it: &EngineKind| self.engine.is_empty() || self.engine.contains(it);
        let engines = EngineKind::SIMULATED.into_iter().filter(is_selected);
        let clusters = engines.flat_map(|engine| sizes.iter().map(move |size| (engine, **size)));
        Ok(clusters.flat_map(|(engine, size)| self.name.settings(engine, size, clients)).collect())
    }

    fn write(&self, extension: &str, text: &str) -> Result<(), Failure> {
        let path = self.out.join(self.name.name()).with_extension(extension);
        crate::files::write(&path, text)
    }
}
