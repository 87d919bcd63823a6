//! Applies the layers of an image to a tree.
//!
//! | entry of a layer | effect |
//! |---|---|
//! | `.wh.NAME` | removes `NAME` of the lower layers, wherever it stands in its own |
//! | `.wh..wh..opq` | does so for everything in its folder |
//! | a folder in place of a folder | changes its mode and its time |
//! | any other | replaces what is there |
//!
//! A parent that is a link is resolved inside the tree.

use super::{
    entries::{Content, Entry},
    tree::Tree,
};
use quorate_system::lookup::{Found, Lookup as _};
use quorate_version::{
    roots::Layout,
    rules::{
        user::{AGREED_ID, HOSTS_FILE, USER_FILES},
        volumes::RESERVED_FOLDERS,
    },
};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::File,
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

const WHITEOUT: &[u8] = b".wh.";
const OPAQUE: &[u8] = b".wh..opq";

/// The most bytes of an image's list of users or groups.
pub(crate) const USER_FILE_BYTES_MAX: u64 = 4 << 20;

/// Returns the name that a whiteout hides.
fn hidden_name(name: &OsStr) -> Option<&[u8]> {
    name.as_bytes().strip_prefix(WHITEOUT)
}

/// Resolves all but the last component.
fn place(tree: &Tree, path: &Path) -> io::Result<PathBuf> {
    tree.check_effort()?;
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if !matches!(tree.find(parent), Found::Folder) => {
            Ok(tree.resolve(parent)?.join(name))
        }
        _ => Ok(path.to_owned()),
    }
}

/// Applies a layer that begins at `start` in its file.
pub(crate) fn apply(tree: &mut Tree, entries: Vec<Entry>, start: u64) -> io::Result<()> {
    let (whiteouts, entries): (Vec<_>, Vec<_>) = entries
        .into_iter()
        .partition(|entry| entry.path.iter().any(|name| hidden_name(name).is_some()));
    hide(tree, &whiteouts, &entries)?;
    for entry in entries {
        let path = place(tree, &entry.path)?;
        let content = match entry.content {
            Content::File { offset, length } => Content::File { offset: start + offset, length },
            Content::HardLink(target) => Content::HardLink(place(tree, &target)?),
            other => other,
        };
        let was_folder = matches!(tree.find(&path), Found::Folder);
        let is_special = matches!(content, Content::Pipe | Content::Special);
        if was_folder != matches!(content, Content::Folder) || is_special {
            tree.remove(&path);
        }
        tree.add(Entry { path, content, ..entry })?;
    }
    Ok(())
}

fn hide(tree: &mut Tree, whiteouts: &[Entry], entries: &[Entry]) -> io::Result<()> {
    let own = BTreeSet::from_iter(entries.iter().map(|entry| entry.path.as_path()));
    let mut hidden = Vec::new();
    for path in whiteouts.iter().map(|entry| &entry.path) {
        // If the layer replaces a link, its whiteouts do not mean that link's target.
        let mut is_replaced = false;
        for parent in path.ancestors().skip(1).filter(|parent| own.contains(parent)) {
            is_replaced |= matches!(tree.find(&place(tree, parent)?), Found::Link(_));
        }
        if !is_replaced {
            hidden.push(place(tree, path)?);
        }
    }
    for path in hidden {
        match path.file_name().and_then(hidden_name) {
            Some(OPAQUE) => tree.empty(path.parent().unwrap_or(&path)),
            None | Some(b"" | b"." | b"..") => {}
            Some(name) => tree.remove(&path.with_file_name(OsStr::from_bytes(name))),
        }
    }
    Ok(())
}

/// Adds what a container's runtime would: mount points, `/tmp`, host names, and users.
pub(crate) fn complete(tree: &mut Tree, archive: &File, layout: Layout) -> io::Result<()> {
    for folder in RESERVED_FOLDERS.map(Path::new) {
        tree.remove(folder);
        tree.add_folder(folder.to_owned())?;
    }
    let temporary = tree.resolve(Path::new("tmp"))?;
    if matches!(tree.find(&temporary), Found::Nothing) {
        tree.add_temporary_folder(temporary)?;
    }
    for (path, usual) in USER_FILES {
        let text = match tree.open(archive, Path::new(path))? {
            Some(_) if layout == Layout::Container => continue,
            Some(own) => with_agreed_id(own.into_bytes(USER_FILE_BYTES_MAX)?, usual),
            None if layout == Layout::Container => usual
                .split_inclusive('\n')
                .filter(|line| !has_agreed_id(line))
                .flat_map(str::bytes)
                .collect(),
            None => usual.into(),
        };
        tree.generate(place(tree, Path::new(path))?, text)?;
    }
    let (path, text) = HOSTS_FILE;
    tree.generate(place(tree, Path::new(path))?, text)
}

fn has_agreed_id(line: &str) -> bool {
    line.split(':').nth(2) == Some(&AGREED_ID.to_string())
}

/// Appends the agreed user's or group's line of the `usual` file, unless that id has a name.
fn with_agreed_id(mut text: Vec<u8>, usual: &str) -> Vec<u8> {
    if !String::from_utf8_lossy(&text).lines().any(has_agreed_id) {
        if text.last().is_some_and(|last| *last != b'\n') {
            text.push(b'\n');
        }
        text.extend(
            usual.split_inclusive('\n').filter(|line| has_agreed_id(line)).flat_map(str::bytes),
        );
    }
    text
}
