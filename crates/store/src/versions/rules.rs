//! Decides which rules a deployed version gets.

use super::{ProgramVersions, Unhashed, again::AGAIN, hash_files, hash_version};
use quorate_types::Digest;
use quorate_version::{Change, FilesError, Mechanism, Profile, ProfileChange, Version};
use std::{io, path::Path};

/// What a replica that lacks a version learns from other members.
#[derive(Clone, Debug, Default)]
pub struct Hints {
    /// The rules that they name. These need not be true, because a version's hash must match.
    pub rules: Vec<Profile>,
    /// A version that f + 1 of them have accepted. It inherits from the missing one.
    pub accepted: Option<Digest>,
}

impl ProgramVersions {
    /// Returns the rules of a version, or `None` if it is missing or of a later release.
    pub fn rules_of(&self, version: &Digest) -> Option<Profile> {
        Some(self.get(version).ok()?.profile().clone())
    }

    /// Returns a version's entries between checkpoints: 0 for none, or `None` if it is missing.
    pub fn interval_of(&self, version: &Digest, configured: Option<u64>) -> Option<u64> {
        Some(self.rules_of(version)?.checkpoint_entries.or(configured).unwrap_or(0))
    }

    /// Whether a version's checkpoints need a quorum's votes, on a chain without a layer 2.
    pub fn needs_checkpoint_votes(&self, version: &Digest) -> bool {
        self.rules_of(version).is_some_and(|rules| rules.behaviour().has_voted_checkpoints)
    }

    /// Like [`Self::add`], but the version inherits the rules of the first one and of those that
    /// the log has `decided`, oldest first. If it is one of the latter and is missing, it gets its
    /// own rules, which the hints of other members help to find.
    pub fn add_with_hints(
        &self,
        command: &str,
        files: Option<&Path>,
        decided: &[Digest],
        hints: &Hints,
    ) -> Result<(Digest, bool), FilesError> {
        let derive = || decided.iter().try_for_each(|version| self.derive(version).map(drop));
        derive()?;
        // Requests would wait for this at the switch.
        let unpack = |version: Version| {
            self.prepare_inputs(&version).and(Ok(version)).map_err(io::Error::other)
        };
        let (version, is_new) = self.add_as(files, Unhashed::Keep, |copy| {
            let (asked, line) = ProfileChange::split(command).map_err(std::io::Error::other)?;
            let earlier = self.stored_first().into_iter().chain(decided.iter().copied());
            let earlier: Vec<_> = earlier.filter_map(|it| self.rules_of(&it)).collect();
            let missing: Vec<_> = decided.iter().filter(|it| !self.contains(it)).collect();
            let missing = [missing, Vec::from_iter(&hints.accepted)].concat();
            // A missing version may have inherited its rules from any stored one.
            let stored: Vec<_> =
                self.all().iter().filter_map(|other| self.rules_of(other)).collect();
            let forms =
                if missing.is_empty() { Ok(Vec::new()) } else { self.in_all_editions(&asked) };
            for asked in &forms.map_err(io::Error::other)? {
                // Hints are tried one by one, because their combinations would be too many.
                for hint in [&[][..]].into_iter().chain(hints.rules.chunks(1)) {
                    let known = [&stored, hint].concat();
                    if let Some(found) = find_missing(&missing, (asked, &known), line, copy, files)?
                    {
                        return unpack(found);
                    }
                }
            }
            let last = Profile::after(&earlier);
            let asked = self.in_edition(&asked, last.edition.max(asked.edition));
            let asked = asked.map_err(io::Error::other)?;
            let rules = last.clone().apply(&asked).map_err(FilesError::Options);
            let rules = rules.map_err(io::Error::other)?;
            if last.once.is_some() {
                // Otherwise no deployment could name the running version.
                let same = Version::new(Profile { once: last.once.clone(), ..rules.clone() }, line);
                let listed = hash_files(&rules, copy, files.unwrap_or(copy))?;
                if decided.last() == Some(&hash_version(same.text(), &listed)?) {
                    return unpack(same);
                }
            }
            let version = unpack(Version::new(rules.clone(), line))?;
            if asked.mechanisms == Change::Keep {
                self.check_first_worker(&last, &rules).map_err(io::Error::other)?;
            }
            // A root that was decided must stay available, whatever it holds.
            if let Some(root) = rules.root_id()
                && earlier.iter().all(|other| other.root != rules.root)
            {
                self.roots().archive(root).check_processor().map_err(io::Error::other)?;
            }
            Ok(version)
        })?;
        derive().and(Ok((version, is_new)))
    }
}

