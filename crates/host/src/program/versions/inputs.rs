//! What a version needs besides its folder: its root and its variables. Versions share both.

use super::ProgramVersions;
use crate::program::{FilesError, ProgramPlan};
use quorate_types::Digest;

impl ProgramVersions {
    /// Returns what a stored version lacks: each option that supplies something, with its hash.
    pub fn missing_inputs(&self, version: &Digest) -> Vec<(&'static str, Digest)> {
        let (rules, mut missing) = (self.rules_of(version).unwrap_or_default(), Vec::new());
        if let Some(root) = rules.root_id()
            && !self.root_archive(root).path.exists()
        {
            missing.push((root.option(), root.hash()));
        }
        if let Some(hash) = rules.env_file_hash()
            && !self.env_file_path(&hash).exists()
        {
            missing.push(("--env-file", hash));
        }
        missing
    }

    /// Whether a version is stored with everything that it needs.
    pub(crate) fn is_complete(&self, version: &Digest) -> bool {
        self.contains(version) && self.missing_inputs(version).is_empty()
    }

    /// Copies what a stored version lacks from another store, as far as that has it.
    pub(super) fn copy_inputs(&self, source: &Self, version: &Digest) -> Result<(), FilesError> {
        let rules = self.rules_of(version).unwrap_or_default();
        if let Some(root) = rules.root_id()
            && source.root_archive(root).path.exists()
        {
            self.add_root(root, &source.root_archive(root).path)?;
        }
        match rules.env_file_hash() {
            Some(hash) if source.env_file_path(&hash).exists() => {
                self.copy_env_file(&hash, &source.env_file_path(&hash))
            }
            _ => Ok(()),
        }
    }

    /// Copies what a plan needs from the files that it names, as far as those exist.
    pub(in crate::program) fn add_configured_inputs(
        &self,
        plan: &ProgramPlan,
    ) -> Result<(), FilesError> {
        let rules = plan.rules();
        if let (Some(root), Some(archive)) = (rules.root_id(), &plan.root)
            && archive.exists()
        {
            self.add_root(root, archive)?;
        }
        match (rules.env_file_hash(), &plan.env_file) {
            (Some(hash), Some(file)) if file.exists() => self.copy_env_file(&hash, file),
            _ => Ok(()),
        }
    }
}
