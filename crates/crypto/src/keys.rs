//! A replica's secret keys, and their files.
//!
//! A keys folder holds one text file per key: `vote.key`, `cosign.key`, `log.key` and `tls.key`.
//! Each has mode 0600 and exactly four lines:
//!
//! ```text
//! quorate-key/1
//! role vote
//! public <64 lower-case hex digits>
//! secret <64 lower-case hex digits: the seed of RFC 8032>
//! ```
//!
//! Reading tolerates an editor's changes: a byte-order mark, other line endings, upper-case digits.
//! A file is never overwritten. The role and the public key in it reveal a file with the wrong name
//! or a changed digit.
//!
//! # Roles
//!
//! All keys are Ed25519.
//!
//! - **`vote`** (`keys/vote.key`) signs the engine's messages, and deployments.
//! - **`cosign`** (`keys/cosign.key`) signs log heads as a witness, accepted differences, and a
//!   program's states.
//! - **`log`** (`keys/log.key`) signs log heads as the log.
//! - **`tls`** (`keys/tls.key`) signs links.
//! - **`counter`** (from `quorate keygen --counter FILE`) signs a trusted counter's keys.
//! - **`client`** (from `quorate keygen FILE`) signs requests.
//! - **`client`** (a sequencer's `keys/seal.key`) signs its seals, deployments and backups.
//!
//! `[[members]]` in `quorate.toml` lists each replica's four public keys. The policy lists the
//! cosign and log keys.

use crate::{
    KeyLock,
    signer::{CosignKeys, Cosigner, VoteSigner},
};
use ed25519_dalek::{Signer as _, SigningKey};
use quorate_proof::aggregate::AggregateSigner;
use quorate_types::{PublicKey, Signature, plain_text};
use std::{
    fmt,
    fs::{DirBuilder, File, OpenOptions},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// The first line of every key file.
const FORMAT: &str = "quorate-key/1";

/// A longer file cannot be a key file, and is not read to its end.
const FILE_BYTES_MAX: u64 = 1024;

/// `O_NONBLOCK`, so that opening a FIFO at a key's path does not wait for a writer.
const NON_BLOCKING: i32 = rustix::fs::OFlags::NONBLOCK.bits().cast_signed();

/// The purpose of a key. Each key has one role, so that no signature is valid for another purpose.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Role {
    /// Votes of the ordering engine.
    Vote,
    /// C2SP cosignatures over heads.
    Cosign,
    /// C2SP log signatures over heads.
    Log,
    /// The replica's end of TLS links.
    Tls,
    /// A client's signatures over its requests.
    Client,
    /// Not a signing key: a replica's share of the common secret. See [`crate::SecretShare`].
    Share,
    /// Not a signing key: the secret that all service instances share. See [`crate::CommonSecret`].
    Common,
    /// A trusted counter's identity, which endorses the key that the counter generates at each
    /// start.
    Counter,
}

impl Role {
    /// Returns the role's name as it appears in a key file.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vote => "vote",
            Self::Cosign => "cosign",
            Self::Log => "log",
            Self::Tls => "tls",
            Self::Client => "client",
            Self::Share => "share",
            Self::Common => "common",
            Self::Counter => "counter",
        }
    }

    /// Returns the name of the key's file in a keys folder.
    #[must_use]
    pub fn file_name(self) -> String {
        format!("{}.key", self.as_str())
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// An error in creating, reading or locking a key. Messages about a file name that file.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// There is no such file.
    #[error("the {role} key {} is missing", path.display())]
    Missing {
        /// The key's role.
        role: Role,
        /// Its file.
        path: PathBuf,
    },
    /// Other users have access to the file, or it is executable.
    #[error("{} has mode {mode:04o}; a key must have mode 0600 (chmod 600 it)", path.display())]
    Mode {
        /// The file.
        path: PathBuf,
        /// Its permission bits.
        mode: u32,
    },
    /// The file is not a key file.
    #[error("{} is not a key file: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: &'static str,
    },
    /// The file is a key file, but does not hold the expected key.
    #[error("{} holds the wrong key: {reason}", path.display())]
    Mismatch {
        /// The file.
        path: PathBuf,
        /// The reason.
        reason: &'static str,
    },
    /// The file to create already exists.
    #[error("{} already exists; keys are never overwritten", path.display())]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// Another process uses the key.
    #[error(
        "the vote key {key} is already in use on this host (lock {}); \
         two processes with one key could sign conflicting votes",
        path.display()
    )]
    InUse {
        /// The public key.
        key: PublicKey,
        /// The lock that is held.
        path: PathBuf,
    },
    /// Locking failed for another reason.
    #[error("cannot lock the vote key at {}: {source}", path.display())]
    Lock {
        /// The lock's file.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// A read or write failed.
    #[error("{}: {source}", path.display())]
    Io {
        /// The file or folder.
        path: PathBuf,
        /// The operating system's error.
        source: io::Error,
    },
    /// The operating system provided no random bytes.
    #[error("cannot get random bytes from the operating system: {0}")]
    Randomness(getrandom::Error),
}

