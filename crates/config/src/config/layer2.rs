//! Checks the settings for layer 2.

use super::{Config, ConfigError, ConfigFile, PROGRAM_SERVICE, check_range, invalid, is_external};
use crate::member::{
    Member, check_contact, check_distinct_keys, named_keys, parse_key, parse_key_field,
};
use quorate_proof::{
    ChainRules,
    receipt::{LayerMember, LayerSeats},
};
use quorate_rollup::{
    layer::VERSION, message::BATCH_RECORDS_MAX, rules::LayerRules, thresholds::RECORD_BYTES_MAX,
};
use quorate_types::PublicKey;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The smallest body limit that admits every batch of a sequencer.
const BODY_BYTES_MIN: usize = (4 << 20) + (256 << 10);

// A batch holds its records, a four-byte length for each, and a signed seal.
const _: () = assert!(RECORD_BYTES_MAX + 4 * BATCH_RECORDS_MAX + 4096 <= BODY_BYTES_MIN);

/// One table per sequencer, in the order of `layer2`. `name` and `tls` are shared. A chain of
/// `quorate dev` has none, and its sequencers use their seal keys for TLS.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct SequencerTable {
    /// The name in its member file, such as `org-a.example/s0`.
    pub name: String,
    /// The `HOST:PORT` that the other sequencer connects to.
    pub address: String,
    /// Its gateway's URL.
    pub gateway: String,
    /// Its public TLS key: 64 hex digits.
    pub tls: String,
}

/// The end of an entry in `layer2` whose sequencer was removed.
const REMOVED: &str = " removed";

/// What a membership config overrides of layer 2.
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Layer2Membership {
    /// The value of `layer2`.
    pub keys: Vec<String>,
    /// The value of `layer2_rules`.
    pub rules: Option<u32>,
    /// The value of `layer2_sequencers`.
    pub tables: Vec<SequencerTable>,
}

impl Layer2Membership {
    /// The current values, without this operator's own addresses. `None` without layer 2.
    pub(crate) fn of(config: &Config) -> Option<Self> {
        if let Some(membership) = config.membership() {
            return membership.layer2.clone();
        }
        let ConfigFile { layer2: keys, layer2_rules: rules, layer2_sequencers: tables, .. } =
            config.file().clone();
        (!keys.is_empty()).then_some(Self { keys, rules, tables })
    }

    pub(crate) fn remove(&mut self, id: u8) {
        self.keys[usize::from(id)].push_str(REMOVED);
    }

    /// Overrides a file, but keeps the addresses at which its operator reaches known sequencers.
    pub(crate) fn apply(&self, file: &mut ConfigFile) {
        (file.layer2, file.layer2_rules) = (self.keys.clone(), self.rules);
        let local = std::mem::replace(&mut file.layer2_sequencers, self.tables.clone());
        for (table, known) in file.layer2_sequencers.iter_mut().zip(local) {
            table.address = known.address;
        }
        let new = self.tables.iter().skip(file.sequencers.len());
        file.sequencers.extend(new.map(|it| it.gateway.trim_end_matches('/').to_owned()));
    }
}

/// The other end of a link.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct LinkPeer {
    /// The `HOST:PORT` at which it listens.
    pub address: String,
    /// The public key with which it authenticates itself in TLS.
    pub key: PublicKey,
}

impl Config {
    /// All sequencers so far.
    #[must_use]
    pub fn layer2_seats(&self) -> &LayerSeats {
        &self.layer2
    }

    /// Returns the key with which each sequencer authenticates its links, in the policy's order.
    /// That is its seal key if the configuration has no table for it.
    pub fn sequencer_keys(&self) -> Vec<PublicKey> {
        let key = |(position, sequencer): (usize, &LayerMember)| {
            self.sequencer_links.get(position).map_or(sequencer.key, |link| link.key)
        };
        self.layer2.all.iter().enumerate().map(key).collect()
    }

    /// Returns the address and TLS key of each replica's links, by replica id.
    pub fn replica_links(&self) -> Vec<LinkPeer> {
        let link = |it: &Member| LinkPeer { address: it.address.clone(), key: it.keys.tls };
        self.members.iter().map(link).collect()
    }

    /// Returns the links of the sequencers that have a table, in the policy's order.
    pub(crate) fn sequencer_links(&self) -> &[LinkPeer] {
        &self.sequencer_links
    }
}

/// Returns the rules of layer 2 that the policy states.
pub(super) fn rules(file: &ConfigFile) -> LayerRules {
    let checkpoint_positions = file.instance.checkpoint_entries.filter(|_| !file.layer2.is_empty());
    LayerRules { version_max: file.layer2_rules, checkpoint_positions }
}

/// Checks that the file is for one replica or one sequencer, and has only the keys of that role.
pub(super) fn check_role(file: &ConfigFile) -> Result<(), ConfigError> {
    let only_sequencers = "allowed only in a sequencer's file";
    match (file.replica, file.sequencer) {
        (None, None) => {
            let message = "missing field `replica`, or `sequencer` in a sequencer's file";
            Err(ConfigError::Syntax(message.to_owned()))
        }
        (Some(_), Some(me)) => {
            let reason = "a file has either `replica` or `sequencer`; remove one";
            Err(invalid("sequencer", me.to_string(), reason))
        }
        (Some(_), None) => match (file.synced, file.thresholds) {
            (Some(synced), _) => Err(invalid("synced", synced.to_string(), only_sequencers)),
            (_, Some(_)) => Err(invalid("thresholds", "..", only_sequencers)),
            (None, None) => Ok(()),
        },
        (None, Some(me)) if file.layer2.len() < 2 || file.layer2_sequencers.is_empty() => {
            let reason = "requires two sequencers in `layer2` and in [[layer2_sequencers]]";
            Err(invalid("sequencer", me.to_string(), reason))
        }
        (None, Some(me)) => check_range("sequencer", me.into(), 0..=file.layer2.len() as u64 - 1),
    }
}

