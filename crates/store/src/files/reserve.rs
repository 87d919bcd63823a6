//! Gives a replica room again after its program has filled their disk.
//!
//! ```text
//! HOME/reserve   takes room until the disk is full, so that the log can go on then
//! ```

use super::entries::list_files;
use quorate_system::{entries::remove_written, room::Room};
use quorate_version::layout::{further, private, spare, temporary};
use rustix::fs::{FallocateFlags, fallocate};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
};

const RESERVE_FILE: &str = "reserve";

/// It is below the margin, so that the program gets no call from this room alone.
const RESERVE_BYTES: u64 = Room::MARGIN_MIN.bytes / 4;

/// Creates the reserve in a program's folder, unless that would take room which is needed.
pub fn keep_reserve(home: &Path) {
    let (free, total) = Room::free_and_total(home);
    let margin = Room::MARGIN_MIN.on_disk_of(total);
    if !free.is_below(margin.map(|amount| amount * 3))
        && let Ok(file) = File::create_new(home.join(RESERVE_FILE))
    {
        // Without a reserve, only a full disk needs an operator sooner.
        let _ = fallocate(file, FallocateFlags::empty(), 0, RESERVE_BYTES.min(margin.bytes / 4));
    }
}

/// If the disk is nearly full, deletes the reserve, and all that an ended program has left and that
/// no state keeps. The next start would do that too, but only after steps that need room.
pub fn make_room(home: &Path) {
    let (free, total) = Room::free_and_total(home);
    if !free.is_below(Room::MARGIN_MIN.on_disk_of(total)) || super::wait_for_previous(home).is_err()
    {
        return;
    }
    for folder in [temporary(home), private(home), further(home), spare(home)] {
        // The start reports what cannot be deleted.
        let _ = remove_written(&folder);
    }
    let _ = fs::remove_file(home.join(RESERVE_FILE));
}

/// Returns the largest file below a folder, with its bytes.
pub fn find_largest(folder: &Path) -> Option<(u64, PathBuf)> {
    let paths = list_files(folder).ok()?.into_iter().map(|name| folder.join(name));
    paths.filter_map(|path| Some((path.symlink_metadata().ok()?.len(), path))).max()
}