impl KeyError {
    /// Returns the stable error code for `quorate explain`.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            Self::Missing { .. } => "key-missing",
            Self::Mode { .. } => "key-mode",
            Self::Malformed { .. } => "key-malformed",
            Self::Mismatch { .. } => "key-mismatch",
            Self::Exists { .. } => "key-exists",
            Self::InUse { .. } => "key-in-use",
            Self::Lock { .. } => "key-lock",
            Self::Io { .. } => "key-io",
            Self::Randomness(_) => "key-randomness",
        }
    }
}

/// An Ed25519 secret key with its role. It is wiped from memory when dropped.
#[derive(Clone)]
pub struct SecretKey {
    role: Role,
    key: SigningKey,
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretKey({}, {})", self.role, self.public())
    }
}

impl SecretKey {
    /// Generates a key from the operating system's randomness.
    pub fn generate(role: Role) -> Result<Self, KeyError> {
        let mut seed = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *seed).map_err(KeyError::Randomness)?;
        Ok(Self::from_seed(role, &seed))
    }

    /// Derives a key from a 32-byte seed (RFC 8032 section 5.1.5).
    #[must_use]
    pub fn from_seed(role: Role, seed: &[u8; 32]) -> Self {
        Self { role, key: SigningKey::from_bytes(seed) }
    }

    /// Returns the key's role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.role
    }

    /// Returns the public key.
    #[must_use]
    pub fn public(&self) -> PublicKey {
        PublicKey(self.key.verifying_key().to_bytes())
    }

    /// Signs by RFC 8032: the same bytes give the same signature.
    #[must_use]
    pub fn sign(&self, message: &[u8]) -> Signature {
        Signature(self.key.sign(message).to_bytes())
    }

    /// Derives the aggregate key that belongs to this cosigner key.
    #[must_use]
    pub fn aggregate_signer(&self) -> AggregateSigner {
        AggregateSigner::derive(self.key.as_bytes())
    }

    /// Encodes the key as PKCS#8 version 1 in DER (RFC 8410 section 7), for TLS libraries.
    #[must_use]
    pub fn pkcs8(&self) -> Zeroizing<Vec<u8>> {
        /// SEQUENCE { INTEGER 0, SEQUENCE { OID 1.3.101.112 },
        /// OCTET STRING { OCTET STRING of 32 } }
        const PREFIX: [u8; 16] = [
            0x30, 0x2e, 0x02, 0x01, 0x00, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x04, 0x22,
            0x04, 0x20,
        ];
        let mut der = Zeroizing::new(Vec::with_capacity(48));
        der.extend_from_slice(&PREFIX);
        der.extend_from_slice(self.key.as_bytes());
        der
    }

    /// Writes the key into a new file of mode 0600, durably.
    ///
    /// # Errors
    /// [`KeyError::Exists`] if the path exists. After [`KeyError::Io`], no file is left behind.
    pub fn create(&self, path: &Path) -> Result<(), KeyError> {
        create_secret(path, &self.text())
    }

    /// Reads the key of a role from its file.
    ///
    /// # Errors
    /// [`KeyError::Missing`], [`KeyError::Mode`], [`KeyError::Malformed`], [`KeyError::Mismatch`]
    /// (another role, or a public key that is not the secret's), or [`KeyError::Io`].
    pub fn read(path: &Path, role: Role) -> Result<Self, KeyError> {
        Self::read_open(path, role).map(|(key, _)| key)
    }

    /// Reads the key, and also returns the open file so that it can be locked.
    pub(crate) fn read_open(path: &Path, role: Role) -> Result<(Self, File), KeyError> {
        let (bytes, file) = read_secret(path, role)?;
        Ok((Self::parse(&bytes, role, path)?, file))
    }

    fn text(&self) -> Zeroizing<String> {
        // Allocate once, so that no reallocation leaves a partial copy of the secret in memory.
        let mut text = Zeroizing::new(String::with_capacity(256));
        for part in [FORMAT, "\nrole ", self.role.as_str(), "\npublic "] {
            text.push_str(part);
        }
        push_hex(&mut text, &self.public().0);
        text.push_str("\nsecret ");
        push_hex(&mut text, self.key.as_bytes());
        text.push('\n');
        text
    }

    fn parse(bytes: &[u8], role: Role, path: &Path) -> Result<Self, KeyError> {
        let malformed = |reason| KeyError::Malformed { path: path.to_owned(), reason };
        let mismatch = |reason| KeyError::Mismatch { path: path.to_owned(), reason };
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(malformed("too long"));
        }
        let text = key_text(bytes).ok_or(malformed("not text in UTF-8"))?;
        let mut lines = text.lines();
        if lines.next() != Some(FORMAT) {
            return Err(malformed("the first line is not quorate-key/1"));
        }
        let mut line = |name: &str| lines.next().and_then(|line| line.strip_prefix(name));
        let stated_role = line("role ").ok_or(malformed("no role line"))?;
        let public = line("public ").and_then(parse_hex_32).ok_or(malformed("no public key"))?;
        let secret = line("secret ").and_then(parse_hex_32).ok_or(malformed("no secret key"))?;
        if lines.next().is_some() {
            return Err(malformed("more than four lines"));
        }
        if stated_role != role.as_str() {
            return Err(mismatch("it is a key for another role"));
        }
        let key = Self::from_seed(role, &secret);
        if key.public().0 != *public {
            return Err(mismatch("its public key does not match its secret key"));
        }
        Ok(key)
    }
}

