//! Finds the shipped files that a deployment would drop, and those of them that look like data.
//!
//! A new version removes or replaces each shipped file that the program has not changed. That suits
//! code, but not initial data. Such a file is data if the program has written:
//!
//! 1. a file with its name, a punctuation mark and more, as SQLite writes `shop.db-wal`;
//! 2. any file in a folder above it that the new version lacks, as in a folder of uploads;
//! 3. to another shipped file that the new version drops too, in an inner folder above it. The
//!    files of one database must not come from two versions.

use super::{
    DataPaths,
    folders::{ProgramFolders, in_state, with_suffix},
};
use crate::files::{is_same, list_files, local::may_be_local};
use std::{
    collections::BTreeSet,
    fs::{File, Metadata},
    io::{self, Read as _},
    os::unix::{ffi::OsStrExt as _, fs::PermissionsExt as _},
    path::{Path, PathBuf},
};

/// How many of the removed files are named.
const NAMED_MAX: usize = 5;

/// Returns the files that a version with the files `new` removes, and the data that it drops.
pub(super) fn dropped_by(
    folders: &ProgramFolders,
    new: &Path,
) -> io::Result<(RemovedFiles, DataPaths)> {
    let (dropped, changed_folders) = compare(folders, new)?;
    let mut removed = RemovedFiles::default();
    let mut data = DataPaths::default();
    let mut checked = BTreeSet::new();
    for name in &dropped {
        if has_journal(folders, name) {
            data.add(name, name);
        }
        if new.join(name).symlink_metadata().is_ok() {
            continue;
        }
        removed.count += 1;
        removed.bytes += folders.shipped.join(name).symlink_metadata()?.len();
        if removed.first.len() < NAMED_MAX {
            removed.first.push(name.to_string_lossy().into_owned());
        }
        // The innermost folder is the most precise name for the data.
        for gone in name.ancestors().skip(1).take_while(|folder| !new.join(folder).is_dir()) {
            if checked.insert(gone) && has_written_in(folders, gone) {
                data.add(gone, gone);
            }
            if data.covers(gone) {
                break;
            }
        }
    }
    for name in &dropped {
        let changed = name.ancestors().skip(1).find(|folder| changed_folders.contains(*folder));
        if let Some(folder) = changed
            && !data.covers(name)
        {
            data.add(name, folder);
        }
    }
    Ok((removed, data))
}

/// Of the shipped files that `new` lacks or changes, returns those that are dropped, and the inner
/// folders of those that stay, because the program has changed them.
fn compare(folders: &ProgramFolders, new: &Path) -> io::Result<(Vec<PathBuf>, BTreeSet<PathBuf>)> {
    let mut dropped = Vec::new();
    let mut changed_folders = BTreeSet::new();
    for name in list_files(&folders.shipped)? {
        if may_be_local(&in_state(&name))
            || is_same(&folders.shipped.join(&name), &new.join(&name))?
        {
            continue;
        }
        if folders.is_unchanged(&name) {
            dropped.push(name);
        } else if folders.is_present(&name)
            && let Some(folder) = name.parent()
            && folder != Path::new("")
        {
            changed_folders.insert(folder.to_owned());
        }
    }
    dropped.sort();
    Ok((dropped, changed_folders))
}

fn has_written_in(folders: &ProgramFolders, folder: &Path) -> bool {
    folders.beginning_with(with_suffix(folder, b"/")).any(|name| !folders.is_unchanged(name))
}

fn has_journal(folders: &ProgramFolders, name: &Path) -> bool {
    let length = name.as_os_str().len();
    folders.beginning_with(with_suffix(name, b"")).any(|other| {
        let is_related = match other.as_os_str().as_bytes().get(length) {
            Some(b'-') => true,
            // A program `shop` may well write `shop.db`.
            Some(mark) if mark.is_ascii_punctuation() => !is_program(&folders.shipped.join(name)),
            _ => false,
        };
        is_related && !folders.is_unchanged(other)
    })
}

/// Whether a file can be executed. Its mode alone does not tell, because some file systems make
/// every file executable.
fn is_program(path: &Path) -> bool {
    let is_executable = |file: Metadata| file.is_file() && file.permissions().mode() & 0o100 != 0;
    let mut head = Vec::new();
    path.metadata().is_ok_and(is_executable)
        && File::open(path).and_then(|file| file.take(4).read_to_end(&mut head)).is_ok()
        && (head.starts_with(b"#!") || head == b"\x7fELF")
}

/// The files of the running version that a new one lacks, and that the program has not changed.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct RemovedFiles {
    /// Their number.
    pub count: u64,
    /// Their size.
    pub bytes: u64,
    /// The paths of the first few.
    pub first: Vec<String>,
}
