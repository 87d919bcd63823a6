//! Builds proposals to change members.

mod accepted;
mod check;
mod describe;
pub(super) mod settings;

pub use accepted::Accepted;
pub use check::check_next;
pub use describe::describe;

use super::roster::Roster;
use crate::{
    config::{Config, ConfigError, ConfigFile, MembershipConfig, epochs::refused, public_urls},
    init::InitError,
    member::MemberFile,
};
use quorate_crypto::CommonSecret;
use quorate_proof::{EpochKind, MembershipLine, NextEpoch, PublicUrl, Successor, sha256};
use quorate_types::ReplicaId;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// What an operator proposes.
#[derive(Clone, Debug)]
pub enum Change {
    /// A new epoch with the same members.
    Renew,
    /// A new member takes over an id.
    Replace {
        /// The id.
        replica: ReplicaId,
        /// The new member's public file.
        member: PathBuf,
    },
}

/// Builds a proposal that passes [`check_next`]. The members in `without` need not be ready.
pub fn propose(
    config: &Config,
    change: &Change,
    without: &BTreeSet<ReplicaId>,
) -> Result<NextEpoch, InitError> {
    config.check_changeable()?;
    let mut previous = config.membership().map_or(&config.file().members, |it| &it.members).clone();
    previous.sort_by_key(|it| it.id);
    let mut members = previous.clone();
    if let Change::Replace { replica, member } = change {
        let place = members.get_mut(replica.position());
        *place.ok_or_else(|| refused(format!("there is no member {replica}")))? =
            new_entry(config, member, *replica)?;
    }
    if let Some(unknown) = without.iter().find(|it| it.position() >= members.len()) {
        return Err(refused(format!("there is no member {unknown}")).into());
    }
    let membership = MembershipConfig {
        public_urls: extended_urls(config, &members)?,
        secret: secret_hash(config)?,
        settings: settings::of(config.local_file()),
        members,
        previous,
    };
    let next = assemble(config, membership, without)?;
    check_next(config, &next)?;
    Ok(next)
}

fn new_entry(config: &Config, path: &Path, id: ReplicaId) -> Result<MemberFile, InitError> {
    let entry = Roster::read_replica(path)?.to_entry(id.0, &config.file().name);
    if config.file().members.iter().any(|it| it.cosign.eq_ignore_ascii_case(&entry.cosign)) {
        return Err(refused(format!("{} is a member already", entry.name)).into());
    }
    Ok(MemberFile { share: entry.share.filter(|_| has_secret(config)), ..entry })
}

fn assemble(
    config: &Config,
    membership: MembershipConfig,
    without: &BTreeSet<ReplicaId>,
) -> Result<NextEpoch, ConfigError> {
    let text = toml::to_string(&membership).map_err(refused)?;
    let line = MembershipLine {
        epoch: config.policies().epoch().next(),
        kind: EpochKind::Next,
        previous: config.policy().digest(),
        config: sha256(text.as_bytes()),
        exempt: without.iter().copied().collect(),
    };
    let policy = line.text() + config.with_membership(membership)?.policy().text();
    Ok(NextEpoch { kind: line.kind, successors: vec![Successor { policy, config: text }] })
}

/// The name under which operators compare and accept a proposal.
#[must_use]
pub fn id_of(next: &NextEpoch) -> String {
    super::fingerprint(&next.digest()).replace(' ', "-")
}

/// The URLs so far, followed by those of new gateways. Without the old ones, programs would see
/// another `Host` when they replay old entries.
fn extended_urls(config: &Config, members: &[MemberFile]) -> Result<Vec<String>, ConfigError> {
    let old = config.public_urls();
    let mut new = public_urls::resolve(&ConfigFile {
        members: members.to_vec(),
        ..config.local_file().clone()
    })?;
    new.retain(|it| !old.contains(it));
    Ok(old.iter().chain(&new).map(url_text).collect())
}

fn url_text(url: &PublicUrl) -> String {
    format!("{}://{}", url.scheme(), url.authority)
}

/// Whether the chain has a common secret. That decides what its programs see.
fn has_secret(config: &Config) -> bool {
    config.members().iter().all(|it| it.share.is_some())
}

/// A service that needs no secret runs although a member has withheld its share.
fn secret_hash(config: &Config) -> Result<Option<String>, ConfigError> {
    if let Some(membership) = config.membership() {
        return Ok(membership.secret.clone());
    }
    if config.joining().is_some() {
        return Ok(config.first_secret());
    }
    match has_secret(config).then(|| CommonSecret::read(&config.keys())).transpose() {
        Ok(secret) => Ok(secret.map(|it| it.hash().to_string())),
        Err(_) if config.program().is_none() => Ok(None),
        Err(error) => {
            Err(ConfigError::Referenced { code: error.code(), message: error.to_string() })
        }
    }
}
