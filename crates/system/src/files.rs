//! Writes files that are complete or absent, also after a power loss.
//!
//! | to write | use |
//! |---|---|
//! | a file that Quorate owns | [`write()`], [`write_private`], or [`write_new`] if it must not exist |
//! | files at paths that a user names | [`replace`] |
//! | several new files and folders, all or none | [`Staging`] |
//!
//! So a command that fails half-way leaves nothing that blocks its next run.

mod long_path;
mod owner;
mod staging;

pub use long_path::{ShortPath, short};
pub use owner::give_to_owner;
pub use staging::Staging;

use std::{
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
};

/// Creates a folder and its missing parents, durably.
pub fn make_folder(path: &Path) -> io::Result<()> {
    let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::create_dir_all(path)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Reads all input, and fails if it has more than `bytes_max` bytes.
pub fn read_limited(input: impl io::Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if io::Read::read_to_end(&mut input.take(bytes_max.saturating_add(1)), &mut bytes)? as u64
        > bytes_max
    {
        return Err(io::Error::other(format!("the input has more than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Writes or replaces a file, durably. A crash leaves the old file or the new one.
pub fn write(path: &Path, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    write_with_mode(path, bytes.as_ref(), 0o666)
}

/// Like [`write()`], for a file that only this user may read.
pub fn write_private(path: &Path, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    write_with_mode(path, bytes.as_ref(), 0o600)
}

/// Like [`write()`], for a file that must not exist. The caller must be the folder's only writer.
///
/// # Errors
/// [`io::ErrorKind::AlreadyExists`] if anything exists at `path`.
pub fn write_new(path: &Path, bytes: impl AsRef<[u8]>) -> io::Result<()> {
    if path.symlink_metadata().is_ok() {
        return Err(io::ErrorKind::AlreadyExists.into());
    }
    write(path, bytes)
}

fn write_with_mode(path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
    let mut unfinished = path.as_os_str().to_owned();
    unfinished.push(".unfinished");
    // A crash may have left this file. If it cannot be removed, creating it fails and says why.
    let _ = fs::remove_file(&unfinished);
    let mut file = File::options().write(true).create_new(true).mode(mode).open(&unfinished)?;
    // A half-written file must not keep a full disk full.
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    written.inspect_err(|_| drop(fs::remove_file(&unfinished)))?;
    rename(Path::new(&unfinished), path)
}

/// Renames a file or folder whose contents are durable, and makes the new name durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to).and_then(|()| sync_parent(to))
}

/// Writes or replaces several files, and keeps their modes. All of them change, or none.
///
/// # Errors
/// The file that could not be written, and the cause.
pub fn replace<'a>(files: &[(&'a Path, &[u8])]) -> Result<(), (&'a Path, io::Error)> {
    let mut written = Vec::new();
    let mut write_all = || {
        for &(path, bytes) in files {
            let Some((temporary, mut file)) =
                create_temporary(path).map_err(|error| (path, error))?
            else {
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

/// Creates a temporary file that can replace `path`. Returns `None` for a link, pipe, device or
/// read-only file, and if the folder is not writable. The caller then writes to `path` directly.
fn create_temporary(path: &Path) -> io::Result<Option<(PathBuf, File)>> {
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

/// Treats the removal of something that did not exist as a success.
pub fn ignore_not_found(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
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
        // A file left by a crash must not block the write.
        fs::write(folder.path().join("a/b/policy.txt.unfinished"), "ha").unwrap();
        write_new(&file, "whole\n").unwrap();
        assert_eq!(write_new(&file, "other").unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&file).unwrap(), "whole\n");
        assert_eq!(fs::read_dir(file.parent().unwrap()).unwrap().count(), 1);
    }

    #[test]
    fn a_private_file_replaces_an_open_one_and_is_closed_to_others() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("key");
        write(&file, "old").unwrap();
        fs::write(folder.path().join("key.unfinished"), "left by a crash").unwrap();
        write_private(&file, "new").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "new");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
    }

    #[test]
    fn input_above_the_limit_is_refused_and_not_truncated() {
        assert_eq!(read_limited(&b"tea"[..], 3).unwrap(), b"tea");
        let error = read_limited(&b"teas"[..], 3).unwrap_err();
        assert_eq!(error.to_string(), "the input has more than 3 bytes");
    }
}
