//! Defines `member.toml`, the public file that an organisation sends to the others.

use super::{JointSetupError, NewMember};
use crate::{
    config::{ConfigError, is_development_name, without_port},
    init::{PORT_STEP, bracketed, is_loopback},
    member::{MemberFile, parse_members},
    secrets::Secrets,
};
use quorate_types::plain_text;
use serde::{Deserialize, Serialize};
use std::{fs::File, io::Read as _, path::Path, time::Duration};

/// The maximum size of a member file.
const FILE_BYTES_MAX: u64 = 16 << 10;

/// The contents of `member.toml`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PublicMember {
    /// The name of the member's cosigner, for example `org-a.example/r0`.
    pub name: String,
    /// The file's creation time, in Unix milliseconds. The chain begins at the newest file's time.
    pub made_ms: u64,
    /// Its gateway's port. The operations listener adds 100, and the replica links add 200.
    pub port: u16,
    /// The `HOST:PORT` that other replicas connect to.
    pub address: String,
    /// The URL of its gateway.
    pub gateway: String,
    /// Its public vote key.
    pub vote: String,
    /// Its public cosigner key.
    pub cosign: String,
    /// Its public log key.
    pub log: String,
    /// Its public TLS key.
    pub tls: String,
    /// The SHA-256 of its share of the cluster's common secret.
    pub share: String,
}

impl PublicMember {
    pub(super) fn new(member: &NewMember, secrets: &Secrets, now: Duration) -> Self {
        let address_at =
            |step: u16| format!("{}:{}", bracketed(&member.host), member.port + step * PORT_STEP);
        let scheme = if is_loopback(&member.host) { "http" } else { "https" };
        let keys = secrets.keys.public();
        Self {
            name: member.name.clone(),
            made_ms: u64::try_from(now.as_millis()).unwrap_or(u64::MAX),
            port: member.port,
            address: member.address.clone().unwrap_or_else(|| address_at(2)),
            gateway: member.gateway.clone().unwrap_or(format!("{scheme}://{}", address_at(0))),
            vote: keys.vote.to_string(),
            cosign: keys.cosign.to_string(),
            log: keys.log.to_string(),
            tls: keys.tls.to_string(),
            share: secrets.share.hash().to_string(),
        }
    }

    /// Returns the file's text.
    pub(super) fn text(&self) -> String {
        let header = "# Send this file to the organisations that set up a cluster with you.\n\
                    # Nothing here is secret.\n";
        // Serialising these plain fields cannot fail. Every member would refuse an empty file.
        format!("{header}{}", toml::to_string(self).unwrap_or_default())
    }

    /// Reads and checks a member file, even if it was re-encoded in transit. Refuses a file that
    /// was created after `latest`.
    pub(super) fn read(path: &Path, latest: Duration) -> Result<Self, JointSetupError> {
        let invalid = |reason: String| JointSetupError::File { path: path.to_owned(), reason };
        let mut bytes = Vec::new();
        let file = File::open(path).map_err(|error| invalid(error.to_string()))?;
        let mut bounded = file.take(FILE_BYTES_MAX + 1);
        bounded.read_to_end(&mut bytes).map_err(|error| invalid(error.to_string()))?;
        if bytes.len() as u64 > FILE_BYTES_MAX {
            return Err(invalid(format!("longer than {FILE_BYTES_MAX} bytes")));
        }
        let text = plain_text(&bytes).map_err(|error| invalid(error.to_string()))?;
        let member: Self = toml::from_str(&text)
            .map_err(|error| invalid(error.to_string().trim_end().to_owned()))?;
        member.check(path)?;
        match Duration::from_millis(member.made_ms).checked_sub(latest) {
            Some(ahead) if !ahead.is_zero() => {
                Err(JointSetupError::Clock { path: path.to_owned(), ahead_s: ahead.as_secs() + 1 })
            }
            _ => Ok(member),
        }
    }

    /// Checks the member's port, name, addresses and keys.
    pub(super) fn check(&self, path: &Path) -> Result<(), JointSetupError> {
        let invalid = |reason: String| JointSetupError::File { path: path.to_owned(), reason };
        if self.port == 0 || self.port > u16::MAX - 2 * PORT_STEP {
            return Err(invalid(format!("port = {}: expected a port from 1 to 65335", self.port)));
        }
        let entry = self.to_entry(0, "");
        parse_members(&[entry]).map(drop).map_err(|error| match error {
            ConfigError::Value { field, value, reason } => {
                let field = field.trim_start_matches("members[0].");
                invalid(format!("{field} = {value:?}: {reason}"))
            }
            error => invalid(error.to_string()),
        })
    }

    /// Returns whether the file belongs to these keys and this share.
    pub(super) fn matches_secrets(&self, secrets: &Secrets) -> bool {
        let keys = secrets.keys.public();
        let own = [keys.vote, keys.cosign, keys.log, keys.tls].map(|key| key.to_string());
        [&self.vote, &self.cosign, &self.log, &self.tls] == own.each_ref()
            && self.share == secrets.share.hash().to_string()
    }

    /// Returns the host of the member's replica links.
    pub(super) fn host(&self) -> String {
        let host = self.address.rsplit_once(':').map_or("", |(host, _)| host);
        host.trim_matches(['[', ']']).to_owned()
    }

    /// Returns the member's entry in `[[members]]`, for a cluster with the public name `name`.
    pub(super) fn to_entry(&self, id: u16, name: &str) -> MemberFile {
        let host = self.host();
        let is_local_development = is_development_name(name) && is_loopback(&host);
        let operations = self.port.saturating_add(PORT_STEP);
        MemberFile {
            id,
            name: self.name.clone(),
            address: self.address.clone(),
            gateway: self.gateway.clone(),
            operations: is_local_development
                .then(|| format!("http://{}:{operations}", bracketed(&host))),
            vote: self.vote.clone(),
            cosign: self.cosign.clone(),
            log: self.log.clone(),
            tls: self.tls.clone(),
            share: Some(self.share.clone()),
        }
    }

    /// Returns the fields that members agree on during setup, but may change later.
    pub(super) fn setup_fields(&self, id: u16) -> impl Iterator<Item = (String, String)> {
        let fields = [
            ("made_ms", self.made_ms.to_string()),
            ("port", self.port.to_string()),
            ("address", self.address.clone()),
            ("gateway", self.gateway.clone()),
        ];
        fields.into_iter().map(move |(field, value)| (format!("members[{id}].{field}"), value))
    }
}

/// Returns each gateway's authority. For a gateway on loopback, it adds `localhost` and the public
/// name with that gateway's port.
pub(super) fn aliases(members: &[PublicMember], name: &str) -> Vec<String> {
    let mut aliases = Vec::new();
    for member in members {
        let authority = member.gateway.split_once("://").map_or("", |(_, authority)| authority);
        aliases.push(authority.trim_end_matches('/').to_owned());
        if is_loopback(&member.host()) {
            let hosts = ["localhost", without_port(name)];
            aliases.extend(hosts.map(|host| format!("{host}:{}", member.port)));
        }
    }
    aliases.sort_unstable();
    aliases.dedup();
    aliases
}
