//! Gives a traced program the library in `answers/`, from edition 3 on.
//!
//! The library only saves stops, so a program that cannot load it gets the same values. The loader
//! must then not try, because its error message could enter a response.

use super::files;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::{
    env,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

const IMAGE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/answers.so"));
const VARIABLE: &str = "LD_PRELOAD";

/// The first edition that has the library.
pub(super) const EDITION_MIN: u8 = 3;

/// Returns its path in a program's folder.
pub(super) fn path(home: &Path) -> PathBuf {
    files::agreed(home).join("answers.so")
}

pub(super) fn write(home: &Path) -> io::Result<()> {
    fs::write(path(home), IMAGE)
}

/// Lets a command load the library, after those of its own. This process must see the same files.
pub(super) fn add_to(command: &mut Command, library: &Path) {
    let has_separator =
        library.as_os_str().as_encoded_bytes().iter().any(|byte| b" :$".contains(byte));
    let may_execute =
        statvfs(library).is_ok_and(|mount| !mount.f_flag.contains(StatVfsMountFlags::NOEXEC));
    if has_separator || !may_execute {
        return;
    }
    let mut list = match command.get_envs().find(|(name, _)| *name == VARIABLE) {
        Some((_, own)) => own.map(OsString::from).unwrap_or_default(),
        None => env::var_os(VARIABLE).unwrap_or_default(),
    };
    if !list.is_empty() {
        list.push(":");
    }
    list.push(library);
    command.env(VARIABLE, list);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_library_comes_last_and_only_if_the_loader_can_take_it() {
        let list = |own: &str, library: &Path| {
            let mut command = Command::new("sh");
            add_to(command.env(VARIABLE, own), library);
            command.get_envs().next().unwrap().1.unwrap().to_str().unwrap().to_owned()
        };
        assert_eq!(list("", Path::new("/bin/sh")), "/bin/sh");
        assert_eq!(list("own.so", Path::new("/bin/sh")), "own.so:/bin/sh");
        assert_eq!(list("own.so", Path::new("/missing.so")), "own.so");
        let folder = tempfile::TempDir::with_prefix("with space").unwrap();
        assert_eq!(list("own.so", folder.path()), "own.so");
    }
}