/// Writes a secret into a new file of mode 0600, durably. A failure leaves no file behind.
pub(crate) fn create_secret(path: &Path, text: &str) -> Result<(), KeyError> {
    let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    let mut file = created.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => KeyError::Exists { path: path.to_owned() },
        _ => KeyError::Io { path: path.to_owned(), source },
    })?;
    let written = file
        .set_permissions(std::fs::Permissions::from_mode(0o600))
        .and_then(|()| file.write_all(text.as_bytes()))
        .and_then(|()| file.sync_all());
    written.map_err(|source| {
        // A partial file is useless, and would block the next attempt.
        let _ = std::fs::remove_file(path);
        KeyError::Io { path: path.to_owned(), source }
    })
}

/// Reads a secret file that only its owner can access, up to one byte beyond the size limit. Also
/// returns the open file so that it can be locked.
pub(crate) fn read_secret(path: &Path, role: Role) -> Result<(Zeroizing<Vec<u8>>, File), KeyError> {
    let io_error = |source| KeyError::Io { path: path.to_owned(), source };
    let opened = OpenOptions::new().read(true).custom_flags(NON_BLOCKING).open(path);
    let mut file = opened.map_err(|source| match source.kind() {
        io::ErrorKind::NotFound => KeyError::Missing { role, path: path.to_owned() },
        _ => io_error(source),
    })?;
    // Check the open file and not the path, so that the file cannot be swapped in between.
    let metadata = file.metadata().map_err(io_error)?;
    if !metadata.is_file() {
        return Err(KeyError::Malformed { path: path.to_owned(), reason: "not a regular file" });
    }
    let mode = metadata.permissions().mode() & 0o7777;
    if mode & !0o600 != 0 {
        return Err(KeyError::Mode { path: path.to_owned(), mode });
    }
    let mut bytes = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX as usize + 1));
    let mut bounded = (&mut file).take(FILE_BYTES_MAX + 1);
    bounded.read_to_end(&mut bytes).map_err(io_error)?;
    Ok((bytes, file))
}

/// Decodes a secret file, and undoes an editor's changes such as a BOM or CRLF.
pub(crate) fn key_text(bytes: &[u8]) -> Option<Zeroizing<String>> {
    plain_text(bytes).ok().map(Zeroizing::new)
}

pub(crate) fn push_hex(text: &mut String, bytes: &[u8]) {
    for byte in bytes {
        for nibble in [byte >> 4, byte & 15] {
            text.push(char::from_digit(u32::from(nibble), 16).unwrap_or('0'));
        }
    }
}

pub(crate) fn parse_hex_32(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let mut bytes = Zeroizing::new([0; 32]);
    hex::decode_to_slice(text, &mut bytes[..]).ok()?;
    Some(bytes)
}