/// Returns the missing version that has this line and these files.
pub(super) fn find_missing(
    missing: &[&Digest],
    (asked, stored): (&ProfileChange, &[Profile]),
    line: &str,
    copy: &Path,
    from: Option<&Path>,
) -> io::Result<Option<Version>> {
    if missing.is_empty() {
        return Ok(None);
    }
    let none = Profile::default();
    let named = asked.named();
    // An image is never inherited, but its volumes and its port are.
    let known_in = |edition| {
        let mut known = [stored, &[named.clone(), none.clone()]].concat();
        for rules in &mut known {
            *rules = Profile { bundle: asked.bundle.clone(), ..asked.inheritable(rules.clone()) };
            rules.image = asked.next_image(rules).unwrap_or_default();
            (rules.with, rules.dump) = asked.next_databases(rules, edition).unwrap_or_default();
            if asked.image.is_some() {
                rules.root.clone_from(&named.root);
            }
        }
        known
    };
    let oldest = [none.clone(), Profile { folder: true, ..none.clone() }];
    let editions =
        (0..=Profile::NEWEST.edition).map(|edition| Profile { edition, ..Profile::NEWEST });
    for base in editions.rev().chain(oldest) {
        let known = known_in(base.edition);
        let files = hash_files(&base, copy, from.unwrap_or(copy))?;
        let mut all: Vec<_> = Mechanism::combinations()
            .map(|mechanisms| base.clone().with(mechanisms, Vec::new()))
            .collect();
        all = vary(&all, &known, |rules| &mut rules.replace);
        all = vary(&all, &known, |rules| &mut rules.own_ports);
        all = vary(&all, &known, |rules| &mut rules.checkpoint_entries);
        all = vary(&all, &known, |rules| &mut rules.volatile);
        all = vary(&all, &known, |rules| &mut rules.root);
        all = vary(&all, &known, |rules| &mut rules.image);
        all = vary(&all, &known, |rules| &mut rules.env_file);
        all = vary(&all, &known, |rules| &mut rules.bundle);
        all.retain(|rules| rules.check().is_ok());
        all = vary(&all, &known, |rules| &mut rules.with);
        all.retain(|rules| rules.check().is_ok());
        all = vary(&all, &known, |rules| &mut rules.dump);
        all = vary(&all, &known, |rules| &mut rules.mail);
        all.retain(|rules| rules.check().is_ok());
        all = vary(&all, &known, |rules| &mut rules.users);
        for again in AGAIN {
            for rules in &all {
                let version = Version::new(Profile { again, ..rules.clone() }, line);
                if missing.contains(&&hash_version(version.text(), &files)?) {
                    return Ok(Some(version));
                }
            }
        }
    }
    Ok(None)
}

