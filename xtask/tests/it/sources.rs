//! Checks what the source files may contain.

use crate::tree::{TextFile, assert_none, code, files, read};

/// The most characters in a line.
const WIDTH_MAX: usize = 100;

/// The prefixes of lines that cannot be wrapped: table rows and literals.
const UNBREAKABLE: [&str; 6] = ["//! |", "/// |", "\"", "r#\"", "br#\"", "b\""];

/// This directory is exempt, because its tests contain the words that they forbid.
const RULES_DIR: &str = "xtask/tests/";

fn sources() -> Vec<TextFile> {
    let sources = files(".rs");
    assert!(sources.len() > 50, "only {} sources were seen", sources.len());
    sources
}

/// Returns the location and text of each line outside tests that `matches` accepts.
fn matching_lines(matches: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let sources = sources();
    let locations =
        sources.iter().filter(|source| !source.path.starts_with(RULES_DIR)).flat_map(|source| {
            let lines = source
                .production_lines()
                .into_iter()
                .filter(|(_, line)| matches(&source.path, line));
            lines
                .map(|(index, line)| format!("{}:{index}: {}", source.path, line.trim()))
                .collect::<Vec<_>>()
        });
    locations.collect()
}

/// Whether a line contains `word` as a whole word.
fn has_word(line: &str, word: &str) -> bool {
    let is_word_character = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word).any(|(index, _)| {
        !line[..index].ends_with(is_word_character)
            && !line[index + word.len()..].starts_with(is_word_character)
    })
}

#[test]
fn a_line_has_at_most_100_characters() {
    let sources = sources();
    let wide = sources.iter().flat_map(|file| {
        let lines = file.text.lines().enumerate().filter(|(_, line)| {
            line.chars().count() > WIDTH_MAX
                && !UNBREAKABLE.iter().any(|start| line.trim_start().starts_with(start))
        });
        lines.map(|(index, _)| format!("{}:{}", file.path, index + 1))
    });
    assert_none(wide.collect(), "lines of more than 100 characters");
}

#[test]
fn no_source_is_a_placeholder() {
    let banned = ["todo!", "unimplemented!", "dbg!", "TODO", "FIXME", "XXX"];
    assert_none(
        matching_lines(|_, line| banned.iter().any(|word| line.contains(word))),
        "placeholders",
    );
}

#[test]
fn no_function_is_exempt_from_the_length_limit() {
    let escape = |_: &str, line: &str| line.contains("allow(clippy::too_many_lines");
    assert_none(matching_lines(escape), "functions that are exempt from the length limit");
}

#[test]
fn no_name_is_vague() {
    let vague = ["Manager", "Helper", "Utils", "Impl"];
    let is_violation = |_: &str, line: &str| {
        let line = code(line);
        let named = |kind: &str| line.split_once(kind).map(|(_, rest)| rest);
        let kinds = ["struct ", "enum ", "trait "];
        let is_vague = kinds.iter().filter_map(|kind| named(kind)).any(|rest| {
            let end = rest.find(|c: char| !c.is_alphanumeric()).unwrap_or(rest.len());
            vague.iter().any(|word| rest[..end].ends_with(word))
        });
        is_vague || named("fn ").is_some_and(|rest| rest.starts_with("get_"))
    };
    assert_none(matching_lines(is_violation), "vague names");
}

#[test]
fn deterministic_crates_use_no_clock_file_socket_thread_or_hash_map() {
    let crates = ["protocol", "replica", "service", "proof"];
    let words = ["HashMap", "HashSet", "Instant", "SystemTime", "tokio", "getrandom"];
    let modules = ["std::fs", "std::net", "std::thread", "std::process", "std::env"];
    let is_violation = |path: &str, line: &str| {
        let crate_name = path.strip_prefix("crates/").and_then(|path| path.split('/').next());
        let has = |words: &[&str]| words.iter().any(|word| has_word(code(line), word));
        // The simulator writes files and reads arguments, but never the time.
        crate_name.is_some_and(|crate_name| crates.contains(&crate_name) && has(&modules))
            || crate_name.is_some_and(|crate_name| {
                (crates.contains(&crate_name) || crate_name == "sim") && has(&words)
            })
    };
    assert_none(matching_lines(is_violation), "sources of nondeterminism in deterministic crates");
}

#[test]
fn input_paths_of_the_engine_and_the_pipeline_do_not_panic() {
    let calls = [".unwrap()", ".expect(", "panic!(", "unreachable!("];
    let is_violation = |path: &str, line: &str| {
        let dirs = ["crates/protocol/src/", "crates/replica/src/"];
        // The conformance suite runs only in tests, and reports a failure by a panic.
        let suite = "crates/protocol/src/conformance/";
        dirs.iter().any(|dir| path.starts_with(dir))
            && !path.starts_with(suite)
            && calls.iter().any(|call| code(line).contains(call))
    };
    assert_none(matching_lines(is_violation), "calls that can panic");
}

#[test]
fn slow_and_long_tests_have_both_the_suffix_and_the_attribute() {
    let mut violations = Vec::new();
    for source in sources().iter().filter(|source| !source.path.starts_with(RULES_DIR)) {
        let mut reason = "";
        let mut is_test = false;
        for (index, line) in source.text.lines().map(str::trim).enumerate() {
            let location = format!("{}:{}: {line}", source.path, index + 1);
            if line.starts_with("#[ignore") {
                // Any other ignored test must say who runs it: another test, or a person.
                match line.strip_prefix("#[ignore = \"") {
                    Some(rest) => reason = rest.trim_end_matches("\"]"),
                    None => violations.push(location),
                }
            } else if line == "#[test]" || line.starts_with("#[tokio::test") {
                is_test = true;
            } else if let Some((_, rest)) = line.split_once("fn ") {
                let name = rest.split(['(', '<']).next().unwrap_or_default();
                let agrees = |kind| (reason == kind) == name.ends_with(&format!("_{kind}"));
                if !agrees("slow") || is_test && !agrees("long") {
                    violations.push(location);
                }
                reason = "";
                is_test = false;
            }
        }
    }
    assert_none(violations, "`_slow` needs #[ignore = \"slow\"], and `_long` #[ignore = \"long\"]");
}

#[test]
fn names_of_tests_are_sentences() {
    let mut violations = Vec::new();
    for source in sources() {
        let lines = source.text.lines().enumerate();
        let named = lines.filter(|(_, line)| line.trim_start().starts_with("fn test_"));
        violations.extend(named.map(|(index, _)| format!("{}:{}", source.path, index + 1)));
    }
    assert_none(violations, "test names that begin with test_");
}

#[test]
fn the_outboxes_of_the_examples_are_copies_of_the_clients() {
    for (copy, original) in [
        ("examples/outbox/outbox.py", "clients/python/src/quorate_client/outbox.py"),
        ("examples/outbox/outbox.mjs", "clients/javascript/src/outbox.mjs"),
    ] {
        assert!(read(copy) == read(original), "copy {original} to {copy}");
    }
}

#[test]
fn has_word_matches_only_whole_words() {
    assert!(has_word("let map: HashMap<u8, u8>;", "HashMap"));
    assert!(!has_word("let InstantCoffee = 1;", "Instant"));
    assert!(!has_word("std::network", "std::net"));
    assert!(has_word("use std::net;", "std::net"));
}
