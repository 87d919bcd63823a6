//! Loads and locks private keys, and builds the verifier for the signatures of a replica's peers.

use crate::error::RunError;
use quorate_config::{Config, Participation, SequencerConfig, joint::change::rotation};
use quorate_crypto::{
    KeyError, KeyLock, Membership, ReplicaKeys, Role, SecretKey, Verifier, VoteKeys,
};
use quorate_system::files;
use std::fs::File;
use tracing::warn;

/// Loads the replica's keys. No other process on this host can use them while the lock is held.
pub(crate) fn load_keys(config: &Config) -> Result<(ReplicaKeys, KeyLock), RunError> {
    check_listed(config)?;
    let is_stale = rotation::install(config).map_err(|error| {
        RunError::new(
            "key-io",
            format!(
                "the keys in {} cannot be moved into place: {error}",
                config.next_keys().display()
            ),
        )
    })?;
    if is_stale {
        warn!(code = "key-stale", "an earlier rotation was decided after all; rotate again");
    }
    // This comes first, because this process may hold the lock of outdated keys.
    rotation::check_not_replaced(&config.keys(), config.policies())
        .map_err(|error| RunError::new(error.code(), error))?;
    let (keys, lock) =
        ReplicaKeys::load(&config.keys()).map_err(|error| RunError::new(error.code(), error))?;
    let listed = config.own_member().map(|member| member.keys);
    if listed != Some(keys.public()) {
        let message = format!(
            "the keys in {} are not those that the configuration lists for {}; if they were \
             rotated, update policy.txt with `quorate join`",
            config.keys().display(),
            config.me()
        );
        return Err(RunError::new("key-not-listed", message));
    }
    Ok((keys, lock))
}

/// Refuses a new member whose proposal was overtaken.
fn check_listed(config: &Config) -> Result<(), RunError> {
    if *config.participation() != Participation::Unlisted {
        return Ok(());
    }
    let epoch = config.policies().epoch();
    Err(RunError::new(
        "join-unlisted",
        format!(
            "epoch {epoch} began without this member; run `quorate join` again once it is \
             proposed again"
        ),
    ))
}

/// Erases a removed member's private keys, which old policy files still trust.
pub(crate) fn erase_keys(config: &Config) {
    if let Err(error) = rotation::erase(config) {
        warn!(%error, code = "key-io", "erase the folders keys/next* by hand");
    }
    for role in [Role::Vote, Role::Cosign, Role::Log, Role::Tls] {
        let path = config.keys().join(role.file_name());
        if let Err(error) = files::ignore_not_found(std::fs::remove_file(&path))
            .and_then(|_| files::sync_parent(&path))
        {
            warn!(path = %path.display(), %error, code = "key-io", "erase this removed key by \
             hand");
        }
    }
}

/// Keeps every other process on this host from using the seal key while the lock is held.
pub(crate) fn lock_seal_key(
    config: &SequencerConfig,
    seal: &SecretKey,
) -> Result<KeyLock, RunError> {
    let path = &config.seal_key;
    let file = File::open(path)
        .map_err(|error| RunError::new("key-unusable", format!("{}: {error}", path.display())))?;
    KeyLock::acquire(&seal.public(), file, path).map_err(|error| {
        // The errors' own messages speak of a replica's vote key.
        let message = match &error {
            KeyError::InUse { key, path } => format!(
                "the seal key {key} is already in use on this host (lock {}); \
                 two sequencers with one key could sign conflicting orders",
                path.display()
            ),
            KeyError::Lock { path, source } => {
                format!("cannot lock the seal key at {}: {source}", path.display())
            }
            other => other.to_string(),
        };
        RunError::new(error.code(), message)
    })
}

/// Builds the membership that the configuration lists.
pub(crate) fn membership(config: &Config) -> Membership {
    let votes = config.members().iter().map(|member| member.keys.vote).collect();
    Membership {
        committee: config.committee(),
        vote_keys: VoteKeys::Ed25519(votes),
        policies: config.policies().clone(),
        ordering: config.ordering_policy().cloned(),
    }
}

/// Builds the verifier for the members' signatures.
pub(crate) fn verifier(membership: &Membership) -> Result<Verifier, RunError> {
    membership.verifier().map_err(|error| RunError::new("config-policy", error))
}
