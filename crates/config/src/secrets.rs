//! Writes and reads the private files in the `keys/` of a replica or a sequencer.
//!
//! `keys/` holds these files beside the replica's four keys:
//!
//! - `common.key` is the secret from which all instances derive their randomness. `share.key` is
//!   this replica's share.
//! - `secret-HASH/common.key` is a later common secret. HASH is the `secret` of its membership
//!   config.
//! - `next/` has the keys from `propose rotate`, until they replace the current ones.
//! - `tls-before-EPOCH.key` is the TLS key from before a rotation.
//! - `program.key` is what a sequencer gets instead: the programs' secret, which is derived from
//!   `common.key`.
//! - `voted.txt` records that the keys have voted, so that they never start again with an empty
//!   vote log.
//! - `cluster.txt` has the settings behind the fingerprint, and `data.txt` the last path of the
//!   data folder.

use quorate_crypto::{CommonSecret, KeyError, ReplicaKeys, Role, SecretKey, SecretShare};
use quorate_system::files::{Staging, sync_parent};
use std::{fs::DirBuilder, os::unix::fs::DirBuilderExt as _, path::Path};

/// The file in a sequencer's `keys/` with the key that signs its seals.
pub(crate) const SEAL_FILE: &str = "seal.key";

/// Writes the secret that all replicas share into a replica's `keys` folder.
pub fn save_common_secret(common: &CommonSecret, keys: &Path) -> Result<(), KeyError> {
    let io_error = |source| KeyError::Io { path: keys.to_owned(), source };
    let is_new = !keys.exists();
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(keys)
        .and_then(|()| sync_parent(keys))
        .map_err(io_error)?;
    let staging = Staging::begin(keys, "common").map_err(io_error)?;
    common.create(staging.path())?;
    staging.commit_to_owner().map_err(io_error)?;
    if is_new { quorate_system::files::give_to_owner(keys).map_err(io_error) } else { Ok(()) }
}

/// A replica's keys, and its share of the cluster's common secret.
#[derive(Clone, Debug)]
pub(crate) struct Secrets {
    pub(crate) keys: ReplicaKeys,
    pub(crate) share: SecretShare,
}

impl Secrets {
    pub(crate) fn generate() -> Result<Self, KeyError> {
        Ok(Self { keys: ReplicaKeys::generate()?, share: SecretShare::generate()? })
    }

    /// Reads the secrets from `folder`, without disturbing a replica that is using them.
    pub(crate) fn read(folder: &Path) -> Result<Self, KeyError> {
        Ok(Self { keys: ReplicaKeys::read(folder)?, share: SecretShare::read(folder)? })
    }

    /// Writes the secrets into `folder`, which is created if necessary.
    pub(crate) fn save(&self, folder: &Path) -> Result<(), KeyError> {
        self.keys.save(folder)?;
        self.share.create(folder)?;
        let synced = sync_parent(&folder.join(Role::Share.file_name()));
        synced.map_err(|source| KeyError::Io { path: folder.to_owned(), source })
    }
}

/// A sequencer's keys. The seal key has the format of a client's key.
#[derive(Clone, Debug)]
pub(crate) struct SequencerSecrets {
    pub(crate) seal: SecretKey,
    pub(crate) tls: SecretKey,
}

impl SequencerSecrets {
    pub(crate) fn generate() -> Result<Self, KeyError> {
        Ok(Self { seal: SecretKey::generate(Role::Client)?, tls: SecretKey::generate(Role::Tls)? })
    }

    pub(crate) fn read(folder: &Path) -> Result<Self, KeyError> {
        Ok(Self {
            seal: SecretKey::read(&folder.join(SEAL_FILE), Role::Client)?,
            tls: SecretKey::read(&folder.join(Role::Tls.file_name()), Role::Tls)?,
        })
    }

    /// Writes the keys into `folder`, which is created if necessary.
    pub(crate) fn save(&self, folder: &Path) -> Result<(), KeyError> {
        let io_error = |source| KeyError::Io { path: folder.to_owned(), source };
        DirBuilder::new().recursive(true).mode(0o700).create(folder).map_err(io_error)?;
        self.seal.create(&folder.join(SEAL_FILE))?;
        self.tls.create(&folder.join(Role::Tls.file_name()))?;
        sync_parent(&folder.join(SEAL_FILE)).map_err(io_error)
    }
}
