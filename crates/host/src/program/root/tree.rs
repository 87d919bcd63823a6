//! Reads a flat tar archive into a tree, and writes that into a folder.
//!
//! The whole archive is checked before anything is written. In the tree, each entry's parent is a
//! folder, so nothing is written through a link. Links are never resolved on the machine.

use super::super::{files::set_exact_time, user::USER_FILES};
use std::{
    cell::Cell,
    collections::BTreeMap,
    fs::{self, File, Permissions},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{FileExt as _, PermissionsExt as _, symlink},
    path::{Component, Path, PathBuf},
};
use tar::EntryType;

pub(super) const BYTES_MAX: u64 = 16 << 30;
const ENTRIES_MAX: usize = 500_000;
const PATH_BYTES_MAX: usize = 1_024;

/// The most bytes in the headers of one entry.
const HEADER_BYTES_MAX: usize = 1 << 20;
const BLOCK_BYTES: u64 = 512;

const HOSTS: (&str, &str) = ("etc/hosts", "127.0.0.1 localhost\n::1 ip6-localhost\n");

const COMPRESSORS: [(&[u8], &str); 4] =
    [(b"\x1f\x8b", "gzip"), (b"BZh", "bzip2"), (b"\xfd7zXZ", "xz"), (b"\x28\xb5\x2f\xfd", "zstd")];

const EXPORT: &str = "`docker export \"$(docker create IMAGE)\" > root.tar`";

#[derive(Clone, Debug, Eq, PartialEq)]
enum Kind {
    Folder,
    /// Entries with the same bytes of the archive are hard links.
    File {
        offset: u64,
        length: u64,
    },
    Link(PathBuf),
    Generated(&'static str),
}

#[derive(Clone, Debug)]
struct Node {
    kind: Kind,
    mode: u32,
    time: i64,
}

const FOLDER: Node = Node { kind: Kind::Folder, mode: 0o755, time: 0 };

/// An archive's entries by their relative paths. A folder comes before its entries.
#[derive(Debug)]
pub(super) struct Tree {
    archive: File,
    nodes: BTreeMap<PathBuf, Node>,
}

/// Keeps the parser from reading an endless name into memory.
struct Headers<'a> {
    archive: &'a File,
    bytes_left: &'a Cell<usize>,
}

impl Read for Headers<'_> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let length = self.archive.read(bytes)?;
        let left = self.bytes_left.get().checked_sub(length);
        self.bytes_left.set(left.ok_or(io::ErrorKind::InvalidData)?);
        Ok(length)
    }
}

impl Seek for Headers<'_> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.archive.seek(position)
    }
}

fn refuse<T>(reason: impl Into<String>) -> io::Result<T> {
    Err(io::Error::other(reason.into()))
}

/// The parser's own errors quote the file, which may be anything.
fn damaged<E>(_: E) -> io::Error {
    io::Error::other(format!("it is truncated, damaged, or no tar archive; make one with {EXPORT}"))
}

fn relative(path: &Path) -> io::Result<PathBuf> {
    if path.as_os_str().len() > PATH_BYTES_MAX {
        return refuse(format!("a path in it has more than {PATH_BYTES_MAX} bytes"));
    }
    if path.components().any(|part| part == Component::ParentDir) {
        return refuse(format!("its entry {path:?} leads out of its folder"));
    }
    Ok(path.components().filter(|part| matches!(part, Component::Normal(_))).collect())
}

