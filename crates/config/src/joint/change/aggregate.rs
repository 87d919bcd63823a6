//! Gives the members of an existing chain their keys for aggregate proofs.

use crate::{
    config::{Config, epochs::refused},
    error::ConfigError,
    init::InitError,
    joint::roster,
    member::{MemberFile, aggregate::EndorsedKey},
};
use quorate_crypto::ReplicaKeys;
use quorate_proof::aggregate::has_keys;
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// What `member export` prints. A `member.toml` has these fields too.
#[derive(Debug, Deserialize, Serialize)]
pub struct ExportedKey {
    name: String,
    cosign: String,
    aggregate: Option<String>,
}

impl ExportedKey {
    /// Derives the public key of a replica's own member.
    pub fn of(config: &Config) -> Result<Self, InitError> {
        let key = ReplicaKeys::read(&config.keys())?.cosign;
        let member = config
            .member_with(&key.public())
            .ok_or_else(|| refused("these keys belong to no current member"))?;
        Ok(Self {
            name: member.name.clone(),
            cosign: key.public().to_string(),
            aggregate: Some(EndorsedKey::of(&key).to_string()),
        })
    }

    /// Returns the file's text.
    #[must_use]
    pub fn text(&self) -> String {
        toml::to_string(self).unwrap_or_default()
    }
}

pub(super) fn apply(
    config: &Config,
    files: &[PathBuf],
    members: &mut [MemberFile],
) -> Result<(), InitError> {
    if has_keys(config.policy()) {
        return Err(refused("the chain has aggregate proofs already").into());
    }
    let mut keys = vec![ExportedKey::of(config)?];
    for path in files {
        keys.push(roster::parse(path, &roster::read_bounded(path)?)?);
    }
    for ExportedKey { name, cosign, aggregate } in keys {
        let member = members.iter_mut().find(|it| it.cosign.eq_ignore_ascii_case(&cosign));
        let member = member.ok_or_else(|| {
            refused(format!("the file of {name} has the key of no current member"))
        })?;
        member.aggregate = aggregate.or(member.aggregate.take());
    }
    let missing: Vec<_> =
        members.iter().filter(|it| it.aggregate.is_none()).map(|it| &*it.name).collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(refused(format!(
            "it needs the output of `quorate member export` from {}",
            missing.join(", ")
        ))
        .into()),
    }
}

/// A member may gain its own aggregate key, and then keeps it for as long as its cosigner key.
/// Only a split drops the keys.
pub(super) fn check(config: &Config, after: &Config) -> Result<(), ConfigError> {
    if has_keys(config.policy()) && !has_keys(after.policy()) {
        if config.policy().group() != after.policy().group() {
            return Ok(());
        }
        return Err(refused("it drops the aggregate keys"));
    }
    for new in after.members() {
        match config.member_with(&new.keys.cosign).and_then(|it| it.aggregate) {
            None => new.check_aggregate_key().map_err(refused)?,
            old if old == new.aggregate => {}
            _ => return Err(refused(format!("it changes the aggregate key of {}", new.name))),
        }
    }
    Ok(())
}
