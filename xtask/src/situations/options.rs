//! Parses the command line, and selects the cells to run.

use super::cell::Cell;
use std::path::PathBuf;

pub(super) const HELP: &str = "\
cargo xtask situations [OPTIONS]

Takes real processes through situations in every mode; docs/internals/testing.md describes them.
Without options, it runs a sample that covers every situation.

  --every-mode       the sample, and one cell of each mode
  --all              the whole matrix
  --mode NAME,..     all cells of these modes
  --situation NAME,..  all cells of these situations
  --resume           skip the cells that passed in the last run
  --list             list the selected cells without running them
  --jobs N           how many cells run at a time, up to 5 [default: 3]
  --required         fail instead of skipping if a program or the permission to mount is missing
  --binary PATH      the `quorate` to test [default: the one that is built with the tests]
  --older PATH       an earlier release, which writes the data for `upgrade` in every mode
  --store            with --older: keep that data in crates/cli/testdata/stored
  --tests PATH       the integration tests of quorate-cli, if they are already built
  --port N           the first of 400 free ports [default: 26000]
  --dir DIR          the directory for results and output [default: target/situations]";

/// Each job has 20 ports, and the next kind of listener starts 100 ports higher.
const JOBS_MAX: u16 = 5;

#[derive(Debug, Default)]
pub(super) struct Options {
    all: bool,
    every_mode: bool,
    modes: Vec<String>,
    situations: Vec<String>,
    pub(super) resume: bool,
    pub(super) list: bool,
    pub(super) jobs: u16,
    pub(super) required: bool,
    pub(super) binary: Option<PathBuf>,
    pub(super) older: Option<PathBuf>,
    pub(super) store: bool,
    pub(super) tests: Option<PathBuf>,
    pub(super) port: u16,
    pub(super) dir: PathBuf,
}

impl Options {
    pub(super) fn parse(arguments: &[String]) -> Result<Self, String> {
        let dir = crate::target().join("situations");
        let mut options = Self { jobs: 3, port: 26_000, dir, ..Self::default() };
        let mut arguments = arguments.iter();
        while let Some(name) = arguments.next() {
            let mut value = || arguments.next().ok_or(format!("{name} needs a value"));
            let number = |text: &String, min: u16, max: u16| {
                let number = text.parse().ok().filter(|it| (min..=max).contains(it));
                number.ok_or(format!("{name} needs a number from {min} to {max}"))
            };
            let file = |text: &String| {
                let path = std::fs::canonicalize(text).ok().filter(|path| path.is_file());
                path.map(Some).ok_or(format!("{name}: {text} is not a file"))
            };
            match name.as_str() {
                "--all" => options.all = true,
                "--every-mode" => options.every_mode = true,
                "--mode" => options.modes.extend(value()?.split(',').map(str::to_owned)),
                "--situation" => options.situations.extend(value()?.split(',').map(str::to_owned)),
                "--resume" => options.resume = true,
                "--list" => options.list = true,
                "--jobs" => options.jobs = number(value()?, 1, JOBS_MAX)?,
                "--required" => options.required = true,
                "--binary" => options.binary = file(value()?)?,
                "--older" => options.older = file(value()?)?,
                "--store" => options.store = true,
                "--tests" => options.tests = file(value()?)?,
                "--port" => options.port = number(value()?, 1024, 65_000)?,
                "--dir" => options.dir = value()?.into(),
                _ => return Err(format!("unknown option {name}")),
            }
        }
        if options.store && options.older.is_none() {
            return Err("--store needs --older".to_owned());
        }
        Ok(options)
    }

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
        let arguments: Vec<_> = line.split_whitespace().map(str::to_owned).collect();
        let in_sample = Cell { sample: true, ..Cell::example("a", "kill") };
        let of_mode = Cell { every_mode: true, ..Cell::example("b", "kill") };
        let cells = vec![in_sample, Cell::example("a", "pause"), of_mode];
        let cells = Options::parse(&arguments)?.select(cells)?;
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
