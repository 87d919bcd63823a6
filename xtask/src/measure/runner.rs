//! The state of one benchmark run: its options, its programs and its record.

use super::{
    load::{Generator, Load, Sample},
    machine::{self, Disk},
    options::Options,
    scenarios::Scenario,
    system::{System, remove_dir},
    table::Table,
};
use crate::{path_error, stdout_of};
use serde_json::json;
use std::{
    collections::BTreeMap,
    env, fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// The results of a scenario.
#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) tables: Vec<Table>,
    /// Sentences to print below the tables.
    pub(super) notes: Vec<String>,
    /// An SVG image.
    pub(super) chart: Option<String>,
}

impl Report {
    pub(super) fn new(tables: impl Into<Vec<Table>>) -> Self {
        Self { tables: tables.into(), ..Self::default() }
    }
}

/// The services that a scenario uses to start systems and to measure them.
#[derive(Debug)]
pub(super) struct Runner {
    pub(super) options: Options,
    /// The binary under test.
    pub(super) quorate: PathBuf,
    /// An absolute path for temporary files. The runner removes it after a successful run.
    pub(super) dir: PathBuf,
    /// The first free port.
    pub(super) port: u16,
    /// The version of each measured program.
    versions: BTreeMap<String, String>,
    /// The load generators that have run.
    generators: Vec<Generator>,
    failed_requests: u64,
}

impl Runner {
    /// Runs a scenario, prints its tables, and writes its record and chart.
    pub(super) fn run(scenario: &Scenario, options: Options) -> Result<(), String> {
        let port = u16::try_from(options.number("port")).ok().filter(|port| *port <= 64_000);
        let port = port.ok_or("--port needs a number up to 64000")?;
        let dir = options.text("dir").map_or_else(|| crate::target().join("compare"), Into::into);
        let dir = create_dir(&dir)?;
        let output = create_dir(options.text("output").map_or(&dir, Path::new))?;
        let quorate = match prebuilt("QUORATE")? {
            Some(quorate) => quorate,
            None => build("quorate-cli", &[], "quorate")?,
        };
        let disk = Disk::measure(&dir)?;
        if disk.is_in_memory() && options.text("memory-disk").is_none() {
            return Err(format!(
                "{} is in memory, where a sync costs nothing; choose another --dir, or pass \
                 --memory-disk",
                dir.display()
            ));
        }
        let mut runner = Self {
            options,
            quorate: quorate.clone(),
            dir: create_dir(&dir.join(scenario.name).with_extension("data"))?,
            port,
            versions: BTreeMap::new(),
            generators: Vec::new(),
            failed_requests: 0,
        };
        runner.record_version("quorate", Command::new(quorate).arg("--version"))?;
        let report = (scenario.run)(&mut runner)?;
        runner.publish(&report, &disk, &output.join(scenario.name))?;
        match runner.failed_requests {
            0 => remove_dir(&runner.dir),
            count => Err(format!("{count} requests failed, so this run is not valid")),
        }
    }

    /// Runs a command that prints a program's version, and records its first line from the first
    /// digit on.
    pub(super) fn record_version(
        &mut self,
        name: &str,
        command: &mut Command,
    ) -> Result<(), String> {
        let output = stdout_of(command)?;
        let line = output.lines().next().unwrap_or_default();
        let version = line.trim_start_matches(|c: char| !c.is_ascii_digit());
        self.versions.insert(name.to_owned(), version.to_owned());
        Ok(())
    }

    /// Returns the path of an example program. Builds it only if `$QUORATE` is not set.
    pub(super) fn example(&self, package: &str, name: &str) -> Result<PathBuf, String> {
        let variable = name.to_uppercase();
        if let Some(path) = prebuilt(&variable)? {
            return Ok(path);
        }
        if prebuilt("QUORATE")?.is_none() {
            return build(package, &["--example", name], &format!("examples/{name}"));
        }
        let path = self.quorate.with_file_name("examples").join(name);
        let error = format!(
            "{} does not exist; build the example `{name}` of {package}, and set ${variable} to it",
            path.display()
        );
        path.is_file().then_some(path).ok_or(error)
    }

    /// Returns the numbers of the rounds, from 1, and announces each when it starts.
    pub(super) fn rounds(&self) -> impl Iterator<Item = u64> + use<> {
        let count = self.options.number("rounds");
        (1..=count).inspect(move |round| eprintln!("round {round} of {count}"))
    }

