//! The settings that a membership config publishes for new members. No command line is among them.

use crate::{
    config::{ConfigFile, PROGRAM_SERVICE},
    settings::{SettingDifference, SharedSettings},
};
use std::collections::{BTreeMap, BTreeSet};
use toml::Value;

pub(crate) type Settings = BTreeMap<String, Value>;

/// These are only suggestions, because each member may choose its own.
const LOCAL: [&str; 5] = [
    "copy.read_routes",
    "copy.call_timeout_ms",
    "groups.gateways",
    "groups.incidental",
    "groups.offset",
];
/// These do not concern a member that runs its instance itself.
const OF_PROGRAMS: [&str; 2] = ["copy.agree", "copy.replace"];

pub(crate) fn of(file: &ConfigFile) -> Settings {
    let mut settings =
        SharedSettings::from_config(&ConfigFile { members: Vec::new(), ..file.clone() }).values();
    // The membership config has these itself.
    settings.retain(|field, _| !field.starts_with("layer2"));
    settings.insert("chain".to_owned(), file.chain.to_ascii_lowercase().into());
    let groups = file.groups.iter().flat_map(|it| toml::Table::try_from(it).unwrap_or_default());
    settings.extend(
        groups.filter(|it| it.0 != "cacert").map(|(key, value)| (format!("groups.{key}"), value)),
    );
    for (key, value) in toml::Table::try_from(&file.instance).unwrap_or_default() {
        let field = format!("copy.{key}");
        if LOCAL.contains(&&*field) || OF_PROGRAMS.contains(&&*field) {
            settings.insert(field, value);
        }
    }
    without_variables(settings)
}

/// A membership config is public forever, and the hash of the variables would confirm a guess.
fn without_variables(mut settings: Settings) -> Settings {
    for rule in settings.get_mut("copy.agree").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Value::String(rule) = rule {
            quorate_gateway::hide_variables(rule);
        }
    }
    settings
}

/// Returns a setting that must be equal and is not, or one that this build does not publish.
pub(crate) fn difference(file: &ConfigFile, published: &Settings) -> Option<SettingDifference> {
    let is_free = |field: &str| {
        LOCAL.contains(&field) || file.service != PROGRAM_SERVICE && OF_PROGRAMS.contains(&field)
    };
    differences(file, published)
        .into_iter()
        .find(|setting| !is_free(&setting.field) && !setting.is_tuning())
}

/// Returns all published settings that differ from this file's. `join` writes them all.
pub(super) fn differences(file: &ConfigFile, published: &Settings) -> Vec<SettingDifference> {
    let (mut own, mut published) = (of(file), without_variables(published.clone()));
    // Each member begins with another gateway of a group.
    for settings in [&mut own, &mut published] {
        let groups = settings.get_mut("groups.gateways").and_then(Value::as_table_mut);
        for urls in groups.into_iter().flatten().filter_map(|(_, urls)| urls.as_array_mut()) {
            urls.sort_by_cached_key(Value::to_string);
        }
    }
    let fields = BTreeSet::from_iter(own.keys().chain(published.keys()));
    let compare = |field: &String| SettingDifference {
        field: field.clone(),
        ours: own.get(field).map(Value::to_string),
        theirs: published.get(field).map(Value::to_string),
    };
    fields
        .into_iter()
        .filter(|field| own.get(*field) != published.get(*field))
        .map(compare)
        .collect()
}
