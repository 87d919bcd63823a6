//! Defines and checks the entries of `[[members]]`.

pub(crate) mod aggregate;

use crate::error::{ConfigError, invalid};
use aggregate::EndorsedKey;
use quorate_crypto::PublicKeys;
use quorate_types::{Committee, CommitteeError, Digest, PublicKey, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The public file in an organisation's folder.
pub(crate) const MEMBER_FILE: &str = "member.toml";

/// One table per replica. All but the addresses and URLs are fixed.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct MemberFile {
    /// The replica's id, from 0 without gaps.
    pub id: u16,
    /// Its cosigner's name in the policy, such as `org-a.example/r0`.
    pub name: String,
    /// Its site, with the engine `steward`. The members of a site have consecutive ids.
    pub site: Option<String>,
    /// The `HOST:PORT` that other replicas connect to.
    pub address: String,
    /// Its gateway's URL.
    pub gateway: String,
    /// Its operations URL, in development clusters only.
    pub operations: Option<String>,
    /// Its public vote key. Each key is 64 hex digits.
    pub vote: String,
    /// Its public cosigner key.
    pub cosign: String,
    /// Its public log key.
    pub log: String,
    /// Its public TLS key.
    pub tls: String,
    /// The SHA-256 of its share of the common secret, in hex. Older clusters have none.
    pub share: Option<String>,
    /// Its key for aggregate proofs (`docs/modes/large.md`), if the chain has them.
    pub aggregate: Option<String>,
    /// In a membership config: the cosigner key that this member had before it rotated its keys.
    pub renews: Option<String>,
    /// In a membership config: this member's entry of `counter_identities`.
    pub counter_identity: Option<String>,
}

/// A validated member of the cluster.
#[derive(Clone, Debug)]
pub struct Member {
    /// The member's replica id.
    pub id: ReplicaId,
    /// The name of its cosigner.
    pub name: String,
    /// The name of its site, if the engine has sites.
    pub site: Option<String>,
    /// The `HOST:PORT` that other replicas connect to.
    pub address: String,
    /// The URL of its gateway, without a trailing slash.
    pub gateway: String,
    /// The URL of its operations listener, in development clusters.
    pub operations: Option<String>,
    /// Its public keys.
    pub keys: PublicKeys,
    /// The hash of its share ([`quorate_crypto::SecretShare`]), if the cluster has shares.
    pub share: Option<Digest>,
    /// Its previous cosigner key, if it has rotated its keys.
    pub renews: Option<PublicKey>,
    /// Its aggregate key, if the chain has them.
    pub aggregate: Option<EndorsedKey>,
}

impl Member {
    /// Verifies the aggregate key. That takes a pairing, so it happens only where a key enters a
    /// chain.
    pub(crate) fn check_aggregate_key(&self) -> Result<(), ConfigError> {
        match self.aggregate.is_none_or(|it| it.belongs_to(&self.keys.cosign)) {
            true => Ok(()),
            false => Err(invalid(
                "aggregate",
                &self.name,
                "this member has not made that key, or the key is damaged",
            )),
        }
    }
}

/// Checks all members and sorts them by id.
pub(crate) fn parse_members(files: &[MemberFile]) -> Result<Vec<Member>, ConfigError> {
    if files.len() > usize::from(Committee::MOST) {
        let n = u16::try_from(files.len()).unwrap_or(u16::MAX);
        return Err(ConfigError::Quorum(CommitteeError::TooMany(n)));
    }
    let mut members: Vec<_> = files.iter().map(parse_member).collect::<Result<_, _>>()?;
    members.sort_by_key(|member| member.id);
    check_ids(&members)?;
    let (mut names, mut addresses) = (BTreeSet::new(), BTreeSet::new());
    for member in &members {
        if !names.insert(&member.name) {
            return Err(ConfigError::DuplicateName(member.name.clone()));
        }
        if !addresses.insert(&member.address) {
            return Err(ConfigError::DuplicateAddress(member.address.clone()));
        }
    }
    check_distinct_keys(named_keys(&members))?;
    Ok(members)
}

/// Applies `[addresses]`. A name may be that of a former or a future member.
pub(crate) fn override_addresses(
    members: &mut [Member],
    addresses: &BTreeMap<String, String>,
) -> Result<(), ConfigError> {
    for (name, address) in addresses {
        if !is_host_and_port(address) {
            return Err(invalid(
                format!("addresses.{name:?}"),
                address,
                "expected HOST:PORT, PORT above 0",
            ));
        }
        members
            .iter_mut()
            .filter(|it| it.name.eq_ignore_ascii_case(name))
            .for_each(|it| it.address.clone_from(address));
    }
    Ok(())
}

fn check_ids(members: &[Member]) -> Result<(), ConfigError> {
    if let Some(pair) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return Err(ConfigError::DuplicateId(pair[0].id.0));
    }
    match (0u16..).zip(members).find(|(expected, member)| member.id.0 != *expected) {
        Some((missing, _)) => Err(ConfigError::MissingId(missing)),
        None => Ok(()),
    }
}

/// Returns all keys of the members, each with the path of its field.
pub(crate) fn named_keys(members: &[Member]) -> impl Iterator<Item = (String, PublicKey)> {
    members.iter().flat_map(|Member { id, keys, .. }| {
        [("vote", keys.vote), ("cosign", keys.cosign), ("log", keys.log), ("tls", keys.tls)]
            .map(|(name, key)| (format!("members[{}].{name}", id.0), key))
    })
}

