//! The table of faults: every test that it names is there.

use crate::tree::{TextFile, assert_none, files, read};
use std::collections::BTreeSet;

/// How far above its `fn` a test may say that it is one.
const ATTRIBUTE_LINES: usize = 4;

/// The rows of all tables in a text: first and second cell.
fn rows(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let cells = text.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | ");
        Some((cells.next()?, cells.next()?))
    });
    cells.filter(|(fault, _)| *fault != "fault")
}

/// The tests that a cell names, as `room::function`.
fn test_names(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// All tests of these sources, as `room::function`.
fn tests(sources: &[TextFile]) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for source in sources {
        let mut parts = source.path.split('/');
        let (Some("crates"), Some(crate_name)) = (parts.next(), parts.next()) else { continue };
        let lines: Vec<_> = source.text.lines().map(str::trim).collect();
        for (index, line) in lines.iter().enumerate() {
            let name = line.trim_start_matches("async ").strip_prefix("fn ");
            let Some(name) = name.and_then(|rest| rest.split('(').next()) else { continue };
            let above = &lines[index.saturating_sub(ATTRIBUTE_LINES)..index];
            if above.iter().any(|line| *line == "#[test]" || line.starts_with("#[tokio::test")) {
                found.insert(format!("{crate_name}::{name}"));
            }
        }
    }
    found
}

/// What of a table is named and not there, and the faults for which nothing is named.
fn missing(table: &str, tests: &BTreeSet<String>) -> Vec<String> {
    let mut violations = Vec::new();
    for (fault, cell) in rows(table) {
        if test_names(cell).next().is_none() {
            violations.push(format!("{fault}: no test"));
        }
        let unknown = test_names(cell).filter(|name| !tests.contains(*name));
        violations.extend(unknown.map(|name| format!("{fault}: there is no test {name}")));
    }
    violations
}

#[test]
fn every_fault_has_tests_and_every_test_named_for_one_exists() {
    let table = read("docs/faults.md");
    let tests = tests(&files(".rs"));
    assert!(tests.len() > 400, "only {} tests were seen", tests.len());
    assert!(rows(&table).count() > 30, "only {} faults were seen", rows(&table).count());
    assert_none(missing(&table, &tests), "the table of faults");
}

#[test]
fn a_missing_test_and_a_fault_without_a_test_are_noticed() {
    let source = |path: &str, text: &str| TextFile { path: path.into(), text: text.into() };
    let tests = tests(&[
        source("crates/node/src/a.rs", "#[test]\nfn one() {}\n\n\n\n\n    fn no_test() {}"),
        source("crates/cli/tests/it/b.rs", "    #[tokio::test]\n    async fn two() {}"),
    ]);
    let table = "| fault | tests |\n|---|---|\n| a | `node::one` `cli::two` |\n";
    assert_eq!(missing(table, &tests), [""; 0]);
    let outdated =
        format!("{table}| b | `node::two` |\n| c | nothing |\n| d | `node::no_test` |\n");
    assert_eq!(missing(&outdated, &tests).len(), 3);
}
