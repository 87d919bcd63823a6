//! Stores the variables of versions.
//!
//! ```text
//! DATA/versions/roots/HASH.env   their canonical text, with mode 0600
//! ```

use crate::versions::ProgramVersions;
use quorate_types::Digest;
use quorate_version::{EnvFile, FilesError, env_file::refusal};
use std::path::PathBuf;

impl ProgramVersions {
    pub(crate) fn env_file_path(&self, hash: &Digest) -> PathBuf {
        self.roots().folder(hash).with_extension("env")
    }

    /// Stores variables, which must have this hash.
    pub fn add_env_file(&self, hash: &Digest, file: &EnvFile) -> Result<(), FilesError> {
        file.check_hash(hash)?;
        self.store.create_once(&self.env_file_path(hash), |copy| {
            file.write(copy).map_err(FilesError::at(copy))
        })
    }

    pub(crate) fn read_env_file(&self, hash: &Digest) -> Result<EnvFile, FilesError> {
        let path = self.env_file_path(hash);
        if !path.exists() {
            return Err(refusal(&path, "it is missing; pass it with --env-file"));
        }
        let file = EnvFile::read(&path)?;
        file.check_hash(hash).and(Ok(file))
    }
}
