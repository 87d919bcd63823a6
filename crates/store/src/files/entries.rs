//! Lists, hashes, compares and copies the entries of folders.

use super::copying::{Holes, copy_file, hole_bytes};
use quorate_proof::sha256;
use quorate_system::{
    entries::{self, hash_file},
    files::short,
};
use quorate_types::Digest;
use quorate_version::{Behaviour, FilesError, layout::PYTHON_CACHE};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    os::unix::{
        ffi::OsStrExt as _,
        fs::{PermissionsExt as _, symlink},
    },
    path::{Path, PathBuf},
};

/// Returns the kind and the hash of one entry of a version.
pub(crate) fn hash_entry(path: &Path) -> io::Result<(char, Digest)> {
    let path = &short(path)?;
    let metadata = path.symlink_metadata()?;
    Ok(if metadata.is_symlink() {
        let target = fs::read_link(path)?;
        let target = if target.is_absolute() { PathBuf::new() } else { target };
        ('l', sha256(target.as_os_str().as_bytes()))
    } else if metadata.is_dir() {
        ('d', Digest::ZERO)
    } else {
        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        (if is_executable { 'x' } else { 'f' }, hash_file(path)?)
    })
}

/// Lists the files and links below a folder, relative to it.
pub(crate) fn list_files(folder: &Path) -> io::Result<Vec<PathBuf>> {
    list_entries(folder, false)
}

pub(crate) fn list_entries(folder: &Path, with_folders: bool) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut folders = vec![PathBuf::new()];
    while let Some(parent) = folders.pop() {
        for entry in fs::read_dir(folder.join(&parent))? {
            let entry = entry?;
            let path = parent.join(entry.file_name());
            match entry.file_type()?.is_dir() {
                true if entry.file_name() == PYTHON_CACHE => {}
                true => {
                    found.extend(with_folders.then(|| path.clone()));
                    folders.push(path);
                }
                false => found.push(path),
            }
        }
    }
    Ok(found)
}

/// Returns whether both paths are equal files, or links with the same target.
pub(crate) fn is_same(one: &Path, other: &Path) -> io::Result<bool> {
    let Ok(one) = &short(one) else { return Ok(false) };
    let Ok(other) = &short(other) else { return Ok(false) };
    let Ok(a) = one.symlink_metadata() else {
        return Ok(false);
    };
    let Ok(b) = other.symlink_metadata() else {
        return Ok(false);
    };
    Ok(match (a.is_symlink(), b.is_symlink()) {
        (true, true) => {
            // The version's link may have been repaired since the program's was copied from it.
            let a = fs::read_link(one)?;
            let b = fs::read_link(other)?;
            a == b || a.is_absolute() && b.is_absolute() && a.exists() && !b.exists()
        }
        (false, false) if a.is_file() && b.is_file() && a.len() == b.len() => {
            have_equal_bytes(one, other, a.len())?
        }
        _ => false,
    })
}

fn have_equal_bytes(one: &Path, other: &Path, length: u64) -> io::Result<bool> {
    const PART_BYTES: u64 = 64 << 10;
    let mut files = [File::open(one)?, File::open(other)?];
    let mut parts = [(); 2].map(|()| vec![0; PART_BYTES.min(length) as usize]);
    for offset in (0..length).step_by(PART_BYTES as usize) {
        for (file, part) in files.iter_mut().zip(&mut parts) {
            part.truncate(PART_BYTES.min(length - offset) as usize);
            file.read_exact(part)?;
        }
        if parts[0] != parts[1] {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Copies everything below a folder. There is no size limit, because it is the service's state.
pub(crate) fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    let mut folders = vec![(from.to_owned(), to.to_owned())];
    let mut created = Vec::new();
    while let Some((from, to)) = folders.pop() {
        fs::create_dir_all(short(&to)?)?;
        for entry in fs::read_dir(short(&from)?)? {
            let entry = entry?;
            let path = from.join(entry.file_name());
            let copied = to.join(entry.file_name());
            match entry.file_type()?.is_dir() {
                true => folders.push((path, copied)),
                false => copy_entry(&path, &copied)?,
            }
        }
        created.push((to, short(&from)?.metadata()?.permissions()));
    }
    // Permissions come last, because a program may have locked itself out of a folder.
    created
        .into_iter()
        .rev()
        .try_for_each(|(to, permissions)| fs::set_permissions(short(&to)?, permissions))
}

/// Copies a file or a link. Anything else, such as a socket, is skipped.
pub(crate) fn copy_entry(from: &Path, to: &Path) -> io::Result<()> {
    let bytes = hole_bytes(&short(from)?.symlink_metadata()?);
    copy_entry_with(from, to, Holes::decide(Behaviour::default(), bytes, to))
}

/// Like [`copy_entry`], which keeps holes only if their filling cannot fit.
pub(crate) fn copy_entry_with(from: &Path, to: &Path, holes: Holes) -> io::Result<()> {
    let from = &short(from)?;
    let to = &short(to)?;
    let metadata = from.symlink_metadata()?;
    if metadata.is_symlink() {
        symlink(fs::read_link(from)?, to)?;
    } else if metadata.is_file() {
        copy_file((from, &metadata), to, holes)?;
        entries::set_time(to, metadata.modified()?)?;
    }
    Ok(())
}

/// Makes everything on the folder's file system durable.
pub(crate) fn sync_all(folder: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(folder)?)?)
}

pub(crate) fn remove(folder: &Path) -> Result<(), FilesError> {
    entries::remove_all(folder).map_err(FilesError::at(folder))
}
