//! Files that are there whole or not at all, and stay after a power loss.

use std::{
    fs::{self, File},
    io::{self, Write as _},
    path::Path,
};

/// Makes a folder and those above it; nothing if it is there.
pub(crate) fn make_folder(path: &Path) -> io::Result<()> {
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
pub(crate) fn write_new(path: &Path, content: impl AsRef<[u8]>) -> io::Result<()> {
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

/// Makes the name of a file or folder durable.
pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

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
