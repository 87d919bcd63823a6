//! Packs an instance's files into one file. Equal states give the same bytes at all replicas.
//!
//! ```text
//! MAGIC  MANIFEST  (PATH KIND LENGTH DATA)*  an empty PATH
//! ```
//!
//! Paths are sorted. Files that are local to a replica are omitted: caches, PID files, and files
//! that were shipped with the program and never changed. Times are omitted too: a program that
//! resumes from a kept state finds all files with one agreed time. With a layer 2, the two files
//! of the layer that the manifest names are packed too.
//!
//! A state with an [index](super::folder) has version 2. The index is one of its files. Its times
//! follow the rest and are not hashed, so a fetcher compares them between peers:
//!
//! ```text
//! MAGIC  COUNT  MANIFEST  (PATH KIND LENGTH DATA)*  an empty PATH  COUNT times
//! ```

use super::{
    FilesError,
    folder::{FolderIndex, INDEX_FILE, TIMES_FILE},
    kept_layer,
    versions::{Manifest, PYTHON_CACHE, hash_entry, is_same},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_replica::checkpoints::{FileTime, HEAD_BYTES, TIMED_MAGIC, times_offset};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::{PermissionsExt as _, symlink},
    },
    path::{Component, Path, PathBuf},
};

const MAGIC: &[u8; 24] = b"quorate-instance-state/1";

/// The caches that tools keep in a home folder.
const CACHES: [&str; 2] = [".cache", ".npm"];

/// The maximum length of a path.
const PATH_BYTES_MAX: usize = 4096;

/// The folders of a program that belong to its state.
pub(super) const ROOTS: [&str; 2] = ["work", "home"];

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
enum EntryKind {
    Folder,
    File,
    Executable,
    Link,
}

/// Packs a folder into the file `to`, and returns that file's hash. `shipped` is the folder of the
/// files that were shipped with the program.
pub(super) fn pack(
    folder: &Path,
    manifest: &Manifest,
    shipped: Option<&Path>,
    to: &Path,
) -> Result<Digest, FilesError> {
    let to_error = FilesError::at(folder);
    let to = BufWriter::new(File::create(to).map_err(&to_error)?);
    let mut out = HashingWriter { to, hash: Sha256::new() };
    let packed = write_all(folder, manifest, shipped, &mut out).and_then(|()| out.to.flush());
    packed.and_then(|()| out.to.get_ref().sync_all()).map_err(&to_error)?;
    Ok(Digest(out.hash.finalize().into()))
}

fn write_all(
    folder: &Path,
    manifest: &Manifest,
    shipped: Option<&Path>,
    out: &mut HashingWriter<impl Write>,
) -> io::Result<()> {
    let index = FolderIndex::read(folder)?;
    let times = index.as_ref().map(|_| fs::read(folder.join(TIMES_FILE))).transpose()?;
    match &times {
        Some(times) => (TIMED_MAGIC, (times.len() / FileTime::BYTES) as u64).serialize(out)?,
        None => out.write_all(MAGIC)?,
    }
    manifest.serialize(out)?;
    for (path, kind) in list(folder, manifest, shipped, index.as_ref())? {
        let full_path = folder.join(&path);
        path.as_os_str().as_bytes().serialize(out)?;
        kind.serialize(out)?;
        match kind {
            EntryKind::Folder => 0_u64.serialize(out)?,
            EntryKind::Link => {
                let target = fs::read_link(&full_path)?.into_os_string().into_vec();
                (target.len() as u64).serialize(out)?;
                out.write_all(&target)?;
            }
            EntryKind::File | EntryKind::Executable => {
                let (file, length) = (File::open(&full_path)?, full_path.metadata()?.len());
                length.serialize(out)?;
                let copied = io::copy(&mut file.take(length), out)?;
                if copied != length {
                    return Err(io::Error::other("a file changed while it was read"));
                }
            }
        }
    }
    b""[..].serialize(out)?;
    out.to.write_all(&times.unwrap_or_default())
}

/// Returns the hash that [`pack`] returned for a file.
pub(super) fn hash_packed(path: &Path) -> io::Result<Digest> {
    let (mut head, mut hash) = (Vec::new(), Sha256::new());
    File::open(path)?.take(HEAD_BYTES as u64).read_to_end(&mut head)?;
    let hashed = File::open(path)?.take(times_offset(&head, path.metadata()?.len()));
    io::copy(&mut BufReader::with_capacity(64 << 10, hashed), &mut hash)?;
    Ok(Digest(hash.finalize().into()))
}

/// Hashes each entry of a kept state that replicas compare.
pub(super) fn hash_entries(
    folder: &Path,
    manifest: &Manifest,
) -> io::Result<BTreeMap<PathBuf, Digest>> {
    let entries = list(folder, manifest, None, FolderIndex::read(folder)?.as_ref())?;
    entries
        .into_iter()
        .map(|(path, _)| hash_entry(&folder.join(&path)).map(|(_, hash)| (path, hash)))
        .collect()
}

