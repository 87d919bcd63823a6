//! Lists the settings that must be equal on all replicas, and compares them.
//!
//! Their text has one line `FIELD = VALUE` per setting. Replicas exchange it when they connect.
//! They refuse a peer with different settings and name the field, so that a misconfigured replica
//! cannot vote and then be accused of a wrong result. Members who set up a cluster together compare
//! the text's hash ([`mod@crate::joint`]).
//!
//! A new setting must get a line only if its value is not the default, so that new builds can still
//! connect to old ones.

use crate::{
    config::{ConfigFile, is_external},
    member::parse_key,
};
use quorate_types::PublicKey;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The settings that affect only performance. They should be equal too, but may differ while
/// operators change them one replica at a time.
const TUNING_FIELDS: [&str; 5] = [
    "ordering.pipeline",
    "ordering.view_timeout_ms",
    "ordering.waiting_max",
    "snapshots.every_bytes",
    "snapshots.install_lag",
];

/// The maximum number of fields in a parsed text: twice as many as the largest cluster has.
const FIELDS_MAX: usize = 1 << 14;

/// The maximum number of characters of a value that a message shows.
const SHOWN_CHARS_MAX: usize = 100;

/// A replica's shared settings, as a map from field names to TOML values.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct SharedSettings(BTreeMap<String, String>);

/// A field in which two members differ.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct SettingDifference {
    /// The field's name in `quorate.toml`.
    pub field: String,
    /// The local value, if it is set.
    pub ours: Option<String>,
    /// The other member's value, if it is set.
    pub theirs: Option<String>,
}

impl fmt::Display for SettingDifference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The peer's text is untrusted, so it is truncated and escaped before it reaches a log.
        let escape =
            |text: &str| text.chars().take(SHOWN_CHARS_MAX).flat_map(char::escape_debug).collect();
        let value = |setting: &Option<String>| -> String {
            setting.as_ref().map_or("not set".to_owned(), |value| escape(value))
        };
        let field: String = escape(&self.field);
        write!(f, "`{field}` is {} here and {} there", value(&self.ours), value(&self.theirs))
    }
}

impl SettingDifference {
    /// Returns whether the field affects only performance, so that the members can still cooperate.
    pub fn is_tuning(&self) -> bool {
        TUNING_FIELDS.contains(&self.field.as_str())
    }
}

impl SharedSettings {
    /// Collects a configuration's shared settings. It omits the chain's id, which may be derived
    /// from them.
    pub fn from_config(file: &ConfigFile) -> Self {
        let mut fields = BTreeMap::new();
        let mut add = |field: &str, value: toml::Value| {
            fields.insert(field.to_owned(), value.to_string());
        };
        let number = |value: u64| toml::Value::Integer(i64::try_from(value).unwrap_or(i64::MAX));
        let size = |value: usize| number(u64::try_from(value).unwrap_or(u64::MAX));
        add("name", file.name.clone().into());
        add("genesis_ms", number(file.genesis_ms));
        add("rules", number(file.rules.into()));
        add("engine", file.engine.clone().into());
        add("service", shared_service(&file.service));
        if file.bootstrap {
            add("bootstrap", true.into());
        }
        if !file.public_urls.is_empty() {
            add("public_urls", file.public_urls.clone().into());
        }
        if !file.layer2.is_empty() {
            add("layer2", file.layer2.clone().into());
        }
        for (position, sequencer) in file.layer2_sequencers.iter().enumerate() {
            add(&sequencer_field(position, "name"), sequencer.name.clone().into());
            add(&sequencer_field(position, "tls"), sequencer.tls.clone().into());
        }
        let ordering = &file.ordering;
        add("ordering.window", number(ordering.window));
        add("ordering.batch_requests_max", size(ordering.batch_requests_max));
        add("ordering.batch_bytes_max", size(ordering.batch_bytes_max));
        add("ordering.pipeline", size(ordering.pipeline));
        add("ordering.waiting_max", size(ordering.waiting_max));
        add("ordering.view_timeout_ms", number(ordering.view_timeout_ms));
        add("snapshots.every_bytes", number(file.snapshots.every_bytes));
        add("snapshots.install_lag", number(file.snapshots.install_lag));
        add("limits.body_bytes_max", size(file.limits.body_bytes_max));
        for (field, value) in [
            ("request_rules", file.request_rules.map(u64::from)),
            ("hardening", file.hardening.map(u64::from)),
            ("layer2_rules", file.layer2_rules.map(u64::from)),
            ("ordering.key_window", ordering.key_window),
            ("ordering.replay_table_max", ordering.replay_table_max),
            ("copy.checkpoint_entries", file.instance.checkpoint_entries),
        ] {
            value.into_iter().for_each(|value| add(field, number(value)));
        }
        file.outbox.shared().into_iter().for_each(|(field, value)| add(&field, value));
        let answers = file.instance.answers();
        add("copy.canonical_json", answers.canonical_json.into());
        add("copy.volatile_fields", answers.volatile_fields.into_iter().collect::<Vec<_>>().into());
        add("copy.request_fields", answers.request_fields.into());
        add("copy.response_fields", answers.response_fields.into());
        for member in &file.members {
            let mut keys = vec![
                ("name", &member.name),
                ("vote", &member.vote),
                ("cosign", &member.cosign),
                ("log", &member.log),
                ("tls", &member.tls),
            ];
            keys.extend(member.share.iter().map(|share| ("share", share)));
            keys.extend(member.aggregate.iter().map(|key| ("aggregate", key)));
            keys.extend(member.site.iter().map(|site| ("site", site)));
            for (field, value) in keys {
                add(&format!("members[{}].{field}", member.id), value.clone().into());
            }
        }
        Self(fields)
    }

