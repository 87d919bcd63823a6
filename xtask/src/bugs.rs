//! Searches for the seeded bugs. It runs the simulator's example `seeded_bugs`, built with the
//! feature that enables them.

use crate::{cargo, run_to_success, target};
use std::process::Command;

/// Runs `cargo xtask bugs [--only NAME | --write]`.
///
/// Checking the table reuses the build of the tests. Writing it runs many more seeds, which pays
/// for an optimised build.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (build, profile): (&[&str], _) = match arguments.iter().any(|it| it == "--write") {
        true => {
            (&["--release", "--package", "quorate-sim", "--features", "seeded-bugs"], "release")
        }
        false => (&["--workspace"], "debug"),
    };
    run_to_success(cargo().args(["build", "--quiet", "--example", "seeded_bugs"]).args(build))?;
    run_to_success(
        Command::new(target().join(profile).join("examples/seeded_bugs")).args(arguments),
    )
}
