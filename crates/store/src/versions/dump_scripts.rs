//! Stores the dump scripts of versions.
//!
//! ```text
//! DATA/versions/roots/HASH.script   the text of one that is not built in
//! ```

use crate::versions::ProgramVersions;
use quorate_types::Digest;
use quorate_version::{DumpScript, FilesError, scripts::refusal};
use std::path::{Path, PathBuf};

impl ProgramVersions {
    pub(crate) fn script_path(&self, hash: &Digest) -> PathBuf {
        self.roots().folder(hash).with_extension("script")
    }

    pub(crate) fn has_script(&self, hash: &Digest) -> bool {
        self.script_path(hash).exists() || DumpScript::built_in_with(hash).is_some()
    }

    /// Stores a script under its hash.
    pub fn add_script(&self, script: &DumpScript) -> Result<(), FilesError> {
        if script.is_built_in() {
            return Ok(());
        }
        let write = |copy: &Path| script.write(copy).map_err(FilesError::at(copy));
        self.store.create_once(&self.script_path(&script.hash()), write)
    }

    /// Reads a built-in or stored script.
    pub fn read_script(&self, hash: &Digest) -> Result<DumpScript, FilesError> {
        if let Some(script) = DumpScript::built_in_with(hash) {
            return Ok(script);
        }
        let path = self.script_path(hash);
        if !path.exists() {
            return Err(refusal(&path, "it is missing; pass it with --dump"));
        }
        read_script_with(hash, &path)
    }
}

pub(super) fn read_script_with(hash: &Digest, path: &Path) -> Result<DumpScript, FilesError> {
    let script = DumpScript::read(path)?;
    if script.hash() != *hash {
        return Err(refusal(path, format!("its hash is not {hash}; restore the original")));
    }
    Ok(script)
}
