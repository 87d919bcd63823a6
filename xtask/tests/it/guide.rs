//! Keeps the way from the README to production short. To make room, move a topic out of the guide.

use crate::tree::{assert_none, files, read};

/// Other modes, engines, editions and releases, in lower case.
const OTHER_TOPICS: &str = "layer sequencer session group split site lane counter dqpbft hybster \
                            destiny steward ring cometbft edition";

fn pages() -> Vec<(String, String)> {
    let pages = files(".md").into_iter().filter(|page| page.path.starts_with("docs/guide/"));
    let pages = Vec::from_iter(pages.map(|page| (page.path, page.text)));
    assert!(pages.len() >= 9, "only {} pages were seen", pages.len());
    pages
}

/// Commands, output and tables count too.
fn count_words(text: &str) -> usize {
    text.split_whitespace().count()
}

#[test]
fn the_readme_and_the_guide_stay_short() {
    let readme = count_words(&read("README.md"));
    assert!(readme <= 650, "the README has {readme} words");
    let guide: usize = pages().iter().map(|(_, text)| count_words(text)).sum();
    assert!(guide <= 7_000, "the guide has {guide} words");
}

/// Returns the other topics that a page names in its prose, before its last paragraph.
fn other_topics(page: &str) -> Vec<String> {
    let body = page.trim_end().rsplit_once("\n\n").unwrap_or_default().0.to_lowercase();
    let prose = body.split("```").step_by(2);
    let words = prose.flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '.'));
    let is_other = |word: &&str| {
        let is_release = word.starts_with("0.") && word.matches('.').count() == 2;
        is_release || OTHER_TOPICS.split(' ').any(|topic| topic == word.trim_end_matches('s'))
    };
    words.map(|word| word.trim_end_matches('.')).filter(is_other).map(str::to_owned).collect()
}

#[test]
fn only_a_pages_last_paragraph_names_other_modes_engines_editions_or_releases() {
    let found = pages().into_iter().flat_map(|(path, text)| {
        other_topics(&text).into_iter().map(move |word| format!("{path}: {word}"))
    });
    assert_none(found.collect(), "topics that belong outside the guide");
}

#[test]
fn other_topics_are_found_in_prose_but_not_in_output_or_addresses() {
    let page =
        "Groups need 0.6.0.\n\n```\nedition 3\n```\n127.0.0.1, `ring`, string\n\nSee sites.\n";
    assert_eq!(other_topics(page), ["groups", "0.6.0", "ring"]);
}