/// Lists the entries to pack, sorted by path.
fn list(
    folder: &Path,
    manifest: &Manifest,
    shipped: Option<&Path>,
    index: Option<&FolderIndex>,
) -> io::Result<Vec<(PathBuf, EntryKind)>> {
    let (mut found, mut folders) = (Vec::new(), Vec::new());
    folders.extend(ROOTS.iter().map(PathBuf::from).filter(|root| folder.join(root).exists()));
    while let Some(parent) = folders.pop() {
        for entry in fs::read_dir(folder.join(&parent))? {
            let entry = entry?;
            let (path, kind) = (parent.join(entry.file_name()), entry.file_type()?);
            let is_omitted = match index {
                Some(index) => !index.needs(&path),
                None => {
                    is_local(&path) || shipped.is_some_and(|it| is_unchanged(it, folder, &path))
                }
            };
            if is_omitted {
                continue;
            }
            if kind.is_dir() {
                found.push((path.clone(), EntryKind::Folder));
                folders.push(path);
            } else if kind.is_symlink() {
                found.push((path, EntryKind::Link));
            } else if kind.is_file() {
                let is_executable = entry.metadata()?.permissions().mode() & 0o100 != 0;
                let kind = if is_executable { EntryKind::Executable } else { EntryKind::File };
                found.push((path, kind));
            }
        }
    }
    if kept_layer::exists(folder) {
        found.extend(kept_layer::paths(manifest.next).map(|path| (path, EntryKind::File)));
    }
    found.extend(index.map(|_| (INDEX_FILE.into(), EntryKind::File)));
    found.sort_by(|(one, _), (other, _)| one.as_os_str().cmp(other.as_os_str()));
    Ok(found)
}

/// Returns whether an entry is local to a replica, and not part of the service's state.
pub(super) fn is_local(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default();
    let in_home = path.parent() == Some(Path::new(ROOTS[1]));
    name == PYTHON_CACHE
        || path.extension().is_some_and(|it| it == "pid")
        || in_home && CACHES.iter().any(|cache| name == *cache)
}

fn is_unchanged(shipped: &Path, folder: &Path, path: &Path) -> bool {
    let in_work = path.strip_prefix(ROOTS[0]).ok();
    in_work.is_some_and(|it| is_same(&shipped.join(it), &folder.join(path)).unwrap_or(false))
}

/// Unpacks a file into a folder, and returns its manifest.
pub(super) fn unpack(from: &Path, folder: &Path) -> Result<Manifest, FilesError> {
    let to_error = FilesError::at(from);
    let mut from = BufReader::new(File::open(from).map_err(&to_error)?);
    read_all(&mut from, folder).map_err(to_error)
}

