//! Names the scripts that dump a version's databases. Deployments inherit each of them.

use super::built_in_scripts::BuiltInScript;
use crate::{rules::change::ProfileChange, text::parse_digest};
use quorate_types::Digest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(super) const PREFIX: &str = "dump-";
const ENTRIES_PREFIX: &str = "entries-";

/// Without its own interval, a version is dumped at every tenth checkpoint.
const CHECKPOINTS_PER_DUMP: u64 = 10;

/// The part of a profile that says how and when its files are dumped.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(default, deny_unknown_fields)]
pub struct DumpRules {
    /// The hash of each image's script, in hex. The program's own has the name [`Self::OWN`]. In a
    /// request for a version, [`ProfileChange::NONE`] removes a script, and under that name all.
    /// A request may also name a family of built-in ones, such as `postgres`.
    pub scripts: BTreeMap<String, String>,
    /// The entries between dumps.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub entries: Option<u64>,
}

impl DumpRules {
    /// The name of the program itself.
    pub const OWN: &str = "";

    /// Returns the rules of a version that follows one with the rules `last`. Without a script or
    /// a request for one, it has none.
    #[must_use]
    pub fn inherit(asked: Option<Self>, last: Option<Self>) -> Option<Self> {
        let asked = asked.unwrap_or_default();
        let mut rules = last.unwrap_or_default();
        if asked.scripts.get(Self::OWN).is_some_and(|hash| hash == ProfileChange::NONE) {
            rules.scripts.clear();
        }
        rules.scripts.extend(asked.scripts);
        rules.scripts.retain(|_name, hash| hash != ProfileChange::NONE);
        rules.entries = asked.entries.or(rules.entries);
        (!rules.scripts.is_empty() || asked.entries.is_some()).then_some(rules)
    }

    /// Replaces each family's name with the hash of its script in this edition.
    #[must_use]
    pub fn in_edition(mut self, edition: u8) -> Self {
        for name in self.scripts.values_mut() {
            if let Some(script) = BuiltInScript::of_family(name, edition) {
                *name = script.hash().to_string();
            }
        }
        self
    }

    /// Replaces each script that its family's name meant in this edition with that name. A raise
    /// then brings the new edition's.
    pub(super) fn by_families(mut self, edition: u8) -> Self {
        for hash in self.scripts.values_mut() {
            if let Some(script) =
                parse_digest(hash).and_then(|hash| BuiltInScript::with_hash(&hash))
                && BuiltInScript::of_family(script.family, edition) == Some(script)
            {
                *hash = script.family.to_owned();
            }
        }
        self
    }

    /// Returns the entries between dumps, for a version with this interval of checkpoints.
    #[must_use]
    pub fn interval(&self, checkpoint_entries: u64) -> u64 {
        self.entries.unwrap_or(checkpoint_entries.saturating_mul(CHECKPOINTS_PER_DUMP))
    }

    /// Returns the hashes of all scripts.
    pub fn hashes(&self) -> impl Iterator<Item = Digest> {
        self.scripts.values().filter_map(|hash| parse_digest(hash))
    }

    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        let scripts = self.scripts.iter().map(|(name, hash)| match name.as_str() {
            Self::OWN => format!("{PREFIX}{hash}"),
            _ => format!("{PREFIX}{name}={hash}"),
        });
        scripts.chain(self.entries.map(|entries| format!("{PREFIX}{ENTRIES_PREFIX}{entries}")))
    }

    /// Adds the rule with this name, which lacks its [`PREFIX`].
    pub(super) fn add_named(&mut self, name: &str) -> Option<()> {
        if let Some((image, hash)) = name.split_once('=') {
            self.scripts.insert(image.to_owned(), hash.to_owned());
        } else if let Some(entries) = name.strip_prefix(ENTRIES_PREFIX) {
            self.entries = Some(entries.parse().ok()?);
        } else {
            self.scripts.insert(Self::OWN.to_owned(), name.to_owned());
        }
        Some(())
    }

    /// `images` are the names of the version's further images.
    pub(super) fn check(&self, images: &[String]) -> Result<(), String> {
        if self.scripts.is_empty() {
            return Err("--dump-entries needs --dump".to_owned());
        }
        if self.entries.is_some_and(|entries| !(10..=1 << 40).contains(&entries)) {
            return Err("--dump-entries takes from 10 to 2^40".to_owned());
        }
        if self.hashes().count() != self.scripts.len() {
            return Err("a dump script is named by 64 hex digits".to_owned());
        }
        let is_unknown = |name: &&String| *name != Self::OWN && !images.contains(name);
        match self.scripts.keys().find(is_unknown) {
            Some(name) => Err(format!("--dump names the image {name:?}, but no --with does")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::profile::Profile;

    fn rules(names: &str) -> Option<DumpRules> {
        let names = names.replace('A', &"a".repeat(64)).replace('B', &"b".repeat(64));
        let names = Vec::from_iter(names.split_whitespace().map(|name| format!("{PREFIX}{name}")));
        let rules = Profile::of_names(&names).unwrap();
        assert_eq!(rules.names(), names);
        rules.dump
    }

    #[test]
    fn a_deployment_changes_only_the_scripts_that_it_names() {
        for (asked, last, expected) in [
            ("", "A db=B entries-50", "A db=B entries-50"),
            ("db=A", "A db=B entries-50", "A db=A entries-50"),
            ("db=none entries-70", "A db=B entries-50", "A entries-70"),
            ("none", "A db=B entries-50", ""),
            ("none db=B", "A db=A", "db=B"),
        ] {
            assert_eq!(DumpRules::inherit(rules(asked), rules(last)), rules(expected), "{asked}");
        }
    }

    #[test]
    fn a_family_follows_the_edition_and_a_numbered_script_stays() {
        let hash =
            |edition| BuiltInScript::of_family("postgres", edition).unwrap().hash().to_string();
        let [first, second] = [4, 5].map(hash);
        let dump = |script: &str| {
            let scripts = [(DumpRules::OWN.to_owned(), script.to_owned())].into();
            (!script.is_empty()).then_some(DumpRules { scripts, entries: None })
        };
        for (running, last, raise, asked, expected) in [
            (4, "", 0, "postgres", &first),
            (4, "", 5, "postgres", &second),
            (4, &first, 0, "", &first),
            (4, &first, 5, "", &second),
            (4, &first, 5, &first, &first),
            (4, &second, 0, "", &second),
            (5, &first, 5, "", &first),
            (5, &first, 0, "postgres", &second),
        ] {
            let last = Profile { edition: running, dump: dump(last), ..Profile::NEWEST };
            let change = ProfileChange { edition: raise, dump: dump(asked), ..Default::default() };
            assert_eq!(last.apply(&change).unwrap().dump, dump(expected), "{change:?}");
        }
    }

    #[test]
    fn an_unknown_image_and_an_interval_without_a_script_are_refused() {
        let check =
            |names| DumpRules::inherit(rules(names), None).unwrap().check(&["db".to_owned()]);
        assert_eq!(check("A db=B entries-10"), Ok(()));
        for (names, refusal) in [
            ("cache=A", "\"cache\", but no --with"),
            ("entries-50", "needs --dump"),
            ("A entries-9", "from 10"),
            ("postgres", "64 hex"),
        ] {
            assert!(check(names).unwrap_err().contains(refusal), "{names}");
        }
    }
}
