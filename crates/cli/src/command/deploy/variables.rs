//! Hands a version's variables to a member in a private file.
//!
//! They must not travel in the request, because any local user can take the port of a member that
//! is down. The member may also be unable to read the operator's own file.

use crate::{Failure, files};
use quorate_host::program::EnvFile;
use quorate_system::files::give_to_owner;
use std::path::{Path, PathBuf};

/// A copy of the variables, which is removed when this is dropped.
pub(super) struct HandedVariables {
    pub(super) path: PathBuf,
    temporary_folder: Option<PathBuf>,
}

impl HandedVariables {
    /// Writes them beside a member's keys. A development cluster runs as this user.
    pub(super) fn write(variables: &EnvFile, keys: Option<&Path>) -> Result<Self, Failure> {
        let folder = match keys {
            Some(keys) => files::canonical_folder(keys)?,
            None => files::create_temp_folder("quorate-deploy")?,
        };
        let path = folder.join(format!("deploy-{}.env", std::process::id()));
        let handed = Self { path, temporary_folder: keys.is_none().then_some(folder) };
        let written = variables.write(&handed.path).and_then(|()| give_to_owner(&handed.path));
        written.map_err(|error| Failure::file(&handed.path, &error)).and(Ok(handed))
    }
}

impl Drop for HandedVariables {
    fn drop(&mut self) {
        // A leftover is as private as the keys.
        let _ = std::fs::remove_file(&self.path);
        self.temporary_folder.iter().for_each(|folder| files::remove_folder(folder));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{fs, os::unix::fs::MetadataExt as _};

    #[test]
    fn the_copy_is_private_and_does_not_stay() {
        let (keys, own) = (tempfile::tempdir().unwrap(), tempfile::NamedTempFile::new().unwrap());
        fs::write(own.path(), "A=1").unwrap();
        let variables = EnvFile::read(own.path()).unwrap();
        let handed = HandedVariables::write(&variables, Some(keys.path())).unwrap();
        assert_eq!(EnvFile::read(&handed.path).unwrap().hash(), variables.hash());
        assert_eq!(handed.path.metadata().unwrap().mode() & 0o777, 0o600);
        drop(handed);
        assert_eq!(keys.path().read_dir().unwrap().count(), 0);
    }
}
