//! Gives a traced program our preloaded libraries.
//!
//! The one in `answers/` only saves stops, so a program that cannot load it gets the same values.
//! The loader must then not try, because its error message could enter a response. The one in
//! `openssl/` changes values, so no program starts without it.

use quorate_version::layout;
use rustix::fs::{StatVfsMountFlags, statvfs};
use std::{
    env,
    ffi::OsString,
    fs, io,
    path::{Path, PathBuf},
    process::Command,
};

const IMAGE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/answers.so"));
const OPENSSL_IMAGE: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/openssl.so"));
const VARIABLE: &str = "LD_PRELOAD";

/// Returns its path in a program's folder.
pub fn path(home: &Path) -> PathBuf {
    layout::agreed(home).join("answers.so")
}

/// Writes the library into a program's private folder.
pub fn write(home: &Path) -> io::Result<()> {
    fs::write(path(home), IMAGE)
}

/// Returns the path of the library for OpenSSL.
pub fn openssl_path(home: &Path) -> PathBuf {
    layout::agreed(home).join("openssl.so")
}

/// Writes that library.
pub fn write_openssl(home: &Path) -> io::Result<()> {
    fs::write(openssl_path(home), OPENSSL_IMAGE)
}

/// Like [`add_to`], for a library without which instances would differ.
pub(crate) fn require(command: &mut Command, library: &Path) -> io::Result<()> {
    if add_to(command, library) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "the program cannot load {library:?}, so its random values would differ; mount the data \
         folder without `noexec`, at a path without a space, `:` or `$`"
    )))
}

/// Lets a command load a library, after those of its own. This process must see the same files.
/// Returns whether the loader can take it.
pub(crate) fn add_to(command: &mut Command, library: &Path) -> bool {
    let has_separator =
        library.as_os_str().as_encoded_bytes().iter().any(|byte| b" :$".contains(byte));
    let may_execute =
        statvfs(library).is_ok_and(|mount| !mount.f_flag.contains(StatVfsMountFlags::NOEXEC));
    if has_separator || !may_execute {
        return false;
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
    true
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
        let refusal = require(&mut Command::new("sh"), folder.path()).unwrap_err();
        assert!(refusal.to_string().contains("without a space"), "{refusal}");
    }
}
