//! Reads, copies and unpacks the root file system of a version.
//!
//! A root is one flat tar archive, named by its SHA-256, or a container image, named by its ID.
//!
//! # Format
//!
//! A root is one uncompressed tar archive with `bin/sh` or `usr/bin/sh`, within limits
//! (`docs/reference/limits.md`). A backup has the archive, but never the unpacked files.
//!
//! - **Entries.** Folders, files, symbolic links and hard links count, and others are skipped. A
//!   later file replaces an earlier one.
//! - **Refused:** `..` in an entry's path; an entry below a link or a file; a path that is both a
//!   folder and not one; a hard link without an earlier file; sparse files.
//! - **Attributes.** Modification times stay, in seconds. Modes are masked with 0755, and get 0400,
//!   or 0700 for folders. The program's user owns everything.
//! - **Replaced files:** `etc/passwd` and `etc/group` are those of edition 2, and `etc/hosts` names
//!   only the loopback, until edition 5 (`crates/version/src/subnet.rs`).
//! - **`PATH`:** `/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin`.

#[cfg(test)]
mod tests;

use crate::{
    entries::{BYTES_MAX, refuse},
    flat::FlatRoot,
    image::{ImageFile, config::ImageConfig},
    tree::Tree,
};
use quorate_system::{entries::hash_file, lookup::Lookup};
use quorate_types::Digest;
use quorate_version::{FilesError, RootId, parse_digest, roots::Layout};
use std::{
    env,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
};

/// A file or a folder that can serve as a root.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RootArchive {
    /// Its absolute path.
    pub path: PathBuf,
    /// What it holds.
    pub id: RootId,
}

/// An image that was read and checked completely.
#[derive(Clone, Debug)]
pub struct Image {
    /// Where it is.
    pub archive: RootArchive,
    /// What it says about itself.
    pub config: ImageConfig,
    tree: Arc<Tree>,
}

/// Returns the name of this machine's processor in images.
pub(crate) fn platform() -> &'static str {
    match env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns a function that blames an archive for an error, unless the disk is full.
fn refusal(path: &Path, is_image: bool) -> impl Fn(io::Error) -> FilesError {
    move |error| match FilesError::at(path)(error) {
        FilesError::System { path, reason } if is_image => FilesError::Image { path, reason },
        FilesError::System { path, reason } => FilesError::Root { path, reason },
        other => other,
    }
}

fn refusal_of(root: RootId, path: &Path) -> impl Fn(io::Error) -> FilesError {
    refusal(path, matches!(root, RootId::Image(_)))
}

/// Checks that a stored archive still holds this root.
pub fn check_stored(root: RootId, archive: &Path) -> io::Result<()> {
    match root {
        RootId::Image(id) => ImageFile::open_stored(archive, &id)?.check_stored(),
        RootId::Flat(hash) if hash_file(archive)? == hash => Ok(()),
        RootId::Flat(hash) => {
            refuse(format!("its SHA-256 is not {hash}; replace it with the original"))
        }
    }
}

fn store(root: RootId, source: &Path, to: &Path) -> io::Result<()> {
    if let RootId::Image(id) = root {
        let image = ImageFile::open(source, Some(&id), to.parent().unwrap_or(to))?;
        return if image.id() == id { image.store(to) } else { refuse("it has another ID") };
    }
    FlatRoot::read(source).and_then(|_| check_stored(root, source))?;
    io::copy(&mut File::open(source)?.take(BYTES_MAX), &mut File::create_new(to)?)?;
    check_stored(root, to)
}

/// Writes the stored form of an archive, which must hold this root, to a new file.
pub fn store_copy(root: RootId, source: &Path, to: &Path) -> Result<(), FilesError> {
    store(root, source, to).map_err(refusal_of(root, source))
}

impl ImageConfig {
    /// Reads that of a stored image.
    pub fn read_stored(path: &Path, id: &Digest) -> Result<Self, FilesError> {
        ImageFile::open_stored(path, id).map(ImageFile::into_config).map_err(refusal(path, true))
    }
}

impl RootArchive {
    /// Checks and hashes a flat archive.
    pub fn read(path: &Path) -> Result<Self, FilesError> {
        let read = || {
            FlatRoot::read(path)?;
            Ok(Self { path: path.canonicalize()?, id: RootId::Flat(hash_file(path)?) })
        };
        read().map_err(refusal(path, false))
    }