/// A replica's public keys.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct PublicKeys {
    /// Checks its votes, by ZIP-215.
    pub vote: PublicKey,
    /// Checks its cosignatures, strictly.
    pub cosign: PublicKey,
    /// Checks its log signatures, strictly.
    pub log: PublicKey,
    /// Pins its TLS links.
    pub tls: PublicKey,
}

/// All secret keys of one replica.
#[derive(Clone, Debug)]
pub struct ReplicaKeys {
    /// Signs votes.
    pub vote: SecretKey,
    /// Cosigns heads.
    pub cosign: SecretKey,
    /// Signs heads as a log.
    pub log: SecretKey,
    /// Authenticates TLS links.
    pub tls: SecretKey,
}

impl ReplicaKeys {
    /// Generates four new keys.
    pub fn generate() -> Result<Self, KeyError> {
        Ok(Self {
            vote: SecretKey::generate(Role::Vote)?,
            cosign: SecretKey::generate(Role::Cosign)?,
            log: SecretKey::generate(Role::Log)?,
            tls: SecretKey::generate(Role::Tls)?,
        })
    }

    /// Returns the public keys.
    #[must_use]
    pub fn public(&self) -> PublicKeys {
        PublicKeys {
            vote: self.vote.public(),
            cosign: self.cosign.public(),
            log: self.log.public(),
            tls: self.tls.public(),
        }
    }

    /// Writes the four files into a folder. Creates the folder with mode 0700 if it is missing.
    ///
    /// # Errors
    /// [`KeyError::Exists`] if one of the files exists, or [`KeyError::Io`]. If a file cannot be
    /// created, the files written before it are removed.
    pub fn save(&self, folder: &Path) -> Result<(), KeyError> {
        let io_error = |source| KeyError::Io { path: folder.to_owned(), source };
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(io_error)?;
        let mut written = Vec::new();
        for key in [&self.vote, &self.cosign, &self.log, &self.tls] {
            let path = folder.join(key.role.file_name());
            if let Err(error) = key.create(&path) {
                for path in written {
                    let _ = std::fs::remove_file(path);
                }
                return Err(error);
            }
            written.push(path);
        }
        File::open(folder).and_then(|folder| folder.sync_all()).map_err(io_error)
    }

    /// Reads the keys without locking them. They must not vote.
    ///
    /// # Errors
    /// As for [`SecretKey::read`].
    pub fn read(folder: &Path) -> Result<Self, KeyError> {
        let key = |role: Role| SecretKey::read(&folder.join(role.file_name()), role);
        Ok(Self {
            vote: key(Role::Vote)?,
            cosign: key(Role::Cosign)?,
            log: key(Role::Log)?,
            tls: key(Role::Tls)?,
        })
    }

    /// Reads the four files and locks the vote key. While the lock is held, no other process on
    /// this host can load the same keys, from this folder or from a copy.
    ///
    /// # Errors
    /// Those of [`SecretKey::read`] and [`KeyLock::acquire`]; [`KeyError::Mismatch`] if two files
    /// hold the same key.
    pub fn load(folder: &Path) -> Result<(Self, KeyLock), KeyError> {
        let path = |role: Role| folder.join(role.file_name());
        let (vote, vote_file) = SecretKey::read_open(&path(Role::Vote), Role::Vote)?;
        let keys = Self {
            vote,
            cosign: SecretKey::read(&path(Role::Cosign), Role::Cosign)?,
            log: SecretKey::read(&path(Role::Log), Role::Log)?,
            tls: SecretKey::read(&path(Role::Tls), Role::Tls)?,
        };
        let mut seen = Vec::new();
        for key in [&keys.vote, &keys.cosign, &keys.log, &keys.tls] {
            if seen.contains(&key.public()) {
                let reason = "another role uses the same key";
                return Err(KeyError::Mismatch { path: path(key.role), reason });
            }
            seen.push(key.public());
        }
        let lock = KeyLock::acquire(&keys.vote.public(), vote_file, &path(Role::Vote))?;
        Ok((keys, lock))
    }

    /// Returns the signer of this replica's votes.
    #[must_use]
    pub fn vote_signer(&self) -> VoteSigner {
        VoteSigner::Ed25519(Box::new(self.vote.clone()))
    }

    /// Returns the signer of this replica's log heads.
    #[must_use]
    pub fn cosigner(&self) -> Cosigner {
        let keys = CosignKeys { cosign: self.cosign.clone(), log: self.log.clone() };
        Cosigner::Ed25519(Box::new(keys))
    }
}

#[cfg(test)]
mod tests;
