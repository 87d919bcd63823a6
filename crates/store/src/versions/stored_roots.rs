//! Stores the archives of roots, and unpacks them.
//!
//! ```text
//! DATA/versions/roots/HASH.tar   the archive, which versions share
//! DATA/versions/roots/NAME/      its files in one layout; a cache that is never copied
//! DATA/versions/roots/NAME.replaced   the next switch deletes those files
//! ```

use crate::{store_folder::StoreFolder, versions::ProgramVersions};
use quorate_image::{
    ImageConfig, RootArchive,
    image::{LIST_FILE, OWNERS_FILE, files_in},
    root::store_copy,
};
use quorate_system::{entries, files::rename};
use quorate_types::Digest;
use quorate_version::{
    FilesError, RootId,
    roots::{Layout, UnpackedRoot},
};
use std::path::{Path, PathBuf};

/// The roots and images that versions name.
#[derive(Debug)]
pub struct StoredRoots<'a> {
    pub(crate) store: &'a StoreFolder,
}

impl ProgramVersions {
    /// Returns the part of the store that holds roots and images.
    pub fn roots(&self) -> StoredRoots<'_> {
        StoredRoots { store: &self.store }
    }
}

impl StoredRoots<'_> {
    pub(crate) fn path(&self) -> PathBuf {
        self.store.path().join("roots")
    }

    /// Returns the folder with this name.
    pub(crate) fn folder(&self, root: &Digest) -> PathBuf {
        self.path().join(root.to_string())
    }

    /// Returns the folder that a program sees as `/`.
    pub fn files(&self, root: UnpackedRoot) -> PathBuf {
        files_in(self.folder(&root.name()), root.layout)
    }

    /// Returns the file with an image's owners.
    pub(crate) fn owners(&self, root: UnpackedRoot) -> PathBuf {
        self.folder(&root.name()).join(OWNERS_FILE)
    }

    /// Returns the file that lists an unpacked image's entries, and writes it if it is missing.
    pub(crate) fn list(&self, root: UnpackedRoot) -> Result<PathBuf, FilesError> {
        let path = self.folder(&root.name()).join(LIST_FILE);
        self.store
            .create_once(&path, |to| self.archive(root.id).list(root.layout, to))
            .and(Ok(path))
    }

    pub(crate) fn archive(&self, root: RootId) -> RootArchive {
        RootArchive { path: self.folder(&root.hash()).with_extension("tar"), id: root }
    }

    /// Stores a copy of an archive, which must hold this root.
    pub fn add(&self, root: RootId, source: &Path) -> Result<(), FilesError> {
        self.store.create_once(&self.archive(root).path, |copy| store_copy(root, source, copy))
    }

    pub(crate) fn image_config(&self, id: Digest) -> Result<ImageConfig, FilesError> {
        ImageConfig::read_stored(&self.archive(RootId::Image(id)).path, &id)
    }

    /// Unpacks a stored root, unless that was done before.
    pub(crate) fn unpack(&self, unpacked: UnpackedRoot) -> Result<(), FilesError> {
        let archive = self.archive(unpacked.id);
        archive.check_exists()?;
        self.unmark_replaced(&unpacked.name());
        let unpack = |folder: &Path| archive.unpack(unpacked.layout, folder);
        self.store.create_once(&self.folder(&unpacked.name()), unpack)
    }

    /// Removes a root's files in every layout, but not its archive.
    pub fn remove_unpacked(&self, id: RootId) -> Result<(), FilesError> {
        Layout::ALL
            .into_iter()
            .try_for_each(|layout| self.remove_layout(UnpackedRoot { id, layout }))
    }

    fn remove_layout(&self, root: UnpackedRoot) -> Result<(), FilesError> {
        let folder = self.folder(&root.name());
        let remove = || {
            let unfinished = self.store.unfinished_folder()?;
            rename(&folder, &unfinished).and_then(|()| entries::remove_written(&unfinished))
        };
        if folder.exists() { remove().map_err(FilesError::at(&folder)) } else { Ok(()) }
    }
}
