//! Searches for the seeded bugs. It runs the simulator's example `seeded_bugs`, built with the
//! feature that enables them.

use std::{
    io,
    process::{Command, ExitCode},
};

/// Runs `cargo xtask bugs [--only NAME | --write]`.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    match search(arguments) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("bugs: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Checking the table reuses the build of the tests. Writing it runs many more seeds, which pays
/// for an optimised build.
fn search(arguments: &[String]) -> io::Result<bool> {
    let (build, profile): (&[&str], _) = match arguments.iter().any(|it| it == "--write") {
        true => {
            (&["--release", "--package", "quorate-sim", "--features", "seeded-bugs"], "release")
        }
        false => (&["--workspace"], "debug"),
    };
    let example = ["build", "--quiet", "--example", "seeded_bugs"];
    let program = crate::target().join(profile).join("examples/seeded_bugs");
    Ok(crate::cargo().args(example).args(build).status()?.success()
        && Command::new(program).args(arguments).status()?.success())
}
