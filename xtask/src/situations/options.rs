//! Parses the command line, and selects the cells to run.

use super::cell::Cell;
use clap::{Parser, value_parser};
use std::path::PathBuf;

/// Each job has 20 ports, and the next kind of listener starts 100 ports higher.
const JOBS_MAX: i64 = 5;

/// Takes real processes through situations in every mode; docs/internals/testing.md describes them.
/// Without options, it runs a sample that covers every situation.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask situations", no_binary_name = true, args_override_self = true)]
pub(super) struct Options {
    /// The sample, and one cell of each mode
    #[arg(long)]
    every_mode: bool,
    /// The whole matrix
    #[arg(long)]
    all: bool,
    /// All cells of these modes
    #[arg(long = "mode", value_name = "NAME", value_delimiter = ',')]
    modes: Vec<String>,
    /// All cells of these situations
    #[arg(long = "situation", value_name = "NAME", value_delimiter = ',')]
    situations: Vec<String>,
    /// Skip the cells that passed in the last run
    #[arg(long)]
    pub(super) resume: bool,
    /// List the selected cells without running them
    #[arg(long)]
    pub(super) list: bool,
    /// How many cells run at a time, up to 5
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u16).range(1..=JOBS_MAX))]
    pub(super) jobs: u16,
    /// Fail instead of skipping if a program or the permission to mount is missing
    #[arg(long)]
    pub(super) required: bool,
    /// The `quorate` to test, instead of the one that is built with the tests
    #[arg(long, value_parser = existing_file)]
    pub(super) binary: Option<PathBuf>,
    /// An earlier release, which writes the data for `upgrade` in every mode
    #[arg(long, value_parser = existing_file)]
    pub(super) older: Option<PathBuf>,
    /// Keep that data in crates/cli/testdata/stored
    #[arg(long, requires = "older")]
    pub(super) store: bool,
    /// The integration tests of quorate-cli, if they are already built
    #[arg(long, value_parser = existing_file)]
    pub(super) tests: Option<PathBuf>,
    /// The first of 400 free ports
    #[arg(long, default_value_t = 26_000, value_parser = value_parser!(u16).range(1024..=65_000))]
    pub(super) port: u16,
    /// The directory for results and output
    #[arg(long, default_value_os_t = crate::target().join("situations"))]
    pub(super) dir: PathBuf,
}

fn existing_file(text: &str) -> Result<PathBuf, String> {
    let path = std::fs::canonicalize(text).ok().filter(|path| path.is_file());
    path.ok_or(format!("{text} is not a file"))
}

impl Options {
    /// Returns the cells that the options select.
    pub(super) fn select(&self, mut cells: Vec<Cell>) -> Result<Vec<Cell>, String> {
        check_names("mode", &self.modes, cells.iter().map(|cell| &cell.mode))?;
        check_names("situation", &self.situations, cells.iter().map(|cell| &cell.situation))?;
        let is_sample = !self.all && self.modes.is_empty() && self.situations.is_empty();
        let is_named = |names: &[String], name| names.is_empty() || names.contains(&name);
        cells.retain(|cell| {
            (cell.sample || self.every_mode && cell.every_mode || !is_sample)
                && is_named(&self.modes, cell.mode.clone())
                && is_named(&self.situations, cell.situation.clone())
        });
        Ok(cells)
    }
}

fn check_names<'a>(
    noun: &str,
    requested: &[String],
    known: impl Iterator<Item = &'a String>,
) -> Result<(), String> {
    let known: std::collections::BTreeSet<_> = known.map(String::as_str).collect();
    let Some(unknown) = requested.iter().find(|it| !known.contains(it.as_str())) else {
        return Ok(());
    };
    Err(format!("unknown {noun} `{unknown}`; choose from {}", Vec::from_iter(known).join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(line: &str) -> Result<String, String> {
        let options = Options::try_parse_from(line.split_whitespace());
        let in_sample = Cell { sample: true, ..Cell::example("a", "kill") };
        let of_mode = Cell { every_mode: true, ..Cell::example("b", "kill") };
        let cells = vec![in_sample, Cell::example("a", "pause"), of_mode];
        let cells = options.map_err(|error| error.to_string())?.select(cells)?;
        Ok(cells.iter().map(Cell::name).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn options_select_the_sample_a_row_a_column_or_all() {
        assert_eq!(selected("--jobs 2").unwrap(), "a/kill");
        assert_eq!(selected("--mode a").unwrap(), "a/kill a/pause");
        assert_eq!(selected("--situation kill").unwrap(), "a/kill b/kill");
        assert_eq!(selected("--mode a,b --situation pause").unwrap(), "a/pause");
        assert_eq!(selected("--every-mode").unwrap(), "a/kill b/kill");
        assert_eq!(selected("--all").unwrap(), "a/kill a/pause b/kill");
    }

    #[test]
    fn a_mistyped_option_or_name_is_refused() {
        assert_eq!(selected("--mode c").unwrap_err(), "unknown mode `c`; choose from a, b");
        for line in ["--al", "--mode", "--jobs 0", "--jobs 6", "--binary /no/such", "--store"] {
            assert!(selected(line).is_err(), "{line}");
        }
    }
}
