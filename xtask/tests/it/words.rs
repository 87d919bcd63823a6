//! Checks that the repository uses standard terms, and that every cited rule is published.

use crate::tree::{assert_none, files, grep, read};

/// Each phrase to avoid, as an extended regular expression, with the term to use instead. A phrase
/// matches only if no letter precedes or follows it.
const AVOIDED: [(&str, &str); 28] = [
    ("[Pp]atience|PATIENCE|[[:alpha:]]*[a-z]Patience", "timeout"),
    ("[Mm]end(s|ed|ing)?", "fix"),
    ("[Ll]iars?", "Byzantine replica"),
    ("anew", "again, restart"),
    ("in[ _]vain", "without success"),
    ("otherwise[ _]than", "differently from"),
    ("[Tt]he own", "its own"),
    ("[Ww]ish(es|ed)?", "vote"),
    ("(struct|enum|mod) ([Ss]tanding|Sight)", "status, metrics"),
    ("(struct|enum) Told", "a noun that says what the type holds"),
    ("(struct|enum|mod) ([Dd]esk|[Kk]eeper)", "call queue, restore"),
    ("(struct|enum|mod) [Ss]tumbles", "crashing requests"),
    ("(struct|enum) Deed|([Aa]|[Tt]he|[Ii]ts) deeds?", "Byzantine behaviour"),
    ("bury", "reap"),
    ("stirred", "had effects"),
    ("lonely", "isolated"),
    ("astray", "diverged"),
    ("[Ll]eavers?", "retiring member"),
    ("[Gg]uests?", "learner"),
    ("[Ww]ide (quorum|certificate)", "global quorum, global certificate"),
    ("[Pp]lanted bugs?", "seeded bug"),
    ("([Tt]he|[Aa]|[Ii]ts|[Nn]o) content([ ,.;:][[:alpha:]]*|$)", "body"),
    ("([Rr]equest|[Rr]esponse|[Cc]overed) fields?", "header"),
    ("[0-9] ?(B|kB|ms|µs|bytes)? a (second|request|slot|batch|call|vote)", "per second, per slot"),
    ("stands? (in (every|the (policy|log|entry|file))|once|twice)", "is in, occurs once"),
    ("(is|are|be) believed", "trusted"),
    (r"[[:alpha:]]*[.|] Who [a-z]+s [^?]*[a-z]\.", "a subject, as in: A lagging replica asks."),
    (r"See the module\.", "a sentence that says what the item does"),
];

/// Released names and frozen bytes, which cannot change. A line that contains one is exempt.
const ALLOWED: [&str; 12] = [
    // A public method, a line of a policy, and a value in the JSON of `quorate doctor`.
    "begin_anew",
    "covered field etag",
    "not-covered field",
    "the content from byte",
    // Keys of the simulator's plans.
    "clocks_mended",
    "cast.liars",
    "\"liars\"",
    "`liars`",
    // The domain of a signature.
    "quorate-dqbft-wish/1",
    // The texts of refusals, which replicas must agree on.
    "the content must be {",
    "the content is too long",
    "the covered request fields are too long",
];

/// The changelog keeps the names of released versions, licences are not ours to reword, and this
/// file lists the phrases.
const EXEMPT_FILES: [&str; 3] = [":!CHANGELOG.md", ":!*LICENSE*", ":!xtask/tests/it/words.rs"];

const RULES: &str = "docs/internals/rules.md";

#[test]
fn no_file_uses_a_word_for_which_there_is_a_standard_term() {
    let mut violations = Vec::new();
    for (phrase, term) in AVOIDED {
        let lines = grep(&format!("(^|[^[:alpha:]])({phrase})([^[:alpha:]]|$)"), &EXEMPT_FILES);
        let lines = lines.iter().filter(|line| !ALLOWED.iter().any(|name| line.contains(name)));
        violations.extend(lines.map(|line| format!("{line:.200}\n    write instead: {term}")));
    }
    assert_none(violations, "words to avoid");
}

/// Returns the names in all citations of the form "rule `some-name`", also if a comment wraps
/// before the name. A name has lower-case words with hyphens between them.
fn cited_rules(source: &str) -> impl Iterator<Item = &str> {
    let citations = source.split("rule").skip(1).chain(source.split("Rule").skip(1));
    let names = citations.filter_map(|rest| {
        let rest = rest.strip_prefix('s').unwrap_or(rest).strip_prefix([' ', '\n'])?;
        Some(rest.trim_start_matches([' ', '/', '!']).strip_prefix('`')?.split_once('`')?.0)
    });
    let is_word = |word: &str| {
        !word.is_empty() && word.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit())
    };
    names.filter(move |name| name.contains('-') && name.split('-').all(is_word))
}

/// Returns each rule of the index, with the file that states it. An item of the index has the path
/// of a file, and then the names of its rules.
fn indexed_rules(index: &str) -> Vec<(&str, &str)> {
    let mut rules = Vec::new();
    for item in index.lines().filter(|line| line.starts_with("- `")) {
        let mut spans = item.split('`').skip(1).step_by(2);
        let path = spans.next().unwrap();
        rules.extend(spans.map(|name| (name, path)));
    }
    rules
}

#[test]
fn every_cited_rule_is_in_the_index_of_rules() {
    let index = read(RULES);
    let rules = indexed_rules(&index);
    let is_listed = |name: &&str| rules.iter().any(|(listed, _path)| listed == name);
    let mut missing = Vec::new();
    for source in files(".rs").iter().filter(|source| source.path != file!()) {
        let names = cited_rules(&source.text).filter(|name| !is_listed(name));
        missing.extend(names.map(|name| format!("{}: {name}", source.path)));
    }
    assert_none(missing, &format!("rules that {RULES} does not list"));
}

#[test]
fn every_rule_of_the_index_is_in_the_module_comment_of_its_file() {
    let index = read(RULES);
    let rules = indexed_rules(&index);
    assert!(rules.len() > 100, "only {} rules were seen", rules.len());
    let mut missing = Vec::new();
    for (name, path) in rules {
        let source = read(path);
        let comment = Vec::from_iter(source.lines().take_while(|line| line.starts_with("//!")));
        if !cited_rules(&comment.join("\n")).any(|cited| cited == name) {
            missing.push(format!("{path}: {name}"));
        }
    }
    assert_none(missing, "rules that their module does not state");
}

#[test]
fn a_citation_is_found_across_a_line_break() {
    let source = "// Rule `a-b`, the rule `choose`, rule `--flag` and rule\n    /// `c-2`.";
    assert_eq!(cited_rules(source).collect::<Vec<_>>(), ["c-2", "a-b"]);
}
