//! Finds the files of a saved image, in a folder or in a tar archive.

use crate::{
    entries::{BYTES_MAX, Entries, refuse, relative},
    stream::Section,
    tree::Tree,
};
use std::{
    fs::{self, File},
    io::{self, BufWriter},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

/// The most bytes of an index, a manifest or a configuration.
const JSON_BYTES_MAX: u64 = 4 << 20;

/// An archive has those besides the layers.
const ARCHIVE_BYTES_MAX: u64 = BYTES_MAX + (64 << 20);

pub(super) enum Source {
    Folder(PathBuf),
    Archive { file: File, tree: Tree },
}

impl Source {
    pub(super) fn open(path: &Path, scratch: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        if metadata.is_dir() {
            return Ok(Self::Folder(path.to_owned()));
        }
        if !metadata.is_file() {
            return refuse("it is no file and no folder; use `docker save IMAGE > image.tar`");
        }
        let file = File::open(path)?;
        let whole = Section::whole(&file)?;
        if whole.compressor()?.is_none() {
            return Self::open_plain(file);
        }
        let plain = nameless_file(scratch)?;
        whole.scan(BufWriter::new(&plain), ARCHIVE_BYTES_MAX)?;
        Self::open_plain(plain)
    }

    pub(super) fn open_plain(file: File) -> io::Result<Self> {
        let entries = Entries::read(Section::whole(&file)?, ARCHIVE_BYTES_MAX)?;
        entries.check_complete(file.metadata()?.len())?;
        Ok(Self::Archive { tree: Tree::of(entries)?, file })
    }

    pub(super) fn find(&self, name: &str) -> io::Result<Option<Section>> {
        let name = relative(Path::new(name))?;
        match self {
            Self::Archive { file, tree } => tree.open(file, &name),
            Self::Folder(folder) if folder.join(&name).is_file() => {
                Section::whole(&File::open(folder.join(name))?).map(Some)
            }
            Self::Folder(_) => Ok(None),
        }
    }

    pub(super) fn member(&self, name: &str) -> io::Result<Section> {
        self.find(name)?.map_or_else(|| refuse(format!("it lacks {name:?}; save it again")), Ok)
    }

    pub(super) fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let member = self.member(name)?;
        if member.length > JSON_BYTES_MAX {
            return refuse(format!("its {name:?} is larger than {} MiB", JSON_BYTES_MAX >> 20));
        }
        member.into_bytes(JSON_BYTES_MAX)
    }
}

/// Returns a file that disappears when it is closed.
fn nameless_file(folder: &Path) -> io::Result<File> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let name = format!("quorate-image-{}-{}", std::process::id(), NUMBER.fetch_add(1, Relaxed));
    let path = folder.join(name);
    let file = File::options().read(true).write(true).create_new(true).mode(0o600).open(&path)?;
    fs::remove_file(path).and(Ok(file))
}
