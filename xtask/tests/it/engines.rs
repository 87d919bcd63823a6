//! Checks that the engines in the crate `protocol` are siblings, and that only `engine` composes
//! them.

use crate::tree::{TextFile, assert_none, files, read};

const SOURCES: &str = "crates/protocol/src/";

/// The modules that any module may use. Every other module is an engine, except [`COMPOSER`].
const SHARED: [&str; 6] = ["adversary", "conformance", "orderer", "ordering", "protocol", "wire"];

/// The module that may use all engines.
const COMPOSER: &str = "engine";

/// Returns a source file's top-level module, unless the file holds tests or is the crate's root.
fn module_of(source: &TextFile) -> Option<&str> {
    let path = source.path.strip_prefix(SOURCES)?;
    let is_exempt = path.contains("/tests/") || path.ends_with("/tests.rs") || path == "lib.rs";
    path.split(['/', '.']).next().filter(|_| !is_exempt)
}

/// Returns the words in a file's `use crate::` statements and in other paths that leave its module.
fn imported_words(source: &TextFile) -> Vec<String> {
    let code: Vec<_> = source.production_code().map(|(_, line)| line).collect();
    let code = code.join(" ");
    // In a module's root file, `super` is the crate.
    let is_root = source.path.ends_with("/mod.rs") || !source.path[SOURCES.len()..].contains('/');
    let parent = if is_root { "super::" } else { "super::super::" };
    let paths = ["crate::", parent].into_iter().flat_map(|start| code.split(start).skip(1));
    let paths = paths.map(|rest| match rest.starts_with('{') {
        true => rest.split(';').next().unwrap_or_default(),
        false => rest.split([':', ';', ' ']).next().unwrap_or_default(),
    });
    let words = paths.flat_map(|path| path.split(|c: char| !c.is_alphanumeric() && c != '_'));
    words.map(str::to_owned).collect()
}

fn forbidden_imports(sources: &[TextFile]) -> Vec<String> {
    let is_private = |word: &str| {
        let is_module = sources.iter().any(|source| module_of(source) == Some(word));
        // The crate's root re-exports these two from the composer.
        is_module && !SHARED.contains(&word) || ["Engine", "EngineKind"].contains(&word)
    };
    let mut found = Vec::new();
    for source in sources {
        let Some(module) = module_of(source).filter(|it| *it != COMPOSER) else { continue };
        let words = imported_words(source).into_iter();
        let words = words.filter(|word| word != module && is_private(word));
        found.extend(words.map(|word| format!("{} uses {word}", source.path)));
    }
    found
}

#[test]
fn no_module_but_engine_imports_an_engine() {
    let sources = files(".rs");
    for module in ["pbft", "hybster", "dqbft", "cometbft", "ordering", "wire", COMPOSER] {
        assert!(sources.iter().any(|it| module_of(it) == Some(module)), "{module} is missing");
    }
    assert_none(forbidden_imports(&sources), "only `engine` may import an engine");
}

#[test]
fn every_engine_checks_its_invariants() {
    let sources = files(".rs");
    let has_check = |module: &str| {
        let own = sources.iter().filter(|source| module_of(source) == Some(module));
        own.flat_map(TextFile::production_code).any(|(_, it)| it.contains("fn check_invariants"))
    };
    let engines = sources.iter().filter_map(module_of).filter(|it| !SHARED.contains(it));
    let unchecked = engines.filter(|engine| !has_check(engine)).map(str::to_owned);
    assert_none(unchecked.collect(), "engines without `check_invariants`");
}

/// `Voting` decides how many votes are enough, and who receives a broadcast.
#[test]
fn the_slot_engine_names_no_quorum_and_never_sends_to_all() {
    let banned = ["quorum", "one_correct", ".f()", "To::All"];
    let path = format!("{SOURCES}ordering/engine.rs");
    let source = TextFile { text: read(&path), path };
    let lines =
        source.production_code().filter(|(_, it)| banned.iter().any(|word| it.contains(word)));
    let lines = lines.map(|(number, line)| format!("{}:{number}: {}", source.path, line.trim()));
    assert_none(lines.collect(), "decisions that belong to `Voting`");
}

#[test]
fn an_import_of_an_engine_is_noticed_in_any_form() {
    let count = |path: &str, text: &str| {
        let source =
            |path, text: &str| TextFile { path: format!("{SOURCES}{path}"), text: text.into() };
        forbidden_imports(&[source("pbft/mod.rs", ""), source(path, text)]).len()
    };
    assert_eq!(count("wire/a.rs", "use crate::{\n    To,\n    pbft::Pbft,\n};"), 1);
    assert_eq!(count("hybster/a.rs", "let x = crate::pbft::f();"), 1);
    assert_eq!(count("hybster/mod.rs", "use super::pbft;"), 1);
    assert_eq!(count("hybster/mod.rs", "#[cfg(test)]\nmod tests;\nuse crate::pbft;"), 1);
    assert_eq!(count("ordering/a.rs", "use crate::Engine;"), 1);
    assert_eq!(count("ordering/a.rs", "use crate::wire::Body; // See crate::pbft."), 0);
    assert_eq!(count("engine.rs", "use crate::pbft::Pbft;"), 0);
}