    /// Returns the only shared setting that a `sequencer.toml` has.
    pub(crate) fn from_service(service: &str) -> Self {
        Self([("service".to_owned(), shared_service(service).to_string())].into())
    }

    /// Returns the settings that no change of members affects.
    #[must_use]
    pub fn lasting(mut self) -> Self {
        let changing = ["members[", "layer2", "public_urls"];
        self.0.retain(|field, _| !changing.iter().any(|it| field.starts_with(it)));
        self
    }

    /// Returns the TLS key that all members expect of a sequencer, if it has a table.
    pub(crate) fn sequencer_tls(&self, position: usize) -> Option<PublicKey> {
        parse_key(self.0.get(&sequencer_field(position, "tls"))?.trim_matches('"'))
    }

    /// Adds settings that members agree on during setup, but may change later.
    pub fn with(mut self, extra: impl IntoIterator<Item = (String, String)>) -> Self {
        let quoted = |value: String| toml::Value::String(value).to_string();
        self.0.extend(extra.into_iter().map(|(field, value)| (field, quoted(value))));
        self
    }

    /// The value of a setting, in TOML.
    #[must_use]
    pub fn get(&self, field: &str) -> Option<&str> {
        self.0.get(field).map(String::as_str)
    }

    /// All settings, with parsed values.
    pub(crate) fn values(&self) -> BTreeMap<String, toml::Value> {
        let parse = |text| format!("it = {text}").parse::<toml::Table>().ok()?.remove("it");
        self.0.iter().filter_map(|(field, text)| Some((field.clone(), parse(text)?))).collect()
    }

    /// Returns the settings as text, one per line.
    pub fn text(&self) -> String {
        self.0.iter().map(|(field, value)| format!("{field} = {value}\n")).collect()
    }

    /// Parses the output of [`Self::text`]. Returns `None` if it is malformed or too long.
    pub fn parse(text: &str) -> Option<Self> {
        let fields = text.lines().take(FIELDS_MAX + 1).map(|line| {
            let (field, value) = line.split_once(" = ")?;
            Some((field.to_owned(), value.to_owned()))
        });
        let fields: BTreeMap<_, _> = fields.collect::<Option<_>>()?;
        (fields.len() <= FIELDS_MAX).then_some(Self(fields))
    }

    /// Returns the fields that differ, sorted by name.
    pub fn differences(&self, theirs: &Self) -> Vec<SettingDifference> {
        let fields: BTreeSet<&String> = self.0.keys().chain(theirs.0.keys()).collect();
        let difference = |field: &String| SettingDifference {
            field: field.clone(),
            ours: self.0.get(field).cloned(),
            theirs: theirs.0.get(field).cloned(),
        };
        fields.into_iter().map(difference).filter(|entry| entry.ours != entry.theirs).collect()
    }
}