/// Raises limits that would refuse a batch. A sequencer has already promised a batch's responses
/// and cannot shrink it, so one refused batch would block the chain.
pub(super) fn raise_body_limits(file: &mut ConfigFile) {
    let limits = &mut file.limits;
    for limit in [&mut limits.body_bytes_max, &mut limits.in_flight_body_bytes_max] {
        if !file.layer2.is_empty() {
            *limit = BODY_BYTES_MIN.max(*limit);
        }
    }
}

/// Parses `layer2`, and checks that the other settings allow a layer 2.
pub(super) fn parse_sequencers(file: &ConfigFile) -> Result<LayerSeats, ConfigError> {
    let sequencers = file.layer2.iter().map(|text| {
        let error = || invalid("layer2", text, "expected `NAME KEY`, such as s0 and 64 hex digits");
        let (name, key) =
            text.strip_suffix(REMOVED).unwrap_or(text).split_once(' ').ok_or_else(error)?;
        Ok(LayerMember { name: name.to_owned(), key: parse_key(key).ok_or_else(error)? })
    });
    let sequencers = sequencers.collect::<Result<Vec<_>, ConfigError>>()?;
    if let Some(version) = file.layer2_rules {
        if sequencers.is_empty() {
            return Err(invalid("layer2_rules", version.to_string(), "requires `layer2`"));
        }
        // A replica must be able to execute every version that a sequencer may choose.
        check_range("layer2_rules", version.into(), 1..=VERSION.into())?;
    }
    if sequencers.is_empty() {
        return Ok(LayerSeats::default());
    }
    if ChainRules::of_number(file.rules) != Some(ChainRules::V2) {
        return Err(invalid("rules", file.rules.to_string(), "layer 2 requires rules = 2"));
    }
    if is_external(&file.service) && file.service != PROGRAM_SERVICE {
        let reason = "layer 2 requires a service in the binary, or `program` (--run), because \
                      sequencers must be able to restart their instances";
        return Err(invalid("service", file.service.clone(), reason));
    }
    check_distinct_keys(seal_keys(&sequencers))?;
    let removed = (0..=u8::MAX).zip(&file.layer2).filter(|it| it.1.ends_with(REMOVED));
    let sequencers = LayerSeats { all: sequencers, removed: removed.map(|it| it.0).collect() };
    // The list must be unchanged after a round trip through the policy's lines.
    if !LayerSeats::parse(&sequencers.lines()).is_ok_and(|parsed| parsed == sequencers) {
        let reason = "expected 2 to 8 sequencers, each with its own lower-case name and valid key";
        return Err(invalid("layer2", file.layer2.join(", "), reason));
    }
    Ok(sequencers)
}

fn seal_keys(sequencers: &[LayerMember]) -> impl Iterator<Item = (String, PublicKey)> {
    sequencers.iter().map(|it| (format!("the seal key of {}", it.name), it.key))
}

/// Parses `[[layer2_sequencers]]`, and checks that no name, address or key is used twice among the
/// replicas and sequencers.
pub(super) fn parse_links(
    file: &ConfigFile,
    members: &[Member],
    LayerSeats { all: sequencers, removed }: &LayerSeats,
) -> Result<Vec<LinkPeer>, ConfigError> {
    let tables = &file.layer2_sequencers;
    if !tables.is_empty() && tables.len() != sequencers.len() {
        let names: Vec<_> = tables.iter().map(|table| table.name.as_str()).collect();
        let reason = "expected one table for each sequencer in `layer2`";
        return Err(invalid("layer2_sequencers", names.join(", "), reason));
    }
    let mut names: BTreeSet<_> = members.iter().map(|member| &member.name).collect();
    let mut addresses: BTreeSet<_> = members.iter().map(|it| it.address.to_lowercase()).collect();
    let mut keys: Vec<_> = named_keys(members).collect();
    keys.extend(seal_keys(sequencers));
    let mut links = Vec::new();
    for (position, table) in (0..=u8::MAX).zip(tables) {
        let prefix = format!("layer2_sequencers[{position}].");
        check_contact(&prefix, &table.name, &table.address, &table.gateway)?;
        let key = parse_key_field(&prefix, "tls", &table.tls)?;
        let is_current = !removed.contains(&position);
        if is_current && !names.insert(&table.name) {
            return Err(ConfigError::DuplicateName(table.name.clone()));
        }
        if is_current && !addresses.insert(table.address.to_lowercase()) {
            return Err(ConfigError::DuplicateAddress(table.address.clone()));
        }
        keys.push((format!("{prefix}tls"), key));
        links.push(LinkPeer { address: table.address.clone(), key });
    }
    check_distinct_keys(keys)?;
    Ok(links)
}