    /// Starts a new cluster of the binary under test. `arguments` are those of `quorate dev`.
    pub(super) fn start_cluster(&self, arguments: &[&str]) -> Result<System, String> {
        System::start_cluster(&self.quorate, &self.dir.join("quorate"), self.port, arguments)
    }

    /// Applies a load. The caller decides what a failed request means.
    pub(super) fn apply(&mut self, load: &Load, duration: Duration) -> Result<Sample, String> {
        if !self.generators.contains(&load.generator) {
            self.generators.push(load.generator);
        }
        load.apply(duration, &self.quorate, &self.dir)
    }

    /// Applies a load for `--warm-up` seconds, so that first allocations are not measured.
    pub(super) fn warm_up(&mut self, load: &Load) -> Result<(), String> {
        match self.options.seconds("warm-up") {
            Duration::ZERO => Ok(()),
            duration => self.apply(load, duration).map(drop),
        }
    }

    /// Applies a load for `--seconds`. A failed request makes the run invalid.
    pub(super) fn sample(&mut self, load: &Load) -> Result<Sample, String> {
        let sample = self.apply(load, self.options.seconds("seconds"))?;
        self.count_failures(sample.errors);
        match sample.responses {
            0 => Err(format!("no request succeeded; see the logs in {}", self.dir.display())),
            _ => Ok(sample),
        }
    }

    /// Counts requests that failed. They make the run invalid.
    pub(super) fn count_failures(&mut self, count: u64) {
        if count > 0 {
            eprintln!("{count} requests failed");
        }
        self.failed_requests += count;
    }

    /// Warms up, and then takes a [`Self::sample`].
    pub(super) fn measure(&mut self, load: &Load) -> Result<Sample, String> {
        self.warm_up(load)?;
        self.sample(load)
    }

    /// Prints the report, and writes it to `stem` with the extensions `json` and `svg`.
    fn publish(&self, report: &Report, disk: &Disk, stem: &Path) -> Result<(), String> {
        let generators: Vec<_> = self.generators.iter().map(|it| it.name()).collect();
        let versions = self.versions.iter().map(|(name, version)| format!("{name} {version}"));
        let (machine, fsync_us) = (machine::describe(), disk.fsync_p50.as_micros() as u64);
        println!("- Machine: {machine}; {}, 4 KiB synced in {fsync_us} µs.", disk.file_system);
        println!("- Versions: {}.", versions.collect::<Vec<_>>().join(", "));
        if !generators.is_empty() {
            let seconds = self.options.number("seconds");
            println!("- Load: {}, {seconds} s per measurement.", generators.join(", "));
        }
        println!("- Rounds: {}. The tables show medians.", self.options.number("rounds"));
        report.tables.iter().for_each(|table| print!("\n{}", table.markdown()));
        report.notes.iter().for_each(|note| println!("\n{note}"));
        let record = json!({
            "machine": machine,
            "file_system": disk.file_system,
            "fsync_p50_us": fsync_us,
            "load_generator": generators.join(", "),
            "binary": self.quorate.to_string_lossy(),
            "versions": self.versions,
            "options": self.options.json(),
            "failed_requests": self.failed_requests,
            "tables": report.tables.iter().map(Table::json).collect::<Vec<_>>(),
            "notes": report.notes,
        });
        let write = |extension: &str, text: &str| {
            let path = stem.with_extension(extension);
            fs::write(&path, text).map_err(path_error(&path))?;
            eprintln!("wrote {}", path.display());
            Ok(())
        };
        write("json", &format!("{record:#}\n"))?;
        report.chart.as_ref().map_or(Ok(()), |chart| write("svg", chart))
    }
}

/// Creates a directory if it is missing, and returns its absolute path.
fn create_dir(dir: &Path) -> Result<PathBuf, String> {
    fs::create_dir_all(dir).and_then(|()| dir.canonicalize()).map_err(path_error(dir))
}

/// Returns the program that an environment variable names, if the variable is set.
fn prebuilt(variable: &str) -> Result<Option<PathBuf>, String> {
    let name = env::var(variable).ok().filter(|name| !name.is_empty());
    let program = name.map(|name| crate::require_program(&name)).transpose();
    program.map_err(|error| format!("${variable}: {error}"))
}

/// Builds a package with the profile `release`, and returns the absolute path of one `artifact`.
fn build(package: &str, arguments: &[&str], artifact: &str) -> Result<PathBuf, String> {
    let build = ["build", "--release", "--locked", "--package", package];
    crate::run_to_success(crate::cargo().args(build).args(arguments))?;
    let path = crate::target().join("release").join(artifact);
    path.canonicalize().map_err(path_error(&path))
}
