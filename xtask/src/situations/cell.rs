//! One cell of the matrix, and the programs that list and run cells.

use super::options::Options;
use crate::path_error;
use serde_json::Value;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The arguments that give a process private mounts, which end with it.
const UNSHARE_ARGUMENTS: [&str; 3] = ["--mount", "--propagation", "private"];

/// One situation in one mode.
#[derive(Debug, Default)]
pub(super) struct Cell {
    pub(super) mode: String,
    pub(super) situation: String,
    pub(super) sample: bool,
    /// Whether it stands for its mode under `--every-mode`.
    pub(super) every_mode: bool,
    pub(super) mounts: bool,
    /// The reason why this situation cannot happen in this mode.
    pub(super) inapplicable: Option<String>,
    /// The program or permission that the cell needs and this machine lacks.
    pub(super) missing: Option<String>,
}

/// Copies of the test binary and of `quorate`, so that a build during a run replaces neither.
pub(super) struct Programs {
    tests: PathBuf,
    binary: PathBuf,
    /// The lock keeps a second run from using the same files.
    _lock: File,
}

impl Cell {
    pub(super) fn name(&self) -> String {
        format!("{}/{}", self.mode, self.situation)
    }

    pub(super) fn log_path(&self, dir: &Path) -> PathBuf {
        dir.join(format!("{}.{}.log", self.mode, self.situation))
    }

    fn parse(line: &str) -> Option<Self> {
        let cell: Value = serde_json::from_str(line).ok()?;
        let text = |name: &str| cell[name].as_str().map(str::to_owned);
        Some(Self {
            mode: text("mode")?,
            situation: text("situation")?,
            sample: cell["sample"].as_bool()?,
            every_mode: cell["every_mode"].as_bool()?,
            mounts: cell["mounts"].as_bool()?,
            inapplicable: text("inapplicable"),
            missing: text("missing"),
        })
    }

    #[cfg(test)]
    pub(super) fn example(mode: &str, situation: &str) -> Self {
        Self { mode: mode.to_owned(), situation: situation.to_owned(), ..Self::default() }
    }
}

impl Programs {
    /// Builds the programs that the options do not name, and copies both.
    pub(super) fn prepare(options: &Options) -> Result<Self, String> {
        let failed = |error: std::io::Error| format!("{}: {error}", options.dir.display());
        fs::create_dir_all(&options.dir).map_err(failed)?;
        let dir = options.dir.canonicalize().map_err(failed)?;
        let lock = File::create(dir.join("lock")).map_err(failed)?;
        let busy = format!("another run uses {}; choose another --dir and --port", dir.display());
        lock.try_lock().map_err(|_| busy)?;
        let tests = options.tests.clone().map_or_else(build, Ok)?;
        // Cargo puts test binaries into `deps`, which is next to `quorate`.
        let binary = options.binary.clone().unwrap_or_else(|| tests.with_file_name("../quorate"));
        let copy = |from: &Path, name: &str| {
            // A trusted counter of an interrupted run may still execute the old file.
            let _ = fs::remove_file(dir.join(name));
            let copied = fs::copy(from, dir.join(name)).map(|_| dir.join(name));
            copied.map_err(path_error(from))
        };
        Ok(Self { tests: copy(&tests, "tests")?, binary: copy(&binary, "quorate")?, _lock: lock })
    }

    /// Returns all cells of the matrix.
    pub(super) fn cells(&self, options: &Options) -> Result<Vec<Cell>, String> {
        let mut command = Command::new(&self.tests);
        let listed = self.select_test(&mut command, "the_cells_are_listed", options).output();
        let listed = listed.map_err(|error| format!("cannot start the tests: {error}"))?;
        let text = String::from_utf8_lossy(&listed.stdout);
        let mut cells: Vec<_> = text.lines().filter_map(Cell::parse).collect();
        if !listed.status.success() || cells.is_empty() {
            return Err(format!(
                "the tests listed no cells: {}",
                String::from_utf8_lossy(&listed.stderr)
            ));
        }
        let mount = ["mount", "-t", "tmpfs", "tmpfs", &options.dir.to_string_lossy()];
        if let Err(error) = crate::output("unshare", &[&UNSHARE_ARGUMENTS[..], &mount].concat()) {
            for cell in cells.iter_mut().filter(|cell| cell.mounts) {
                cell.missing = Some(format!("this user may not mount a small disk: {error}"));
            }
        }
        Ok(cells)
    }

    /// Runs a cell on the ports of a job. The error is the cell's output.
    pub(super) fn run(&self, cell: &Cell, options: &Options, job: u16) -> Result<(), String> {
        let path = cell.log_path(&options.dir);
        let failed = |error: std::io::Error| format!("{}: {error}", path.display());
        let log = File::create(&path).map_err(failed)?;
        let mut command =
            Command::new(if cell.mounts { Path::new("unshare") } else { &self.tests });
        if cell.mounts {
            command.args(UNSHARE_ARGUMENTS).arg(&self.tests);
        }
        self.select_test(&mut command, "one_cell_holds", options)
            .env("QUORATE_CELL", cell.name())
            .env("QUORATE_PORT", (options.port + 20 * job).to_string())
            .envs(options.store.then_some(("QUORATE_STORE", "1")));
        let status = command.stdout(log.try_clone().map_err(failed)?).stderr(log).status();
        let succeeded = status.map_err(failed)?.success();
        let output = String::from_utf8_lossy(&fs::read(&path).map_err(failed)?).into_owned();
        let has_run = output.lines().any(|line| crate::slow::parse_passed(line) == Some(1));
        if succeeded && has_run { Ok(()) } else { Err(output) }
    }

    fn select_test<'a>(
        &self,
        command: &'a mut Command,
        name: &str,
        options: &Options,
    ) -> &'a mut Command {
        command.args(["--ignored", "--nocapture", "--exact", &format!("situations::{name}")]);
        command.envs(options.older.as_ref().map(|older| ("QUORATE_OLDER", older)));
        command.env("QUORATE_BINARY", &self.binary).stdin(Stdio::null())
    }
}

/// Builds the integration tests of the command line, with the features that
/// `cargo test --workspace` gives them, and returns their path.
fn build() -> Result<PathBuf, String> {
    let mut command = crate::cargo();
    command.args(["test", "--workspace", "--test", "it", "--no-run"]);
    command.arg("--message-format=json-render-diagnostics").stderr(Stdio::inherit());
    let built = command.output().map_err(|error| format!("cannot start cargo: {error}"))?;
    let text = String::from_utf8_lossy(&built.stdout);
    let mut artifacts = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let tests = artifacts.find_map(|artifact| {
        let source = artifact["target"]["src_path"].as_str()?;
        let path = artifact["executable"].as_str()?;
        source.ends_with("crates/cli/tests/it/main.rs").then(|| PathBuf::from(path))
    });
    tests.filter(|_| built.status.success()).ok_or_else(|| "the tests were not built".to_owned())
}