fn malformed(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

/// Reads a packed state's manifest, and whether the state has an index.
pub(super) fn read_head(from: &mut impl Read) -> io::Result<(Manifest, bool)> {
    let mut magic = [0; MAGIC.len()];
    from.read_exact(&mut magic)?;
    let has_index = magic == TIMED_MAGIC;
    if has_index {
        u64::deserialize_reader(from)?;
    } else if magic != *MAGIC {
        return Err(malformed("the file is not a packed state"));
    }
    Ok((Manifest::deserialize_reader(from)?, has_index))
}

fn read_all(from: &mut impl Read, folder: &Path) -> io::Result<Manifest> {
    let (manifest, has_index) = read_head(from)?;
    for root in ROOTS {
        fs::create_dir_all(folder.join(root))?;
    }
    // Links are created last, so that nothing is written through them.
    let mut links = Vec::new();
    loop {
        let length = u32::deserialize_reader(from)? as usize;
        if length == 0 {
            break;
        }
        if length > PATH_BYTES_MAX {
            return Err(malformed("a path is too long"));
        }
        let mut path = vec![0; length];
        from.read_exact(&mut path)?;
        let path = PathBuf::from(OsString::from_vec(path));
        if kept_layer::paths(manifest.next).contains(&path) {
            fs::create_dir_all(folder.join(kept_layer::ROOT))?;
        } else if !(is_below_roots(&path) || has_index && path == Path::new(INDEX_FILE)) {
            return Err(malformed("a path leads out of the folder"));
        }
        let (kind, length) = <(EntryKind, u64)>::deserialize_reader(from)?;
        let full_path = folder.join(&path);
        match kind {
            EntryKind::Folder => fs::create_dir(&full_path)?,
            EntryKind::Link if length > PATH_BYTES_MAX as u64 => {
                return Err(malformed("a link is too long"));
            }
            EntryKind::Link => {
                let mut target = Vec::new();
                from.take(length).read_to_end(&mut target)?;
                links.push((OsString::from_vec(target), full_path));
            }
            EntryKind::File | EntryKind::Executable => {
                let mut file = File::create_new(&full_path)?;
                if io::copy(&mut from.take(length), &mut file)? != length {
                    return Err(malformed("the file is truncated"));
                }
                let mode = if kind == EntryKind::Executable { 0o755 } else { 0o644 };
                file.set_permissions(fs::Permissions::from_mode(mode))?;
            }
        }
    }
    if has_index {
        io::copy(from, &mut File::create_new(folder.join(TIMES_FILE))?)?;
    }
    links.into_iter().try_for_each(|(target, full_path)| symlink(target, full_path))?;
    Ok(manifest)
}

pub(super) fn is_below_roots(path: &Path) -> bool {
    let mut parts = path.components();
    let starts_with_root =
        matches!(parts.next(), Some(Component::Normal(it)) if ROOTS.iter().any(|r| it == *r));
    starts_with_root
        && parts.clone().next().is_some()
        && parts.all(|it| matches!(it, Component::Normal(_)))
}

/// Hashes what it writes.
struct HashingWriter<W> {
    to: W,
    hash: Sha256,
}

impl<W: Write> Write for HashingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.to.write(bytes)?;
        self.hash.update(bytes.get(..written).unwrap_or_default());
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.to.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_types::{Index, UnixMillis};

    fn manifest() -> Manifest {
        let version = Digest([7; 32]);
        Manifest { next: Index(9), time: UnixMillis(1), version, shipped: Some(version) }
    }

    /// Creates a folder with an instance's files. `local` is text that differs between replicas.
    fn instance_folder(local: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let full_path = |path: &str| folder.path().join(path);
        for path in ["work/refs/tags", "work/__pycache__", "home/.cache", "laid"] {
            fs::create_dir_all(full_path(path)).unwrap();
        }
        for (path, text) in [
            ("work/shop.db", "tea"),
            ("work/shop.py", "code"),
            ("laid/shop.py", "code"),
            ("work/gunicorn.pid", local),
            ("work/__pycache__/shop.pyc", local),
            ("home/.cache/pip", local),
            ("home/.profile", "x"),
        ] {
            fs::write(full_path(path), text).unwrap();
        }
        symlink("shop.db", full_path("work/current")).unwrap();
        folder
    }

    fn pack_folder(folder: &Path) -> (PathBuf, Digest) {
        let to = folder.join("packed");
        let digest = pack(folder, &manifest(), Some(&folder.join("laid")), &to).unwrap();
        (to, digest)
    }

    #[test]
    fn equal_states_have_the_same_hash_and_unpack_completely() {
        let (one, other) = (instance_folder("1"), instance_folder("2"));
        let (file, digest) = pack_folder(one.path());
        assert_eq!(digest, pack_folder(other.path()).1);
        assert_eq!(digest, quorate_proof::sha256(&fs::read(&file).unwrap()));
        let to = tempfile::tempdir().unwrap();
        assert_eq!(unpack(&file, to.path()).unwrap(), manifest());
        let found: Vec<_> =
            list(to.path(), &manifest(), None, None).unwrap().into_iter().map(|it| it.0).collect();
        let expected =
            ["home/.profile", "work/current", "work/refs", "work/refs/tags", "work/shop.db"];
        assert_eq!(found, expected.map(PathBuf::from));
        assert_eq!(fs::read_to_string(to.path().join("work/current")).unwrap(), "tea");
        fs::write(other.path().join("work/shop.db"), "coffee").unwrap();
        assert_ne!(digest, pack_folder(other.path()).1);
    }

    #[test]
    fn a_state_without_a_layer_2_has_the_bytes_that_older_replicas_pack() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("work")).unwrap();
        fs::write(folder.path().join("work/a"), "tea").unwrap();
        let (header, number) = (b"quorate-instance-state/1", u64::to_le_bytes);
        let manifest = [&number(9)[..], &number(1), &[7; 32], &[1], &[7; 32]].concat();
        let file = [&b"\x06\0\0\0work/a\x01"[..], &number(3), b"tea"].concat();
        let expected = [&header[..], &manifest, &file, &[0; 4]].concat();
        assert_eq!(fs::read(pack_folder(folder.path()).0).unwrap(), expected);
    }

    #[test]
    fn escaping_paths_and_truncated_files_are_rejected() {
        for path in ["work/../../x", "/etc/x", "work", "elsewhere/x", "home/./../x"] {
            assert!(!is_below_roots(Path::new(path)), "{path}");
        }
        assert!(is_below_roots(Path::new("work/a..b/c")));
        let folder = instance_folder("1");
        let bytes = fs::read(pack_folder(folder.path()).0).unwrap();
        for length in 0..bytes.len() {
            let to = tempfile::tempdir().unwrap();
            assert!(read_all(&mut &bytes[..length], to.path()).is_err(), "{length}");
        }
    }
}
