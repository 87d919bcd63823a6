//! Names the files that are local to a replica, and no part of the service's state.
//!
//! Caches and PID files differ between replicas. Before edition 3, every entry named `*.pid` counts
//! as a PID file, even a client's upload. From then on, only a file that holds one number does.

use quorate_system::files::short;
use quorate_version::{
    Behaviour,
    layout::{PYTHON_CACHE, ROOTS},
};
use std::{
    ffi::OsStr,
    fs::{self, Metadata},
    path::Path,
};

/// The caches that tools keep in a home folder.
const CACHES: [&str; 2] = [".cache", ".npm"];

/// The most bytes of a PID file.
const PID_BYTES_MAX: u64 = 16;

/// Whether an entry with this name in a state may be local, under any edition.
pub(crate) fn may_be_local(name: &Path) -> bool {
    is_local_name(name, Behaviour::default())
}

/// Whether every entry with this name is local.
pub(crate) fn is_local_name(name: &Path, behaviour: Behaviour) -> bool {
    let last = name.file_name().unwrap_or_default();
    let in_home = name.parent() == Some(Path::new(ROOTS[1]));
    last == PYTHON_CACHE
        || in_home && CACHES.iter().any(|cache| last == *cache)
        || !behaviour.keeps_pid_names && has_pid_name(name)
}

/// Whether a folder with this name is a cache, wherever it is.
pub fn is_cache(name: &OsStr) -> bool {
    name == PYTHON_CACHE || CACHES.iter().any(|cache| name == *cache)
}

/// Whether a file's name ends in `.pid`.
pub fn has_pid_name(name: &Path) -> bool {
    name.extension().is_some_and(|extension| extension == "pid")
}

/// Whether this is a file named `*.pid` that holds one number.
pub(crate) fn is_pid_file(path: &Path, metadata: &Metadata) -> bool {
    let is_number = |text: &[u8]| !text.is_empty() && text.iter().all(u8::is_ascii_digit);
    has_pid_name(path)
        && metadata.is_file()
        && metadata.len() <= PID_BYTES_MAX
        && short(path).and_then(fs::read).is_ok_and(|text| is_number(text.trim_ascii()))
}
