//! Checks that the documents exist, and that everything they refer to exists.

use crate::tree::{assert_none, files, grep, read, root};
use std::path::Path;

#[test]
fn the_repository_has_its_documents() {
    let expected = [
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "CHANGELOG.md",
        "LICENSE",
        "LICENSE-APACHE",
        "LICENSE-MIT",
        "deny.toml",
        ".ci/run",
        "docs/internals/decisions.md",
        "docs/guide/setup.md",
    ];
    let missing = expected.iter().filter(|path| !root().join(path).is_file());
    assert_none(missing.map(|path| (*path).to_owned()).collect(), "documents that are missing");
}

/// Returns the target of each `[text](target)`.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split([')', ' ']).next())
}

#[test]
fn links_between_documents_have_a_target() {
    let mut broken = Vec::new();
    let mut seen = 0;
    for document in files(".md") {
        let dir = Path::new(&document.path).parent().unwrap().to_owned();
        for link in links(&document.text) {
            let path = link.split('#').next().unwrap_or_default();
            if path.is_empty() || link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            seen += 1;
            if !root().join(&dir).join(path).exists() {
                broken.push(format!("{}: {link}", document.path));
            }
        }
    }
    assert_none(broken, "broken links");
    assert!(seen > 5, "only {seen} links were seen");
}

/// Returns the anchor of each heading in a page, as GitHub derives it.
fn anchors(page: &str) -> Vec<String> {
    let (mut anchors, mut is_code) = (Vec::new(), false);
    for line in page.lines() {
        is_code ^= line.trim_start().starts_with("```");
        let heading = line.strip_prefix('#').map(|rest| rest.trim_start_matches('#').trim());
        let Some(heading) = heading.filter(|_| !is_code) else { continue };
        let mut name = heading.to_lowercase().replace(' ', "-");
        name.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let numbered = (1..).map(|number| format!("{name}-{number}"));
        let mut candidates = std::iter::once(name.clone()).chain(numbered);
        anchors.extend(candidates.find(|candidate| !anchors.contains(candidate)));
    }
    anchors
}

#[test]
fn every_anchor_in_a_link_names_a_heading_of_its_page() {
    let mut broken = Vec::new();
    for document in files(".md") {
        let own_path = root().join(&document.path);
        for link in links(&document.text).filter(|link| !link.contains("://")) {
            let Some((path, anchor)) = link.split_once('#') else { continue };
            let page = match path {
                "" => document.text.clone(),
                _ if path.ends_with(".md") => {
                    std::fs::read_to_string(own_path.with_file_name(path)).unwrap_or_default()
                }
                _ => continue,
            };
            if !anchors(&page).iter().any(|name| name == anchor) {
                broken.push(format!("{}: {link}", document.path));
            }
        }
    }
    assert_none(broken, "links to a heading that does not exist");
}

#[test]
fn anchors_are_derived_from_headings_outside_code() {
    let page = "# The `quorate dev` command, v0.2\n```sh\n# comment\n```\n## Limits\n### Limits\n";
    assert_eq!(anchors(page), ["the-quorate-dev-command-v02", "limits", "limits-1"]);
}

/// Returns the paths of the manual's pages in a line. It ignores URLs, which name other projects.
fn page_paths(line: &str) -> impl Iterator<Item = &str> {
    let words = line.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c));
    let paths = words.filter(|word| !word.starts_with("//"));
    let paths = paths.filter_map(|word| Some(word[word.find("docs/")?..].trim_end_matches('.')));
    paths.filter(|path| path.ends_with(".md"))
}

#[test]
fn every_page_that_code_names_exists() {
    let lines = grep("docs/", &["*.rs", "*.sh", "*.py", "*.mjs", "*.service", "*.yml", "*.yaml"]);
    assert!(lines.len() > 20, "only {} lines were seen", lines.len());
    let is_broken = |line: &String| page_paths(line).any(|path| !root().join(path).is_file());
    assert_none(lines.into_iter().filter(is_broken).collect(), "pages that do not exist");
}

