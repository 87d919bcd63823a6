//! Sets damaged files aside, so that nothing starts from them. They may be the last copy of
//! something, so only operators delete them.

use super::{ProgramVersions, hash_files, hash_version};
use crate::program::{FilesError, Preamble, files};
use quorate_gateway::ProgramWarning;
use quorate_system::files::rename;
use quorate_types::Digest;
use std::{fs, io, path::Path};
use tracing::warn;

const DAMAGED_PREFIX: &str = "damaged-";

pub(in crate::program) const STATE_DAMAGED: &str = "state-damaged";
const VERSION_DAMAGED: &str = "version-damaged";

/// Returns whether a comparison with a hash shows damage. A lack of memory or of descriptors does
/// not.
pub(in crate::program) fn shows_damage(matches: io::Result<bool>) -> bool {
    match matches {
        Ok(matches) => !matches,
        Err(error) => error.raw_os_error().is_none_or(|number| {
            [libc::ENOENT, libc::ENOTDIR, libc::EISDIR, libc::EIO, libc::EBADMSG, libc::EUCLEAN]
                .contains(&number)
        }),
    }
}

impl ProgramVersions {
    /// Reads all of a stored version. Returns whether it was damaged, and is missing now.
    pub(crate) fn set_damaged_version_aside(&self, version: &Digest) -> Result<bool, FilesError> {
        let is_damaged = shows_damage(self.has_own_hash(version));
        if is_damaged {
            self.set_aside(&self.folder(version), VERSION_DAMAGED)?;
        }
        Ok(is_damaged)
    }

    fn has_own_hash(&self, version: &Digest) -> io::Result<bool> {
        let folder = self.folder(version);
        let (command, files) = (fs::read_to_string(folder.join("line"))?, folder.join("files"));
        let matches = |rules: &Preamble| -> io::Result<bool> {
            Ok(hash_version(&command, &hash_files(rules, &files, &files)?)? == *version)
        };
        // A later release may have stored it, with rules that this one cannot read.
        Ok(matches(&Preamble::of(&command))? || matches(&Preamble::NEWEST)?)
    }

    /// Makes the next start of a version unpack its root again.
    pub(in crate::program) fn drop_root(&self, version: &Digest) -> Result<(), FilesError> {
        let Some(root) = self.rules_of(version).and_then(|rules| rules.root_id()) else {
            return Ok(());
        };
        let (archive, folder) = (self.root_archive(root).path, self.root_folder(&root.hash()));
        if archive.exists() && shows_damage(root.check(&archive).and(Ok(true))) {
            self.set_aside(&archive, VERSION_DAMAGED)?;
        }
        let remove = || {
            let unfinished = self.unfinished_folder()?;
            rename(&folder, &unfinished).and_then(|()| files::remove_written(&unfinished))
        };
        if folder.exists() { remove().map_err(FilesError::at(&folder)) } else { Ok(()) }
    }

    /// Moves a file or a folder of the store to a name that nothing uses.
    pub(in crate::program) fn set_aside(&self, path: &Path, code: &str) -> Result<(), FilesError> {
        let name = format!("{DAMAGED_PREFIX}{}", path.file_name().unwrap_or_default().display());
        let (mut aside, mut number) = (self.0.join(&name), 1);
        while aside.exists() {
            number += 1;
            aside = self.0.join(format!("{name}-{number}"));
        }
        rename(path, &aside).map_err(FilesError::at(path))?;
        warn!(code, moved_to = %aside.display(), "stored files do not match their hash");
        Ok(())
    }

    pub(super) fn has_damaged_files(&self) -> bool {
        self.names().any(|name| name.starts_with(DAMAGED_PREFIX))
    }

    /// Returns a warning for each kind of files that lie aside.
    pub(in crate::program) fn damage_warnings(&self) -> impl Iterator<Item = ProgramWarning> {
        let is_state =
            |name: &String| ["kept-", "state-"].iter().any(|prefix| name.starts_with(prefix));
        let names =
            self.names().filter_map(|name| Some(name.strip_prefix(DAMAGED_PREFIX)?.to_owned()));
        let (states, versions): (Vec<_>, Vec<_>) = names.partition(is_state);
        let kinds = [(STATE_DAMAGED, "checkpoint", states), (VERSION_DAMAGED, "version", versions)];
        kinds.into_iter().filter(|(.., names)| !names.is_empty()).map(|(code, kind, _)| {
            ProgramWarning {
                code: code.to_owned(),
                reason: format!(
                    "a stored {kind} was damaged; check the disk, and delete \
                 versions/{DAMAGED_PREFIX}* in the data folder once the instance is in step"
                ),
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::program::states::tests::Fixture;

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
        let versions = &fixture.versions;
        for damage in damages {
            let version = fixture.add(&Preamble::NEWEST.join("run"));
            assert_eq!(versions.set_damaged_version_aside(&version), Ok(false));
            damage(&versions.folder(&version)).unwrap();
            assert_eq!(versions.set_damaged_version_aside(&version), Ok(true));
            assert!(versions.all().is_empty());
        }
        assert_eq!(versions.names().count(), damages.len());
        let codes = versions.damage_warnings().map(|warning| warning.code);
        assert_eq!(Vec::from_iter(codes), [VERSION_DAMAGED]);
    }

    #[test]
    fn a_machine_that_lacks_descriptors_has_no_damage() {
        assert!(!shows_damage(Err(io::Error::from_raw_os_error(libc::EMFILE))));
        assert!(shows_damage(Err(io::Error::from_raw_os_error(libc::EIO))));
    }
}
