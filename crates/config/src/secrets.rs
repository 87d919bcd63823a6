//! Writes and reads the private files in a replica's `keys/`.

use quorate_crypto::{CommonSecret, KeyError, ReplicaKeys, Role, SecretKey, SecretShare};
use quorate_system::files::{Staging, sync_parent};
use std::path::Path;

/// Writes the secret that all replicas share into a replica's `keys` folder.
pub fn save_common_secret(common: &CommonSecret, keys: &Path) -> Result<(), KeyError> {
    let io_error = |source| KeyError::Io { path: keys.to_owned(), source };
    let staging = Staging::begin(keys, "common").map_err(io_error)?;
    common.create(staging.path())?;
    staging.commit().map_err(io_error)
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
        let key = |role: Role| SecretKey::read(&folder.join(role.file_name()), role);
        let keys = ReplicaKeys {
            vote: key(Role::Vote)?,
            cosign: key(Role::Cosign)?,
            log: key(Role::Log)?,
            tls: key(Role::Tls)?,
        };
        Ok(Self { keys, share: SecretShare::read(folder)? })
    }

    /// Writes the secrets into `folder`, which is created if necessary.
    pub(crate) fn save(&self, folder: &Path) -> Result<(), KeyError> {
        self.keys.save(folder)?;
        self.share.create(folder)?;
        let synced = sync_parent(&folder.join(Role::Share.file_name()));
        synced.map_err(|source| KeyError::Io { path: folder.to_owned(), source })
    }
}
