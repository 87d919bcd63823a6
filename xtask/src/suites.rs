//! Compares the sandbox with a native run, by other people's test suites.
//! See `tests/suites/run.py`.

use crate::{cargo, run_to_success, target};
use std::process::Command;

pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    // Unlike `cargo build`, this shares its files with `cargo test`.
    run_to_success(cargo().args(["test", "--workspace", "--no-run", "--quiet"]))?;
    run_to_success(
        Command::new("python3")
            .args(["-B", "tests/suites/run.py", "--cache"])
            .arg(target().join("suites"))
            .arg("--quorate")
            .arg(target().join("debug/quorate"))
            .args(arguments),
    )
}
