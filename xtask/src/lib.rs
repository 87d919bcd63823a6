//! The repository's maintenance tasks. `cargo xtask help` lists them.
//!
//! The tests in `xtask/tests/it/` check the rules that the compiler cannot: which crate may use
//! which, how long a line may be, and what no source may contain.

mod bugs;
mod campaign;
mod dist;
mod instructions;
mod measure;
mod model;
mod musl;
mod situations;
mod slow;
mod suites;

use serde_json::Value;
use std::{
    env, io,
    path::{self, Path, PathBuf},
    process::{Command, ExitCode},
};

const HELP: &str = "\
cargo xtask slow [CARGO TEST OPTIONS]   run the slow tests, by default those of the whole workspace
cargo xtask situations [--help]         restart, kill and pause real processes, in every mode
cargo xtask suites [PATTERN] [--help]   compare an image's sandbox with a native run
cargo xtask model                       check the model of PBFT, with and without seeded bugs
cargo xtask campaign --hours H [--seeds N] [--engine E]
        [--mix small,kill,fuzz,model, or mixes of `quorate sim swarm`]
                                        run seeds, kill loops and fuzzers, and record the results
cargo xtask bugs [--only NAME | --write]
                                        enable each seeded bug, and show which check finds it
cargo xtask measure [SCENARIO] [--help] run a benchmark
cargo xtask compare [--help]            compare with CometBFT, etcd, or another build of Quorate
cargo xtask profile [--help]            show where the processor time of a request goes
cargo xtask instructions [--write]      compare the hot stages' instruction counts with the record
cargo xtask dist [--target T]           build the release archive
cargo xtask musl                        build the static binary; exits with 2 if a tool is missing";

/// Runs the task that the process's arguments name.
#[must_use]
pub fn run() -> ExitCode {
    let all: Vec<String> = env::args().skip(1).collect();
    let Some((task, arguments)) = all.split_first() else {
        return usage_error("no task was given", HELP);
    };
    match task.as_str() {
        "slow" => exit_code(task, slow::run(arguments)),
        "situations" => situations::run(arguments),
        "suites" => exit_code(task, suites::run(arguments)),
        "model" => exit_code(task, model::run()),
        "musl" => musl::run(),
        "dist" => exit_code(task, dist::run(arguments)),
        "campaign" => campaign::run(arguments),
        "measure" => measure::run(arguments),
        "compare" | "profile" => measure::run(&all),
        "instructions" => instructions::run(arguments),
        "bugs" => exit_code(task, bugs::run(arguments)),
        "help" | "--help" | "-h" => {
            println!("{HELP}");
            ExitCode::SUCCESS
        }
        _ => usage_error(&format!("unknown task `{task}`"), HELP),
    }
}

/// Prints an error in the arguments, followed by the help text, and returns exit code 2.
fn usage_error(error: &str, help: &str) -> ExitCode {
    eprintln!("{error}\n\n{help}");
    ExitCode::from(2)
}

/// Prints the error of a task, if there is one, and returns the exit code.
fn exit_code(task: &str, result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{task}: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Returns a function that prefixes an I/O error with the path that caused it.
fn path_error(path: &Path) -> impl Fn(io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

/// Returns a command for the cargo that started this process.
fn cargo() -> Command {
    without_package_variables(Command::new(env::var_os("CARGO").unwrap_or_else(|| "cargo".into())))
}

/// Removes the variables that `cargo run` set for this package. Build scripts watch them, so every
/// task would otherwise rebuild half of the workspace.
fn without_package_variables(mut command: Command) -> Command {
    let is_package_variable =
        |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in env::vars_os().filter(|(name, _)| is_package_variable(&name.to_string_lossy()))
    {
        command.env_remove(name);
    }
    command
}

/// Returns cargo's target directory.
fn target() -> PathBuf {
    env::var_os("CARGO_TARGET_DIR").map_or_else(|| "target".into(), PathBuf::from)
}

/// Returns the absolute path of a program. A name without a slash is looked up where
/// `bench/compare.sh --install` puts programs, on the `PATH`, and where Go installs programs.
fn find_program(name: &str) -> Option<PathBuf> {
    let variable = |name| env::var_os(name).map(PathBuf::from);
    let go_path = variable("GOPATH").or_else(|| Some(variable("HOME")?.join("go")));
    let mut dirs = vec![target().join("peers/bin")];
    dirs.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    dirs.extend(go_path.map(|dir| dir.join("bin")));
    let dirs = if name.contains('/') { vec![PathBuf::new()] } else { dirs };
    // Symbolic links are not resolved, because Python finds its virtual environment through them.
    path::absolute(dirs.iter().map(|dir| dir.join(name)).find(|path| path.is_file())?).ok()
}

/// Like [`find_program`], but a missing program is an error.
fn require_program(name: &str) -> Result<PathBuf, String> {
    find_program(name).ok_or(format!("cannot find the program `{name}`"))
}

/// Runs a command with this process's output, and fails if the command does.
fn run_to_success(command: &mut Command) -> Result<(), String> {
    let program = command.get_program().display().to_string();
    let status = command.status().map_err(|error| format!("cannot start {program}: {error}"))?;
    status.success().then_some(()).ok_or(format!("{program} failed with {status}"))
}

/// Runs a command, and returns its trimmed standard output. An error includes its standard error.
fn stdout_of(command: &mut Command) -> Result<String, String> {
    let program = command.get_program().display().to_string();
    let output = command.output().map_err(|error| format!("cannot start {program}: {error}"))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(format!("{program} failed with {}: {}", output.status, text(&output.stderr))),
    }
}

/// Like [`stdout_of`], for a command that needs only arguments.
fn output(program: &str, arguments: &[&str]) -> Result<String, String> {
    stdout_of(Command::new(program).args(arguments))
}

/// Runs a command that prints a JSON object, and returns the numbers with these names.
fn numbers_from<const N: usize>(
    command: &mut Command,
    names: [&str; N],
) -> Result<[f64; N], String> {
    let output = stdout_of(command)?;
    let object: Value = serde_json::from_str(&output).unwrap_or_default();
    let numbers: Vec<_> = names.iter().filter_map(|name| object[name].as_f64()).collect();
    numbers.try_into().map_err(|_| format!("expected the numbers {names:?}, got `{output}`"))
}
