//! Copies a version under another hash. Deploying the copy is a checkpoint on demand.

use super::{ProgramVersions, hash_files, hash_version};
use quorate_types::Digest;
use quorate_version::{FilesError, Profile};
use std::io;

/// The values of [`Profile::again`].
pub(super) const AGAIN: [Option<bool>; 3] = [None, Some(true), Some(false)];

impl ProgramVersions {
    /// Returns the hash and the command line of a stored version with each value of [`AGAIN`].
    fn copies_of(&self, version: &Digest) -> io::Result<Vec<(Digest, String)>> {
        self.copies_with(version, |rules| {
            AGAIN.map(|again| Profile { again, ..rules.clone() }).into()
        })
    }

    /// Likewise, but with each of the rules that `vary` makes of its own.
    pub(super) fn copies_with(
        &self,
        version: &Digest,
        vary: impl FnOnce(&Profile) -> Vec<Profile>,
    ) -> io::Result<Vec<(Digest, String)>> {
        let folder = self.folder(version);
        let stored = super::read_version(&folder)?;
        let files = folder.join("files");
        let listed = hash_files(stored.profile(), &files, &files)?;
        if hash_version(stored.text(), &listed)? != *version {
            return Err(io::Error::other("the version's files changed after its deployment"));
        }
        let commands = vary(stored.profile()).into_iter().map(|rules| rules.join(stored.line()));
        commands.map(|command| Ok((hash_version(&command, &listed)?, command))).collect()
    }

    /// Stores the copy that follows a version. Returns its digest, and whether it is new.
    pub fn add_again(&self, version: &Digest) -> Result<(Digest, bool), FilesError> {
        let copies = self.copies_of(version).map_err(FilesError::at(&self.folder(version)))?;
        let (set, _) = &copies[1];
        let (_, command) = &copies[if set == version { 2 } else { 1 }];
        self.add_copy(version, command)
    }

    pub(super) fn add_copy(
        &self,
        version: &Digest,
        command: &str,
    ) -> Result<(Digest, bool), FilesError> {
        let (copy, is_new) = self.add(command, Some(&self.folder(version).join("files")))?;
        let (output, wait_ms) = self.stored_readiness(version);
        self.set_readiness(&copy, output, wait_ms)?;
        Ok((copy, is_new))
    }

    /// Stores a missing version, if it is a copy of a stored one. Returns whether it is there now.
    pub fn derive(&self, version: &Digest) -> Result<bool, FilesError> {
        for stored in self.all() {
            if self.contains(version) {
                break;
            }
            let copies = self.copies_of(&stored).unwrap_or_default();
            if let Some((_, command)) = copies.iter().find(|(copy, _)| copy == version) {
                self.add_copy(&stored, command)?;
            }
        }
        Ok(self.contains(version))
    }

    /// Gives a version's readiness settings to its stored copies, from which later ones may derive.
    pub fn share_readiness(&self, version: &Digest) -> Result<(), FilesError> {
        let (output, wait_ms) = self.stored_readiness(version);
        if output.is_none() && wait_ms.is_none() {
            return Ok(());
        }
        let copies = self.copies_of(version).unwrap_or_default();
        copies
            .iter()
            .filter(|(copy, _)| self.contains(copy))
            .try_for_each(|(copy, _)| self.set_readiness(copy, output.clone(), wait_ms))
    }

    /// Whether `named`, in hex, is this version or one of its copies.
    pub fn is_named_by(&self, version: &Digest, named: &str) -> bool {
        version.to_string() == named
            || self
                .copies_of(version)
                .unwrap_or_default()
                .iter()
                .any(|(copy, _)| copy.to_string() == named)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;
    use std::fs;

    #[test]
    fn two_copies_take_turns_and_every_replica_can_derive_them() {
        for rules in [Profile::default(), Profile::NEWEST] {
            let [own, peer, empty] = [(); 3].map(|()| Fixture::new(&[("app", "one")]));
            let [first, _] = [&own, &peer].map(|replica| replica.add(&rules.join("run")));
            own.states.versions().set_readiness(&first, None, Some(7)).unwrap();
            let (second, _) = own.states.versions().add_again(&first).unwrap();
            let (third, _) = own.states.versions().add_again(&second).unwrap();
            assert_eq!(own.states.versions().add_again(&third), Ok((second, false)));
            assert_eq!(own.states.versions().all().len(), 3);
            assert_eq!(own.states.versions().stored_readiness(&third), (None, Some(7)));
            own.states.versions().set_readiness(&third, None, Some(8)).unwrap();
            own.states.versions().share_readiness(&third).unwrap();
            assert_eq!(own.states.versions().stored_readiness(&second), (None, Some(8)));
            assert!(own.states.versions().is_named_by(&third, &first.to_string()));
            assert_eq!(
                [third, Digest::ZERO].map(|version| peer.states.versions().derive(&version)),
                [Ok(true), Ok(false)]
            );
            for Fixture { states, plan, .. } in [&peer, &empty] {
                let deployed =
                    states.versions().add_deployed("run", plan.version.files.as_deref(), &[second]);
                assert_eq!(deployed.unwrap().0, second, "the same files propose nothing");
            }
        }
    }

    #[test]
    fn a_version_whose_files_have_changed_is_not_copied() {
        let fixture = Fixture::new(&[("app", "one")]);
        let version = fixture.add("run");
        fs::write(fixture.states.versions().folder(&version).join("files/app"), "two").unwrap();
        assert!(fixture.states.versions().add_again(&version).is_err());
    }
}
