//! Stores the root file systems of versions. A root is one flat tar archive, named by its SHA-256.
//!
//! ```text
//! DATA/versions/roots/HASH.tar   the archive, which versions share
//! DATA/versions/roots/HASH/      its files; a cache that is never copied
//! ```

#[cfg(test)]
mod tests;
mod tree;

use super::{
    FilesError,
    versions::{ProgramVersions, UNFINISHED_PREFIX, hash_file, remove, sync_all},
};
use quorate_system::{
    files::{make_folder, rename},
    locked,
};
use quorate_types::Digest;
use std::{
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Mutex,
};
use tree::{BYTES_MAX, Tree};

/// An archive that can serve as a root.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RootArchive {
    /// Its absolute path.
    pub path: PathBuf,
    /// Its SHA-256.
    pub hash: Digest,
}

fn refusal(path: &Path) -> impl Fn(io::Error) -> FilesError {
    move |error| FilesError::Root { path: path.to_owned(), reason: error.to_string() }
}

impl RootArchive {
    /// Checks and hashes a file.
    pub fn read(path: &Path) -> Result<Self, FilesError> {
        let read = || {
            Tree::read(path)?;
            Ok(Self { path: path.canonicalize()?, hash: hash_file(path)? })
        };
        read().map_err(refusal(path))
    }

    /// Copies it to a new file.
    pub fn copy_to(&self, to: &Path) -> Result<(), FilesError> {
        std::fs::copy(&self.path, to).map(drop).map_err(FilesError::at(to))
    }
}

pub(super) fn check_hash(archive: &Path, root: &Digest) -> io::Result<()> {
    if hash_file(archive)? == *root {
        return Ok(());
    }
    Err(io::Error::other(format!("its SHA-256 is not {root}; replace it with the original")))
}

impl ProgramVersions {
    /// Returns the folder into which a root is unpacked.
    pub(super) fn root_folder(&self, root: &Digest) -> PathBuf {
        self.0.join("roots").join(root.to_string())
    }

    pub(super) fn root_archive(&self, root: &Digest) -> PathBuf {
        self.root_folder(root).with_extension("tar")
    }

    /// Stores a copy of an archive, which must have this hash.
    pub fn add_root(&self, root: &Digest, source: &Path) -> Result<(), FilesError> {
        self.create_once(&self.root_archive(root), |copy| {
            Tree::read(source).and_then(|_| check_hash(source, root)).map_err(refusal(source))?;
            let write =
                || io::copy(&mut File::open(source)?.take(BYTES_MAX), &mut File::create_new(copy)?);
            write().map_err(FilesError::at(copy))?;
            check_hash(copy, root).map_err(refusal(source))
        })
    }

    /// Unpacks a stored root, unless that was done before.
    pub(super) fn unpack_root(&self, root: &Digest) -> Result<(), FilesError> {
        let archive = self.root_archive(root);
        if !archive.exists() {
            return Err(refusal(&archive)(io::Error::other("it is missing; pass it with --root")));
        }
        self.create_once(&self.root_folder(root), |folder| {
            let tree = check_hash(&archive, root).and_then(|()| Tree::read(&archive));
            tree.map_err(refusal(&archive))?.write(folder).map_err(FilesError::at(folder))
        })
    }

    /// Creates a file or a folder under another name first, so that a crash leaves all or nothing.
    pub(super) fn create_once(
        &self,
        path: &Path,
        create: impl FnOnce(&Path) -> Result<(), FilesError>,
    ) -> Result<(), FilesError> {
        static CREATING: Mutex<()> = Mutex::new(());
        // A restart must not wait for another root.
        let _alone = (!path.exists()).then(|| locked(&CREATING));
        if path.exists() {
            return Ok(());
        }
        let scratch = self.0.join(format!("{UNFINISHED_PREFIX}root"));
        let (new, to_error) = (scratch.join("new"), FilesError::at(path));
        remove(&scratch)?;
        make_folder(&scratch).and(make_folder(&path.with_file_name(""))).map_err(&to_error)?;
        let commit = |()| sync_all(&scratch).and_then(|()| rename(&new, path)).map_err(&to_error);
        create(&new).and_then(commit).and(remove(&scratch))
    }
}
