//! Builds proposals to change members.

mod accepted;
pub mod aggregate;
mod check;
mod describe;
pub mod draw;
pub mod lost;
mod members;
mod outbox;
pub mod recovery;
pub mod restart;
pub mod rotation;
mod sequencers;
pub(super) mod settings;
mod split;
#[cfg(test)]
mod tests;
mod urls;
mod warnings;

pub use accepted::Accepted;
pub use check::check_next;
pub use describe::describe;
pub use split::Split;
pub use warnings::{shared_keys, warnings};

use crate::{
    config::{Config, ConfigError, ConfigFile, MembershipConfig, epochs::refused, public_urls},
    init::InitError,
    member::MemberFile,
    secrets::save_common_secret,
};
use quorate_crypto::{CommonSecret, SecretShare};
use quorate_groups::draw::Seed;
use quorate_proof::{EpochKind, GroupId, MembershipLine, NextEpoch, PublicUrl, Successor, sha256};
use quorate_types::ReplicaId;
use std::{collections::BTreeSet, path::PathBuf};

/// What an operator proposes.
#[derive(Clone, Debug)]
pub enum Change {
    /// A new epoch with the same members.
    Renew {
        /// Whether programs get another common secret, from their next start on.
        has_new_secret: bool,
        /// Further URLs under which clients reach the service.
        public_urls: Vec<String>,
        /// The proposer's new address for links.
        address: Option<String>,
    },
    /// New members, by their public files.
    Add(Vec<PathBuf>),
    /// These members leave.
    Remove(BTreeSet<ReplicaId>),
    /// A whole site leaves, a new one comes, or both.
    Site {
        /// The name of the one that leaves.
        leaves: Option<String>,
        /// The public files of the new one's members.
        members: Vec<PathBuf>,
    },
    /// A sequencer leaves, a new one comes, or both.
    Sequencer {
        /// The name of the one that leaves, such as `s1`.
        leaves: Option<String>,
        /// The public file of the new one.
        member: Option<PathBuf>,
    },
    /// Leaders may raise layer 2 to this version.
    LayerVersion(u32),
    /// The ordering group closes, opens or replaces another group.
    Lost(GroupId, lost::Step),
    /// The group becomes two.
    Split(Split),
    /// All members gain keys for aggregate proofs, from these files.
    Aggregate(Vec<PathBuf>),
    /// The service gets an outbox with exactly these destinations.
    Outbox(crate::config::DestinationTables),
    /// The proposer gets new keys.
    Rotate,
    /// A new member takes over an id.
    Replace {
        /// The id.
        replica: ReplicaId,
        /// The new member's public file.
        member: PathBuf,
    },
}

/// Builds a proposal that passes [`check_next`]. The members in `without` need not be ready. They
/// go by their current ids, and new ones by those that they will get.
pub fn propose(
    config: &Config,
    change: &Change,
    without: &BTreeSet<ReplicaId>,
    draw: Option<Seed>,
) -> Result<NextEpoch, InitError> {
    let previous = listed(config);
    let members = members::apply(config, change, previous.clone())?;
    let next_id = |id: &ReplicaId| {
        let found = match change {
            Change::Remove(_) | Change::Site { .. } if members.len() < previous.len() => previous
                .get(id.position())
                .and_then(|old| members.iter().find(|it| it.cosign == old.cosign)),
            _ => members.get(id.position()),
        };
        found.map(|it| ReplicaId(it.id)).ok_or_else(|| {
            refused(format!("{id} is no member of the next epoch, so it cannot be exempt"))
        })
    };
    let without: &BTreeSet<_> = &without.iter().map(next_id).collect::<Result<_, _>>()?;
    let new_urls = urls::proposed(change)?;
    let secret = match change {
        Change::Renew { has_new_secret: true, .. } => Some(draw_secret(config)?),
        _ => secret_hash(config)?,
    };
    let (lost, replacement) = lost::apply(config, change)?;
    let membership = MembershipConfig {
        lost,
        replacement,
        rewinds: lost::rewinds(config) || matches!(change, Change::Lost(_, lost::Step::Rewind(_))),
        added_urls: [urls::added(config), &new_urls].concat(),
        public_urls: [extended_urls(config, &members)?, new_urls].concat(),
        secret,
        recovers: None,
        restarts: matches!(change, Change::Split(_)) && restart::is_possible(config),
        draw,
        settings: settings::of(config.local_file()),
        members,
        previous,
        layer2: sequencers::apply(config, change)?,
        group: config.membership().and_then(|it| it.group.clone()),
        outbox: match change {
            Change::Outbox(tables) => Some(tables.clone()),
            _ => config.membership().and_then(|it| it.outbox.clone()),
        },
    };
    let next = match change {
        Change::Split(split) => split.assemble(config, &membership, without)?,
        _ => assemble(config, EpochKind::Next, [(membership, without.clone())])?,
    };
    check_next(config, &next)?;
    Ok(next)
}

