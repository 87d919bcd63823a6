//! The lock that keeps one key from being used by two processes.
//!
//! The lock is tied to the key and not to a folder, so starting a *copy* of a replica's folder next
//! to the original fails. It has two parts, because two processes on one host may see different
//! file systems and networks:
//!
//! - An abstract Unix socket `@quorate-<key hash>.lock`. It is a name in the kernel and not a file,
//!   so neither a folder cleanup nor a private `/tmp` defeats it. Nothing is ever sent to it, and
//!   `ss -xl` lists it.
//! - An advisory lock (`flock`) on the key file. It also stops a second start from the same folder
//!   in another container.
//!
//! The kernel releases both when the process ends for any reason. Neither works across hosts. In
//! that case, the peers notice that one member's links are replaced repeatedly.

use crate::{KeyError, keys::push_hex};
use quorate_types::PublicKey;
use rustix::{
    fs::{FlockOperation, flock},
    io::Errno,
};
use sha2::{Digest as _, Sha256};
use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::net::UnixListener,
    path::{Path, PathBuf},
};

/// Held while a process uses a replica's keys; released when dropped, and when the process ends.
#[derive(Debug)]
pub struct KeyLock {
    _key_file: File,
    /// `None` if a sandbox forbids Unix sockets. Only the file lock then applies.
    _socket: Option<UnixListener>,
}

impl KeyLock {
    /// Acquires both locks for `key`. `key_file` is the open file at `key_path`.
    ///
    /// # Errors
    /// [`KeyError::InUse`] when either is held elsewhere; [`KeyError::Lock`] when the system
    /// refuses to lock for another reason.
    pub fn acquire(key: &PublicKey, key_file: File, key_path: &Path) -> Result<Self, KeyError> {
        match flock(&key_file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                return Err(KeyError::InUse { key: *key, path: key_path.to_owned() });
            }
            // Some network file systems have no locks. Only the socket then applies.
            Err(Errno::NOTSUP | Errno::NOSYS | Errno::NOLCK | Errno::INVAL) => {}
            Err(error) => {
                return Err(KeyError::Lock { path: key_path.to_owned(), source: error.into() });
            }
        }
        let name = lock_name(key);
        let path = PathBuf::from(format!("@{name}"));
        match listen(&name) {
            Ok(socket) => Ok(Self { _key_file: key_file, _socket: Some(socket) }),
            Err(error) if error.kind() == ErrorKind::AddrInUse => {
                Err(KeyError::InUse { key: *key, path })
            }
            Err(error) if is_forbidden(&error) => Ok(Self { _key_file: key_file, _socket: None }),
            Err(source) => Err(KeyError::Lock { path, source }),
        }
    }
}

/// Binds an abstract socket name, which no other process on this host can then bind.
#[cfg(target_os = "linux")]
fn listen(name: &str) -> io::Result<UnixListener> {
    use std::os::{linux::net::SocketAddrExt as _, unix::net::SocketAddr};
    UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?)
}

#[cfg(not(target_os = "linux"))]
fn listen(_: &str) -> io::Result<UnixListener> {
    Err(ErrorKind::Unsupported.into())
}

/// Returns whether a sandbox forbids Unix sockets, like `RestrictAddressFamilies=` without
/// `AF_UNIX`.
fn is_forbidden(error: &io::Error) -> bool {
    let refused = [Errno::AFNOSUPPORT, Errno::ACCESS, Errno::PERM];
    error.raw_os_error().is_some_and(|code| refused.iter().any(|it| it.raw_os_error() == code))
}

/// Returns `quorate-HASH.lock`, where HASH is the first 16 bytes of a hash of the key, in hex.
fn lock_name(key: &PublicKey) -> String {
    let hash = Sha256::new_with_prefix(b"quorate-key-lock/1").chain_update(key);
    let mut name = String::from("quorate-");
    push_hex(&mut name, &hash.finalize()[..16]);
    name + ".lock"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acquire(key: PublicKey, folder: &Path, name: &str) -> Result<KeyLock, KeyError> {
        let path = folder.join(name);
        std::fs::write(&path, b"key").unwrap();
        KeyLock::acquire(&key, File::open(&path).unwrap(), &path)
    }

    /// Returns a random key, so that no other test holds its lock.
    fn key() -> PublicKey {
        let mut bytes = [0; 32];
        getrandom::fill(&mut bytes).unwrap();
        PublicKey(bytes)
    }

    #[test]
    fn a_copy_of_the_key_is_locked_even_if_the_original_folder_is_deleted() {
        let (one, two, key) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), key());
        let lock = acquire(key, one.path(), "a").unwrap();
        // The socket is not a file, so the lock outlives the folder.
        one.close().unwrap();
        let refused = acquire(key, two.path(), "b").unwrap_err();
        assert_eq!(refused.code(), "key-in-use");
        assert!(refused.to_string().contains("(lock @quorate-"), "{refused}");
        drop(lock);
        acquire(key, two.path(), "b").unwrap();
    }

    #[test]
    fn the_key_file_itself_is_locked_too() {
        let (home, held) = (tempfile::tempdir().unwrap(), key());
        let _lock = acquire(held, home.path(), "a").unwrap();
        // A different key has a different socket name, which simulates another container.
        assert_eq!(acquire(key(), home.path(), "a").unwrap_err().code(), "key-in-use");
    }

    #[test]
    fn the_lock_is_named_after_the_key() {
        let known = PublicKey([7; 32]);
        assert_eq!(lock_name(&known).len(), "quorate-.lock".len() + 32);
        assert_ne!(lock_name(&known), lock_name(&PublicKey([8; 32])));
    }
}
