//! Copies versions, for a backup or from one. Their owner may be running, because a stored version
//! never changes, apart from its readiness.

use super::{FIRST_FILE, ProgramVersions, READY_FILE, linked, system_record, version_digest};
use crate::files::{copy_all, copy_entry, list_entries};
use quorate_system::files::ignore_not_found;
use quorate_types::Digest;
use quorate_version::{FilesError, layout::PYTHON_CACHE, parse_digest};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

impl ProgramVersions {
    /// Returns the store's folder.
    pub fn path(&self) -> &Path {
        self.store.path()
    }

    /// Copies the name of the first version. A replica must never take that from a backup.
    pub fn copy_first_to(&self, to: &Self) -> Result<(), FilesError> {
        let first = self.path().join(FIRST_FILE);
        ignore_not_found(copy_entry(&first, &to.path().join(FIRST_FILE)))
            .map_err(FilesError::at(&first))
    }

    /// Returns the stored versions.
    pub fn all(&self) -> Vec<Digest> {
        self.store.names().filter_map(|name| parse_digest(&name)).collect()
    }

    /// Lists what a version's hash covers only in part, or not at all: its links and its readiness.
    pub fn unhashed_parts(&self, version: &Digest) -> Vec<PathBuf> {
        let folder = self.folder(version);
        let mut parts = linked::outward_links(&folder.join("files")).unwrap_or_default();
        parts.extend(folder.join(READY_FILE).exists().then(|| READY_FILE.into()));
        parts
    }

    /// Lists the paths outside the store that its versions need, and that a backup therefore lacks.
    pub fn outside_paths(&self) -> Vec<PathBuf> {
        let mut paths = Vec::new();
        for files in self
            .store
            .names()
            .filter_map(|it| parse_digest(&it))
            .map(|it| self.folder(&it).join("files"))
        {
            let links = linked::outward_links(&files).unwrap_or_default().into_iter();
            let outside = links.filter(|it| !linked::folder_of(&files).join(it).exists());
            paths.extend(outside.filter_map(|it| files.join(it).read_link().ok()));
        }
        paths.sort();
        paths.dedup();
        paths
    }

    /// Copies only the versions, which their hashes identify. Returns their number.
    pub fn copy_versions_to(&self, to: &Self) -> Result<usize, FilesError> {
        // A store that cannot be locked does not exist, or has no replica that would delete.
        let _lock = self.lock_existing();
        let versions = self.all();
        for version in versions.iter().filter(|version| !to.contains(version)) {
            let from = self.folder(version);
            copy_version(&from, &to.folder(version), version).map_err(FilesError::at(&from))?;
        }
        for version in &versions {
            to.copy_inputs(self, version)?;
            let folder = to.folder(version);
            system_record::copy_record(&self.folder(version), &folder)
                .map_err(FilesError::at(&folder))?;
        }
        if !versions.is_empty() {
            crate::files::entries::sync_all(to.path()).map_err(FilesError::at(to.path()))?;
        }
        Ok(versions.len())
    }
}

fn copy_version(from: &Path, to: &Path, version: &Digest) -> io::Result<()> {
    copy_own_parts(from, to)?;
    let [original, linked] = [from, to].map(|folder| linked::folder_of(&folder.join("files")));
    if original.exists() {
        copy_all(&original, &linked)?;
    }
    check_hash(to, version)
}

/// Copies a version without what its files link to.
pub(super) fn copy_own_parts(from: &Path, to: &Path) -> io::Result<()> {
    let files = to.join("files");
    copy_all(&from.join("files"), &files)?;
    // No hash covers compiled files, and Python may run them instead of their sources.
    let entries = list_entries(&files, true)?.into_iter().map(|entry| files.join(entry));
    for folder in entries.chain([files.clone()]).filter(|path| !path.is_symlink()) {
        let cache = folder.join(PYTHON_CACHE);
        if cache.symlink_metadata().is_ok_and(|metadata| metadata.is_dir()) {
            fs::remove_dir_all(cache)?;
        }
    }
    // These must not stay links, whose targets could change after the check.
    fs::copy(from.join("line"), to.join("line"))?;
    ignore_not_found(fs::copy(from.join(READY_FILE), to.join(READY_FILE)).map(drop))
}

pub(super) fn check_hash(folder: &Path, version: &Digest) -> io::Result<()> {
    let files = folder.join("files");
    match version_digest(&super::read_version(folder)?, &files, &files)? == *version {
        true => Ok(()),
        false => Err(io::Error::other("the version's files changed after its deployment")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        states::{CopiedVersions, KeptStates},
        store::Store,
    };

    fn store(folder: &Path, name: &str) -> KeptStates {
        Store::at(&folder.join(name)).states()
    }

    #[test]
    fn a_version_keeps_its_readiness_and_is_refused_once_its_files_have_changed() {
        let folder = tempfile::tempdir().unwrap();
        let [source, copy, other] = ["a", "b", "c"].map(|name| store(folder.path(), name));
        let (version, _) = source.versions().add("run", None).unwrap();
        fs::create_dir(source.versions().folder(&version).join("files/__pycache__")).unwrap();
        source.versions().set_readiness(&version, Some("up".to_owned()), None).unwrap();
        assert_eq!(source.copy_to(&copy), Ok(CopiedVersions { versions: 1, kept: None }));
        assert!(!copy.versions().folder(&version).join("files/__pycache__").exists());
        assert_eq!(copy.versions().stored_readiness(&version), (Some("up".to_owned()), None));
        fs::write(source.versions().folder(&version).join("files/added"), "").unwrap();
        assert!(source.copy_to(&other).unwrap_err().to_string().contains("changed after"));
    }
}
