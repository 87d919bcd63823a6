//! Sets damaged versions and roots aside, so that nothing starts from them.

use super::{ProgramVersions, hash_files, hash_version};
use crate::store_folder::{damage_warning, shows_damage};
use quorate_system::warning::ProgramWarning;
use quorate_types::Digest;
use quorate_version::{FilesError, Profile, parse_digest};
use std::{fs, io};

pub(super) const VERSION_DAMAGED: &str = "version-damaged";

impl ProgramVersions {
    /// Reads all of a stored version. Returns whether it was damaged, and is missing now.
    pub fn set_damaged_version_aside(&self, version: &Digest) -> Result<bool, FilesError> {
        let is_damaged = shows_damage(self.has_own_hash(version));
        if is_damaged {
            self.store.set_aside(&self.folder(version), VERSION_DAMAGED)?;
        }
        Ok(is_damaged)
    }

    /// Refuses a version that is intact, but has rules that this build does not know.
    pub(crate) fn check_rules(&self, version: &Digest) -> Result<(), FilesError> {
        match self.get(version) {
            Err(error) if self.has_own_hash(version).unwrap_or(false) => Err(error),
            _ => Ok(()),
        }
    }

    fn has_own_hash(&self, version: &Digest) -> io::Result<bool> {
        let folder = self.folder(version);
        let command = fs::read_to_string(folder.join("line"))?;
        let files = folder.join("files");
        let matches = |rules: &Profile| -> io::Result<bool> {
            Ok(hash_version(&command, &hash_files(rules, &files, &files)?)? == *version)
        };
        // A later release may have stored it, with rules that this one cannot read.
        Ok(matches(&Profile::split(&command).unwrap_or_default().0)? || matches(&Profile::NEWEST)?)
    }

    /// Makes the next start of a version unpack its roots again.
    pub fn drop_root(&self, version: &Digest) -> Result<(), FilesError> {
        let rules = self.rules_of(version).unwrap_or_default();
        self.drop_damaged_bundle(&rules)?;
        for root in rules.root_ids() {
            let archive = self.roots().archive(root).path;
            if archive.exists()
                && shows_damage(quorate_image::root::check_stored(root, &archive).and(Ok(true)))
            {
                self.store.set_aside(&archive, VERSION_DAMAGED)?;
            }
            self.roots().remove_unpacked(root)?;
        }
        Ok(())
    }

    /// Returns a warning while a version or a root lies aside. Their names begin with a hash.
    pub fn damage_warning(&self) -> Option<ProgramWarning> {
        let has_hash = |name: String| name.get(..64).and_then(parse_digest).is_some();
        self.store.damaged_names().any(has_hash).then(|| damage_warning(VERSION_DAMAGED, "version"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;
    use std::path::Path;

    #[test]
    fn a_change_of_the_command_line_or_of_any_file_is_found_and_the_files_stay() {
        let damages: [fn(&Path) -> io::Result<()>; 5] = [
            |folder| fs::write(folder.join("line"), "ruo"),
            |folder| fs::write(folder.join("line"), b"ru\xee"),
            |folder| fs::write(folder.join("files/app"), "900"),
            |folder| fs::write(folder.join("files/other"), ""),
            |folder| fs::remove_dir_all(folder.join("files")),
        ];
        let fixture = Fixture::new(&[("app", "100")]);
        let versions = fixture.states.versions();
        for damage in damages {
            let version = fixture.add(&Profile::NEWEST.join("run"));
            assert_eq!(versions.set_damaged_version_aside(&version), Ok(false));
            damage(&versions.folder(&version)).unwrap();
            assert_eq!(versions.set_damaged_version_aside(&version), Ok(true));
            assert!(versions.all().is_empty());
        }
        assert_eq!(versions.store.names().count(), damages.len());
        assert_eq!(versions.damage_warning().unwrap().code, VERSION_DAMAGED);
        assert!(fixture.states.damage_warning().is_none());
    }
}
