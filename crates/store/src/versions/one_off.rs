//! Copies a version with an operators' command. Deploying the copy runs that command.

use super::ProgramVersions;
use quorate_system::files::write;
use quorate_types::Digest;
use quorate_version::{FilesError, OneOff, Profile};
use std::fs;

/// The file with the number of the last command that the operator knows.
const SEEN_FILE: &str = "seen-command";

impl ProgramVersions {
    /// Stores the copy of a version with this command. Returns its digest, and whether it is new.
    pub fn add_one_off(
        &self,
        version: &Digest,
        once: OneOff,
    ) -> Result<(Digest, bool), FilesError> {
        let rules = Profile { once: Some(once), ..self.rules_of(version).unwrap_or_default() };
        rules.check().map_err(FilesError::Options)?;
        let copies = self.copies_with(version, |_own| vec![rules]);
        let copies = copies.map_err(FilesError::at(&self.folder(version)))?;
        self.add_copy(version, &copies[0].1)
    }

    /// Stores a missing version, if it is the copy of a stored one with this command.
    pub fn derive_one_off(&self, missing: &Digest, once: &OneOff) -> Result<(), FilesError> {
        for stored in self.all() {
            let vary = |rules: &Profile| {
                vec![Profile { once: Some(once.clone().placed_in(rules)), ..rules.clone() }]
            };
            let copies = self.copies_with(&stored, vary).unwrap_or_default();
            if let Some((_copy, command)) = copies.iter().find(|(copy, _command)| copy == missing) {
                return self.add_copy(&stored, command).map(drop);
            }
        }
        Ok(())
    }

    /// Returns the number of the last command that the operator has voted for, or has seen.
    pub fn seen_one_off(&self) -> Option<u64> {
        fs::read_to_string(self.path().join(SEEN_FILE)).ok()?.parse().ok()
    }

    /// Records that number.
    pub fn note_one_off(&self, number: u64) -> Result<(), FilesError> {
        let path = self.path().join(SEEN_FILE);
        write(&path, number.to_string()).map_err(FilesError::at(&path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;

    #[test]
    fn no_deployment_inherits_a_command_but_one_without_a_change_names_its_version() {
        let [own, peer] = [(); 2].map(|()| Fixture::new(&[("app", "one")]));
        let [first, _] = [&own, &peer].map(|member| member.add(&Profile::NEWEST.join("run")));
        let once = OneOff { number: 1, words: vec!["true".into()], ..OneOff::default() };
        let versions = own.states.versions();
        let (copy, _is_new) = versions.add_one_off(&first, once.clone()).unwrap();
        let deploy =
            |line| versions.add_deployed(line, own.plan.version.files.as_deref(), &[copy]).unwrap();
        assert_eq!(deploy("run").0, copy);
        assert_eq!(versions.rules_of(&deploy("walk").0).unwrap().once, None);

        peer.states.versions().derive_one_off(&copy, &once).unwrap();
        assert!(peer.states.versions().contains(&copy));
    }
}
