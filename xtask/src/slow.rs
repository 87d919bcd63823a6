//! Runs the tests that are too slow for daily use, and fails if none ran.

use std::{
    io::{BufRead, BufReader},
    process::Stdio,
};

/// The filter that selects the model checker's tests.
pub(crate) const MODEL_TESTS: &str = "pbft::tests::model";

/// Runs `cargo test OPTIONS -- --ignored slow`, by default on the whole workspace. It skips the
/// model's tests, which take longest and are part of a campaign. `--without NAME` skips more.
pub(crate) fn run(arguments: &[String]) -> Result<(), String> {
    let (options, skipped) = split_arguments(arguments.to_vec());
    let options = if options.is_empty() { vec!["--workspace".to_owned()] } else { options };
    // The tests run one at a time, because most start processes or fill memory, and measure.
    let harness_options =
        ["--", "--ignored", "--test-threads=1", "--nocapture", "--skip", MODEL_TESTS, "slow"];
    let harness_options = harness_options.map(str::to_owned).into_iter().chain(skipped);
    run_tests("slow", options.into_iter().chain(harness_options).collect())
}

/// Splits the arguments into those for cargo and those for the test harness.
fn split_arguments(arguments: Vec<String>) -> (Vec<String>, Vec<String>) {
    let (mut options, mut skipped) = (Vec::new(), Vec::new());
    let mut arguments = arguments.into_iter();
    while let Some(argument) = arguments.next() {
        if argument == "--without" {
            skipped.extend(arguments.next().into_iter().flat_map(|it| ["--skip".to_owned(), it]));
        } else {
            options.push(argument);
        }
    }
    (options, skipped)
}

/// Runs `cargo test OPTIONS`, and prints how many tests passed. Fails if none ran.
pub(crate) fn run_tests(kind: &str, options: Vec<String>) -> Result<(), String> {
    let child = crate::cargo()
        .args(["test", "--no-fail-fast"])
        .args(options)
        .stdout(Stdio::piped())
        .spawn();
    let mut child = child.map_err(|error| format!("cannot start cargo: {error}"))?;
    let mut passed = 0;
    for line in child.stdout.take().into_iter().flat_map(|out| BufReader::new(out).lines()) {
        let Ok(line) = line else { break };
        passed += parse_passed(&line).unwrap_or(0);
        println!("{line}");
    }
    if !child.wait().is_ok_and(|status| status.success()) {
        return Err("cargo test failed".to_owned());
    }
    if passed == 0 {
        return Err("no test was run".to_owned());
    }
    println!("{kind}: {passed} passed");
    Ok(())
}

/// Parses the N in `test result: ok. N passed; ...`.
pub(crate) fn parse_passed(line: &str) -> Option<usize> {
    let rest = line.strip_prefix("test result: ")?;
    rest.split_once(". ")?.1.split_once(" passed")?.0.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_skipped_by_name() {
        let text = |words: &str| words.split(' ').map(str::to_owned).collect::<Vec<_>>();
        let parts = split_arguments(text("-p quorate-proof --without bytes --without seeds"));
        assert_eq!(parts, (text("-p quorate-proof"), text("--skip bytes --skip seeds")));
    }

    #[test]
    fn only_the_summary_of_a_test_run_is_counted() {
        let line = "test result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 9 filtered out";
        assert_eq!(parse_passed(line), Some(12));
        assert_eq!(parse_passed("test kv::a_test ... ok"), None);
        assert_eq!(parse_passed("12 passed"), None);
    }
}