/// Combines each of these rules with each value that one key has in the `known` ones.
fn vary<T: Clone + Eq>(
    all: &[Profile],
    known: &[Profile],
    key: fn(&mut Profile) -> &mut T,
) -> Vec<Profile> {
    let mut values = Vec::new();
    let mut varied = Vec::new();
    for value in known.iter().map(|rules| key(&mut rules.clone()).clone()) {
        if !values.contains(&value) {
            for mut rules in all.iter().cloned() {
                *key(&mut rules) = value.clone();
                varied.push(rules);
            }
            values.push(value);
        }
    }
    varied
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;

    fn rules(names: &str) -> Profile {
        let names = names.replace("HASH", &"a".repeat(64));
        Profile::of_names(&Vec::from_iter(names.split_whitespace().map(str::to_owned))).unwrap()
    }

    fn inherit(asked: &str, earlier: &[Profile]) -> Result<Profile, String> {
        Profile::after(earlier).apply(&ProfileChange::split(&rules(asked).join("")).unwrap().0)
    }

    #[test]
    fn a_hint_finds_the_options_that_a_missing_version_has_inherited() {
        let [peer, own] = [(); 2].map(|()| Fixture::new(&[("app", "three")]));
        let supply = |rules: &Profile, hints: &[Profile]| {
            let decided = peer.add(&rules.join("run"));
            let hints = &Hints { rules: hints.to_vec(), accepted: None };
            let added = own.states.versions().add_with_hints(
                "run",
                own.plan.version.files.as_deref(),
                &[decided],
                hints,
            );
            added.map(|(version, _is_new)| version == decided)
        };
        let inherited = Profile { checkpoint_entries: Some(77), ..Profile::NEWEST };
        let false_hint = Profile { checkpoint_entries: Some(78), ..Profile::NEWEST };
        assert_eq!(supply(&inherited, std::slice::from_ref(&false_hint)), Ok(false));
        assert_eq!(supply(&inherited, &[false_hint, inherited.clone()]), Ok(true));

        let with_variables = rules("folder contained edition-3 env-file-HASH");
        let refusal = supply(&with_variables, std::slice::from_ref(&with_variables)).unwrap_err();
        assert!(refusal.to_string().ends_with("pass it with --env-file"), "{refusal}");
    }

    /// Each has the first version's preamble, and those of the requests that follow.
    const SEQUENCES: [&[&str]; 12] = [
        &["", "", r#"{"folder":true}"#, ""],
        &[r#"{"folder":true}"#, r#"{"folder":true,"edition":1,"mechanisms":["trace"]}"#, ""],
        &[FIRST, r#"{"folder":true,"mechanisms":[]}"#, "", r#"{"folder":true,"edition":2}"#],
        &[FIRST, r#"{"folder":true,"own_ports":[81,80]}"#, "", r#"{"folder":true,"own_ports":[]}"#],
        &[FIRST, r#"{"folder":true,"own_ports":[80]}"#, r#"{"mechanisms":["namespaces"]}"#],
        &[FIRST, r#"{"replace":[{"route":"/*","json":"/a","with":"0"}]}"#, "", r#"{"replace":[]}"#],
        &[FIRST, r#"{"checkpoint_entries":0,"volatile":["x-a"]}"#, "", r#"{"volatile":[]}"#],
        &[FIRST, r#"{"root":"A","env_file":"B"}"#, "", r#"{"root":"none","env_file":"none"}"#],
        &[FIRST, r#"{"edition":4,"mechanisms":["trace","timers"]}"#, r#"{"again":true}"#],
        &[
            r#"{"folder":true,"contained":true,"edition":2,"checkpoint_entries":50,"again":false}"#,
            r#"{"folder":true,"edition":4}"#,
        ],
        &[
            FIRST,
            r#"{"edition":4,"root":"A","image":{"port":80,"volumes":["none"],"user":"33"}}"#,
            r#"{"root":"B","image":{"volumes":["/a"]}}"#,
            r#"{"root":"B","image":{"volumes":["/b"],"user":"none"}}"#,
            r#"{"root":"none"}"#,
        ],
        &[
            FIRST,
            r#"{"edition":4,"root":"A","image":{"volumes":[]},"with":[{"name":"db","id":"B",
                "volumes":["/d"],"run":["x"]}],"dump":{"scripts":{"":"A","db":"B"},"entries":99}}"#,
            r#"{"root":"A","image":{"volumes":[]},"with":[{"name":"db","id":"","run":[]}]}"#,
            r#"{"root":"A","image":{"volumes":[]},"with":[{"name":"db","id":"none"}]}"#,
            r#"{"root":"A","image":{"volumes":[]},"dump":{"scripts":{"":"none"}}}"#,
        ],
    ];
    const FIRST: &str =
        r#"{"folder":true,"contained":true,"edition":3,"mechanisms":["trace","namespaces"]}"#;

    /// A stored line is part of a version's hash, which members of different releases must share.
    #[test]
    fn deployments_get_the_same_lines_as_in_the_previous_release() {
        let command = |json: &&str| {
            let hash = |digit: &str| format!("\"{}\"", digit.repeat(64));
            let json = json.replace("\"A\"", &hash("a")).replace("\"B\"", &hash("b"));
            match json.replace([' ', '\n'], "").as_str() {
                "" => "run".to_owned(),
                json => format!("quorate-agree/1 || exit # {json}\nrun"),
            }
        };
        let hashes = SEQUENCES.map(|sequence| {
            let mut all = vec![Profile::split(&command(&sequence[0])).unwrap().0];
            for request in sequence[1..].iter().map(command) {
                let (asked, _line) = ProfileChange::split(&request).unwrap();
                all.push(Profile::after(&all).apply(&asked).unwrap());
            }
            let lines = String::from_iter(all.iter().map(|rules| rules.join("run")));
            quorate_proof::sha256(lines.as_bytes()).to_string()[..8].to_owned()
        });
        assert_eq!(
            hashes.join(" "),
            "52f273fb d812aeef 2a632879 60fb1094 f2f92353 b203a600 f2ac14c7 2a62df13 40e1db59 \
             7870c680 d9bc4e5d 116b8062"
        );
    }

    #[test]
    fn a_deployment_inherits_what_it_does_not_name() {
        const NEW: &str = "folder contained edition-3 trace namespaces";
        let new = |more: &str| format!("{NEW} {more}");
        for (asked, earlier, expected) in [
            ("", vec![], String::new()),
            ("edition-2", vec![String::new()], String::new()),
            ("folder", vec![String::new()], "folder contained".to_owned()),
            ("edition-1", vec![new(""), "trace".into()], "folder contained edition-3 trace".into()),
            ("", vec![new("own-port-81 root-HASH")], new("own-port-81 root-HASH")),
            ("namespaces", vec![new("own-port-81")], NEW.replace("trace", "")),
            ("root-none env-file-none", vec![new("root-HASH env-file-HASH")], new("")),
            ("root-HASH", vec![new("root-HASH volume-/a")], new("root-HASH")),
            (
                "root-HASH volume-/b",
                vec![new("root-HASH volume-/a service-port-80")],
                new("root-HASH volume-/a volume-/b service-port-80"),
            ),
        ] {
            let earlier = Vec::from_iter(earlier.iter().map(|names| rules(names)));
            assert_eq!(inherit(asked, &earlier).unwrap(), rules(&expected), "{asked}");
        }
        let last = Profile { again: Some(true), checkpoint_entries: Some(10), ..rules(NEW) };
        assert_eq!(inherit("", std::slice::from_ref(&last)).unwrap(), last);
        for (asked, last) in [("", new("root-HASH image")), ("java", new(""))] {
            assert!(inherit(asked, &[rules(&last)]).is_err(), "{asked}");
        }
    }
}
