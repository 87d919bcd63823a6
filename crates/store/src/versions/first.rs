//! The first version of a program. No entry of the log names it, so members must compare it.

use super::{FIRST_FILE, ProgramVersions, Unhashed, hash_files, hash_version};
use crate::files::{copy_files, remove};
use quorate_system::files::{make_folder, write};
use quorate_types::{Digest, Wire as _};
use quorate_version::{FilesError, Version};
use std::{fs, io, path::Path};

const FILES_HASH_FILE: &str = "files-hash";
const FIXED_FILE: &str = "first-fixed";

/// Stands for the first version at a member that has joined without it, until its peers name it.
pub const UNKNOWN_FIRST: Digest = Digest::ZERO;

/// What identifies a version.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct VersionHashes {
    /// The hash of its command line and its files.
    pub version: Digest,
    /// The hash of its files alone.
    pub files: Digest,
}

impl VersionHashes {
    /// Hashes a version without storing it. The files are copied into the empty folder `scratch`.
    pub fn of(version: &Version, scratch: &Path) -> Result<Self, FilesError> {
        let files = version.files.as_deref();
        let copy = scratch.join("files");
        make_folder(&copy).map_err(FilesError::at(&copy))?;
        if let Some(files) = files {
            copy_files(files, &copy)?;
        }
        Self::of_copy(version, &copy, files.unwrap_or(&copy)).map_err(FilesError::at(&copy))
    }

    fn of_copy(version: &Version, copy: &Path, from: &Path) -> io::Result<Self> {
        let listed = hash_files(version.profile(), copy, from)?;
        Ok(Self {
            version: hash_version(version.text(), &listed)?,
            files: hash_version("", &listed)?,
        })
    }
}

impl ProgramVersions {
    /// Returns the version that the configuration names. Once another version exists, the first one
    /// is fixed, and only deployments change the program.
    pub(crate) fn choose_first(
        &self,
        configured: &Version,
        has_state: impl FnOnce() -> bool,
    ) -> Result<Digest, FilesError> {
        if !configured.is_named() {
            make_folder(self.path()).map_err(FilesError::at(self.path()))?;
            return Ok(self.stored_first().unwrap_or(UNKNOWN_FIRST));
        }
        match self.add_configured_inputs(configured) {
            // A backup, another store or a deployment may still supply the right file.
            Err(
                error @ (FilesError::Root { .. }
                | FilesError::Image { .. }
                | FilesError::Script { .. }
                | FilesError::Bundle { .. }
                | FilesError::EnvFile { .. }),
            ) => {
                tracing::warn!(code = error.code(), "{error}")
            }
            added => added?,
        }
        let known = self.stored_first();
        if let Some(known) = known.filter(|known| self.contains(known) && self.has_others(known)) {
            return Ok(known);
        }
        let path = self.path().join(FIRST_FILE);
        let (version, _) = self
            .add_as(configured.files.as_deref(), Unhashed::Refresh, |_| Ok(configured.clone()))?;
        // After damage, the original may have been edited since it executed the log.
        if let Some(known) = known
            && self.store.damaged_names().next().is_some()
        {
            return Ok(known);
        }
        // A kept state needs its version's files, to tell them from those that the program wrote.
        let is_fixed = known.is_some() && has_state();
        if known != Some(version) && !is_fixed {
            write(&path, version.to_wire()).map_err(FilesError::at(&path))?;
            if let Some(known) = known {
                remove(&self.folder(&known))?;
            }
        }
        Ok(version)
    }

    /// Returns the version that executed the start of the log, unless the configured one still
    /// replaces it. Writes nothing, because the replica may be running.
    pub fn fixed_first(&self, configured: &Version) -> Option<Digest> {
        self.stored_first().filter(|first| !configured.is_named() || self.has_others(first))
    }

    /// Returns the version that executed the start of the log, if the store names it.
    pub fn stored_first(&self) -> Option<Digest> {
        Digest::from_wire(&fs::read(self.path().join(FIRST_FILE)).ok()?, 32).ok()
    }

    fn has_others(&self, version: &Digest) -> bool {
        let version = version.to_string();
        let is_other = |name: &String| name.len() == version.len() && *name != version;
        self.store.names().any(|name| is_other(&name) || name == FIXED_FILE)
    }

    /// Keeps the first version fixed, although another one is about to be deleted.
    pub(super) fn fix_first(&self) -> io::Result<()> {
        write(&self.path().join(FIXED_FILE), "")
    }

    /// Returns the hashes of the first version, once they are noted.
    pub fn first_hashes(&self) -> Option<VersionHashes> {
        let version = self.stored_first()?;
        let bytes = fs::read(self.folder(&version).join(FILES_HASH_FILE)).ok()?;
        Some(VersionHashes { version, files: Digest::from_wire(&bytes, 32).ok()? })
    }

    /// Notes those hashes, unless that was done before.
    pub fn note_first_hashes(&self) -> io::Result<()> {
        if self.first_hashes().is_some() {
            return Ok(());
        }
        let Some(version) = self.stored_first() else { return Ok(()) };
        let folder = self.folder(&version);

        let files = folder.join("files");
        write(
            &folder.join(FILES_HASH_FILE),
            VersionHashes::of_copy(&super::read_version(&folder)?, &files, &files)?.files.to_wire(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::tests::Fixture;
    use quorate_replica::checkpoints::versions::Readiness;
    use quorate_version::Profile;

    #[test]
    fn a_member_without_a_first_version_stores_none_and_takes_the_name_that_it_gets() {
        let fixture = Fixture::new(&[]);
        let versions = fixture.states.versions();
        let command = Profile::NEWEST.join("");
        let unnamed = Version::parse(command).unwrap();
        assert_eq!(fixture.states.first_version(&unnamed), Ok(UNKNOWN_FIRST));
        assert!(versions.all().is_empty());
        let first = fixture.add("run");
        for named in [first, Digest([1; 32])] {
            versions.name_first(&named).unwrap();
            assert_eq!(fixture.states.first_version(&unnamed), Ok(first));
        }
        assert_eq!(versions.fixed_first(&unnamed), Some(first));
        let ready = Readiness { output: Some("up".to_owned()), wait_ms: 7 };
        versions.adopt_defaults(&first, &ready).unwrap();
        assert_eq!(
            versions.offered_readiness(Some(&fixture.add("next")), &Default::default()),
            ready
        );
    }
}
