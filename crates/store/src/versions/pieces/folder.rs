//! Packs what a version's hash covers into one stream, and unpacks that.
//!
//! ```text
//! (PATH KIND LENGTH DATA)*  an empty PATH
//! ```
//!
//! The paths are `line`, and those below `files` and `files.linked`, sorted. A link that leaves the
//! version has the target `/`, because its real one differs between members.

use super::Segment;
use crate::{
    files::list_entries,
    versions::{
        linked::{self, LinkedFiles},
        read_version, untrusted,
    },
};
use borsh::{BorshDeserialize, BorshSerialize};
use quorate_replica::checkpoints::versions::NoOffer;
use quorate_system::files::short;
use quorate_types::Digest;
use quorate_version::Profile;
use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File, Permissions},
    io::{self, Read},
    os::unix::{
        ffi::{OsStrExt as _, OsStringExt as _},
        fs::{PermissionsExt as _, symlink},
    },
    path::{Component, Path, PathBuf},
};

const NAME_BYTES_MAX: u64 = 64 << 10;

#[derive(BorshDeserialize, BorshSerialize, Clone, Copy, Eq, PartialEq)]
enum Kind {
    Folder,
    File,
    Executable,
    Link,
}

/// An entry's kind and data.
type Packed = (Kind, Segment);

fn pack_link(target: &Path) -> Packed {
    let target = if target.is_absolute() { Path::new("/") } else { target };
    (Kind::Link, Segment::Inline(target.as_os_str().as_bytes().to_vec()))
}

fn pack_entry(path: &Path) -> io::Result<Packed> {
    let metadata = short(path)?.symlink_metadata()?;
    if metadata.is_symlink() {
        return Ok(pack_link(&fs::read_link(short(path)?)?));
    }
    if metadata.is_dir() {
        return Ok((Kind::Folder, Segment::Inline(Vec::new())));
    }
    let is_executable = metadata.permissions().mode() & 0o100 != 0;
    let kind = if is_executable { Kind::Executable } else { Kind::File };
    Ok((kind, Segment::of_file(path)?))
}

/// Describes the stream of a stored version, unless that needs more than its hash covers.
pub(super) fn list(version: &Path) -> io::Result<Result<Vec<Segment>, NoOffer>> {
    let rules = read_version(version)?.profile().clone();
    let files = version.join("files");
    if untrusted::find_unhashed_link(&files, &rules)?.is_some() {
        return Ok(Err(NoOffer::Unhashed));
    }
    let mut entries = BTreeMap::from([(PathBuf::from("line"), pack_entry(&version.join("line"))?)]);
    for name in list_entries(&files, rules.folder)? {
        entries.insert(Path::new("files").join(&name), pack_entry(&files.join(&name))?);
    }
    let beside = LinkedFiles::find_confined(&files)?;
    if beside.has_compiled_module() {
        return Ok(Err(NoOffer::Unhashed));
    }
    for (name, target) in beside.hashed_names() {
        let name = linked::folder_of(Path::new("files")).join(name);
        let packed = match target {
            Some(target) => pack_link(target),
            None => pack_entry(&version.join(&name))?,
        };
        entries.insert(name, packed);
    }
    let mut segments = Vec::new();
    for (name, (kind, data)) in entries {
        let head = (name.as_os_str().as_bytes(), kind, data.length());
        segments.extend([Segment::Inline(borsh::to_vec(&head)?), data]);
    }
    segments.push(Segment::Inline(borsh::to_vec(&b""[..])?));
    Ok(Ok(segments))
}

fn malformed(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_owned())
}

fn read_name(from: &mut impl Read, length: u64) -> io::Result<PathBuf> {
    if length > NAME_BYTES_MAX {
        return Err(malformed("a path is too long"));
    }
    let mut name = vec![0; length as usize];
    from.read_exact(&mut name)?;
    Ok(OsString::from_vec(name).into())
}

fn is_inside(name: &Path, kind: Kind) -> bool {
    if name == Path::new("line") {
        return matches!(kind, Kind::File | Kind::Executable);
    }
    (name.starts_with("files") || name.starts_with("files.linked"))
        && name.components().count() > 1
        && name.components().all(|part| matches!(part, Component::Normal(_)))
}

/// Creates the folder `to` from a stream.
pub(super) fn unpack(from: &mut impl Read, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to.join("files"))?;
    // Links are created last, so that nothing is written through them.
    let mut links = Vec::new();
    loop {
        let length = u32::deserialize_reader(from)?;
        if length == 0 {
            break;
        }
        let name = read_name(from, length.into())?;
        let (kind, length) = <(Kind, u64)>::deserialize_reader(from)?;
        if !is_inside(&name, kind) {
            return Err(malformed("a path leads out of the version"));
        }
        let path = to.join(name);
        fs::create_dir_all(short(&path.with_file_name(""))?)?;
        match kind {
            Kind::Folder => fs::create_dir_all(short(&path)?)?,
            Kind::Link => links.push((read_name(from, length)?, path)),
            Kind::File | Kind::Executable => {
                let mut file = File::create_new(short(&path)?)?;
                if io::copy(&mut from.take(length), &mut file)? != length {
                    return Err(malformed("the version is truncated"));
                }
                let mode = if kind == Kind::Executable { 0o755 } else { 0o644 };
                file.set_permissions(Permissions::from_mode(mode))?;
            }
        }
    }
    links.into_iter().try_for_each(|(target, path)| symlink(target, short(&path)?))
}

/// Checks an unpacked version as an audit would, and points its links at its `destination`.
pub(super) fn check(unpacked: &Path, version: &Digest, destination: &Path) -> io::Result<()> {
    let line = fs::read_to_string(unpacked.join("line"))?;
    let (rules, _line) = Profile::split(&line).map_err(io::Error::other)?;
    let files = unpacked.join("files");
    if let Some(link) = untrusted::find_unhashed_link(&files, &rules)? {
        return Err(untrusted::unhashed(&link));
    }
    untrusted::confine_and_check(unpacked, version)?;
    let store = destination.with_file_name("").canonicalize()?;
    linked::point_at(&files, &store.join(version.to_string()).join("files"))
}
