//! Removes, dates, hashes and creates entries of folders, whose modes a program may have changed.

use crate::files::{ignore_not_found, short};
use quorate_types::{Digest, Sha256};
use rustix::fs::{AtFlags, CWD, Mode, Timespec, Timestamps, mkfifoat, utimensat};
use std::{
    fs::{self, File, Permissions},
    io::{self, BufReader},
    os::unix::fs::PermissionsExt as _,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

/// Removes a folder in which a program may have changed permissions, if it exists.
pub fn remove_written(folder: &Path) -> io::Result<()> {
    remove_all(folder).or_else(|_| {
        restore_folder_permissions(folder);
        remove_all(folder)
    })
}

/// Removes a folder with everything in it, if it exists.
pub fn remove_all(folder: &Path) -> io::Result<()> {
    ignore_not_found(fs::remove_dir_all(folder))
}

/// Restores the owner's permissions. A program that removed them could never start again.
pub fn restore_permissions(path: &Path, required: u32) {
    let Ok(path) = short(path) else { return };
    let metadata = path.symlink_metadata().ok().filter(|it| !it.is_symlink());
    let mode = metadata.map(|it| it.permissions().mode());
    if let Some(mode) = mode.filter(|mode| mode & required != required) {
        // If this fails, the next operation on the path reports the error.
        let _ = fs::set_permissions(path, Permissions::from_mode(mode | required));
    }
}

/// Restores the owner's permissions for a folder and all folders below it.
pub fn restore_folder_permissions(folder: &Path) {
    // A program may have put a link there.
    if short(folder).and_then(fs::symlink_metadata).is_ok_and(|found| found.is_symlink()) {
        return;
    }
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        restore_permissions(&folder, 0o700);
        let entries = short(&folder).and_then(fs::read_dir).into_iter().flatten().flatten();
        let inner = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        folders.extend(inner.map(|entry| folder.join(entry.file_name())));
    }
}

/// Creates a named pipe that only its owner may use.
pub fn make_pipe(path: &Path) -> io::Result<()> {
    Ok(mkfifoat(CWD, &*short(path)?, Mode::RUSR | Mode::WUSR)?)
}

/// Sets a file's modification time, from which servers derive its `ETag`.
pub fn set_time(path: &Path, time: SystemTime) -> io::Result<()> {
    let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    let seconds = i64::try_from(time.as_secs()).map_err(io::Error::other)?;
    set_exact_time(path, (seconds, time.subsec_nanos().into()))
}

/// Like [`set_time`], with seconds and nanoseconds. The time may be before 1970.
pub fn set_exact_time(path: &Path, (tv_sec, tv_nsec): (i64, i64)) -> io::Result<()> {
    let time = Timespec { tv_sec, tv_nsec };
    // Both times are set, because inotify reports a change of one alone as a write.
    let times = Timestamps { last_access: time, last_modification: time };
    Ok(utimensat(CWD, &*short(path)?, &times, AtFlags::SYMLINK_NOFOLLOW)?)
}

/// Hashes a file without reading all of it into memory.
pub fn hash_file(path: &Path) -> io::Result<Digest> {
    let mut hash = Sha256::default();
    io::copy(&mut BufReader::with_capacity(64 << 10, File::open(short(path)?)?), &mut hash)?;
    Ok(hash.finish())
}
