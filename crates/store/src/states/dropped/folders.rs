//! Tells the files that a program has written from those that its version has shipped.

use crate::{
    files::{is_same, local::may_be_local},
    states::{folder::FolderIndex, owners::OWNERS_FILE},
    versions::image::FILLED_FILE,
};
use quorate_version::layout::{self, ROOTS};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

/// A program's `work` and `home`, and the files of the version that it started from.
pub(super) struct ProgramFolders {
    root: PathBuf,
    pub(super) shipped: PathBuf,
    /// A kept state may have been fetched, without the unchanged files that its index names.
    index: Option<FolderIndex>,
    /// The files and links in `work`.
    present: BTreeSet<Vec<u8>>,
}

impl ProgramFolders {
    pub(super) fn list(root: &Path, shipped: PathBuf, index: Option<FolderIndex>) -> Self {
        let present = walk(root, ROOTS[0]).map(|name| with_suffix(&name, b"")).collect();
        Self { root: root.to_owned(), shipped, index, present }
    }

    /// Whether this is a shipped file that the program has neither changed nor deleted.
    pub(super) fn is_unchanged(&self, name: &Path) -> bool {
        let work = layout::work(&self.root);
        match &self.index {
            Some(index) => index.is_shipped(&in_state(name)),
            // A file that cannot be read has been changed, or is being replaced.
            None => is_same(&self.shipped.join(name), &work.join(name)).unwrap_or(false),
        }
    }

    pub(super) fn is_present(&self, name: &Path) -> bool {
        self.present.contains(name.as_os_str().as_bytes())
    }

    /// Returns the files in `work` whose paths begin with these bytes, written or not.
    pub(super) fn beginning_with(&self, prefix: Vec<u8>) -> impl Iterator<Item = &Path> {
        let later = self.present.range(prefix.clone()..);
        let matching = later.take_while(move |name| name.starts_with(&prefix));
        matching.map(|name| Path::new(OsStr::from_bytes(name)))
    }

    /// Returns the files in `home`. No version ships any.
    pub(super) fn in_home(&self) -> impl Iterator<Item = PathBuf> {
        walk(&self.root, ROOTS[1])
    }
}

pub(super) fn in_state(name: &Path) -> PathBuf {
    layout::work(Path::new("")).join(name)
}

pub(super) fn with_suffix(name: &Path, suffix: &[u8]) -> Vec<u8> {
    [name.as_os_str().as_bytes(), suffix].concat()
}

/// Lists the files and links of one of the [`ROOTS`] that hold the program's data.
fn walk(root: &Path, top: &'static str) -> impl Iterator<Item = PathBuf> + use<> {
    Walk::new(root, top, |_folder| true)
}

/// Visits the files of a folder, which a running program may change meanwhile.
pub(super) struct Walk<F> {
    folder: PathBuf,
    top: &'static str,
    enters: F,
    pending: Vec<PathBuf>,
    current: Option<(PathBuf, fs::ReadDir)>,
}

impl<F: Fn(&Path) -> bool> Walk<F> {
    /// Walks the folder `top` of `root`, and those inner folders that `enters` accepts.
    pub(super) fn new(root: &Path, top: &'static str, enters: F) -> Self {
        Self { folder: root.join(top), top, enters, pending: vec![PathBuf::new()], current: None }
    }
}

impl<F: Fn(&Path) -> bool> Iterator for Walk<F> {
    type Item = PathBuf;

    fn next(&mut self) -> Option<PathBuf> {
        loop {
            let Some((parent, entries)) = &mut self.current else {
                let parent = self.pending.pop()?;
                let entries = fs::read_dir(self.folder.join(&parent)).ok();
                self.current = entries.map(|entries| (parent, entries));
                continue;
            };
            let Some(Ok(entry)) = entries.next() else {
                self.current = None;
                continue;
            };
            let name = parent.join(entry.file_name());
            match entry.file_type() {
                _ if self.top == ROOTS[0]
                    && [FILLED_FILE, OWNERS_FILE].map(Path::new).contains(&&*name) => {}
                _ if may_be_local(&Path::new(self.top).join(&name)) => {}
                Ok(kind) if kind.is_dir() && (self.enters)(&name) => self.pending.push(name),
                Ok(kind) if kind.is_file() || kind.is_symlink() => return Some(name),
                _ => {}
            }
        }
    }
}
