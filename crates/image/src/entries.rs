//! Reads the headers of a tar archive that nobody trusts.

use quorate_inodes::FileCapabilities;
use quorate_system::lookup::{PATH_BYTES_MAX, check_path_length};
use quorate_version::rules::user::Owner;
use std::{
    cell::Cell,
    io::{self, Read, Seek, SeekFrom},
    path::{Component, Path, PathBuf},
};
use tar::EntryType;

/// The limits of a root. Bytes count after decompression.
pub(crate) const BYTES_MAX: u64 = 16 << 30;
const ENTRIES_MAX: usize = 500_000;

/// The most bytes in the headers of one entry.
const HEADER_BYTES_MAX: usize = 1 << 20;
const BLOCK_BYTES: u64 = 512;

#[derive(Debug)]
pub(crate) enum Content {
    Folder,
    /// Where its bytes are in the archive.
    File {
        offset: u64,
        length: u64,
    },
    Link(PathBuf),
    HardLink(PathBuf),
    /// A named pipe, which only an image of edition 4 gets.
    Pipe,
    /// A device, which no root gets.
    Special,
}

#[derive(Debug)]
pub(crate) struct Entry {
    /// A relative path of plain names.
    pub(crate) path: PathBuf,
    pub(crate) content: Content,
    pub(crate) mode: u32,
    pub(crate) time: i64,
    pub(crate) owner: Owner,
    pub(crate) capabilities: FileCapabilities,
}

/// All entries of an archive, in their order.
#[derive(Debug, Default)]
pub(crate) struct Entries {
    pub(crate) all: Vec<Entry>,
    /// Where the last one's bytes end.
    pub(crate) end: u64,
}

/// Keeps the parser from reading an endless name into memory.
struct Headers<'a, R> {
    archive: R,
    bytes_left: &'a Cell<usize>,
}

impl<R: Read> Read for Headers<'_, R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.archive.read(bytes)?;
        let left = self.bytes_left.get().checked_sub(length);
        self.bytes_left.set(left.ok_or(io::ErrorKind::InvalidData)?);
        Ok(length)
    }
}

impl<R: Seek> Seek for Headers<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.archive.seek(position)
    }
}

pub(crate) fn refuse<T>(reason: impl Into<String>) -> io::Result<T> {
    Err(io::Error::other(reason.into()))
}

pub(crate) fn damaged() -> io::Error {
    io::Error::other("it is truncated, damaged, or no tar archive")
}

/// A parser's own errors quote the file, which may be anything. The system's errors stay.
pub(crate) fn unquoted(error: io::Error) -> io::Error {
    if error.raw_os_error().is_some() { error } else { damaged() }
}

pub(crate) fn check_count(entries: usize) -> io::Result<()> {
    if entries > ENTRIES_MAX {
        return refuse(format!("it has more than {ENTRIES_MAX} entries"));
    }
    Ok(())
}

pub(crate) fn relative(path: &Path) -> io::Result<PathBuf> {
    check_path_length(path)?;
    if path.components().any(|part| part == Component::ParentDir) {
        return refuse(format!("its entry {path:?} leads out of its folder"));
    }
    Ok(path.components().filter(|part| matches!(part, Component::Normal(_))).collect())
}

impl Entries {
    /// Skips the files' bytes, and checks each size before that. So a refusal is quick.
    pub(crate) fn read(archive: impl Read + Seek, bytes_max: u64) -> io::Result<Self> {
        let mut entries = Self::default();
        let bytes_left = Cell::new(HEADER_BYTES_MAX);
        let mut parser = tar::Archive::new(Headers { archive, bytes_left: &bytes_left });
        for entry in parser.entries_with_seek().map_err(unquoted)? {
            let mut entry = entry.map_err(unquoted)?;
            bytes_left.set(HEADER_BYTES_MAX);
            entries.end = entry.raw_file_position().saturating_add(entry.size());
            if entries.end > bytes_max {
                return refuse(format!("it expands to more than {} GiB", BYTES_MAX >> 30));
            }
            let capabilities = capabilities_of(&mut entry).unwrap_or_default();
            entries.all.push(describe(&entry, capabilities)?);
            // Devices and replaced files do not count in a tree.
            check_count(entries.all.len() / 2)?;
        }
        Ok(entries)
    }

    /// Checks that the block that ends an archive follows, in a file of this length.
    pub(crate) fn check_complete(&self, archive_bytes: u64) -> io::Result<()> {
        let is_complete = self.end.div_ceil(BLOCK_BYTES) < archive_bytes / BLOCK_BYTES;
        if is_complete { Ok(()) } else { Err(damaged()) }
    }
}

fn capabilities_of(entry: &mut tar::Entry<'_, impl Read>) -> Option<FileCapabilities> {
    const KEY: &[u8] = b"SCHILY.xattr.security.capability";
    // The parser would read the bytes of a header for the whole archive.
    entry.header().entry_type().is_file().then_some(())?;
    let mut records = entry.pax_extensions().ok()??.flatten();
    FileCapabilities::parse(records.find(|record| record.key_bytes() == KEY)?.value_bytes())
}

fn describe(
    entry: &tar::Entry<'_, impl Read>,
    capabilities: FileCapabilities,
) -> io::Result<Entry> {
    let path = relative(&entry.path()?)?;
    let header = entry.header();
    if header.entry_type().is_gnu_sparse() || path.to_string_lossy().contains("GNUSparseFile.") {
        return refuse("it has a sparse file; pack it without --sparse");
    }
    let target = entry.link_name()?.unwrap_or_default();
    // Some archivers leave these fields empty.
    let id = |field: io::Result<u64>| field.ok().and_then(|id| id.try_into().ok()).unwrap_or(0);
    let owner = Owner { user: id(header.uid()), group: id(header.gid()) };
    let content = match header.entry_type() {
        EntryType::Directory => Content::Folder,
        EntryType::Regular | EntryType::Continuous => {
            Content::File { offset: entry.raw_file_position(), length: entry.size() }
        }
        EntryType::Symlink if (1..=PATH_BYTES_MAX).contains(&target.as_os_str().len()) => {
            Content::Link(target.into())
        }
        EntryType::Symlink => return refuse(format!("its link {path:?} has no valid target")),
        EntryType::Link => Content::HardLink(relative(&target)?),
        EntryType::Fifo if header.mtime().is_ok() && header.mode().is_ok() => Content::Pipe,
        _ => {
            return Ok(Entry {
                path,
                content: Content::Special,
                mode: 0,
                time: 0,
                owner,
                capabilities,
            });
        }
    };
    let time = i64::try_from(header.mtime().map_err(unquoted)?).unwrap_or(0);
    Ok(Entry { path, content, mode: header.mode().map_err(unquoted)?, time, owner, capabilities })
}
