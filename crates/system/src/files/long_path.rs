//! Reaches files whose paths are too long for a system call.
//!
//! A replica's path of a file is longer than its program's, and a program can nest folders without
//! any limit. So a long path is opened in steps, and continues from a folder's descriptor.

use rustix::fs::{CWD, Mode, OFlags, openat};
use std::{
    borrow::Cow,
    ffi::OsStr,
    io,
    ops::Deref,
    os::{
        fd::{AsFd as _, AsRawFd as _, OwnedFd},
        unix::ffi::OsStrExt as _,
    },
    path::Path,
};

/// The longest path that is used as it is. It leaves room for a descriptor's entry in `/proc`.
const STEP_BYTES_MAX: usize = libc::PATH_MAX as usize - 64;

/// Opens a folder that need not be readable, where the system can.
#[cfg(target_os = "linux")]
const SEARCH: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
const SEARCH: OFlags = OFlags::DIRECTORY;

/// A path that system calls accept, as long as this value lives.
#[derive(Debug)]
pub struct ShortPath<'a> {
    path: Cow<'a, Path>,
    _folder: Option<OwnedFd>,
}

/// Returns a path to the same file that is not too long. The file itself need not exist.
pub fn short(path: &Path) -> io::Result<ShortPath<'_>> {
    let (mut rest, mut folder) = (path.as_os_str().as_bytes(), None::<OwnedFd>);
    while let Some(step) = rest.get(..STEP_BYTES_MAX) {
        let end =
            step.iter().rposition(|byte| *byte == b'/').ok_or(io::ErrorKind::InvalidFilename)?;
        let (start, flags) =
            (folder.as_ref().map_or(CWD, OwnedFd::as_fd), SEARCH | OFlags::CLOEXEC);
        folder = Some(openat(start, &step[..=end], flags, Mode::empty())?);
        rest = &rest[end + 1..];
    }
    let path = match &folder {
        None => path.into(),
        Some(folder) => Path::new(&format!("/proc/self/fd/{}", folder.as_raw_fd()))
            .join(OsStr::from_bytes(rest))
            .into(),
    };
    Ok(ShortPath { path, _folder: folder })
}

impl Deref for ShortPath<'_> {
    type Target = Path;

    fn deref(&self) -> &Path {
        &self.path
    }
}

impl AsRef<Path> for ShortPath<'_> {
    fn as_ref(&self) -> &Path {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn files_are_reached_at_every_depth() {
        let folder = tempfile::tempdir().unwrap();
        let mut path = folder.path().to_owned();
        for length in (1..=255).step_by(3) {
            path.push("d".repeat(length));
            fs::create_dir(short(&path).unwrap()).unwrap();
            fs::write(short(&path.join("file")).unwrap(), "deep").unwrap();
            assert_eq!(fs::read_dir(short(&path).unwrap()).unwrap().count(), 1);
        }
        assert!(path.as_os_str().len() > 2 * STEP_BYTES_MAX);
    }
}
