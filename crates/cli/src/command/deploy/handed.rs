//! Hands a version's variables, its bundle and its images to a member in private files.
//!
//! They must not travel in the request, because any local user can take the port of a member that
//! is down. The member may also be unable to read the operator's own files or cache.

use crate::{Failure, files, setup::refusal};
use quorate_gateway::NewVersion;
use quorate_image::RootArchive;
use quorate_store::Store;
use quorate_system::files::{give_to_owner, make_folder};
use std::{
    io,
    path::{Path, PathBuf},
};

/// The copies, which are removed when this is dropped.
#[derive(Default)]
pub(super) struct Handed(Vec<PathBuf>);

impl Handed {
    /// Writes a file beside a member's keys. A development cluster runs as this user.
    pub(super) fn secret(
        &mut self,
        keys: Option<&Path>,
        write: impl FnOnce(&Path) -> io::Result<()>,
    ) -> Result<PathBuf, Failure> {
        let folder = match keys {
            Some(keys) => files::canonical_folder(keys)?,
            None => files::create_temp_folder("quorate-deploy")?,
        };
        let path = folder.join(format!("deploy-{}.env", std::process::id()));
        self.0.push(if keys.is_some() { path.clone() } else { folder });
        let written = write(&path).and_then(|()| give_to_owner(&path));
        written.map_err(|error| Failure::file(&path, &error)).and(Ok(path))
    }

    /// Copies the images that the member with this program's folder lacks, and lets a request name
    /// those copies. The replica ignores the path of an image that it has.
    pub(super) fn images<'a>(
        &mut self,
        home: &Path,
        archives: impl Iterator<Item = &'a RootArchive>,
        request: &mut NewVersion,
    ) -> Result<(), Failure> {
        let store = Store::of_program(home).versions();
        let at_store = |error| Failure::file(store.path(), &error);
        let folder = std::path::absolute(store.handover_folder()).map_err(at_store)?;
        if !store.path().is_dir() {
            return Ok(());
        }
        self.0.push(folder.clone());
        make_folder(&folder).map_err(at_store)?;
        for archive in archives.filter(|archive| !store.has_root(archive.id)) {
            let copy = folder.join(archive.id.hash().to_string());
            if !copy.exists() {
                archive.copy_to(&copy).map_err(refusal)?;
            }
            let paths = request.images.values_mut().chain(&mut request.root);
            paths.filter(|path| **path == archive.path).for_each(|path| path.clone_from(&copy));
        }
        give_to_owner(&folder).map_err(at_store)
    }
}

impl Drop for Handed {
    fn drop(&mut self) {
        for path in &self.0 {
            // A leftover is as private as the keys.
            let _ = std::fs::remove_file(path).or_else(|_is_folder| std::fs::remove_dir_all(path));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_version::EnvFile;
    use std::{fs, os::unix::fs::MetadataExt as _};

    #[test]
    fn the_copy_is_private_and_does_not_stay() {
        let (keys, own) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        fs::write(own.path(), "A=1").unwrap();
        let variables = EnvFile::read(own.path()).unwrap();
        let mut handed = Handed::default();
        let path = handed.secret(Some(keys.path()), |path| variables.write(path)).unwrap();
        assert_eq!(EnvFile::read(&path).unwrap().hash(), variables.hash());
        assert_eq!(path.metadata().unwrap().mode() & 0o777, 0o600);
        drop(handed);
        assert_eq!(keys.path().read_dir().unwrap().count(), 0);
    }
}
