//! Prints a figure's rows as they become known, and writes its files.

use super::chart::{self, Row};
use crate::{console::Console, failure::Failure};
use serde_json::Value;
use std::path::Path;

pub(super) struct Table<'a> {
    console: &'a Console,
    columns: &'static [&'static str],
    csv: String,
    /// The points of the chart.
    pub(super) rows: Vec<Row>,
}

impl<'a> Table<'a> {
    pub(super) fn begin(console: &'a Console, columns: &'static [&'static str]) -> Self {
        let mut table = Self { console, columns, csv: String::new(), rows: Vec::new() };
        let text =
            table.line("engine", columns.iter().map(ToString::to_string).collect(), "source");
        if !console.is_json() {
            console.line(text);
        }
        table
    }

    /// Adds a row to the table and to the chart.
    pub(super) fn add(&mut self, engine: &str, row: Row) {
        self.list(engine, &row);
        self.rows.push(row);
    }

    /// Adds a row only to the table.
    pub(super) fn list(&mut self, engine: &str, row: &Row) {
        let text = self.line(
            engine,
            row.numbers.iter().map(|it| format!("{it:.0}")).collect(),
            row.source(),
        );
        let mut json =
            Value::from_iter(self.columns.iter().copied().zip(row.numbers.iter().copied()));
        json["engine"] = engine.into();
        if self.has_sources() {
            json["source"] = row.source().into();
        }
        self.console.result(&json, text);
    }

    /// Only these tables mix simulated and modelled rows.
    fn has_sources(&self) -> bool {
        self.columns.contains(&"model_per_s")
    }

    /// Appends a line to the CSV, and returns it for the terminal.
    fn line(&mut self, engine: &str, mut cells: Vec<String>, source: &str) -> String {
        cells.resize(self.columns.len(), String::new());
        cells.extend(self.has_sources().then(|| source.to_owned()));
        self.csv += &format!("{engine},{}\n", cells.join(","));
        let widths = self.columns.iter().map(|it| it.len()).chain([0]);
        let padded = cells.iter().zip(widths).map(|(cell, width)| format!("{cell:>width$}"));
        format!("{engine:<14}  {}", padded.collect::<Vec<_>>().join("  "))
    }

    /// Writes the CSV and the chart. The note says how the numbers came about.
    pub(super) fn write(&self, path: &Path, note: &str) -> Result<(), Failure> {
        if !self.console.is_json() {
            self.console.note(format_args!("{}: {note}", path.with_extension("svg").display()));
        }
        crate::files::write(&path.with_extension("csv"), &self.csv)?;
        let svg = chart::draw(self.columns, &self.rows, note).map_err(|error| {
            Failure::failed("sim-figure", format!("cannot draw the chart: {error}"))
        })?;
        crate::files::write(&path.with_extension("svg"), svg)
    }
}
