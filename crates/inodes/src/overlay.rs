//! Finds the row of a file on an image's overlay.
//!
//! The overlay's own numbers depend on the kernel's cache, and change when it copies a file. So a
//! row is kept under the file among the overlay's changes, or else under the image's entry.

use crate::{
    listed::{ImageFiles, ListedFile},
    row::{FileKey, NO_DEVICE, Nanos, RealFile, Row},
    table::Locked,
};
use quorate_version::rules::user::Owner;
use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use std::{
    ffi::OsStr,
    io,
    os::{fd::OwnedFd, unix::ffi::OsStrExt as _},
    path::Path,
};

/// The root of one image.
#[derive(Debug)]
pub struct Overlay {
    changes: OwnedFd,
    /// The key of that folder.
    own: FileKey,
    /// The real time at which it was opened.
    opened: Nanos,
    /// The image's entries.
    pub listed: ImageFiles,
}

impl Overlay {
    /// Opens the folder with what the image has written.
    pub fn open(changes: &Path, listed: ImageFiles) -> io::Result<Self> {
        let changes = rustix::fs::open(changes, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self {
            own: RealFile::at(&changes, "")?.key(),
            opened: Nanos::of_kernel(),
            changes,
            listed,
        })
    }

    fn key_of(&self, entry: &ListedFile) -> FileKey {
        FileKey { device: NO_DEVICE | self.own.spread(), inode: entry.number, birth: Nanos(0) }
    }

    /// Returns what the changes have at a path, unless that leads through a link. A program can put
    /// one there at any moment, which this process would follow on the machine.
    fn changed_at(&self, path: &Path, real: &RealFile) -> Option<RealFile> {
        let found = RealFile::at(&self.changes, path).ok()?;
        if found.key() == (FileKey { device: self.own.device, ..real.key() }) {
            return Some(found);
        }
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let file = openat2(&self.changes, Path::new(".").join(path), flags, Mode::empty(), inside);
        RealFile::at(file.ok()?, "").ok().filter(|found| found.kind() == real.kind())
    }

    /// Returns the key for a file's next row, and its present row. `path` is absolute, as the
    /// kernel names an open file, or empty if it is too long for that.
    pub fn find(
        &self,
        table: &mut Locked<'_>,
        path: &Path,
        real: &RealFile,
    ) -> io::Result<(FileKey, Row)> {
        let bytes = path.as_os_str().as_bytes();
        let listed_at =
            |path: &Path| self.listed.find(path).filter(|entry| entry.rights.kind() == real.kind());
        let mut listed = None;
        let mut changed = None;
        if let Ok(relative) = path.strip_prefix("/") {
            listed = listed_at(relative);
            changed = self.changed_at(relative, real);
        }
        let own_key = match (changed, listed) {
            (Some(changed), _) => Some(changed.key()),
            (None, Some(_entry)) => None,
            // A file that the program has created shows its real number through the overlay.
            (None, None) => Some(FileKey { device: self.own.device, ..real.key() }),
        };
        if changed.is_none()
            && let Some(former) = bytes.strip_suffix(b" (deleted)")
        {
            listed = listed.or(listed_at(Path::new(OsStr::from_bytes(former))));
        }
        let listed_key = listed.map(|entry| self.key_of(entry));
        let key = own_key.or(listed_key).unwrap_or(self.own);
        for stored in [own_key, listed_key].into_iter().flatten() {
            if let Some(row) = table.row(stored, real)? {
                return Ok((key, row));
            }
        }
        // The sandbox creates mount points and files of `/etc`, which a container's root owns.
        // A later file lacks a row only until its creator's call has ended.
        let supplied = || {
            let mut row = Row::of_supplied(real, bytes, table.start());
            row.rights.owner = (real.key().birth <= self.opened).then(Owner::default);
            row
        };
        Ok((key, listed.map_or_else(supplied, ListedFile::row)))
    }
}