/// Returns the shared part of `service`. Each instance has its own address, so that is omitted.
fn shared_service(service: &str) -> toml::Value {
    if is_external(service) { "http" } else { service }.into()
}

fn sequencer_field(position: usize, field: &str) -> String {
    format!("layer2_sequencers[{position}].{field}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;

    /// The top-level fields that the shared settings omit.
    const LOCAL_FIELDS: [&str; 19] = [
        "addresses",
        "aliases",
        "cors_origins",
        // Operators set this one replica at a time, and released builds do not send it.
        "counter_identities",
        "counter_user",
        "data",
        "development",
        "keys",
        "listen",
        "log",
        "mail",
        "policy",
        "replica",
        "sequencer",
        "sequencers",
        "synced",
        "thresholds",
        "tls",
        "chain",
    ];

    fn file() -> ConfigFile {
        let folder = tempfile::tempdir().unwrap();
        let plan = crate::ClusterPlan::example(folder.path());
        let created = crate::init(&plan).unwrap();
        Config::load(&created.configs[0]).unwrap().file().clone()
    }

    #[test]
    fn every_setting_is_either_shared_or_local() {
        let mut file = file();
        // Tables and fields with default values are not serialised, so change each of them.
        file.ordering.pipeline += 1;
        file.snapshots.install_lag += 1;
        file.limits.streams_max += 1;
        file.log.keep_days = Some(90);
        file.instance.call_timeout_ms += 1;
        file.addresses.insert("name".to_owned(), "address".to_owned());
        file.bootstrap = true;
        file.counter_identities = vec!["key".to_owned()];
        file.layer2 = vec!["s0 key".to_owned()];
        file.sequencers = vec!["http://127.0.0.1:7404".to_owned()];
        (file.layer2_rules, file.sequencer, file.synced) = (Some(2), Some(0), Some(false));
        file.thresholds = Some(Default::default());
        let [name, address, gateway, tls] = ["s", "a", "g", "t"].map(str::to_owned);
        file.layer2_sequencers = vec![crate::SequencerTable { name, address, gateway, tls }];
        file.public_urls = vec!["https://shop.example".to_owned()];
        let shared = SharedSettings::from_config(&file);
        let toml::Value::Table(table) = toml::Value::try_from(&file).unwrap() else { panic!() };
        for field in table.keys() {
            let is_shared = shared.0.keys().any(|name| name.starts_with(field.as_str()));
            assert!(
                is_shared != LOCAL_FIELDS.contains(&field.as_str()),
                "`{field}` must be either shared or local"
            );
        }
    }

    #[test]
    fn a_difference_names_its_field() {
        let file = file();
        let ours = SharedSettings::from_config(&file);
        let read = |file: &ConfigFile| {
            SharedSettings::parse(&SharedSettings::from_config(file).text()).expect("its own text")
        };
        assert!(ours.differences(&read(&file)).is_empty());
        let later = ConfigFile { genesis_ms: file.genesis_ms + 1, ..file.clone() };
        let found = ours.differences(&read(&later));
        let fields: Vec<_> = found.iter().map(|entry| entry.field.as_str()).collect();
        assert_eq!(fields, ["genesis_ms"]);
        assert!(!found[0].is_tuning());
        let mut slower = file.clone();
        slower.ordering.view_timeout_ms += 1;
        assert!(ours.differences(&read(&slower)).iter().all(SettingDifference::is_tuning));
        let mut other = file;
        other.members[2].vote = "0".repeat(64);
        assert_eq!(ours.differences(&read(&other))[0].field, "members[2].vote");
    }

    #[test]
    fn a_peers_settings_are_bounded_and_escaped() {
        assert!(SharedSettings::parse("no line of a text").is_none());
        let long = (0..=FIELDS_MAX).map(|i| format!("{i} = 1\n")).collect::<String>();
        assert!(SharedSettings::parse(&long).is_none());
        let hostile = SharedSettings::parse(&format!("x\u{1b}[2J = {}", "y".repeat(1000))).unwrap();
        let message = SharedSettings::default().differences(&hostile)[0].to_string();
        assert!(message.len() < 200 && !message.contains('\u{1b}'), "{message}");
    }
}
