//! Places an image's volumes, and fills new ones from the image.
//!
//! The volume `/PATH` is the folder `work/PATH`, so it is kept like any program's files. The
//! program controls `work`. A link there would make the next start mount the machine's files, so
//! each component must be a real folder. No process of the program runs between check and mount.

use super::claims::Copied;
use crate::files::copy_entry;
use quorate_system::entries;
use quorate_version::{FilesError, image_parts::Volume};
use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io,
    os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    time::SystemTime,
};

/// Creates its folder and those of the inner volumes, with the files of the image at `root`.
/// Folders that exist stay as they are, and those that were `filled` before get no files.
pub(super) fn fill(
    volume: &Volume,
    work: &Path,
    root: &Path,
    time: Option<SystemTime>,
    is_deployed: bool,
    filled: &BTreeSet<PathBuf>,
) -> Result<Vec<Copied>, FilesError> {
    let mut copies = Vec::new();
    let mut copy = |name: &Path| {
        let initial =
            root.join(&volume.target).join(name.strip_prefix(&volume.name).unwrap_or(name));
        if initial.is_dir() {
            copy_missing(volume, &initial, work, name, &mut copies)
        } else {
            Ok(())
        }
    };
    let mut fill = || {
        let Some(is_new) = create_folder(work, &volume.name, time)? else {
            let reason = "a volume must be a folder, but its path has a link or a file";
            return Err(io::Error::other(reason));
        };
        // A deployment may add a volume around an older one.
        let may_be_new = is_deployed && !filled.contains(&volume.name);
        // In a container, an inner volume is a mount point, which nobody can delete.
        for name in volume.inner.iter().filter(|name| !is_new && filled.contains(*name)) {
            create_folder(work, name, time)?;
        }
        if is_new || may_be_new && only_leads_inside(volume, work, &volume.name)? {
            copy(&volume.name)?;
        }
        for name in &volume.inner {
            if create_folder(work, name, time)? == Some(true) {
                copy(name)?;
            }
        }
        Ok(())
    };
    fill().map_err(FilesError::at(&work.join(&volume.name))).and(Ok(copies))
}

/// Whether a folder holds nothing but the way to inner volumes.
pub(super) fn only_leads_inside(volume: &Volume, work: &Path, folder: &Path) -> io::Result<bool> {
    if !volume.inner.iter().any(|inner| inner.starts_with(folder)) {
        return Ok(false);
    }
    for entry in fs::read_dir(work.join(folder))? {
        let entry = entry?;
        let name = folder.join(entry.file_name());
        if !entry.file_type()?.is_dir()
            || !volume.inner.contains(&name) && !only_leads_inside(volume, work, &name)?
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Copies a folder of the image into the existing folder `name`, with its modes and times.
pub(super) fn copy_missing(
    volume: &Volume,
    from: &Path,
    work: &Path,
    name: &Path,
    copies: &mut Vec<Copied>,
) -> io::Result<()> {
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let name = name.join(entry.file_name());
        let original = entry.metadata()?;
        let copy = work.join(&name);
        let exists = copy.symlink_metadata().is_ok();
        if original.is_dir() && !(exists && volume.inner.contains(&name)) {
            fs::create_dir_all(&copy)?;
            copy_missing(volume, &entry.path(), work, &name, copies)?;
        } else if !exists {
            if original.file_type().is_fifo() {
                entries::make_pipe(&copy)?;
                fs::set_permissions(&copy, original.permissions())?;
            } else {
                copy_entry(&entry.path(), &copy)?;
            }
            entries::set_exact_time(&copy, (original.mtime(), 0))?;
            copies.push(Copied { from: entry.path(), to: copy });
        }
    }
    let original = from.metadata()?;
    let copy = work.join(name);
    fs::set_permissions(&copy, original.permissions())?;
    copies.push(Copied { from: from.to_owned(), to: copy.clone() });
    entries::set_exact_time(&copy, (original.mtime(), 0))
}

/// Returns whether a folder below `work` was missing, or `None` if its path has a link or a file.
/// Whatever changes gets `time`.
pub(super) fn create_folder(
    work: &Path,
    path: &Path,
    time: Option<SystemTime>,
) -> io::Result<Option<bool>> {
    let mut folder = work.to_owned();
    let mut is_new = false;
    for name in path {
        let parent = folder.clone();
        folder.push(name);
        match folder.symlink_metadata() {
            Ok(found) if found.is_dir() => {}
            Ok(_) => return Ok(None),
            Err(_) => {
                fs::create_dir(&folder)?;
                fs::set_permissions(&folder, Permissions::from_mode(0o755))?;
                if let Some(time) = time {
                    entries::set_time(&parent, time).and(entries::set_time(&folder, time))?;
                }
                is_new = true;
            }
        }
    }
    Ok(Some(is_new))
}

/// Whether a path below `top` is a folder, and has no link in it.
pub(super) fn is_real_folder(top: &Path, path: &Path) -> bool {
    // No link is followed, because the outermost folder is tested first.
    let mut folder = top.to_owned();
    path.iter().all(|name| {
        folder.push(name);
        folder.symlink_metadata().is_ok_and(|found| found.is_dir())
    })
}
