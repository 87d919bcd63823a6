//! Keeps the keys that a member has proposed to rotate to.
//!
//! The newest are in `keys/next`. Earlier ones may have leaked with a backup, so they are never
//! proposed again. But a withdrawn proposal can still be decided, so they stay in
//! `keys/next-EPOCH-N` until a rotation has happened.

use super::Accepted;
use crate::config::{Config, ConfigError, MembershipConfig};
use quorate_crypto::{KeyError, ReplicaKeys, Role, SecretKey};
use quorate_proof::PolicyChain;
use quorate_system::{clock::wall_clock, files};
use std::{
    fs, io,
    path::{Path, PathBuf},
};

const FORMER_TLS_PREFIX: &str = "tls-before-";

/// Returns the keys in `keys/next`, if the operator still accepts a proposal that lists them.
#[must_use]
pub fn accepted_keys(config: &Config) -> Option<ReplicaKeys> {
    let (keys, next) =
        (ReplicaKeys::read(&config.next_keys()).ok()?, Accepted::read(config, wall_clock())?);
    let (cosign, members) =
        (keys.public().cosign, MembershipConfig::of(next.successors.first()?).ok()?.members);
    let is_listed = members.iter().any(|member| member.cosign == cosign.to_string());
    (is_listed && config.member_with(&cosign).is_none()).then_some(keys)
}

/// Returns the keys to propose.
pub(super) fn next_keys(config: &Config) -> Result<ReplicaKeys, KeyError> {
    if let Some(keys) = accepted_keys(config) {
        return Ok(keys);
    }
    let folder = config.next_keys();
    let io_error = |source| KeyError::Io { path: folder.clone(), source };
    withdraw(config).map_err(io_error)?;
    let keys = ReplicaKeys::generate()?;
    keys.save(&folder)?;
    files::give_to_owner(&folder).map_err(io_error)?;
    files::sync_parent(&folder).map_err(io_error)?;
    Ok(keys)
}

/// Sets the proposed keys aside, so that the replica is never ready with them again.
pub fn withdraw(config: &Config) -> io::Result<()> {
    let (folder, epoch) = (config.next_keys(), config.policies().epoch().0);
    let mut names =
        (1..=u32::MAX).map(|number| config.keys().join(format!("next-{epoch}-{number}")));
    if folder.exists()
        && let Some(unused) = names.find(|name| !name.exists())
    {
        fs::rename(&folder, unused)?;
        files::sync_parent(&folder)?;
    }
    Ok(())
}

/// Returns the file with the TLS key that this member had before it rotated into this epoch.
/// Members that are behind know only that key.
#[must_use]
pub fn former_tls_key(config: &Config) -> PathBuf {
    config.keys().join(format!("{FORMER_TLS_PREFIX}{}.key", config.policies().epoch()))
}

/// Erases such keys of earlier epochs. One that cannot be erased must not prevent a start.
pub fn erase_older_tls_keys(config: &Config) {
    for entry in fs::read_dir(config.keys()).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(FORMER_TLS_PREFIX)
            && entry.path() != former_tls_key(config)
        {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Finishes a rotation, which erases the old signing keys. After a crash it moves the rest.
/// Returns whether it has installed keys that were no longer proposed.
pub fn install(config: &Config) -> io::Result<bool> {
    let Some(keys) = config.own_member().map(|member| member.keys) else { return Ok(false) };
    let (earlier, mut is_stale, mut is_complete) = (set_aside(config), false, true);
    let folders = Vec::from_iter(
        earlier.iter().map(|(_, folder)| folder.clone()).chain([config.next_keys()]),
    );
    let mut has_rotated = false;
    for (role, listed) in [
        (Role::Vote, keys.vote),
        (Role::Cosign, keys.cosign),
        (Role::Log, keys.log),
        (Role::Tls, keys.tls),
    ] {
        let holds = |folder: &PathBuf| {
            SecretKey::read(&folder.join(role.file_name()), role)
                .is_ok_and(|key| key.public() == listed)
        };
        if let Some(folder) = folders.iter().find(|folder| holds(folder)) {
            let current = config.keys().join(role.file_name());
            if role == Role::Tls {
                files::ignore_not_found(files::rename(&current, &former_tls_key(config)))?;
            }
            fs::rename(folder.join(role.file_name()), &current)?;
            files::sync_parent(&current)?;
            has_rotated = true;
            is_stale |= *folder != config.next_keys();
        }
        is_complete &= holds(&config.keys());
    }
    // After a restore, a folder's name may have too early an epoch, so only a rotation erases them.
    // One that cannot be removed must not prevent a start.
    for (epoch, folder) in earlier {
        if has_rotated && is_complete && epoch < config.policies().epoch().0 {
            let _ = fs::remove_dir_all(folder);
        }
    }
    // This removes only an empty folder.
    let _ = fs::remove_dir(config.next_keys());
    erase_older_tls_keys(config);
    Ok(is_stale)
}

/// Refuses a folder of keys that a rotation has replaced, unless it has the new ones too.
pub fn check_not_replaced(keys: &Path, chain: &PolicyChain) -> Result<(), ConfigError> {
    let cosigner = |folder: &Path| {
        let key = SecretKey::read(&folder.join(Role::Cosign.file_name()), Role::Cosign);
        Some(key.ok()?.public())
    };
    let own = cosigner(keys);
    let configs = chain.successors().filter_map(|successor| MembershipConfig::of(successor).ok());
    let listed = configs.fold(own, |key, config| config.renewed(key));
    let mut folders = fs::read_dir(keys).into_iter().flatten().flatten();
    if listed == own || folders.any(|folder| cosigner(&folder.path()) == listed) {
        return Ok(());
    }
    let message = format!(
        "the keys in {} were rotated; restore a newer copy of that folder, or have the others \
         replace this member with `quorate propose replace`",
        keys.display()
    );
    Err(ConfigError::Referenced { code: "key-not-listed", message })
}

/// Erases all proposed keys of a member that was removed.
pub fn erase(config: &Config) -> io::Result<()> {
    erase_older_tls_keys(config);
    files::ignore_not_found(fs::remove_file(former_tls_key(config)))?;
    for folder in
        set_aside(config).into_iter().map(|(_, folder)| folder).chain([config.next_keys()])
    {
        files::ignore_not_found(fs::remove_dir_all(folder))?;
    }
    Ok(())
}

/// The folders of earlier proposals, each with its epoch.
fn set_aside(config: &Config) -> Vec<(u64, PathBuf)> {
    let with_epoch = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let (epoch, number) = name.to_str()?.strip_prefix("next-")?.split_once('-')?;
        number.parse::<u32>().ok()?;
        Some((epoch.parse().ok()?, entry.path()))
    };
    fs::read_dir(config.keys()).into_iter().flatten().flatten().filter_map(with_epoch).collect()
}
