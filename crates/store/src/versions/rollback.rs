//! Recognises a deployment that returns to an earlier program.
//!
//! Its hash need not be the earlier one, because it inherits options from the version that it
//! replaces, such as a raised edition or a new volume.

use super::{ProgramVersions, hash_files, read_version, rules::find_missing};
use quorate_types::Digest;
use quorate_version::{FilesError, Profile, ProfileChange};
use std::io;

/// The parts of two versions that are compared.
#[derive(Clone, Copy)]
enum Parts {
    /// The image, the files and the command line.
    Code,
    /// Those, the root, the variables and the user.
    CodeAndInputs,
}

impl ProgramVersions {
    /// Whether the stored version `new` undoes the change from `served` to `running`. Returns
    /// `None` if that cannot be told, because `served` is missing.
    pub fn goes_back(
        &self,
        new: &Digest,
        served: &Digest,
        running: &Digest,
    ) -> Result<Option<bool>, FilesError> {
        if new == served {
            return Ok(Some(true));
        }
        // Raising the edition is a change of its own, although the program is the same.
        let edition_of = |version| self.rules_of(version).map(|rules| rules.edition);
        if self.contains(running) && edition_of(new) > edition_of(running) {
            return Ok(Some(false));
        }
        for parts in [Parts::Code, Parts::CodeAndInputs] {
            let equals = |other| self.are_equal(parts, new, other);
            let undoes = || Ok(equals(served)? && !equals(running)?);
            if undoes().map_err(FilesError::at(&self.folder(new)))? {
                return Ok(Some(true));
            }
        }
        // A missing version may have had variables or volumes that this store has never seen.
        Ok(self.contains(served).then_some(false))
    }

    /// Whether the stored version `new` is the program that ran before `running`. The `earlier`
    /// versions begin with the oldest.
    pub fn is_previous(&self, new: &Digest, running: &Digest, earlier: &[Digest]) -> bool {
        // `--again` and a new interval make other versions of the same program.
        let is_running = |version: &&Digest| {
            self.are_equal(Parts::CodeAndInputs, running, version).unwrap_or(false)
        };
        let previous = earlier.iter().rev().find(|version| !is_running(version));
        previous.is_some_and(|previous| self.goes_back(new, previous, running) == Ok(Some(true)))
    }

    fn are_equal(&self, parts: Parts, stored: &Digest, other: &Digest) -> io::Result<bool> {
        let version = read_version(&self.folder(stored))?;
        let rules = version.profile();
        let line = version.line();
        let files = self.folder(stored).join("files");
        if !self.contains(other) {
            // A new member lacks old versions, but may find the rules that give their hash.
            let known = Vec::from_iter(self.all().iter().filter_map(|known| self.rules_of(known)));
            let same = ProfileChange::split(&rules.join("")).map_err(io::Error::other)?.0;
            return Ok(find_missing(&[other], (&same, &known), line, &files, None)?.is_some());
        }
        let other_version = read_version(&self.folder(other))?;
        let other_rules = other_version.profile();
        let other_line = other_version.line();
        let has_image = rules.image.is_some();
        let has_same_root = rules.root == other_rules.root;
        let user_of = |rules: &Profile| rules.image.as_ref().and_then(|image| image.user.clone());
        let has_same_settings = rules.env_file == other_rules.env_file
            && rules.bundle == other_rules.bundle
            && rules.with == other_rules.with
            && user_of(rules) == user_of(other_rules);
        let has_same_inputs = match parts {
            Parts::Code => has_same_root || !has_image,
            Parts::CodeAndInputs => has_same_root && has_same_settings,
        };
        if line != other_line || has_image != other_rules.image.is_some() || !has_same_inputs {
            return Ok(false);
        }
        // Older rules hash fewer of a version's entries.
        let common = Profile {
            folder: rules.folder && other_rules.folder,
            contained: rules.contained && other_rules.contained,
            ..Profile::default()
        };
        let other_files = self.folder(other).join("files");
        Ok(hash_files(&common, &files, &files)? == hash_files(&common, &other_files, &other_files)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;

    /// Stores a version that is written as `LINE FILE RULE..`.
    fn add(fixture: &Fixture, version: &str) -> Digest {
        let version = version.replace("AA", &"a".repeat(64)).replace("BB", &"b".repeat(64));
        let words = Vec::from_iter(version.split(' ').map(str::to_owned));
        let rules = Profile::of_names(&words[2..]).unwrap();
        fixture.write(&[("app", &words[1])]);
        fixture.add(&Profile { folder: true, contained: true, ..rules }.join(&words[0]))
    }

    #[test]
    fn a_deployment_goes_back_if_it_undoes_the_change_whatever_it_inherits() {
        for (served, running, new, goes_back) in [
            ("run 1", "run 2", "run 1", true),
            ("run 1", "run 1 edition-3", "run 1", true),
            ("run 1", "run 2 edition-3", "run 1 edition-3", true),
            ("run 1", "move 1 edition-3", "run 1 edition-3", true),
            ("run 1", "run 1 edition-3 env-file-AA", "run 1 edition-3", true),
            ("run 1 root-AA", "run 1 root-BB edition-3", "run 1 root-AA edition-3", true),
            ("run 1 image root-AA", "run 1 volume-/a root-BB", "run 1 volume-/a root-AA", true),
            ("run 1 image root-AA", "run 1 root-AA user-7", "run 1 volume-/a root-AA", true),
            ("run 1 edition-3", "run 2 edition-3", "run 1 edition-4", false),
            ("run 1", "run 2", "run 3", false),
            ("run 1", "move 1", "next 1", false),
            ("run 1", "run 1 env-file-AA", "run 1 env-file-BB", false),
            ("run 1", "run 1 edition-2", "run 1 edition-3", false),
            ("run 1 image root-AA", "move 1 image root-AA", "run 1 image root-BB", false),
        ] {
            let fixture = Fixture::new(&[]);
            let all = [new, served, running].map(|version| add(&fixture, version));
            let found = fixture.states.versions().goes_back(&all[0], &all[1], &all[2]);
            assert_eq!(found, Ok(Some(goes_back)), "{served}, {running}, {new}");
        }
    }

    #[test]
    fn a_member_that_lacks_the_earlier_version_recognises_it_or_cannot_tell() {
        let served = add(&Fixture::new(&[]), "run 1 edition-2");
        let fixture = Fixture::new(&[]);
        let running = add(&fixture, "run 2 edition-3");
        for (new, goes_back) in [("run 1 edition-3", Some(true)), ("run 3 edition-3", None)] {
            let found = fixture.states.versions().goes_back(&add(&fixture, new), &served, &running);
            assert_eq!(found, Ok(goes_back), "{new}");
        }
    }
}
