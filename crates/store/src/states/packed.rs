//! Packs an instance's files into one stream. Equal states give the same bytes at all replicas.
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
//!
//! From edition 2 on, a program's state has version 3. It is the same stream, but its hash covers
//! each file's SHA-256 in place of the file's DATA. So an unchanged file need not be read.

pub(crate) mod layout;

pub(crate) use layout::{Layout, StateBytes};

use super::{
    folder::{FolderIndex, INDEX_FILE, TIMES_FILE},
    kept_layer,
    manifest::Manifest,
};
use crate::files::{
    copying::{Holes, write_sparsely},
    hash_entry, is_same,
    local::may_be_local,
};
use borsh::{BorshDeserialize, BorshSerialize};
use layout::{Piece, copy_exactly};
use quorate_replica::checkpoints::{
    BY_FILE_MAGIC, FileTime, HEAD_BYTES, TIMED_MAGIC, times_offset,
};
use quorate_system::files::short;
use quorate_types::{Digest, Sha256};
use quorate_version::{FilesError, layout::ROOTS};
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, BufReader, Read, Write as _},
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::{PermissionsExt as _, symlink},
    },
    path::{Component, Path, PathBuf},
};

const MAGIC: &[u8; 24] = b"quorate-instance-state/1";

/// The file that marks a kept state of version 3. A replica may lack the program that wrote it.
pub(crate) const BY_FILE_MARK: &str = "hashed-by-file";

/// The maximum length of a path. Releases up to 0.6.0 could neither keep nor read more than 4,096.
pub(crate) const PATH_BYTES_MAX: usize = 64 << 10;

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
enum EntryKind {
    Folder,
    File,
    Executable,
    Link,
}

/// Returns the hash of a folder's packed state, and its [`Layout`]. `shipped` is the folder of the
/// files that were shipped with the program.
pub(crate) fn pack(
    folder: &Path,
    manifest: &Manifest,
    shipped: Option<&Path>,
    mut hash_file: impl FnMut(&Path) -> io::Result<Digest>,
) -> io::Result<(Digest, Vec<u8>)> {
    let is_by_file = folder.join(BY_FILE_MARK).try_exists()?;
    let index = FolderIndex::read(folder)?;
    let mut head = Piece::default();
    let mut end = Piece { bytes: borsh::to_vec(&b""[..])?, ..Piece::default() };
    if index.is_some() {
        end.file = TIMES_FILE.into();
        end.length = folder.join(TIMES_FILE).metadata()?.len();
        let magic = if is_by_file { BY_FILE_MAGIC } else { TIMED_MAGIC };
        (magic, end.length / FileTime::BYTES as u64).serialize(&mut head.bytes)?;
    } else {
        head.bytes.extend(MAGIC);
    }
    manifest.serialize(&mut head.bytes)?;
    let mut hash = Sha256::default();
    hash.write_all(&head.bytes)?;
    let mut pieces = vec![head];
    for (path, kind) in list(folder, manifest, shipped, index.as_ref())? {
        let piece = piece_of(folder, &path, kind)?;
        hash.write_all(&piece.bytes)?;
        if !piece.file.is_empty() && is_by_file {
            hash.write_all(&hash_file(&folder.join(path))?.0)?;
        } else if !piece.file.is_empty() {
            copy_exactly(&File::open(short(&folder.join(path))?)?, 0, piece.length, &mut hash)?;
        }
        pieces.push(piece);
    }
    hash.write_all(&end.bytes)?;
    pieces.push(end);
    Ok((hash.finish(), layout::encode(folder, &pieces)?))
}

fn piece_of(folder: &Path, path: &Path, kind: EntryKind) -> io::Result<Piece> {
    let name = path.as_os_str().as_bytes();
    let mut piece = Piece::default();
    let mut target = Vec::new();
    match kind {
        EntryKind::Folder => {}
        EntryKind::Link => {
            target = fs::read_link(short(&folder.join(path))?)?.into_os_string().into_vec()
        }
        EntryKind::File | EntryKind::Executable => {
            piece.file = name.into();
            piece.length = short(&folder.join(path))?.metadata()?.len();
        }
    }
    (name, kind, piece.length + target.len() as u64).serialize(&mut piece.bytes)?;
    piece.bytes.extend(target);
    Ok(piece)
}

