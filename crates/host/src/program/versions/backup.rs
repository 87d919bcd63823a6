//! Copies a store, for a backup or from one. Its owner may be running.
//!
//! A stored version never changes, apart from its readiness. A kept state changes or is removed
//! only with a newer manifest. So a copy is consistent if the newest manifest stayed the same.

use super::{
    FIRST_FILE, KEPT_PREFIX, PYTHON_CACHE, ProgramVersions, READY_FILE, copy_all, copy_entry,
    linked, list_entries, remove, version_digest,
};
use crate::program::{FilesError, states::parse_digest, system};
use quorate_rollup::units::Position;
use quorate_system::files::{ignore_not_found, make_folder};
use quorate_types::Digest;
use std::{
    fs, io,
    path::{Path, PathBuf},
};

/// How often the kept state is copied while newer ones replace it.
const ATTEMPTS_MAX: u32 = 20;

/// The contents of a copied store.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct CopiedVersions {
    /// The number of versions.
    pub versions: usize,
    /// The position at which the kept files end, if there are any.
    pub kept: Option<Position>,
}

impl ProgramVersions {
    /// Returns the store's folder.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Copies the newest kept state and all versions into a store that does not exist yet.
    ///
    /// # Errors
    /// [`FilesError`], also if a version no longer has its hash.
    pub fn copy_to(&self, to: &Self) -> Result<CopiedVersions, FilesError> {
        // Listing treats a folder that cannot be read as an empty one.
        ignore_not_found(fs::read_dir(&self.0).map(drop)).map_err(FilesError::at(&self.0))?;
        make_folder(&to.0).map_err(FilesError::at(&to.0))?;
        // The versions come second, so that they include those that the kept state names.
        let kept = self.copy_kept(to)?;
        self.copy_first_to(to)?;
        Ok(CopiedVersions { versions: self.copy_versions_to(to)?, kept })
    }

    /// Copies the name of the first version. A replica must never take that from a backup.
    pub fn copy_first_to(&self, to: &Self) -> Result<(), FilesError> {
        let first = self.0.join(FIRST_FILE);
        ignore_not_found(copy_entry(&first, &to.0.join(FIRST_FILE))).map_err(FilesError::at(&first))
    }

    /// Returns the stored versions.
    pub fn all(&self) -> Vec<Digest> {
        self.names().filter_map(|name| parse_digest(&name)).collect()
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
        for files in
            self.names().filter_map(|it| parse_digest(&it)).map(|it| self.folder(&it).join("files"))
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
        let versions = self.all();
        for version in versions.iter().filter(|version| !to.contains(version)) {
            let from = self.folder(version);
            copy_version(&from, &to.folder(version), version).map_err(FilesError::at(&from))?;
        }
        for version in &versions {
            to.copy_inputs(self, version)?;
            let folder = to.folder(version);
            system::copy_record(&self.folder(version), &folder).map_err(FilesError::at(&folder))?;
        }
        if !versions.is_empty() {
            super::sync_all(&to.0).map_err(FilesError::at(&to.0))?;
        }
        Ok(versions.len())
    }

    fn copy_kept(&self, to: &Self) -> Result<Option<Position>, FilesError> {
        for _ in 0..ATTEMPTS_MAX {
            let newest = self.newest();
            let Some((manifest, folder)) = &newest else { return Ok(None) };
            let copy = to.0.join(format!("{KEPT_PREFIX}{}", manifest.next));
            let copied = copy_all(folder, &copy);
            if self.newest() == newest {
                return copied
                    .map(|()| Some(Position(manifest.next.0)))
                    .map_err(FilesError::at(folder));
            }
            remove(&copy)?;
        }
        let reason = "checkpoints replace the kept files faster than they can be copied; try again \
                      under less load";
        Err(FilesError::at(&self.0)(io::Error::other(reason)))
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
    match version_digest(&fs::read_to_string(folder.join("line"))?, &files, &files)? == *version {
        true => Ok(()),
        false => Err(io::Error::other("the version's files changed after its deployment")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    fn store(folder: &Path, name: &str) -> ProgramVersions {
        ProgramVersions::beside(&folder.join(name).join("program"))
    }

    #[test]
    fn a_copy_has_one_whole_state_although_newer_ones_are_kept_meanwhile() {
        let folder = tempfile::tempdir().unwrap();
        let home = folder.path().join("running/program");
        let keep = |next: u64| ProgramVersions::kept_for_test(&home, next, &next.to_string());
        let source = keep(1);
        thread::scope(|scope| {
            let running = scope.spawn(|| (2..12).for_each(|next| drop(keep(next))));
            let mut copies = 0..;
            while let Some(number) = copies.next().filter(|it| *it == 0 || !running.is_finished()) {
                let copy = store(folder.path(), &number.to_string());
                let Some(position) = source.copy_to(&copy).unwrap().kept else { continue };
                let (manifest, kept) = copy.newest().unwrap();
                let text = fs::read_to_string(kept.join("work/shop.db")).unwrap();
                assert_eq!((text, manifest.next.0), (position.to_string(), position.0));
                assert!(copy.contains(&manifest.version));
            }
        });
        let last = source.copy_to(&store(folder.path(), "last")).unwrap();
        assert_eq!(last, CopiedVersions { versions: 1, kept: Some(Position(11)) });
    }

    #[test]
    fn a_version_keeps_its_readiness_and_is_refused_once_its_files_have_changed() {
        let folder = tempfile::tempdir().unwrap();
        let [source, copy, other] = ["a", "b", "c"].map(|name| store(folder.path(), name));
        let (version, _) = source.add("run", None).unwrap();
        fs::create_dir(source.folder(&version).join("files/__pycache__")).unwrap();
        source.set_readiness(&version, Some("up".to_owned()), None).unwrap();
        assert_eq!(source.copy_to(&copy), Ok(CopiedVersions { versions: 1, kept: None }));
        assert!(!copy.folder(&version).join("files/__pycache__").exists());
        assert_eq!(copy.stored_readiness(&version), (Some("up".to_owned()), None));
        fs::write(source.folder(&version).join("files/added"), "").unwrap();
        assert!(source.copy_to(&other).unwrap_err().to_string().contains("changed after"));
    }
}
