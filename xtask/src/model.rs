//! Runs the model checker on PBFT, and fails if no check ran.

use crate::slow;

/// Runs the model's tests except the slow ones, including those with seeded bugs. Each test prints
/// how many states it visited.
pub(crate) fn run() -> Result<(), String> {
    // The workspace's tests are built with the seeded bugs, so this needs no build of its own.
    let build = ["--workspace", "--lib"];
    let tests = ["--", "--include-ignored", "--skip", "_slow", "--nocapture", slow::MODEL_TESTS];
    let options = build.into_iter().chain(tests).map(str::to_owned).collect();
    slow::run_tests("model", options)
}