/// The members in order, without this operator's own addresses for them.
fn listed(config: &Config) -> Vec<MemberFile> {
    let mut members = config.membership().map_or(&config.file().members, |it| &it.members).clone();
    members.sort_by_key(|it| it.id);
    let identities = config
        .local_file()
        .counter_identities
        .iter()
        .filter(|_| members.iter().all(|it| it.counter_identity.is_none()));
    let identities = Vec::from_iter(identities.map(|it| it.trim().to_ascii_lowercase()));
    members
        .iter_mut()
        .zip(identities)
        .for_each(|(member, key)| member.counter_identity = Some(key));
    members
}

fn draw_secret(config: &Config) -> Result<String, InitError> {
    check::check_new_secret(config)?;
    let secret = CommonSecret::from_shares([&SecretShare::generate()?]);
    let hash = secret.hash().to_string();
    save_common_secret(&secret, &config.secret_folder(&hash, config.secrets().first()))?;
    Ok(hash)
}

/// Each config comes with its exempt members.
fn assemble(
    config: &Config,
    kind: EpochKind,
    parts: impl IntoIterator<Item = (MembershipConfig, BTreeSet<ReplicaId>)>,
) -> Result<NextEpoch, ConfigError> {
    let successors = parts
        .into_iter()
        .map(|(membership, without)| successor(config, kind, membership, &without));
    Ok(NextEpoch { kind, successors: successors.collect::<Result<_, _>>()? })
}

fn successor(
    config: &Config,
    kind: EpochKind,
    membership: MembershipConfig,
    without: &BTreeSet<ReplicaId>,
) -> Result<Successor, ConfigError> {
    let lacks_identity = membership.members.iter().find(|it| it.counter_identity.is_none());
    if let Some(member) =
        lacks_identity.filter(|_| membership.members.iter().any(|it| it.counter_identity.is_some()))
    {
        return Err(refused(format!(
            "the file of {} needs the line counter_identity = \"PUBLIC KEY\"",
            member.name
        )));
    }
    let text = toml::to_string(&membership).map_err(refused)?;
    let line = MembershipLine {
        epoch: config.policies().epoch().next(),
        kind,
        previous: config.policy().digest(),
        config: sha256(text.as_bytes()),
        exempt: without.iter().copied().collect(),
    };
    let policy =
        line.text() + config.with_membership(membership).map_err(check::explain)?.policy().text();
    Ok(Successor { policy, config: text })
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
    // A sequencer executes a request before it knows the epoch of its batch, and all groups must
    // accept the same hosts.
    new.retain(|it| {
        !old.contains(it) && config.layer2().is_empty() && config.policy().group().is_none()
    });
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
        return Ok(config.secrets().pop());
    }
    match has_secret(config).then(|| CommonSecret::read(&config.keys())).transpose() {
        Ok(secret) => Ok(secret.map(|it| it.hash().to_string())),
        Err(_) if config.program().is_none() => Ok(None),
        Err(error) => {
            Err(ConfigError::Referenced { code: error.code(), message: error.to_string() })
        }
    }
}
