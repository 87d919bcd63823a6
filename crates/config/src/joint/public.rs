//! Defines a replica's `member.toml`, the public file that its organisation sends to the others.
//!
//! # Format
//!
//! A replica's new `member.toml` has these keys. With `--group`, it also has `group`. A member that
//! joins later may need `counter_identity`.
//!
//! - With `request_rules = 1`, the chain gets the rules for the signer.
//! - With `edition = 6`, the chain gets the highest edition in any replica's file, unless
//!   `--edition` names another.
//! - With `hardening = 2`, the chain gets hardening.
//!
//! It also has `aggregate`, its key for aggregate proofs.
//!
//! Files of 0.8.0 have `edition = 4`, and those of 0.9.0 have 5. With only those, the chain gets
//! that edition. One newer file gives edition 6, and all members then need a release that has it.
//! `init --member` refuses files of 0.7.0 or earlier.

use super::{JointSetupError, NewMember, contact::Contact};
use crate::{
    config::{ConfigError, groups::parse_group, is_development_name, is_loopback},
    error::invalid,
    init::{HARDENING, PORT_STEP, REQUEST_RULES, bracketed},
    member::{MemberFile, aggregate::EndorsedKey, parse_members},
    secrets::Secrets,
};
use quorate_proof::GroupId;
use quorate_version::Profile;
use serde::{Deserialize, Serialize};
use std::{path::Path, time::Duration};

/// The contents of a replica's `member.toml`.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct PublicMember {
    /// The name of the member's cosigner, for example `org-a.example/r0`.
    pub name: String,
    /// Its site, for the engine `steward`.
    pub site: Option<String>,
    /// Its group, if the chain has groups.
    pub group: Option<String>,
    /// The public key of its counter's identity, if it joins a cluster with `counter_identities`.
    pub counter_identity: Option<String>,
    /// The file's creation time, in Unix milliseconds. The chain begins at the newest file's time.
    pub made_ms: u64,
    /// The request rules that the file's release gives a chain.
    pub request_rules: Option<u32>,
    /// The newest edition for programs that the file's release knows.
    pub edition: Option<u8>,
    /// The hardening that the file's release gives a chain.
    pub hardening: Option<u32>,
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
    /// Its key for aggregate proofs, in the files of releases after 0.4.0.
    pub aggregate: Option<String>,
}

impl PublicMember {
    pub(super) fn new(member: &NewMember, secrets: &Secrets, now: Duration) -> Self {
        let Contact { made_ms, port, address, gateway } = Contact::new(member, now);
        let keys = secrets.keys.public();
        Self {
            name: member.name.clone(),
            site: member.site.as_deref().map(str::to_ascii_lowercase),
            group: member.group.as_deref().map(str::to_ascii_lowercase),
            made_ms,
            request_rules: Some(REQUEST_RULES),
            hardening: Some(HARDENING),
            edition: Some(Profile::NEWEST.edition),
            counter_identity: None,
            port,
            address,
            gateway,
            vote: keys.vote.to_string(),
            cosign: keys.cosign.to_string(),
            log: keys.log.to_string(),
            tls: keys.tls.to_string(),
            share: secrets.share.hash().to_string(),
            aggregate: Some(EndorsedKey::of(&secrets.keys.cosign).to_string()),
        }
    }

    pub(super) fn contact(&self) -> Contact {
        let (address, gateway) = (self.address.clone(), self.gateway.clone());
        Contact { made_ms: self.made_ms, port: self.port, address, gateway }
    }

    /// Checks the member's port, name, addresses and keys.
    pub(super) fn check(&self, path: &Path) -> Result<(), JointSetupError> {
        self.contact()
            .check(path, parse_members(&[self.to_entry(0, "")]).and(self.group()).map(drop))
    }

    /// Whether the file's release gives a chain today's rules, apart from the edition.
    pub(super) fn can_found_chain(&self) -> bool {
        self.request_rules == Some(REQUEST_RULES)
            && self.hardening == Some(HARDENING)
            && self.edition >= Some(Profile::OFFERED_EDITION_MIN)
    }

    /// Returns the verified aggregate key, for a chain that has such keys.
    pub(super) fn aggregate_key(&self) -> Result<String, ConfigError> {
        let reason = "its file has no aggregate key; it needs `quorate member new` of this release";
        let key = self.aggregate.clone().ok_or_else(|| invalid("aggregate", &self.name, reason))?;
        let entry = MemberFile { aggregate: Some(key.clone()), ..self.to_entry(0, "") };
        parse_members(&[entry])?.iter().try_for_each(|it| it.check_aggregate_key())?;
        Ok(key)
    }

    pub(super) fn group(&self) -> Result<Option<GroupId>, ConfigError> {
        self.group.as_ref().map(|name| parse_group("group", name)).transpose()
    }

    /// Returns whether the file belongs to these keys and this share.
    pub(super) fn matches_secrets(&self, secrets: &Secrets) -> bool {
        let keys = secrets.keys.public();
        let own = [keys.vote, keys.cosign, keys.log, keys.tls].map(|key| key.to_string());
        [&self.vote, &self.cosign, &self.log, &self.tls] == own.each_ref()
            && self.share == secrets.share.hash().to_string()
    }

    /// Returns the member's entry in `[[members]]`, for a cluster with the public name `name`.
    pub(super) fn to_entry(&self, id: u16, name: &str) -> MemberFile {
        let host = self.contact().host();
        let is_local_development = is_development_name(name) && is_loopback(&host);
        let operations = self.port.saturating_add(PORT_STEP);
        MemberFile {
            renews: None,
            aggregate: None,
            counter_identity: None,
            id,
            name: self.name.clone(),
            site: self.site.clone(),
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
}
