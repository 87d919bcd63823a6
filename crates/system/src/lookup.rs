//! Resolves paths inside a root. Its links never lead to the machine's files.

use std::{
    io,
    path::{Component, Path, PathBuf},
};

/// The most links in one path, as in Linux.
pub const LINKS_MAX: usize = 40;

/// The longest path in a root.
pub const PATH_BYTES_MAX: usize = 1_024;

/// What lies at a path.
pub enum Found {
    /// No entry.
    Nothing,
    /// A folder.
    Folder,
    /// Anything but a folder or a link.
    File,
    /// A symbolic link, with its target.
    Link(PathBuf),
}

/// The files of a root, in an archive or in a folder.
pub trait Lookup {
    /// Returns what is at a relative path whose parents are no links.
    fn find(&self, path: &Path) -> Found;

    /// Returns a relative path without links. Its last components need not exist.
    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        let mut resolved = PathBuf::new();
        let mut pending = path.to_owned();
        'links: for _ in 0..=LINKS_MAX {
            let mut rest = pending.components();
            while let Some(component) = rest.next() {
                match component {
                    Component::RootDir => resolved.clear(),
                    Component::ParentDir => _ = resolved.pop(),
                    Component::Normal(name) => resolved.push(name),
                    Component::CurDir | Component::Prefix(_) => {}
                }
                check_path_length(&resolved)?;
                if let Found::Link(target) = self.find(&resolved) {
                    resolved.pop();
                    pending = target.join(rest);
                    continue 'links;
                }
            }
            return Ok(resolved);
        }
        Err(io::Error::other(format!("its path {path:?} leads through too many links")))
    }
}

impl Lookup for Path {
    fn find(&self, path: &Path) -> Found {
        let path = self.join(path);
        match path.symlink_metadata() {
            _ if path == self => Found::Folder,
            Ok(found) if found.is_dir() => Found::Folder,
            Ok(_) => path.read_link().map_or(Found::File, Found::Link),
            Err(_) => Found::Nothing,
        }
    }
}

/// Refuses a path that is too long.
pub fn check_path_length(path: &Path) -> io::Result<()> {
    if path.as_os_str().len() > PATH_BYTES_MAX {
        return Err(io::Error::other(format!("a path in it has more than {PATH_BYTES_MAX} bytes")));
    }
    Ok(())
}
