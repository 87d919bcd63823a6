//! Reads, stores and unpacks container images.
//!
//! An image's ID is the SHA-256 of its configuration, which names the hash of each plain layer. So
//! every form of an image has the same ID. The stored form is that of `docker save`, without
//! compression, so that a tree can point into it.
//!
//! # Format
//!
//! An image's ID is the SHA-256 of its configuration. `versions/roots/ID.tar` holds that and the
//! uncompressed layers, in the format of `docker save`. The rules of a root, in the parent module,
//! apply, with these differences, some of which editions 4 and 5 change:
//!
//! - **Layers.** A whiteout hides only lower layers. Any other entry replaces an earlier one,
//!   except that folders merge. A parent that is a link is resolved inside the image.
//! - **Replaced files:** `etc/passwd` and `etc/group` keep their lines, and get one for the id 1000
//!   if they lack it. `dev`, `proc`, `quorate` and `sys` are emptied, and a missing `tmp` is added.
//! - **Variables:** `CI`, `HOST`, `LC_ALL`, `PORT` and `PWD` are omitted, and `HOME` is that of the
//!   image's user. The image's variables override ours, and `--env-file` overrides both.
//!   `GLIBC_TUNABLES` and `PYTHONHASHSEED` stay, and the lists that load our modules begin with
//!   those.
//! - **A missing volume.** It gets the image's files at its path, with their modes and times.
//! - **Calls that set users, groups or owners.** They succeed without effect.

pub(crate) mod config;
mod manifest;
mod source;
#[cfg(test)]
pub(crate) mod tests;

pub use config::ImageConfig;

use super::{
    entries::{BYTES_MAX, Entries, damaged, refuse},
    layers,
    stream::Section,
    tree::Tree,
};
use manifest::Manifest;
use quorate_types::Digest;
use quorate_version::roots::Layout;
use source::Source;
use std::{
    fs::{self, File},
    io::{self, BufWriter, Write},
    path::Path,
    thread,
};

/// The two parts of an unpacked image, unless it has the old layout.
const FILES_FOLDER: &str = "files";
/// The file with an image's owners, in the folder into which it is unpacked.
pub const OWNERS_FILE: &str = "owners";

/// The file beside that with all of their attributes, for edition 6.
pub const LIST_FILE: &str = "list";

/// One image in a file or a folder. Its layers are not checked yet.
pub(crate) struct ImageFile {
    source: Source,
    manifest: Manifest,
}

pub(crate) fn header(length: usize) -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(length as u64);
    header
}

impl ImageFile {
    /// Finds the one image for this machine, or the one that has the digest `pin`. A compressed
    /// file needs room in the folder `scratch`.
    pub(crate) fn open(path: &Path, pin: Option<&Digest>, scratch: &Path) -> io::Result<Self> {
        let source = Source::open(path, scratch)?;
        Ok(Self { manifest: Manifest::choose(&source, pin)?, source })
    }

    /// Opens the stored form.
    pub(crate) fn open_stored(path: &Path, id: &Digest) -> io::Result<Self> {
        let source = Source::open_plain(File::open(path)?)?;
        Ok(Self { manifest: Manifest::choose(&source, Some(id))?, source })
    }

    pub(crate) fn id(&self) -> Digest {
        self.manifest.id
    }

    pub(crate) fn into_config(self) -> ImageConfig {
        self.manifest.config
    }

    pub(crate) fn check_processor(&self) -> io::Result<()> {
        if self.manifest.config.platform().is_own() {
            return Ok(());
        }
        Err(manifest::other_platforms([self.manifest.config.platform().to_string()].into()))
    }

    fn layer(&self, number: usize) -> io::Result<Section> {
        self.source.member(&self.manifest.layers[number].name)
    }

    fn check_layer(&self, number: usize, hash: Digest) -> io::Result<()> {
        if hash == self.manifest.layers[number].hash {
            return Ok(());
        }
        refuse(format!("its layer {} was changed or damaged; save the image again", number + 1))
    }

