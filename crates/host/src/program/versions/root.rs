//! Stores the root file systems of versions.
//!
//! A root is one flat tar archive, named by its SHA-256, or a container image, named by its ID.
//!
//! ```text
//! DATA/versions/roots/HASH.tar   the archive, which versions share
//! DATA/versions/roots/NAME/      its files in one layout; a cache that is never copied
//! DATA/versions/roots/NAME.replaced   the next switch deletes those files
//! ```
//!
//! | module | job |
//! |---|---|
//! | `flat`, `image` | read the two kinds |
//! | `layers` | applies an image's layers |
//! | `tree` | holds a root's entries, and writes them |
//! | `layout`, `owners` | name the ways to unpack it, and keep an image's owners |
//! | `replaced` | deletes the files of roots that no longer run |
//! | `stream`, `entries` | read an archive's bytes and its headers |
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
//!   only the loopback, until edition 5 (`crates/host/src/program/subnet.rs`).
//! - **`PATH`:** `/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin`.

mod entries;
mod flat;
pub(crate) mod image;
mod layers;
mod layout;
mod replaced;
pub(super) mod stored;
mod stream;
#[cfg(test)]
mod tests;
mod tree;

use crate::{
    program::{
        FilesError, Profile,
        files::{hash_file, lookup::Lookup},
    },
    text::parse_digest,
};
use entries::{BYTES_MAX, refuse};
use flat::FlatRoot;
pub use image::ImageConfig;
use image::ImageFile;
pub(crate) use layers::USER_FILE_BYTES_MAX;
pub(crate) use layout::{Layout, UnpackedRoot};
use quorate_types::Digest;
use std::{
    env,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::Arc,
};
use tree::Tree;

/// The name of a version's root.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum RootId {
    /// The SHA-256 of a flat archive.
    Flat(Digest),
    /// The ID of an image.
    Image(Digest),
}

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
fn platform() -> &'static str {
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

impl RootId {
    /// Returns the hash, of either kind.
    #[must_use]
    pub fn hash(self) -> Digest {
        let (Self::Flat(hash) | Self::Image(hash)) = self;
        hash
    }

    /// Returns the option that supplies it.
    #[must_use]
    pub fn option(self) -> &'static str {
        match self {
            Self::Flat(_) => "--root",
            Self::Image(_) => "--image",
        }
    }

    fn refusal(self, path: &Path) -> impl Fn(io::Error) -> FilesError {
        refusal(path, matches!(self, Self::Image(_)))
    }

    /// Checks that a stored archive still holds this root.
    pub(crate) fn check(self, archive: &Path) -> io::Result<()> {
        match self {
            Self::Image(id) => ImageFile::open_stored(archive, &id)?.check_stored(),
            Self::Flat(hash) if hash_file(archive)? == hash => Ok(()),
            Self::Flat(hash) => {
                refuse(format!("its SHA-256 is not {hash}; replace it with the original"))
            }
        }
    }

    /// Writes the stored form of this root to a new file.
    fn store(self, source: &Path, to: &Path) -> io::Result<()> {
        if let Self::Image(id) = self {
            let image = ImageFile::open(source, Some(&id), to.parent().unwrap_or(to))?;
            return if image.id() == id { image.store(to) } else { refuse("it has another ID") };
        }
        FlatRoot::read(source).and_then(|_| self.check(source))?;
        io::copy(&mut File::open(source)?.take(BYTES_MAX), &mut File::create_new(to)?)?;
        self.check(to)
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
        checked.map_err(self.id.refusal(&self.path))
    }

    /// Copies it to a new file.
    pub fn copy_to(&self, to: &Path) -> Result<(), FilesError> {
        if self.path.is_dir() {
            return self.id.store(&self.path, to).map_err(self.id.refusal(&self.path));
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

impl Profile {
    /// Returns the name of the version's root.
    #[must_use]
    pub fn root_id(&self) -> Option<RootId> {
        self.root_hash().map(if self.image.is_some() { RootId::Image } else { RootId::Flat })
    }

    /// Returns the IDs of the version's further images, each with its name.
    pub fn further_ids(&self) -> impl Iterator<Item = (&str, RootId)> {
        self.with
            .iter()
            .filter_map(|image| Some((&*image.name, RootId::Image(parse_digest(&image.id)?))))
    }

    /// Returns the names of all its roots.
    pub(crate) fn root_ids(&self) -> impl Iterator<Item = RootId> {
        self.root_id().into_iter().chain(self.further_ids().map(|(_name, id)| id))
    }
}