/// Checks that no key is used twice, so that one leaked key compromises only one role.
pub(crate) fn check_distinct_keys(
    keys: impl IntoIterator<Item = (String, PublicKey)>,
) -> Result<(), ConfigError> {
    let mut seen = BTreeMap::new();
    for (second, key) in keys {
        if let Some(first) = seen.insert(key, second.clone()) {
            return Err(ConfigError::DuplicateKey { first, second });
        }
    }
    Ok(())
}

/// Checks the name, link address and gateway of a replica or a sequencer. An error's field begins
/// with `prefix`.
pub(crate) fn check_contact(
    prefix: &str,
    name: &str,
    address: &str,
    gateway: &str,
) -> Result<(), ConfigError> {
    let is_allowed = |byte: u8| byte.is_ascii_graphic() && byte != b'+';
    if name.is_empty() || name.len() > 255 || !name.bytes().all(is_allowed) {
        let reason = "expected visible ASCII without plus signs, at most 255 bytes";
        return Err(invalid(format!("{prefix}name"), name, reason));
    }
    if !is_host_and_port(address) {
        let reason = "expected HOST:PORT, PORT above 0";
        return Err(invalid(format!("{prefix}address"), address, reason));
    }
    parse_url_field(prefix, "gateway", gateway).map(drop)
}

pub(crate) fn parse_key_field(
    prefix: &str,
    field: &str,
    text: &str,
) -> Result<PublicKey, ConfigError> {
    let reason = "expected 64 lower-case hex digits";
    parse_key(text).ok_or_else(|| invalid(format!("{prefix}{field}"), text, reason))
}

fn parse_url_field(prefix: &str, field: &str, text: &str) -> Result<String, ConfigError> {
    let reason = "expected http://HOST[:PORT]";
    parse_url(text).ok_or_else(|| invalid(format!("{prefix}{field}"), text, reason))
}

/// Checks that a site's name can be that of a group in the policy.
fn parse_site(prefix: &str, name: &str) -> Result<String, ConfigError> {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
    let is_replica = name.strip_prefix('r').is_some_and(|id| id.parse::<u16>().is_ok());
    let reason = if !(1..=32).contains(&name.len()) || !name.bytes().all(is_allowed) {
        "expected 1 to 32 lower-case letters, digits and hyphens"
    } else if is_replica || ["sites", "none", "any", "all"].contains(&name) {
        "the policy uses this name for something else"
    } else {
        return Ok(name.to_owned());
    };
    Err(invalid(format!("{prefix}site"), name, reason))
}

fn parse_member(file: &MemberFile) -> Result<Member, ConfigError> {
    let prefix = format!("members[{}].", file.id);
    check_contact(&prefix, &file.name, &file.address, &file.gateway)?;
    let key = |field: &str, text: &str| parse_key_field(&prefix, field, text);
    let url = |field: &str, text: &str| parse_url_field(&prefix, field, text);
    let share = |text| key("share", text).map(|hash| Digest(hash.0));
    let aggregate = |text: &str| {
        EndorsedKey::parse(text).ok_or_else(|| {
            invalid(
                format!("{prefix}aggregate"),
                text,
                "expected the three words that Quorate wrote",
            )
        })
    };
    Ok(Member {
        id: ReplicaId(file.id),
        name: file.name.clone(),
        site: file.site.as_deref().map(|site| parse_site(&prefix, site)).transpose()?,
        address: file.address.clone(),
        gateway: url("gateway", &file.gateway)?,
        operations: file.operations.as_deref().map(|text| url("operations", text)).transpose()?,
        keys: PublicKeys {
            vote: key("vote", &file.vote)?,
            cosign: key("cosign", &file.cosign)?,
            log: key("log", &file.log)?,
            tls: key("tls", &file.tls)?,
        },
        share: file.share.as_deref().map(share).transpose()?,
        aggregate: file.aggregate.as_deref().map(aggregate).transpose()?,
        renews: file.renews.as_deref().map(|it| key("renews", it)).transpose()?,
    })
}

pub(crate) fn parse_key(text: &str) -> Option<PublicKey> {
    hex::FromHex::from_hex(text).ok().map(PublicKey)
}

fn is_host_and_port(text: &str) -> bool {
    let Ok(authority) = text.parse::<http::uri::Authority>() else { return false };
    let has_host = !authority.host().is_empty() && !text.contains('@');
    has_host && authority.port_u16().is_some_and(|port| port > 0)
}

/// Checks that a URL has only a scheme and an authority, and returns it without a trailing slash.
pub(crate) fn parse_url(text: &str) -> Option<String> {
    let uri: http::Uri = text.parse().ok()?;
    let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
    let has_host = uri.authority().is_some_and(|authority| !authority.host().is_empty());
    let has_no_path = uri.path_and_query().is_none_or(|path| path.as_str() == "/");
    (is_http && has_host && has_no_path).then(|| text.trim_end_matches('/').to_owned())
}

/// Returns the part of a member's name before its slash.
pub(crate) fn organisation(name: &str) -> &str {
    name.split('/').next().unwrap_or_default()
}