    /// Reads and checks a layer, adds it to a tree, and writes its plain bytes to `copy`.
    fn scan_layer(
        &self,
        number: usize,
        (tree, bytes_left): (&mut Tree, &mut u64),
        copy: impl Write,
    ) -> io::Result<()> {
        let scanned = self.layer(number)?.scan(copy, *bytes_left)?;
        self.check_layer(number, scanned.hash)?;
        *bytes_left = bytes_left.saturating_sub(scanned.length);
        layers::apply(tree, scanned.entries.all, 0)
    }

    /// Checks all layers. Returns their entries, without the place of any bytes.
    pub(crate) fn check(&self) -> io::Result<Tree> {
        let mut tree = Tree::default();
        let mut bytes_left = BYTES_MAX;
        for number in 0..self.manifest.layers.len() {
            self.scan_layer(number, (&mut tree, &mut bytes_left), io::sink())?;
        }
        Ok(tree)
    }

    /// Checks all layers, while it writes the stored form to a new file.
    pub(crate) fn store(&self, to: &Path) -> io::Result<()> {
        let mut archive = tar::Builder::new(BufWriter::new(File::create_new(to)?));
        let mut tree = Tree::default();
        let mut bytes_left = BYTES_MAX;
        let mut names = Vec::new();
        for number in 0..self.manifest.layers.len() {
            let name = format!("layer-{number}.tar");
            let mut header = header(0);
            let mut copy = archive.append_writer(&mut header, &name)?;
            self.scan_layer(number, (&mut tree, &mut bytes_left), &mut copy)?;
            copy.finish()?;
            names.push(name);
        }
        let config_name = format!("{}.json", self.id());
        let listing = serde_json::json!([{ "Config": config_name, "Layers": names }]).to_string();
        let config = self.manifest.config_bytes.as_slice();
        let listing = listing.as_bytes();
        for (name, bytes) in [(config_name.as_str(), config), (manifest::LISTING, listing)] {
            archive.append_data(&mut header(bytes.len()), name, bytes)?;
        }
        archive.into_inner()?.flush()
    }

    /// Checks that the layers of the stored form still have their hashes.
    pub(crate) fn check_stored(&self) -> io::Result<()> {
        (0..self.manifest.layers.len())
            .try_for_each(|number| self.check_layer(number, self.layer(number)?.hash()?))
    }

    /// Creates the folder `to` from the stored form. After an error, it must not be used.
    pub(crate) fn unpack(&self, to: &Path, layout: Layout) -> io::Result<()> {
        // Hashing takes about as long as writing, and any tree is safe to write.
        thread::scope(|scope| {
            let checking = thread::Builder::new().spawn_scoped(scope, || self.check_stored())?;
            let written = self.write(to, layout);
            checking.join().unwrap_or_else(|_| Err(damaged())).and(written)
        })
    }

    /// Returns the entries of the stored form, and the file with their bytes.
    pub(crate) fn tree(&self, layout: Layout) -> io::Result<(Tree, &File)> {
        let Source::Archive { file, .. } = &self.source else { return Err(damaged()) };
        let mut tree = if layout == Layout::Old { Tree::default() } else { Tree::with_pipes() };
        for number in 0..self.manifest.layers.len() {
            let layer = self.layer(number)?;
            let start = layer.start;
            let length = layer.length;
            layers::apply(&mut tree, Entries::read(layer, length)?.all, start)?;
        }
        layers::complete(&mut tree, file, layout).and(Ok((tree, file)))
    }

    fn write(&self, to: &Path, layout: Layout) -> io::Result<()> {
        let (tree, file) = self.tree(layout)?;
        if layout == Layout::Old {
            return tree.write(file, to);
        }
        fs::create_dir(to)?;
        tree.owners().write(&to.join(OWNERS_FILE))?;
        tree.list().write(&to.join(LIST_FILE))?;
        tree.write(file, &to.join(FILES_FOLDER))
    }
}

/// Returns what a program sees as `/`, given the folder into which its root was unpacked.
pub fn files_in(folder: std::path::PathBuf, layout: Layout) -> std::path::PathBuf {
    if layout == Layout::Old { folder } else { folder.join(FILES_FOLDER) }
}