/// Reads all of a state, and returns the hash that [`pack`] returned for it.
pub(crate) fn hash_packed(state: &StateBytes) -> io::Result<Digest> {
    let mut head = Vec::new();
    let mut hash = Sha256::default();
    state.copy(0, HEAD_BYTES as u64, &mut head)?;
    let mut hashed = state.reader().take(times_offset(&head, state.length()?));
    if head.starts_with(&BY_FILE_MAGIC) {
        hash_by_file(&mut hashed, &mut hash)?;
    }
    io::copy(&mut hashed, &mut hash)?;
    Ok(hash.finish())
}

/// Hashes a state of version 3 up to its empty path.
fn hash_by_file(from: &mut impl Read, hash: &mut Sha256) -> io::Result<()> {
    <([u8; HEAD_BYTES], Manifest)>::deserialize_reader(from)?.serialize(hash)?;
    while let Some(path) = read_path(from)? {
        let (kind, length) = <(EntryKind, u64)>::deserialize_reader(from)?;
        (path.as_os_str().as_bytes(), kind, length).serialize(hash)?;
        if matches!(kind, EntryKind::File | EntryKind::Executable) {
            let mut of_file = Sha256::default();
            io::copy(&mut from.take(length), &mut of_file)?;
            hash.write_all(&of_file.finish().0)?;
        } else {
            io::copy(&mut from.take(length), hash)?;
        }
    }
    b""[..].serialize(hash)
}

