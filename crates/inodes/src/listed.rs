//! What an image says about its files. Their unpacked copies have only a part of their modes.

use crate::{
    rights::Rights,
    row::{Nanos, Row},
};
use borsh::{BorshDeserialize, BorshSerialize};
use std::{ffi::OsStr, fs, io, os::unix::ffi::OsStrExt as _, path::Path};

/// One entry of an image.
#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug)]
pub struct ListedFile {
    /// Who may use it.
    pub rights: Rights,
    /// Its inode number, which its hard links share.
    pub number: u64,
    /// When it was last changed.
    pub time: Nanos,
}

impl ListedFile {
    /// Returns its row, until the program changes that.
    pub fn row(&self) -> Row {
        Row::new(self.rights, self.number, self.time)
    }
}

/// All entries of an image. Every start reads them, so their paths share one allocation.
#[derive(BorshDeserialize, BorshSerialize, Debug, Default)]
pub struct ImageFiles {
    /// Their relative paths, in byte order.
    names: Vec<u8>,
    /// Each has the start and the end of its path.
    entries: Vec<([u32; 2], ListedFile)>,
}

impl ImageFiles {
    /// Lists entries, each with its relative path.
    pub fn of<'a>(all: impl IntoIterator<Item = (&'a Path, ListedFile)>) -> Self {
        let mut all = Vec::from_iter(all);
        all.sort_by_key(|(path, _file)| path.as_os_str());
        let mut listed = Self::default();
        for (path, file) in all {
            let start = listed.names.len() as u32;
            listed.names.extend(path.as_os_str().as_bytes());
            listed.entries.push(([start, listed.names.len() as u32], file));
        }
        listed
    }

    /// Writes them to a file.
    pub fn write(&self, file: &Path) -> io::Result<()> {
        fs::write(file, borsh::to_vec(self)?)
    }

    /// Reads them from that file.
    pub fn read(file: &Path) -> io::Result<Self> {
        borsh::from_slice(&fs::read(file)?)
    }

    fn name(&self, [start, end]: [u32; 2]) -> &OsStr {
        OsStr::from_bytes(self.names.get(start as usize..end as usize).unwrap_or_default())
    }

    /// Returns the entry at a path without links.
    pub fn find(&self, path: &Path) -> Option<&ListedFile> {
        let wanted = path.strip_prefix("/").unwrap_or(path).as_os_str();
        let at = self.entries.binary_search_by(|(range, _file)| self.name(*range).cmp(wanted));
        Some(&self.entries[at.ok()?].1)
    }

    /// Returns each entry with its relative path. A folder comes before its entries.
    pub fn all(&self) -> impl Iterator<Item = (&Path, &ListedFile)> {
        self.entries.iter().map(|(range, file)| (Path::new(self.name(*range)), file))
    }
}
