//! Resolves a path as a thread sees it.

use crate::tracer::thread::Thread;
use quorate_system::lookup::LINKS_MAX;
use std::{
    fs::Metadata,
    io::ErrorKind,
    os::unix::fs::MetadataExt as _,
    path::{Component, Path, PathBuf},
};

/// Returns the path by which the tracer reaches one of the thread's paths that has no links.
pub(super) fn outside(thread: Thread, path: &Path) -> PathBuf {
    let mut outside = thread.entry("root");
    outside.as_mut_os_string().push(path);
    outside
}

/// Resolves a path inside the thread's root, from the folder `at`. Returns `None` if it is missing.
pub(in crate::tracer) fn resolve(
    thread: Thread,
    mut at: PathBuf,
    path: &Path,
    follows: bool,
    links: &mut usize,
) -> Option<PathBuf> {
    let mut components = path.components().peekable();
    while let Some(component) = components.next() {
        match component {
            Component::CurDir => {}
            Component::ParentDir => _ = at.pop(),
            component => at.push(component),
        }
        if !matches!(component, Component::Normal(_)) || !follows && components.peek().is_none() {
            continue;
        }
        match outside(thread, &at).read_link() {
            Err(error) if error.kind() == ErrorKind::InvalidInput => {}
            target => {
                *links += 1;
                at.pop();
                if *links > LINKS_MAX {
                    return None;
                }
                at = resolve(thread, at, &target.ok()?, true, links)?;
            }
        }
    }
    Some(at)
}

/// Returns what the thread's own `stat` would find at a path below the folder `start`, if that is
/// certain: the path has only plain names, and the thread may search every folder on the way. The
/// tracer may have more rights than the thread.
pub(super) fn plain_metadata(thread: Thread, start: &Path, path: &Path) -> Option<Metadata> {
    let text = path.as_os_str().as_encoded_bytes();
    let mut at = outside(thread, start).join("");
    let mut user = None;
    if text.ends_with(b"/") || text.ends_with(b".") {
        return None;
    }
    let mut found = at.metadata().ok()?;
    for component in path.components() {
        match component {
            Component::Normal(name) => at.push(name),
            Component::ParentDir => return None,
            _ => continue,
        }
        // The last of a thread's user ids is that for files.
        let mut is_owner = || {
            *user.get_or_insert_with(|| thread.status().numbers("Uid:").pop())
                == Some(found.uid().cast_signed())
        };
        let may_search = found.mode() & 0o111 == 0o111 || found.mode() & 0o100 != 0 && is_owner();
        found = at.symlink_metadata().ok().filter(|it| may_search && !it.is_symlink())?;
    }
    Some(found)
}