    /// Refuses a root that this machine's processor cannot run.
    pub fn check_processor(&self) -> Result<(), FilesError> {
        let checked = match self.id {
            RootId::Flat(_) => FlatRoot::read(&self.path).and_then(|root| root.check_processor()),
            RootId::Image(id) => ImageFile::open(&self.path, Some(&id), &env::temp_dir())
                .and_then(|image| image.check_processor()),
        };
        checked.map_err(refusal_of(self.id, &self.path))
    }

    /// Refuses a stored archive that is missing.
    pub fn check_exists(&self) -> Result<(), FilesError> {
        if self.path.exists() {
            return Ok(());
        }
        let reason = format!("it is missing; pass it with {}", self.id.option());
        Err(refusal_of(self.id, &self.path)(io::Error::other(reason)))
    }

    /// Checks a stored archive, and unpacks it into a new folder.
    pub fn unpack(&self, layout: Layout, folder: &Path) -> Result<(), FilesError> {
        let Self { path, id } = self;
        let unpack = || match id {
            RootId::Image(hash) => ImageFile::open_stored(path, hash)?.unpack(folder, layout),
            RootId::Flat(_) => {
                check_stored(*id, path).and_then(|()| FlatRoot::read(path)?.write(folder))
            }
        };
        unpack().map_err(refusal_of(*id, path))
    }

    /// Writes the list of a stored image's files, which an earlier release has unpacked.
    pub fn list(&self, layout: Layout, to: &Path) -> Result<(), FilesError> {
        let list = || {
            ImageFile::open_stored(&self.path, &self.id.hash())?.tree(layout)?.0.list().write(to)
        };
        list().map_err(refusal_of(self.id, &self.path))
    }

    /// Copies it to a new file.
    pub fn copy_to(&self, to: &Path) -> Result<(), FilesError> {
        if self.path.is_dir() {
            return store_copy(self.id, &self.path, to);
        }
        std::fs::copy(&self.path, to).map(drop).map_err(FilesError::at(to))
    }
}

impl Image {
    /// The most bytes of its layers.
    pub const BYTES_MAX: u64 = BYTES_MAX;

    /// Returns the name of this machine's processor in images.
    #[must_use]
    pub fn own_architecture() -> &'static str {
        platform()
    }

    /// Reads `FILE`, or `FILE@sha256:HEX`. That digest is of an index, a manifest or the image.
    pub fn read(name: &Path) -> Result<Self, FilesError> {
        let read = || {
            let (path, pin) = split_pin(name)?;
            let image = ImageFile::open(path, pin.as_ref(), &env::temp_dir())?;
            image.check_processor()?;
            let archive = RootArchive { path: path.canonicalize()?, id: RootId::Image(image.id()) };
            Ok(Self { archive, tree: Arc::new(image.check()?), config: image.into_config() })
        };
        read().map_err(refusal(name, true))
    }

    pub(crate) fn has_files_in(&self, folder: &Path) -> bool {
        self.tree.resolve(folder).is_ok_and(|folder| self.tree.below(&folder).next().is_some())
    }

    /// Whether it starts as another user than root, unless `user` replaces that, and has a file
    /// through which that user might become root.
    pub fn lets_user_rise(&self, user: Option<&str>) -> bool {
        let name = user.unwrap_or(&self.config.process.user).split(':').next().unwrap_or_default();
        !["", "0", "root"].contains(&name) && self.tree.raises_rights()
    }

    pub(crate) fn files(&self) -> &impl Lookup {
        &*self.tree
    }
}

fn split_pin(name: &Path) -> io::Result<(&Path, Option<Digest>)> {
    const PREFIX: &str = "sha256:";
    let (path, pin) = name.to_str().and_then(|name| name.rsplit_once('@')).unwrap_or_default();
    match pin.to_ascii_lowercase().strip_prefix(PREFIX).map(parse_digest) {
        Some(Some(pin)) => Ok((Path::new(path), Some(pin))),
        Some(None) => refuse(format!("{PREFIX} takes 64 hex digits")),
        None if name.exists() => Ok((name, None)),
        None => refuse("there is no such file; make one with `docker save IMAGE > image.tar`"),
    }
}
