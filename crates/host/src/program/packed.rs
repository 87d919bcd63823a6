//! What an instance held, in one file: the same bytes at all replicas whose instances held that.
//!
//! ```text
//! MAGIC  NOTE  (PATH KIND LENGTH CONTENT)*  an empty PATH
//! ```
//!
//! Paths ascend. What each replica has of its own is left out: files that came with the program and
//! that it never changed, what tools keep for speed, the numbers of processes. Files have no times:
//! a program that goes on from a kept state finds them all of one agreed time.

use super::{
    FilesError,
    versions::{MADE_ANEW, Note, is_same},
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use std::{
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read, Write},
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::{PermissionsExt as _, symlink},
    },
    path::{Component, Path, PathBuf},
};

const MAGIC: &[u8; 24] = b"quorate-instance-state/1";

/// What tools keep in a user's folder to be faster.
const CACHES: [&str; 2] = [".cache", ".npm"];

/// The longest path, in bytes.
const PATH_BYTES_MAX: usize = 4096;

/// The folders of a program that count.
const ROOTS: [&str; 2] = ["work", "home"];

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Debug, Eq, PartialEq)]
enum Kind {
    Folder,
    File,
    Program,
    Link,
}

/// Writes what lies in a folder, which `note` is about, to a file; tells its hash. `laid` holds the
/// files that came with the program.
pub(super) fn pack(
    folder: &Path,
    note: &Note,
    laid: Option<&Path>,
    to: &Path,
) -> Result<Digest, FilesError> {
    let wrong = FilesError::at(folder);
    let mut out =
        Hashing { to: BufWriter::new(File::create(to).map_err(&wrong)?), hash: Sha256::new() };
    let packed = write_all(folder, note, laid, &mut out).and_then(|()| out.to.flush());
    packed.and_then(|()| out.to.get_ref().sync_all()).map_err(&wrong)?;
    Ok(Digest(out.hash.finalize().into()))
}

fn write_all(
    folder: &Path,
    note: &Note,
    laid: Option<&Path>,
    out: &mut Hashing<impl Write>,
) -> io::Result<()> {
    out.write_all(MAGIC)?;
    note.serialize(out)?;
    for (path, kind) in listed(folder, laid)? {
        let at = folder.join(&path);
        path.as_os_str().as_bytes().serialize(out)?;
        kind.serialize(out)?;
        match kind {
            Kind::Folder => 0_u64.serialize(out)?,
            Kind::Link => {
                let target = fs::read_link(&at)?.into_os_string().into_vec();
                (target.len() as u64).serialize(out)?;
                out.write_all(&target)?;
            }
            Kind::File | Kind::Program => {
                let (file, length) = (File::open(&at)?, at.metadata()?.len());
                length.serialize(out)?;
                let copied = io::copy(&mut file.take(length), out)?;
                if copied != length {
                    return Err(io::Error::other("a file changed while it was read"));
                }
            }
        }
    }
    b""[..].serialize(out)
}

/// What is to be packed, by path.
fn listed(folder: &Path, laid: Option<&Path>) -> io::Result<Vec<(PathBuf, Kind)>> {
    let (mut found, mut folders) = (Vec::new(), Vec::new());
    folders.extend(ROOTS.iter().map(PathBuf::from).filter(|root| folder.join(root).exists()));
    while let Some(within) = folders.pop() {
        for entry in fs::read_dir(folder.join(&within))? {
            let entry = entry?;
            let (path, kind) = (within.join(entry.file_name()), entry.file_type()?);
            let is_own = is_own(&entry.file_name(), &path);
            if is_own || laid.is_some_and(|laid| came_with_it(laid, folder, &path)) {
                continue;
            }
            if kind.is_dir() {
                found.push((path.clone(), Kind::Folder));
                folders.push(path);
            } else if kind.is_symlink() {
                found.push((path, Kind::Link));
            } else if kind.is_file() {
                let is_program = entry.metadata()?.permissions().mode() & 0o100 != 0;
                found.push((path, if is_program { Kind::Program } else { Kind::File }));
            }
        }
    }
    found.sort_by(|(one, _), (other, _)| one.as_os_str().cmp(other.as_os_str()));
    Ok(found)
}

/// Whether each replica has its own of this name, which says nothing about the service.
fn is_own(name: &OsStr, path: &Path) -> bool {
    let in_home = path.parent() == Some(Path::new(ROOTS[1]));
    name == MADE_ANEW
        || path.extension().is_some_and(|it| it == "pid")
        || in_home && CACHES.iter().any(|cache| name == *cache)
}

fn came_with_it(laid: &Path, folder: &Path, path: &Path) -> bool {
    let in_work = path.strip_prefix(ROOTS[0]).ok();
    in_work.is_some_and(|it| is_same(&laid.join(it), &folder.join(path)).unwrap_or(false))
}

