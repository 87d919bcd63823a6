//! Stores the archives of roots, and unpacks them.

use super::{ImageConfig, RootArchive, RootId, flat::FlatRoot, image::ImageFile, refusal};
use crate::program::{FilesError, files, store_folder::StoreFolder, versions::ProgramVersions};
use quorate_system::files::rename;
use quorate_types::Digest;
use std::{
    io,
    path::{Path, PathBuf},
};

/// The roots and images that versions name.
#[derive(Debug)]
pub struct StoredRoots<'a> {
    pub(super) store: &'a StoreFolder,
}

impl ProgramVersions {
    /// Returns the part of the store that holds roots and images.
    pub fn roots(&self) -> StoredRoots<'_> {
        StoredRoots { store: &self.store }
    }
}

impl StoredRoots<'_> {
    pub(super) fn path(&self) -> PathBuf {
        self.store.path().join("roots")
    }

    /// Returns the folder into which a root is unpacked.
    pub(crate) fn folder(&self, root: &Digest) -> PathBuf {
        self.path().join(root.to_string())
    }

    pub(crate) fn archive(&self, root: RootId) -> RootArchive {
        RootArchive { path: self.folder(&root.hash()).with_extension("tar"), id: root }
    }

    /// Stores a copy of an archive, which must hold this root.
    pub fn add(&self, root: RootId, source: &Path) -> Result<(), FilesError> {
        self.store.create_once(&self.archive(root).path, |copy| {
            root.store(source, copy).map_err(root.refusal(source))
        })
    }

    pub(crate) fn image_config(&self, id: Digest) -> Result<ImageConfig, FilesError> {
        let path = self.archive(RootId::Image(id)).path;
        ImageFile::open_stored(&path, &id).map(ImageFile::into_config).map_err(refusal(&path, true))
    }

    /// Unpacks a stored root, unless that was done before.
    pub(crate) fn unpack(&self, root: RootId) -> Result<(), FilesError> {
        let archive = self.archive(root).path;
        if !archive.exists() {
            let reason = format!("it is missing; pass it with {}", root.option());
            return Err(root.refusal(&archive)(io::Error::other(reason)));
        }
        self.unmark_replaced(&root.hash());
        self.store.create_once(&self.folder(&root.hash()), |folder| {
            let unpack = || match root {
                RootId::Image(id) => ImageFile::open_stored(&archive, &id)?.unpack(folder),
                RootId::Flat(_) => {
                    root.check(&archive).and_then(|()| FlatRoot::read(&archive)?.write(folder))
                }
            };
            unpack().map_err(root.refusal(&archive))
        })
    }

    /// Removes a root's files, but not its archive.
    pub(crate) fn remove_unpacked(&self, root: &Digest) -> Result<(), FilesError> {
        let folder = self.folder(root);
        let remove = || {
            let unfinished = self.store.unfinished_folder()?;
            rename(&folder, &unfinished).and_then(|()| files::remove_written(&unfinished))
        };
        if folder.exists() { remove().map_err(FilesError::at(&folder)) } else { Ok(()) }
    }
}
