//! Checks that the table of seeded bugs lists the bugs in the code, each with its files.

use crate::tree::{TextFile, assert_none, files, read};
use std::collections::{BTreeMap, BTreeSet};

/// Maps each bug's name to its enum variant.
fn bugs(code: &str) -> BTreeMap<&str, &str> {
    let pairs = code.lines().filter_map(|line| {
        let (bug, name) = line.trim().strip_suffix("\",")?.split_once(" = \"")?;
        Some((name, bug))
    });
    pairs.collect()
}

/// Maps the name in each row to the files that the row lists.
fn rows(table: &str) -> BTreeMap<&str, BTreeSet<&str>> {
    let rows = table.lines().skip(1).filter_map(|line| {
        let mut cells = line.split('\t');
        let name = cells.next()?;
        Some((name, cells.nth(1)?.split(' ').collect()))
    });
    rows.collect()
}

/// Returns the files that seed a bug, with paths shortened as in the table.
fn files_seeding(bug: &str, sources: &[TextFile]) -> BTreeSet<String> {
    let call = format!("seeded(Bug::{bug})");
    let actual = sources.iter().filter(|source| source.text.contains(&call));
    actual
        .filter_map(|source| Some(source.path.strip_prefix("crates/")?.replace("/src/", "/")))
        .collect()
}

/// Lists the differences between the table and the code.
fn mismatches(table: &str, code: &str, sources: &[TextFile]) -> Vec<String> {
    let (bugs, rows) = (bugs(code), rows(table));
    let stale = rows.keys().filter(|name| !bugs.contains_key(**name));
    let mut mismatches: Vec<_> =
        stale.map(|name| format!("{name}: the code has no such bug")).collect();
    for (name, bug) in bugs {
        let actual = files_seeding(bug, sources);
        match rows.get(name) {
            None => mismatches.push(format!("{name}: not in the table")),
            Some(_) if actual.is_empty() => {
                mismatches.push(format!("{name}: no source file seeds it"))
            }
            Some(listed) if !listed.iter().copied().eq(actual.iter().map(String::as_str)) => {
                mismatches
                    .push(format!("{name}: seeded in {actual:?}, but the table says {listed:?}"));
            }
            Some(_) => {}
        }
    }
    mismatches
}

#[test]
fn the_table_of_seeded_bugs_matches_the_code() {
    let table = read("crates/sim/seeded-bugs.tsv");
    let code = read("crates/types/src/bug.rs");
    assert!(bugs(&code).len() >= 40, "only {} bugs were seen", bugs(&code).len());
    assert_none(
        mismatches(&table, &code, &files(".rs")),
        "the table is outdated; run `cargo xtask bugs --write`",
    );
}

#[test]
fn a_bug_without_a_row_and_a_row_without_a_bug_are_noticed() {
    let source = |path: &str, text: &str| TextFile { path: path.into(), text: text.into() };
    let sources = [source("crates/a/src/b.rs", "if seeded(Bug::One) {}"), source("c.rs", "")];
    let code = "    /// What.\n    One = \"one\",\n";
    let table = "bug\tmistake\twhere\none\tWhat.\ta/b.rs\tswarm\t1\t4\tstate\n";
    assert_eq!(mismatches(table, code, &sources), [""; 0]);
    assert_eq!(mismatches(table, "", &sources).len(), 1);
    assert_eq!(mismatches("", code, &sources).len(), 1);
    assert_eq!(mismatches(&table.replace("b.rs", "c.rs"), code, &sources).len(), 1);
    assert_eq!(mismatches(table, code, &[]).len(), 1);
}
