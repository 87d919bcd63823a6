//! Files that are there whole or not at all, and stay after a power loss.
//!
//! A command that fails half-way must leave nothing that blocks its next run. So a command writes
//! what must not exist yet through a [`Staging`], and what it may overwrite through [`replace`].

mod staging;

pub use staging::Staging;

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::{Path, PathBuf},
};

/// Makes a folder and those above it; nothing if it is there.
pub fn make_folder(path: &Path) -> io::Result<()> {
    let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Writes a new file.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] when anything stands there. Whoever writes beside keys made
/// these first, which two processes cannot, so nobody comes between the look and the renaming.
pub fn write_new(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".unfinished");
    let mut file = File::create(&unfinished)?;
    // What is half written must not keep a full disk full.
    let written = file.write_all(content.as_ref()).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
    fs::rename(&unfinished, path)?;
    sync_parent(path)
}

/// Writes files, in place of any that are there. None changes unless all could be written.
///
/// # Errors
/// The file that could not be written, and what the system says.
pub fn replace<'a>(files: &[(&'a Path, &[u8])]) -> Result<(), (&'a Path, io::Error)> {
    let mut written = Vec::new();
    let mut write_all = || {
        for &(path, bytes) in files {
            let Some((temporary, mut file)) = beside(path).map_err(|error| (path, error))? else {
                fs::write(path, bytes).map_err(|error| (path, error))?;
                continue;
            };
            written.push((temporary, path));
            file.write_all(bytes).and_then(|()| file.sync_all()).map_err(|error| (path, error))?;
        }
        let rename = |(from, to): &(PathBuf, &'a Path)| fs::rename(from, to).map_err(|e| (*to, e));
        written.iter().try_for_each(rename)
    };
    write_all().inspect_err(|_| written.iter().for_each(|(path, _)| drop(fs::remove_file(path))))
}

/// A new file that can take the place of `path`. There is none for a link, a pipe or a device, nor
/// in a folder that takes no new file: these are written to directly.
fn beside(path: &Path) -> io::Result<Option<(PathBuf, File)>> {
    let old = path.symlink_metadata().ok();
    let is_special = old.as_ref().is_some_and(|old| !old.is_file() || old.permissions().readonly());
    let Some(name) = path.file_name().filter(|_| !is_special) else { return Ok(None) };
    let label = format!("{}.{}", std::process::id(), name.to_string_lossy());
    let temporary = path.with_file_name(Staging::name(&label));
    let _ = fs::remove_file(&temporary);
    let file = match File::create_new(&temporary) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(None),
        file => file?,
    };
    if let Some(old) = old {
        // A file system without modes has none to keep.
        let _ = file.set_permissions(old.permissions());
    }
    Ok(Some((temporary, file)))
}

/// Makes the name of a file or folder durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_replaced_together_or_not_at_all() {
        let folder = tempfile::tempdir().unwrap();
        let (first, second) = (folder.path().join("a"), folder.path().join("missing/b"));
        replace(&[(&first, b"old")]).unwrap();
        assert_eq!(replace(&[(&first, b"new"), (&second, b"new")]).unwrap_err().0, second);
        assert_eq!(fs::read(&first).unwrap(), b"old");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
        replace(&[(&first, b"new"), (Path::new("/dev/null"), b"new")]).unwrap();
        assert_eq!(fs::read(&first).unwrap(), b"new");
    }

    #[test]
    fn a_new_file_is_whole_and_an_old_one_stays() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a/b/policy.txt");
        make_folder(file.parent().unwrap()).unwrap();
        make_folder(file.parent().unwrap()).unwrap();
        // What a crash left of an earlier try is no obstacle.
        fs::write(folder.path().join("a/b/policy.txt.unfinished"), "ha").unwrap();
        write_new(&file, "whole\n").unwrap();
        assert_eq!(write_new(&file, "other").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&file).unwrap(), "whole\n");
        assert_eq!(fs::read_dir(file.parent().unwrap()).unwrap().count(), 1);
    }
}
