//! Stores the archives of roots, and unpacks them.

use super::{
    ImageConfig, Layout, RootArchive, RootId, UnpackedRoot,
    flat::FlatRoot,
    image::{FILES_FOLDER, ImageFile, OWNERS_FILE},
    refusal,
};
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
    pub(in crate::program) fn path(&self) -> PathBuf {
        self.store.path().join("roots")
    }

    /// Returns the folder with this name.
    pub(crate) fn folder(&self, root: &Digest) -> PathBuf {
        self.path().join(root.to_string())
    }

    /// Returns the folder that a program sees as `/`.
    pub(crate) fn files(&self, root: UnpackedRoot) -> PathBuf {
        let folder = self.folder(&root.name());
        if root.layout == Layout::Old { folder } else { folder.join(FILES_FOLDER) }
    }

    /// Returns the file with an image's owners.
    pub(crate) fn owners(&self, root: UnpackedRoot) -> PathBuf {
        self.folder(&root.name()).join(OWNERS_FILE)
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
    pub(crate) fn unpack(&self, unpacked: UnpackedRoot) -> Result<(), FilesError> {
        let UnpackedRoot { id: root, layout } = unpacked;
        let archive = self.archive(root).path;
        if !archive.exists() {
            let reason = format!("it is missing; pass it with {}", root.option());
            return Err(root.refusal(&archive)(io::Error::other(reason)));
        }
        self.unmark_replaced(&unpacked.name());
        self.store.create_once(&self.folder(&unpacked.name()), |folder| {
            let unpack = || match root {
                RootId::Image(id) => ImageFile::open_stored(&archive, &id)?.unpack(folder, layout),
                RootId::Flat(_) => {
                    root.check(&archive).and_then(|()| FlatRoot::read(&archive)?.write(folder))
                }
            };
            unpack().map_err(root.refusal(&archive))
        })
    }

    /// Removes a root's files in every layout, but not its archive.
    pub(crate) fn remove_unpacked(&self, id: RootId) -> Result<(), FilesError> {
        Layout::ALL
            .into_iter()
            .try_for_each(|layout| self.remove_layout(UnpackedRoot { id, layout }))
    }

    fn remove_layout(&self, root: UnpackedRoot) -> Result<(), FilesError> {
        let folder = self.folder(&root.name());
        let remove = || {
            let unfinished = self.store.unfinished_folder()?;
            rename(&folder, &unfinished).and_then(|()| files::remove_written(&unfinished))
        };
        if folder.exists() { remove().map_err(FilesError::at(&folder)) } else { Ok(()) }
    }
}
