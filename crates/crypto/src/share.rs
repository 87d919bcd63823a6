//! A replica's part of a secret that all replicas will have in common.
//!
//! Replicas agree over their links on one secret for all instances of the service: each adds its
//! share. Its public hash stands in the configuration of every member from the beginning, so that
//! nobody can choose a share after seeing those of the others. It lies beside the keys, in
//! `share.key`, of mode 0600 and of exactly two lines:
//!
//! ```text
//! quorate-share/1
//! secret <64 lower-case hex digits>
//! ```
//!
//! The secret itself lies in `common.key`, which has the same form and begins with
//! `quorate-common/1`.

use crate::{
    KeyError, Role,
    keys::{create_secret, key_text, parse_hex_32, push_hex, read_secret},
};
use quorate_types::Digest;
use sha2::{Digest as _, Sha256};
use std::{fmt, path::Path};
use zeroize::Zeroizing;

/// The first lines of the files.
const SHARE: &str = "quorate-share/1\n";
const COMMON: &str = "quorate-common/1\n";

/// 32 random bytes. Wiped from memory when dropped.
#[derive(Clone, Eq, PartialEq)]
pub struct Share(Zeroizing<[u8; 32]>);

impl fmt::Debug for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Share({})", self.hash())
    }
}

impl Share {
    /// A new share from the operating system's randomness.
    ///
    /// # Errors
    /// [`KeyError::Randomness`].
    pub fn generate() -> Result<Self, KeyError> {
        let mut bytes = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *bytes).map_err(KeyError::Randomness)?;
        Ok(Self(bytes))
    }

    /// What another replica gave as its share, if it has the hash that was known beforehand.
    #[must_use]
    pub fn received(bytes: &[u8], hash: &Digest) -> Option<Self> {
        let share = Self(Zeroizing::new(bytes.try_into().ok()?));
        (share.hash() == *hash).then_some(share)
    }

    /// The share itself.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// What may be known of it before it is given to the others: SHA-256 of its 32 bytes.
    #[must_use]
    pub fn hash(&self) -> Digest {
        Digest(Sha256::digest(*self.0).into())
    }

    /// Writes it into a folder of keys, durably but for the folder itself.
    ///
    /// # Errors
    /// [`KeyError::Exists`] when there is one, else [`KeyError::Io`].
    pub fn create(&self, folder: &Path) -> Result<(), KeyError> {
        create(folder, Role::Share, SHARE, &self.0)
    }

    /// Reads it from a folder of keys. Those of clusters made before there were shares have none.
    ///
    /// # Errors
    /// [`KeyError::Missing`], [`KeyError::Mode`], [`KeyError::Malformed`] or [`KeyError::Io`].
    pub fn read(folder: &Path) -> Result<Self, KeyError> {
        read(folder, Role::Share, SHARE).map(Self)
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
    /// What the shares of all replicas, in the order of their numbers, make together: nobody who
    /// lacks one of them knows anything of it.
    #[must_use]
    pub fn of<'a>(shares: impl IntoIterator<Item = &'a Share>) -> Self {
        let mut hash = Sha256::new_with_prefix(COMMON);
        for share in shares {
            hash.update(*share.0);
        }
        Self(Zeroizing::new(hash.finalize().into()))
    }

    /// The secret itself.
    #[must_use]
    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Writes it into a folder of keys, durably but for the folder itself.
    ///
    /// # Errors
    /// [`KeyError::Exists`] when there is one, else [`KeyError::Io`].
    pub fn create(&self, folder: &Path) -> Result<(), KeyError> {
        create(folder, Role::Common, COMMON, &self.0)
    }

    /// Reads it from a folder of keys.
    ///
    /// # Errors
    /// [`KeyError::Missing`], [`KeyError::Mode`], [`KeyError::Malformed`] or [`KeyError::Io`].
    pub fn read(folder: &Path) -> Result<Self, KeyError> {
        read(folder, Role::Common, COMMON).map(Self)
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

fn read(folder: &Path, role: Role, format: &str) -> Result<Zeroizing<[u8; 32]>, KeyError> {
    let path = folder.join(role.file_name());
    let (bytes, _) = read_secret(&path, role)?;
    let text = key_text(&bytes);
    let line = text.as_ref().and_then(|text| text.strip_prefix(format)?.strip_suffix('\n'));
    let secret = line.and_then(|line| parse_hex_32(line.strip_prefix("secret ")?));
    let reason = "not the two lines of a secret of this kind";
    secret.ok_or(KeyError::Malformed { path, reason })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_share_round_trips_through_a_private_file_and_is_never_overwritten() {
        let folder = tempfile::tempdir().unwrap();
        let share = Share::generate().unwrap();
        share.create(folder.path()).unwrap();
        assert_eq!(Share::read(folder.path()).unwrap(), share);
        let file = folder.path().join("share.key");
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(
            Share::generate().unwrap().create(folder.path()).unwrap_err().code(),
            "key-exists"
        );
        std::fs::write(&file, "quorate-share/1\nsecret 00\n").unwrap();
        assert_eq!(Share::read(folder.path()).unwrap_err().code(), "key-malformed");
    }

    #[test]
    fn the_common_secret_depends_on_every_share_and_round_trips() {
        let shares = [[1; 32], [2; 32], [3; 32]].map(|bytes| Share(Zeroizing::new(bytes)));
        let secret = CommonSecret::of(&shares);
        assert_eq!(secret, CommonSecret::of(&shares));
        assert_ne!(secret, CommonSecret::of(&shares[..2]));
        assert_ne!(secret, CommonSecret::of(shares.iter().rev()));
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(CommonSecret::read(folder.path()).unwrap_err().code(), "key-missing");
        secret.create(folder.path()).unwrap();
        assert_eq!(CommonSecret::read(folder.path()).unwrap(), secret);
        assert_eq!(format!("{secret:?}"), "CommonSecret");
    }

    #[test]
    fn the_hash_is_the_plain_sha_256_of_the_share() {
        let share = Share(Zeroizing::new([0; 32]));
        let known = "66687aadf862bd776c8fc18b8e9f8e20089714856ee233b3902a591d0d5f2925";
        assert_eq!(share.hash().to_string(), known);
        assert!(!format!("{share:?}").contains("0000"), "a share is not for logs");
    }
}
