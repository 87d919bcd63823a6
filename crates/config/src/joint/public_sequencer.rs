//! Defines a sequencer's `member.toml`, the public file that its organisation sends to the others.

use super::{JointSetupError, NewMember, contact::Contact};
use crate::{
    config::{ConfigError, SequencerTable},
    member::{check_contact, check_distinct_keys, parse_key_field},
    secrets::SequencerSecrets,
};
use serde::{Deserialize, Serialize};
use std::{path::Path, time::Duration};

/// The contents of a sequencer's `member.toml`. It has two keys, and is otherwise like a replica's.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PublicSequencer {
    pub(super) name: String,
    pub(super) made_ms: u64,
    pub(super) port: u16,
    pub(super) address: String,
    pub(super) gateway: String,
    /// The public key that checks its seals and receipts.
    pub(super) seal: String,
    /// Its public TLS key.
    pub(super) tls: String,
}

impl PublicSequencer {
    pub(super) fn new(member: &NewMember, secrets: &SequencerSecrets, now: Duration) -> Self {
        let Contact { made_ms, port, address, gateway } = Contact::new(member, now);
        let [seal, tls] = public_keys(secrets);
        Self { name: member.name.clone(), made_ms, port, address, gateway, seal, tls }
    }

    pub(super) fn contact(&self) -> Contact {
        let (address, gateway) = (self.address.clone(), self.gateway.clone());
        Contact { made_ms: self.made_ms, port: self.port, address, gateway }
    }

    /// Checks the sequencer's port, name, addresses and keys.
    pub(super) fn check(&self, path: &Path) -> Result<(), JointSetupError> {
        self.contact().check(path, self.check_fields())
    }

    fn check_fields(&self) -> Result<(), ConfigError> {
        check_contact("", &self.name, &self.address, &self.gateway)?;
        let key = |field: &str, text: &str| {
            parse_key_field("", field, text).map(|key| (field.to_owned(), key))
        };
        check_distinct_keys([key("seal", &self.seal)?, key("tls", &self.tls)?])
    }

    /// Returns whether the file belongs to these keys.
    pub(super) fn matches_secrets(&self, secrets: &SequencerSecrets) -> bool {
        [&self.seal, &self.tls] == public_keys(secrets).each_ref()
    }

    /// Returns the sequencer's entry in `[[layer2_sequencers]]`.
    pub(super) fn to_table(&self) -> SequencerTable {
        let Self { name, address, gateway, tls, .. } = self.clone();
        SequencerTable { name, address, gateway, tls }
    }
}

fn public_keys(secrets: &SequencerSecrets) -> [String; 2] {
    [&secrets.seal, &secrets.tls].map(|key| key.public().to_string())
}
