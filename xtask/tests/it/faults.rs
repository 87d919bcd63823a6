//! Checks that every test named in the table of faults exists.

use crate::tree::{TextFile, assert_none, files, read};
use std::collections::BTreeSet;

/// The most lines between a test's attribute and its `fn`.
const ATTRIBUTE_LINES: usize = 4;

/// Returns the first two cells of each table row in a text.
fn rows(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let cells = text.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| ")?.strip_suffix(" |")?.split(" | ");
        Some((cells.next()?, cells.next()?))
    });
    cells.filter(|(fault, _)| *fault != "fault")
}

/// Returns the tests that a cell names, as `crate::function`.
fn named_tests(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

/// Returns all tests in these sources, as `crate::function`.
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

/// Lists the faults that name no test, and the named tests that do not exist.
fn missing(table: &str, tests: &BTreeSet<String>) -> Vec<String> {
    let mut violations = Vec::new();
    for (fault, cell) in rows(table) {
        if named_tests(cell).next().is_none() {
            violations.push(format!("{fault}: no test"));
        }
        let unknown = named_tests(cell).filter(|name| !tests.contains(*name));
        violations.extend(unknown.map(|name| format!("{fault}: there is no test {name}")));
    }
    violations
}

#[test]
fn every_fault_has_tests_and_every_test_named_for_one_exists() {
    let page = read("docs/internals/testing.md");
    let (_, table) = page.split_once("\n## Faults and their tests\n").expect("the section exists");
    let tests = tests(&files(".rs"));
    assert!(tests.len() > 400, "only {} tests were seen", tests.len());
    assert!(rows(table).count() > 30, "only {} faults were seen", rows(table).count());
    assert_none(missing(table, &tests), "errors in the table of faults");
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