#[test]
fn a_page_is_recognised_in_a_sentence_and_in_a_relative_path() {
    let line = "See @/a.md. `../@/b/c.md#d` https://e.org/@/f.md @/g.tsv".replace('@', "docs");
    let pages: Vec<_> = page_paths(&line).map(|path| path.replace("docs", "@")).collect();
    assert_eq!(pages, ["@/a.md", "@/b/c.md"]);
}

/// The directories whose files the documents name by their path.
const TOP_DIRS: [&str; 7] = ["crates/", "docs/", "examples/", "bench/", "xtask/", ".ci/", "tests/"];

#[test]
fn files_that_documents_name_exist() {
    let mut missing = Vec::new();
    let mut seen = 0;
    for document in files(".md") {
        // Splitting at backquotes puts the code spans at the odd positions.
        for name in document.text.split('`').skip(1).step_by(2) {
            let is_path = TOP_DIRS.iter().any(|dir| name.starts_with(dir));
            // Each crate has such a folder too.
            if !is_path
                || name.starts_with("tests/it/")
                || name.contains([' ', '\n', '*', '<', '{'])
            {
                continue;
            }
            seen += 1;
            if !root().join(name).exists() {
                missing.push(format!("{}: {name}", document.path));
            }
        }
    }
    assert_none(missing, "files that a document names but that do not exist");
    assert!(seen > 20, "only {seen} names were seen");
}

#[test]
fn the_index_links_to_every_page() {
    const INDEX: &str = "docs/README.md";
    assert!(links(&read("README.md")).any(|link| link == INDEX));
    let (index, for_maintainers) = (read(INDEX), read("CONTRIBUTING.md"));
    let from_root =
        |link: &str| link.strip_prefix("../").map_or(format!("docs/{link}"), str::to_owned);
    let named = links(&index).map(from_root).chain(links(&for_maintainers).map(str::to_owned));
    let named = Vec::from_iter(named.filter_map(|link| Some(link.split('#').next()?.to_owned())));
    let pages = files(".md").into_iter().map(|page| page.path);
    let missing = pages.filter(|path| path != INDEX && !named.contains(path));
    assert_none(missing.collect(), "pages that the index does not link to");
}

#[test]
fn every_crate_has_a_description_and_a_module_comment() {
    let crates = files("Cargo.toml").into_iter().filter(|file| file.path.starts_with("crates/"));
    let violations = crates.filter_map(|manifest| {
        let dir = manifest.path.strip_suffix("Cargo.toml").unwrap();
        let entry = ["src/lib.rs", "src/main.rs"].map(|name| format!("{dir}{name}"));
        let first = entry.iter().find_map(|path| std::fs::read_to_string(root().join(path)).ok());
        let documented = first.is_some_and(|text| text.starts_with("//! "));
        let described = manifest.text.contains("\ndescription = \"");
        (!documented || !described).then_some(manifest.path)
    });
    assert_none(violations.collect(), "crates without a description");
}

#[test]
fn only_a_release_has_a_released_version_and_all_packages_share_it() {
    let (version, changelog) = (env!("CARGO_PKG_VERSION"), read("CHANGELOG.md"));
    let headings = changelog.lines().filter_map(|line| line.strip_prefix("## "));
    let sections: Vec<_> = headings.filter_map(|heading| heading.split(' ').next()).collect();
    match version.strip_suffix("-dev") {
        Some(next) => assert!(sections[0] == "Unreleased" && !sections.contains(&next)),
        None => assert_eq!(sections[0], version),
    }
    for path in ["package.json", "clients/javascript/package.json"] {
        assert!(read(path).contains(&format!("\"version\": \"{version}\"")), "{path}");
    }
    let python = format!("version = \"{}\"", version.replace("-dev", ".dev0"));
    assert!(read("clients/python/pyproject.toml").contains(&python));
}
