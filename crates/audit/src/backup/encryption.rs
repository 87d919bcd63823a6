//! Derives the key of a backup's exchanges and snapshot from the chain's common secret.
//!
//! It is the secret in force, which a recovery needs anyway. Auditors and former members may have
//! the earlier ones. The key is the SHA-256 of `quorate-backup/2`, that secret, and the manifest's
//! salt as text.

use crate::Error;
use quorate_config::Config;
use quorate_crypto::CommonSecret;
use quorate_ledger::DiskKey;
use quorate_types::{Digest, Sha256};
use serde::{Deserialize, Serialize};
use std::{fs, path::PathBuf};

const SECRET_FILE: &str = "common.key";

/// What a manifest says about its backup's key.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Encryption {
    /// The hash of the common secret.
    secret: String,
    /// Where a member's folder has that.
    file: PathBuf,
    /// 32 random bytes in hex.
    salt: String,
}

/// The secret with which a member encrypts.
pub struct BackupSecret {
    secret: CommonSecret,
    file: PathBuf,
}

/// Returns the files of a member's folder that may hold a common secret.
pub fn secret_files(config: &Config) -> Vec<PathBuf> {
    let entries = fs::read_dir(config.keys()).into_iter().flatten().flatten();
    let later = entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("secret-"));
    let folders = later.map(|entry| entry.path()).chain([config.keys()]);
    folders.map(|folder| folder.join(SECRET_FILE)).collect()
}

fn find(files: &[PathBuf], hash: &str) -> Option<(CommonSecret, PathBuf)> {
    let read = |file: &PathBuf| Some((CommonSecret::read_file(file.clone()).ok()?, file.clone()));
    files.iter().filter_map(read).find(|(secret, _file)| secret.hash().to_string() == hash)
}

impl BackupSecret {
    /// Returns `None` unless the member runs a program, and has the secret in force.
    #[must_use]
    pub fn of(config: &Config) -> Option<Self> {
        config.program()?;
        let (secret, file) = match config.membership() {
            Some(membership) => find(&secret_files(config), membership.secret.as_ref()?)?,
            None => (CommonSecret::read(&config.keys()).ok()?, config.keys().join(SECRET_FILE)),
        };
        let inside = file.strip_prefix(config.keys()).ok()?;
        Some(Self { secret, file: PathBuf::from("keys").join(inside) })
    }

    /// Returns a key that no other backup has.
    pub(super) fn new_key(&self) -> Result<(Encryption, DiskKey), getrandom::Error> {
        let mut salt = [0; 32];
        getrandom::fill(&mut salt)?;
        let secret = self.secret.hash().to_string();
        let encryption =
            Encryption { secret, file: self.file.clone(), salt: Digest(salt).to_string() };
        let key = encryption.derive(&self.secret);
        Ok((encryption, key))
    }
}

impl Encryption {
    fn derive(&self, secret: &CommonSecret) -> DiskKey {
        DiskKey(Sha256::of(&[b"quorate-backup/2", secret.bytes(), self.salt.as_bytes()]).0)
    }

    /// Returns the key, if one of these files has its secret.
    pub fn key(&self, files: &[PathBuf]) -> Result<DiskKey, Error> {
        if let Some((secret, _file)) = find(files, &self.secret) {
            return Ok(self.derive(&secret));
        }
        let finding = |file: &PathBuf| match CommonSecret::read_file(file.clone()) {
            _ if !file.exists() => format!("; {} does not exist", file.display()),
            Ok(_secret) => format!("; {} is another secret", file.display()),
            Err(error) => format!("; {error}"),
        };
        let message = format!(
            "the backup is encrypted, and its secret is in a member's {}; pass it with --secret{}",
            self.file.display(),
            String::from_iter(files.iter().map(finding))
        );
        Err(Error::usage("backup-secret", message)
            .hint("or copy that file to the same place in your folder"))
    }
}
