//! Checks the model of PBFT, state by state, and fails if nothing was checked.

use crate::slow;
use std::process::ExitCode;

/// Runs the model's tests, slow ones aside, with the bugs that they switch on; they print how many
/// states they saw.
pub(crate) fn run() -> ExitCode {
    // The workspace's tests are built with the seeded bugs, so this needs no build of its own.
    let build = ["--workspace", "--lib"];
    let tests = ["--", "--include-ignored", "--skip", "_slow", "--nocapture", slow::MODEL_TESTS];
    let options = build.into_iter().chain(tests).map(str::to_owned).collect();
    slow::run_tests("model", options)
}