/// Makes a folder of what was packed; tells what it is about.
pub(super) fn unpack(from: &Path, folder: &Path) -> Result<Note, FilesError> {
    let wrong = FilesError::at(from);
    let mut from = BufReader::new(File::open(from).map_err(&wrong)?);
    read_all(&mut from, folder).map_err(wrong)
}

fn read_all(from: &mut impl Read, folder: &Path) -> io::Result<Note> {
    let malformed = |reason: &str| io::Error::new(io::ErrorKind::InvalidData, reason.to_owned());
    let mut magic = [0; MAGIC.len()];
    from.read_exact(&mut magic)?;
    if magic != *MAGIC {
        return Err(malformed("this is no state of an instance"));
    }
    let note = Note::deserialize_reader(from)?;
    for root in ROOTS {
        fs::create_dir_all(folder.join(root))?;
    }
    // Last, so that nothing is written through them.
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
        if !is_within(&path) {
            return Err(malformed("a path leads out of the folder"));
        }
        let (kind, length) = <(Kind, u64)>::deserialize_reader(from)?;
        let at = folder.join(&path);
        match kind {
            Kind::Folder => fs::create_dir(&at)?,
            Kind::Link if length > PATH_BYTES_MAX as u64 => return Err(malformed("a long link")),
            Kind::Link => {
                let mut target = Vec::new();
                from.take(length).read_to_end(&mut target)?;
                links.push((OsString::from_vec(target), at));
            }
            Kind::File | Kind::Program => {
                let mut file = File::create_new(&at)?;
                if io::copy(&mut from.take(length), &mut file)? != length {
                    return Err(malformed("it ends early"));
                }
                let mode = if kind == Kind::Program { 0o755 } else { 0o644 };
                file.set_permissions(fs::Permissions::from_mode(mode))?;
            }
        }
    }
    links.into_iter().try_for_each(|(target, at)| symlink(target, at))?;
    Ok(note)
}

fn is_within(path: &Path) -> bool {
    let mut parts = path.components();
    let begins =
        matches!(parts.next(), Some(Component::Normal(it)) if ROOTS.iter().any(|r| it == *r));
    begins && parts.clone().next().is_some() && parts.all(|it| matches!(it, Component::Normal(_)))
}

/// Hashes what it writes.
struct Hashing<W> {
    to: W,
    hash: Sha256,
}

impl<W: Write> Write for Hashing<W> {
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

    fn note() -> Note {
        let version = Digest([7; 32]);
        Note { next: Index(9), time: UnixMillis(1), version, laid: Some(version) }
    }

    /// A folder with an instance's files, in which `own` differs between replicas.
    fn held(own: &str) -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        for path in ["work/refs/tags", "work/__pycache__", "home/.cache", "laid"] {
            fs::create_dir_all(at(path)).unwrap();
        }
        for (path, text) in [
            ("work/shop.db", "tea"),
            ("work/shop.py", "code"),
            ("laid/shop.py", "code"),
            ("work/gunicorn.pid", own),
            ("work/__pycache__/shop.pyc", own),
            ("home/.cache/pip", own),
            ("home/.profile", "x"),
        ] {
            fs::write(at(path), text).unwrap();
        }
        symlink("shop.db", at("work/current")).unwrap();
        folder
    }

    fn packed(folder: &Path) -> (PathBuf, Digest) {
        let to = folder.join("packed");
        let digest = pack(folder, &note(), Some(&folder.join("laid")), &to).unwrap();
        (to, digest)
    }

    #[test]
    fn what_instances_have_alike_has_one_hash_and_comes_back_whole() {
        let (one, other) = (held("1"), held("2"));
        let (file, digest) = packed(one.path());
        assert_eq!(digest, packed(other.path()).1);
        assert_eq!(digest, quorate_proof::sha256(&fs::read(&file).unwrap()));
        let to = tempfile::tempdir().unwrap();
        assert_eq!(unpack(&file, to.path()).unwrap(), note());
        let found: Vec<_> = listed(to.path(), None).unwrap().into_iter().map(|it| it.0).collect();
        let expected =
            ["home/.profile", "work/current", "work/refs", "work/refs/tags", "work/shop.db"];
        assert_eq!(found, expected.map(PathBuf::from));
        assert_eq!(fs::read_to_string(to.path().join("work/current")).unwrap(), "tea");
        fs::write(other.path().join("work/shop.db"), "coffee").unwrap();
        assert_ne!(digest, packed(other.path()).1);
    }

    #[test]
    fn nothing_is_written_elsewhere_and_no_part_of_a_state_passes_for_one() {
        for path in ["work/../../x", "/etc/x", "work", "elsewhere/x", "home/./../x"] {
            assert!(!is_within(Path::new(path)), "{path}");
        }
        assert!(is_within(Path::new("work/a..b/c")));
        let folder = held("1");
        let bytes = fs::read(packed(folder.path()).0).unwrap();
        for length in 0..bytes.len() {
            let to = tempfile::tempdir().unwrap();
            assert!(read_all(&mut &bytes[..length], to.path()).is_err(), "{length}");
        }
    }
}
