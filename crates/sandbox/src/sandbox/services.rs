//! Adds a service's mounts to its new root.
//!
//! Other services run meanwhile, and may change a shared volume at any moment. So no step takes a
//! path through one. Each mount gets its flags outside the root, and then moves onto a descriptor
//! that was opened without following any link.

use super::mounts::{self, NEW, OLD, below, bind, context};
use quorate_version::image_parts::ServiceMount;
use rustix::{
    fs::{CWD, Mode, OFlags, ResolveFlags, open, openat2},
    mount::{MountPropagationFlags, MoveMountFlags, mount_change, move_mount},
};
use std::{
    io,
    path::{Path, PathBuf},
};

/// The folder beside the new root in which the mounts wait.
const STAGED: &str = "/staged";

fn staged(number: usize) -> PathBuf {
    Path::new(STAGED).join(number.to_string())
}

/// Returns the sources and the targets of those whose mount points belong to the image.
pub(super) fn outermost(all: &[ServiceMount]) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let outermost = all.iter().filter(|mount| !mount.is_nested);
    outermost.map(|mount| (below(OLD, &mount.source), below(NEW, &mount.target)))
}

/// Mounts them. The rest of the root must be complete, and have its flags.
pub(super) fn attach(all: &[ServiceMount]) -> io::Result<()> {
    if all.is_empty() {
        return Ok(());
    }
    let mut writable = Vec::new();
    for (number, mount) in all.iter().enumerate() {
        match mount.bytes {
            Some(bytes) => stage_in_memory(&staged(number), bytes, mount, &all[number + 1..])?,
            None => bind(&below(OLD, &mount.source), &staged(number))?,
        }
        mount_change(staged(number), MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        if !mount.executes {
            mounts::forbid_execution(&staged(number))?;
        }
        writable.extend(mount.is_writable.then(|| staged(number)));
    }
    mounts::make_read_only(Path::new(STAGED), &writable)?;
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = open(NEW, flags | OFlags::DIRECTORY, Mode::empty())?;
    for (number, mount) in all.iter().enumerate() {
        let name = format!("the mount at /{}", mount.target.display());
        let inside = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let target = openat2(&root, &mount.target, flags, Mode::empty(), inside);
        let target = target.map_err(context(&name))?;
        move_mount(CWD, staged(number), target, "", MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH)
            .map_err(context(&name))?;
    }
    Ok(())
}

/// Mounts a temporary folder with a size, and gives it the mount points of the `later` mounts.
fn stage_in_memory(
    folder: &Path,
    bytes: u64,
    mount: &ServiceMount,
    later: &[ServiceMount],
) -> io::Result<()> {
    mounts::mount_temporary(folder, Some(bytes))?;
    for inner in later {
        if let Ok(path) = inner.target.strip_prefix(&mount.target) {
            mounts::create_mount_point(&below(OLD, &inner.source), &folder.join(path))?;
        }
    }
    Ok(())
}