/// Returns `None` at the empty path that ends the entries.
fn read_path(from: &mut impl Read) -> io::Result<Option<PathBuf>> {
    let length = u32::deserialize_reader(from)? as usize;
    if length > PATH_BYTES_MAX {
        return Err(malformed("a path is too long"));
    }
    let mut path = vec![0; length];
    from.read_exact(&mut path)?;
    Ok((length > 0).then(|| OsString::from_vec(path).into()))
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
    let mut found = Vec::new();
    let mut folders = Vec::new();
    folders.extend(ROOTS.iter().map(PathBuf::from).filter(|root| folder.join(root).exists()));
    while let Some(parent) = folders.pop() {
        for entry in fs::read_dir(short(&folder.join(&parent))?)? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            let kind = entry.file_type()?;
            let is_omitted = match index {
                Some(index) => !index.needs(&path),
                None => {
                    may_be_local(&path) || shipped.is_some_and(|it| is_unchanged(it, folder, &path))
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

fn is_unchanged(shipped: &Path, folder: &Path, path: &Path) -> bool {
    let in_work = path.strip_prefix(ROOTS[0]).ok();
    in_work.is_some_and(|it| is_same(&shipped.join(it), &folder.join(path)).unwrap_or(false))
}

/// Unpacks a file into a folder, and returns its manifest.
pub(crate) fn unpack(from: &Path, folder: &Path, holes: Holes) -> Result<Manifest, FilesError> {
    let to_error = FilesError::at(from);
    let mut from = BufReader::new(File::open(from).map_err(&to_error)?);
    read_all(&mut from, folder, holes).map_err(to_error)
}

fn malformed(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

/// Reads a packed state's manifest and its magic.
pub(crate) fn read_head(from: &mut impl Read) -> io::Result<(Manifest, [u8; MAGIC.len()])> {
    let mut magic = [0; MAGIC.len()];
    from.read_exact(&mut magic)?;
    if [TIMED_MAGIC, BY_FILE_MAGIC].contains(&magic) {
        u64::deserialize_reader(from)?;
    } else if magic != *MAGIC {
        return Err(malformed("the file is not a packed state"));
    }
    Ok((Manifest::deserialize_reader(from)?, magic))
}

fn read_all(from: &mut impl Read, folder: &Path, holes: Holes) -> io::Result<Manifest> {
    let (manifest, magic) = read_head(from)?;
    let has_index = magic != *MAGIC;
    if magic == BY_FILE_MAGIC {
        fs::write(folder.join(BY_FILE_MARK), "")?;
    }
    for root in ROOTS {
        fs::create_dir_all(folder.join(root))?;
    }
    // Links are created last, so that nothing is written through them.
    let mut links = Vec::new();
    while let Some(path) = read_path(from)? {
        if kept_layer::paths(manifest.next).contains(&path) {
            fs::create_dir_all(folder.join(kept_layer::ROOT))?;
        } else if !(is_below_roots(&path) || has_index && path == Path::new(INDEX_FILE)) {
            return Err(malformed("a path leads out of the folder"));
        }
        let (kind, length) = <(EntryKind, u64)>::deserialize_reader(from)?;
        let full_path = folder.join(&path);
        match kind {
            EntryKind::Folder => fs::create_dir(short(&full_path)?)?,
            EntryKind::Link if length > PATH_BYTES_MAX as u64 => {
                return Err(malformed("a link is too long"));
            }
            EntryKind::Link => {
                let mut target = Vec::new();
                from.take(length).read_to_end(&mut target)?;
                links.push((OsString::from_vec(target), full_path));
            }
            EntryKind::File | EntryKind::Executable => {
                let mut file = File::create_new(short(&full_path)?)?;
                let written = match holes {
                    Holes::Keep => write_sparsely(from.take(length), &file)?,
                    Holes::Fill => io::copy(&mut from.take(length), &mut file)?,
                };
                if written != length {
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
    links.into_iter().try_for_each(|(target, full_path)| symlink(target, short(&full_path)?))?;
    Ok(manifest)
}

pub(crate) fn is_below_roots(path: &Path) -> bool {
    let mut parts = path.components();
    let starts_with_root =
        matches!(parts.next(), Some(Component::Normal(it)) if ROOTS.iter().any(|r| it == *r));
    starts_with_root
        && parts.clone().next().is_some()
        && parts.all(|it| matches!(it, Component::Normal(_)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::states::manifest::Form;
    use quorate_system::entries::hash_file;
    use quorate_types::{Index, UnixMillis};

    fn manifest() -> Manifest {
        let version = Digest([7; 32]);
        Manifest {
            next: Index(9),
            time: UnixMillis(1),
            version,
            shipped: Some(version),
            form: Form::Files,
        }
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

    fn open(folder: &Path, layout: &[u8]) -> io::Result<StateBytes> {
        fs::write(folder.join("note"), borsh::to_vec(&manifest())?)?;
        fs::write(folder.join("layout"), layout)?;
        StateBytes::kept(Layout::open(&folder.join("layout"), folder.parent().unwrap())?)
    }

    fn pack_folder(folder: &Path) -> (PathBuf, Digest) {
        let (digest, layout) =
            pack(folder, &manifest(), Some(&folder.join("laid")), hash_file).unwrap();
        open(folder, &layout).unwrap().save(&folder.join("packed")).unwrap();
        (folder.join("packed"), digest)
    }

    #[test]
    fn every_part_has_its_bytes_and_a_damaged_layout_never_gives_others_with_the_hash() {
        let folder = instance_folder("1");
        fs::write(folder.path().join("work/empty"), "").unwrap();
        let (file, digest) = pack_folder(folder.path());
        let [whole, layout] =
            [file, folder.path().join("layout")].map(|path| fs::read(path).unwrap());
        let state = open(folder.path(), &layout).unwrap();
        for from in 0..=whole.len() {
            for length in [1, 2, 29, 1_000] {
                let mut part = Vec::new();
                state.copy(from as u64, length as u64, &mut part).unwrap();
                assert_eq!(part, whole[from..whole.len().min(from + length)]);
            }
        }
        for position in 0..layout.len() {
            let mut damaged = layout.clone();
            let mut read = Vec::new();
            damaged[position] ^= 0xff;
            if let Ok(state) = open(folder.path(), &damaged)
                && state.copy(0, u64::MAX, &mut read).is_ok()
            {
                assert_eq!(hash_packed(&state).ok() == Some(digest), read == whole);
            }
        }
    }

    #[test]
    fn equal_states_have_the_same_hash_and_unpack_completely() {
        let one = instance_folder("1");
        let other = instance_folder("2");
        let (file, digest) = pack_folder(one.path());
        assert_eq!(digest, pack_folder(other.path()).1);
        assert_eq!(digest, quorate_proof::sha256(&fs::read(&file).unwrap()));
        let to = tempfile::tempdir().unwrap();
        assert_eq!(unpack(&file, to.path(), Holes::Fill).unwrap(), manifest());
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
        let header = b"quorate-instance-state/1";
        let number = u64::to_le_bytes;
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
            assert!(read_all(&mut &bytes[..length], to.path(), Holes::Keep).is_err(), "{length}");
        }
    }
}
