//! The secret that all replicas have in common, and each replica's share of it.
//!
//! The replicas exchange shares over their links, and derive one secret for all service instances.
//! Every member's configuration holds the hash of each share from the start, so no replica can
//! choose its share after seeing the others. The share is stored with the keys, in `share.key`,
//! which has mode 0600 and exactly two lines:
//!
//! ```text
//! quorate-share/1
//! secret <64 lower-case hex digits>
//! ```
//!
//! The common secret is in `common.key`, which has the same format but begins with
//! `quorate-common/1`.

use crate::{
    KeyError, Role,
    keys::{create_secret, key_text, parse_hex_32, push_hex, read_secret},
};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use std::{
    fmt,
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// The first lines of the files.
const SHARE: &str = "quorate-share/1\n";
const COMMON: &str = "quorate-common/1\n";

/// A replica's 32 random bytes for the common secret. They are wiped from memory when dropped.
#[derive(Clone, Eq, PartialEq)]
pub struct SecretShare(Zeroizing<[u8; 32]>);

impl fmt::Debug for SecretShare {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretShare({})", self.hash())
    }
}

impl SecretShare {
    /// Generates a share from the operating system's randomness.
    pub fn generate() -> Result<Self, KeyError> {
        let mut bytes = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *bytes).map_err(KeyError::Randomness)?;
        Ok(Self(bytes))
    }

    /// Accepts a peer's share if it matches the hash that was known in advance.
    #[must_use]
    pub fn from_peer(bytes: &[u8], hash: &Digest) -> Option<Self> {
        let share = Self(Zeroizing::new(bytes.try_into().ok()?));
        (share.hash() == *hash).then_some(share)
    }

    /// Returns the secret bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the SHA-256 of the share, which may be published before the share itself.
    #[must_use]
    pub fn hash(&self) -> Digest {
        Digest(Sha256::digest(*self.0).into())
    }

    /// Writes the share into a keys folder. Syncs the file, but not the folder.
    ///
    /// # Errors
    /// [`KeyError::Exists`] if the file exists, or [`KeyError::Io`].
    pub fn create(&self, folder: &Path) -> Result<(), KeyError> {
        create(folder, Role::Share, SHARE, &self.0)
    }

    /// Reads the share from a keys folder. Clusters from older versions have no such file.
    ///
    /// # Errors
    /// [`KeyError::Missing`], [`KeyError::Mode`], [`KeyError::Malformed`] or [`KeyError::Io`].
    pub fn read(folder: &Path) -> Result<Self, KeyError> {
        read(folder.join(Role::Share.file_name()), Role::Share, SHARE).map(Self)
    }
}

/// The secret that all replicas have in common. Wiped from memory when dropped.
#[derive(Clone, Eq, PartialEq)]
pub struct CommonSecret(Zeroizing<[u8; 32]>);

impl fmt::Debug for CommonSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CommonSecret")
    }
}

impl CommonSecret {
    /// The public hash by which membership configs name the secret.
    #[must_use]
    pub fn hash(&self) -> Digest {
        Digest(
            Sha256::new_with_prefix("quorate-secret-check/1")
                .chain_update(*self.0)
                .finalize()
                .into(),
        )
    }

    /// Takes a copy from a peer. The caller must compare its [`Self::hash`].
    #[must_use]
    pub fn from_peer(bytes: &[u8]) -> Option<Self> {
        Some(Self(Zeroizing::new(bytes.try_into().ok()?)))
    }

    /// Derives the secret from all replicas' shares, in replica order. A party that lacks any share
    /// learns nothing about it.
    #[must_use]
    pub fn from_shares<'a>(shares: impl IntoIterator<Item = &'a SecretShare>) -> Self {
        let mut hash = Sha256::new_with_prefix(COMMON);
        for share in shares {
            hash.update(*share.0);
        }
        Self(Zeroizing::new(hash.finalize().into()))
    }

    /// Returns the secret bytes.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Writes the secret into a keys folder. Syncs the file, but not the folder.
    ///
    /// # Errors
    /// [`KeyError::Exists`] if the file exists, or [`KeyError::Io`].
    pub fn create(&self, folder: &Path) -> Result<(), KeyError> {
        create(folder, Role::Common, COMMON, &self.0)
    }

    /// Reads the secret from a keys folder.
    ///
    /// # Errors
    /// [`KeyError::Missing`], [`KeyError::Mode`], [`KeyError::Malformed`] or [`KeyError::Io`].
    pub fn read(folder: &Path) -> Result<Self, KeyError> {
        Self::read_file(folder.join(Role::Common.file_name()))
    }

    /// Reads a copy of that file.
    ///
    /// # Errors
    /// As for [`Self::read`].
    pub fn read_file(path: PathBuf) -> Result<Self, KeyError> {
        read(path, Role::Common, COMMON).map(Self)
    }
}

fn create(folder: &Path, role: Role, format: &str, secret: &[u8; 32]) -> Result<(), KeyError> {
    let mut text = Zeroizing::new(String::with_capacity(128));
    text.push_str(format);
    text.push_str("secret ");
    push_hex(&mut text, secret);
    text.push('\n');
    create_secret(&folder.join(role.file_name()), &text)
}

fn read(path: PathBuf, role: Role, format: &str) -> Result<Zeroizing<[u8; 32]>, KeyError> {
    let (bytes, _) = read_secret(&path, role)?;
    let text = key_text(&bytes);
    let line = text.as_ref().and_then(|text| text.strip_prefix(format)?.strip_suffix('\n'));
    let secret = line.and_then(|line| parse_hex_32(line.strip_prefix("secret ")?));
    let reason = "expected a format line and a secret line";
    secret.ok_or(KeyError::Malformed { path, reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_share_round_trips_through_a_private_file_and_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let share = SecretShare::generate().unwrap();
        share.create(folder.path()).unwrap();
        assert_eq!(SecretShare::read(folder.path()).unwrap(), share);
        let file = folder.path().join("share.key");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            SecretShare::generate().unwrap().create(folder.path()).unwrap_err().code(),
            "key-exists"
        );
        std::fs::write(&file, "quorate-share/1\nsecret 00\n").unwrap();
        assert_eq!(SecretShare::read(folder.path()).unwrap_err().code(), "key-malformed");
    }

    #[test]
    fn the_common_secret_depends_on_every_share_and_round_trips() {
        let shares = [[1; 32], [2; 32], [3; 32]].map(|bytes| SecretShare(Zeroizing::new(bytes)));
        let secret = CommonSecret::from_shares(&shares);
        assert_eq!(secret, CommonSecret::from_shares(&shares));
        assert_ne!(secret, CommonSecret::from_shares(&shares[..2]));
        assert_ne!(secret, CommonSecret::from_shares(shares.iter().rev()));
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(CommonSecret::read(folder.path()).unwrap_err().code(), "key-missing");
        secret.create(folder.path()).unwrap();
        assert_eq!(CommonSecret::read(folder.path()).unwrap(), secret);
        assert_eq!(format!("{secret:?}"), "CommonSecret");
    }

    #[test]
    fn the_hash_is_the_plain_sha_256_of_the_share() {
        let share = SecretShare(Zeroizing::new([0; 32]));
        let known = "66687aadf862bd776c8fc18b8e9f8e20089714856ee233b3902a591d0d5f2925";
        assert_eq!(share.hash().to_string(), known);
        assert!(!format!("{share:?}").contains("0000"), "debug output must hide the share");
    }
}
