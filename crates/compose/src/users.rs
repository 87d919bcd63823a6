//! Reads the block `users`, in a Compose file or in a file of its own.

use crate::{
    Error,
    budget::Budget,
    item::{Item, Report},
    keys::OWN,
    yaml,
};
use quorate_proof::PublicUrl;
use quorate_version::{Organisation, ProfileChange, UserRules};
use std::{collections::BTreeSet, path::Path};

pub(crate) const KEY: &str = "users";

/// Reads a file with that block. It may have the keys that lead to it in a Compose file.
///
/// # Errors
/// All problems of the file.
pub fn read_users(path: &Path) -> Result<UserRules, Error> {
    let parsed = yaml::read(path, &mut Budget::default());
    let root = parsed.map_err(|problem| Error::Problems(vec![problem]))?;
    let report = Report::default();
    let top = report.item(&root);
    let own = top.get(OWN).unwrap_or(top);
    let rules = read(&own.get(KEY).unwrap_or(own));
    report.into_problems().and(Ok(rules))
}

/// Returns the value of `--users` that a Compose file's block stands for.
pub(crate) fn option_of(block: &Item<'_>) -> String {
    match block.node.text() {
        Some(text) if text.eq_ignore_ascii_case(ProfileChange::NONE) => ProfileChange::NONE.into(),
        _ => read(block).to_json(),
    }
}

fn read(block: &Item<'_>) -> UserRules {
    let earlier = block.report.count();
    block.check_keys("header organisations public headers base_url");
    let organisations = block.entries_of("organisations").into_iter().map(|(name, item)| {
        item.check_keys("url keys");
        let url = item.required("url").and_then(|_text| url_of(&item, "url")).unwrap_or_default();
        (name.to_ascii_lowercase(), Organisation { url, keys: texts_of(&item, "keys") })
    });
    let organisations = Vec::from_iter(organisations);
    let rules = UserRules {
        header: block.required("header").unwrap_or_default().to_ascii_lowercase(),
        organisations: organisations.iter().cloned().collect(),
        public: texts_of(block, "public"),
        headers: texts_of(block, "headers").iter().map(|it| it.to_ascii_lowercase()).collect(),
        base_url: url_of(block, "base_url"),
    };
    if rules.organisations.len() < organisations.len() {
        block.refuse("two organisations' names differ only in their letter case");
    }
    if block.report.count() == earlier {
        block.accept(rules.check());
    }
    rules
}

fn url_of(item: &Item<'_>, key: &str) -> Option<String> {
    let url = item.text_of(key)?.to_ascii_lowercase();
    item.get(key)?
        .accept(
            PublicUrl::parse(&url).ok_or("a URL is http:// or https:// and a host, without a path"),
        )
        .and(Some(url))
}

fn texts_of(item: &Item<'_>, key: &str) -> BTreeSet<String> {
    item.get(key).iter().flat_map(Item::texts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    /// The first test key of RFC 8032.
    const BLOCK: &str = "header: Remote-User\norganisations:\n  Acme:\n    \
        url: https://Notes.acme.example\n    keys:\n      \
        - 11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=\n";

    fn read_text(text: &str) -> Result<UserRules, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, text).unwrap();
        read_users(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_gives_the_same_rules_however_it_was_saved_or_nested() {
        let rules = read_text(BLOCK).unwrap();
        assert_eq!(rules.organisations["acme"].url, "https://notes.acme.example");
        let below = |key: &str, text: &str| format!("{key}:\n  {}", text.replace('\n', "\n  "));
        for text in [
            format!("\u{feff}{}", BLOCK.replace('\n', "\r\n")),
            below(KEY, BLOCK),
            below(OWN, &below(KEY, BLOCK)),
            rules.to_json(),
        ] {
            assert_eq!(read_text(&text).as_ref(), Ok(&rules), "{text}");
        }
    }

    #[test]
    fn a_mistake_is_named() {
        for (text, cause) in [
            (BLOCK.replace("organisations", "organizations"), "did you mean `organisations`"),
            (BLOCK.replace("header: Remote-User\n", ""), "it needs `header`"),
            (BLOCK.replace("11qY", ""), "`quorate keygen` prints"),
            (format!("{BLOCK}  acme: {{url: 'http://a', keys: []}}"), "letter case"),
            (format!("{BLOCK}headers: [Authorization]"), "identifies people"),
            (format!("{BLOCK}base_url: http://a/b"), "line 7, base_url: a URL is"),
            (format!("{BLOCK}public: static"), "a route is"),
        ] {
            let refusal = read_text(&text).unwrap_err();
            assert!(refusal.contains(cause), "{refusal}");
        }
    }
}