impl Tree {
    /// Reads only the headers, so a refusal is quick.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let metadata = path.metadata()?;
        if !metadata.is_file() {
            return refuse(format!("a root is one tar file, such as that of {EXPORT}"));
        }
        if metadata.len() > BYTES_MAX {
            return refuse(format!("it is larger than {} GiB", BYTES_MAX >> 30));
        }
        let (mut tree, mut magic) =
            (Self { archive: File::open(path)?, nodes: BTreeMap::new() }, [0; 5]);
        tree.archive.read_exact_at(&mut magic, 0).map_err(damaged)?;
        if let Some((_, tool)) = COMPRESSORS.iter().find(|(start, _)| magic.starts_with(start)) {
            return refuse(format!("it is compressed; use `{tool} -dc FILE > root.tar`"));
        }
        tree.read_entries(metadata.len())?;
        let has =
            |paths: [&str; 2]| paths.iter().any(|path| tree.nodes.contains_key(Path::new(path)));
        if !has(["bin/sh", "usr/bin/sh"]) {
            if has(["manifest.json", "oci-layout"]) {
                return refuse(format!("it has the layers of `docker save`; use {EXPORT}"));
            }
            return refuse("it lacks bin/sh, which runs the program's command line");
        }
        for (path, text) in USER_FILES.into_iter().chain([HOSTS]) {
            tree.insert(path.into(), Node { kind: Kind::Generated(text), mode: 0o644, time: 0 })?;
        }
        Ok(tree)
    }

    fn read_entries(&mut self, archive_bytes: u64) -> io::Result<()> {
        let (archive, bytes_left) = (self.archive.try_clone()?, Cell::new(HEADER_BYTES_MAX));
        let mut parser = tar::Archive::new(Headers { archive: &archive, bytes_left: &bytes_left });
        for entry in parser.entries_with_seek().map_err(damaged)? {
            let entry = entry.map_err(damaged)?;
            bytes_left.set(HEADER_BYTES_MAX);
            let (path, header) = (relative(&entry.path()?)?, entry.header());
            if header.entry_type().is_gnu_sparse()
                || path.to_string_lossy().contains("GNUSparseFile.")
            {
                return refuse("it has a sparse file; pack it without --sparse");
            }
            let (offset, length) = (entry.raw_file_position(), entry.size());
            // Another header follows, or the block that ends the archive.
            if offset.saturating_add(length).div_ceil(BLOCK_BYTES) >= archive_bytes / BLOCK_BYTES {
                return Err(damaged(()));
            }
            let target = entry.link_name()?.unwrap_or_default();
            let kind = match header.entry_type() {
                EntryType::Directory => Kind::Folder,
                EntryType::Regular | EntryType::Continuous => Kind::File { offset, length },
                EntryType::Symlink if (1..=PATH_BYTES_MAX).contains(&target.as_os_str().len()) => {
                    Kind::Link(target.into())
                }
                EntryType::Symlink => {
                    return refuse(format!("its link {path:?} has no valid target"));
                }
                EntryType::Link => match self.nodes.get(&relative(&target)?) {
                    Some(first) if first.kind != Kind::Folder => first.kind.clone(),
                    _ => {
                        return refuse(format!(
                            "its hard link {path:?} leads to none of its files"
                        ));
                    }
                },
                _ => continue,
            };
            let time = i64::try_from(header.mtime().map_err(damaged)?).unwrap_or(0);
            self.insert(path, Node { kind, mode: header.mode().map_err(damaged)?, time })?;
        }
        Ok(())
    }

    /// Adds an entry with its folders. A later file replaces an earlier one.
    fn insert(&mut self, path: PathBuf, node: Node) -> io::Result<()> {
        for parent in path.ancestors().skip(1) {
            match self.nodes.get(parent) {
                Some(Node { kind: Kind::Folder, .. }) => break,
                Some(_) => {
                    return refuse(format!("its entry {path:?} lies below a link or a file"));
                }
                None => _ = self.nodes.insert(parent.to_owned(), FOLDER),
            }
        }
        if self
            .nodes
            .get(&path)
            .is_some_and(|earlier| (earlier.kind == Kind::Folder) != (node.kind == Kind::Folder))
        {
            return refuse(format!("it has {path:?} both as a folder and as a file or link"));
        }
        self.nodes.insert(path, node);
        if self.nodes.len() > ENTRIES_MAX {
            return refuse(format!("it has more than {ENTRIES_MAX} entries"));
        }
        Ok(())
    }

    /// Creates the folder `to`. Entries keep their times, which Python's compiled files depend on.
    pub(super) fn write(&self, to: &Path) -> io::Result<()> {
        let (mut archive, mut written) = (&self.archive, BTreeMap::new());
        for (name, node) in &self.nodes {
            let path = to.join(name);
            match &node.kind {
                Kind::Folder => fs::create_dir(path)?,
                Kind::Link(target) => symlink(target, path)?,
                Kind::Generated(text) => {
                    _ = io::copy(&mut text.as_bytes(), &mut File::create_new(path)?)?
                }
                Kind::File { offset, length } => {
                    if let Some(earlier) = written.insert(offset, name) {
                        fs::hard_link(to.join(earlier), path)?;
                        continue;
                    }
                    archive.seek(SeekFrom::Start(*offset))?;
                    if io::copy(&mut archive.take(*length), &mut File::create_new(path)?)?
                        != *length
                    {
                        return Err(damaged(()));
                    }
                }
            }
        }
        for (name, Node { kind, mode, time }) in &self.nodes {
            // The owner must be able to read and to remove everything.
            let (path, owner) = (to.join(name), if *kind == Kind::Folder { 0o700 } else { 0o400 });
            if !matches!(kind, Kind::Link(_)) {
                fs::set_permissions(&path, Permissions::from_mode(mode & 0o755 | owner))?;
            }
            set_exact_time(&path, (*time, 0))?;
        }
        Ok(())
    }
}
