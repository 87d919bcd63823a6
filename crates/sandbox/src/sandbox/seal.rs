//! Keeps a scratch instance from every other process.
//!
//! It runs code that only one operator has accepted, with the real data. Its start could even reset
//! a database under the live instance. So it gets a private network in every edition, which ends
//! TCP, UDP and abstract sockets. The machine's sockets with a path are closed like keys.
//!
//! In an image, or before Landlock 9, that misses a socket that appears in an open folder after the
//! instance has started. A folder with too many entries to search for sockets leaves a doubt.
//! Before edition 5, the instance's images share one loopback.

use super::mounts::context;
use quorate_system::files::ignore_not_found;
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::{ffi::OsStrExt as _, fs::FileTypeExt as _},
    path::{Path, PathBuf},
};

const SOCKETS_FILE: &str = "sockets";

/// If memory runs out, the kernel kills this process and its children first, because all members
/// rehearse at about the same time.
pub(super) fn yield_memory() -> io::Result<()> {
    fs::write("/proc/self/oom_score_adj", "1000").map_err(context("oom_score_adj"))
}

/// Leaves the machine's table of sockets for the process that builds the sandbox, which no longer
/// sees it. Any user can make it too long for a command line.
pub(super) fn note_machine_sockets(home: &Path) -> io::Result<()> {
    let path = home.join(SOCKETS_FILE);
    ignore_not_found(fs::remove_file(&path))?;
    File::create_new(path)?.write_all(&fs::read("/proc/net/unix")?)
}

/// Returns the paths at which processes of this machine had bound a socket by then.
pub(super) fn take_machine_sockets(home: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let table = fs::read(home.join(SOCKETS_FILE))?;
    fs::remove_file(home.join(SOCKETS_FILE))?;
    let path_of = |line: &[u8]| {
        let start = line.iter().position(|byte| *byte == b'/')?;
        Some(PathBuf::from(OsStr::from_bytes(&line[start..])))
    };
    let paths = table.split(|byte| *byte == b'\n').filter_map(path_of);
    Ok(paths.filter(|path| is_socket(path)).collect())
}

pub(super) fn is_socket(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.file_type().is_socket())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::net::{UnixDatagram, UnixListener};

    #[test]
    fn sockets_of_both_kinds_are_listed_whatever_their_names() {
        let folder = tempfile::tempdir().unwrap();
        let [stream, datagrams] =
            [b"a b", b"lo\xff"].map(|name| folder.path().join(OsStr::from_bytes(name)));
        let _bound = (UnixListener::bind(&stream).unwrap(), UnixDatagram::bind(&datagrams));
        note_machine_sockets(folder.path()).unwrap();
        assert!(
            take_machine_sockets(folder.path()).unwrap().is_superset(&[stream, datagrams].into())
        );
    }
}
