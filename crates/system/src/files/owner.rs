//! Gives what root has created to the user whose folder it is in, who could not read it otherwise.

use rustix::{
    fs::{Dir, Mode, OFlags, openat},
    io::Errno,
};
use std::{
    ffi::OsStr,
    fs::File,
    io,
    os::unix::{
        ffi::OsStrExt as _,
        fs::{MetadataExt as _, fchown},
    },
    path::Path,
};

/// Gives a new file or tree the owner of its folder, if this process is root. That user controls
/// the folder, so links of both kinds are left alone.
pub fn give_to_owner(path: &Path) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    match path.parent().zip(path.file_name()) {
        Some((folder, name)) if rustix::process::geteuid().is_root() => {
            give(&File::open(folder)?, name)
        }
        _ => Ok(()),
    }
}

fn give(folder: &File, name: &OsStr) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let entry = match openat(folder, name, flags, Mode::empty()) {
        // It is missing, a link or a socket.
        Err(Errno::NOENT | Errno::LOOP | Errno::NXIO) => return Ok(()),
        opened => File::from(opened?),
    };
    let (owner, found) = (folder.metadata()?, entry.metadata()?);
    if found.uid() == 0 {
        if owner.uid() == 0 || !(found.is_dir() || found.is_file() && found.nlink() == 1) {
            return Ok(());
        }
        fchown(&entry, Some(owner.uid()), Some(owner.gid()))?;
    }
    if found.is_dir() {
        for inner in Dir::read_from(&entry)? {
            let inner = inner?;
            let name = inner.file_name().to_bytes();
            if !matches!(name, b"." | b".." | b"lost+found") {
                give(&entry, OsStr::from_bytes(name))?;
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        fs,
        os::unix::fs::{chown, symlink},
    };

    #[test]
    fn new_files_get_their_folders_owner_and_linked_ones_keep_theirs() {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let owner = |name: &str| path(name).metadata().unwrap().uid();
        fs::create_dir_all(path("user/new")).unwrap();
        for file in ["user/new/key", "linked", "shared"] {
            fs::write(path(file), "").unwrap();
        }
        symlink(path("linked"), path("user/new/link")).unwrap();
        fs::hard_link(path("shared"), path("user/new/hard")).unwrap();
        // Only root can do this. For others, nothing may change.
        let _ = chown(path("user"), Some(4_711), None);
        give_to_owner(&path("user/new")).unwrap();
        assert_eq!(["user/new", "user/new/key"].map(owner), [owner("user"); 2]);
        assert_eq!(["linked", "shared"].map(owner), [owner(""); 2]);
    }
}
