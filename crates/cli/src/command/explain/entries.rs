//! Explains the configuration's keys and the metrics.
//!
//! Tests generate the tables beside this file, and fail if one is out of date. `keys.tsv` comes
//! from the doc comments of the configuration (`crates/config/src/config/reference.rs`). The others
//! come from the help texts that a running process serves (`crates/cli/tests/it/metrics.rs`).

use serde_json::{Value, json};

const KEYS: &str = include_str!("keys.tsv");
const REPLICA_METRICS: &str = include_str!("replica-metrics.tsv");
const SEQUENCER_METRICS: &str = include_str!("sequencer-metrics.tsv");

/// A key or a table of the configuration, or a metric.
pub(super) struct Entry {
    pub(super) name: &'static str,
    /// Its type, and a key's default or the process that serves a metric.
    pub(super) facts: String,
    pub(super) meaning: &'static str,
    pub(super) json: Value,
}

/// Returns the cells of each line below a table's heading.
fn rows<const N: usize>(table: &'static str) -> impl Iterator<Item = [&'static str; N]> {
    table.lines().skip(1).filter_map(|line| Vec::from_iter(line.split('\t')).try_into().ok())
}

/// Returns all keys. Each table precedes its own.
pub(super) fn keys() -> Vec<Entry> {
    rows(KEYS).map(key).collect()
}

fn key([name, kind, default, meaning]: [&'static str; 4]) -> Entry {
    let (facts, value) = match default {
        "" => (kind.to_owned(), None),
        "required" => (format!("{kind}, required"), None),
        "none" => (format!("{kind}, no default"), None),
        value => (format!("{kind}, default {value}"), Some(value)),
    };
    let json = json!({
        "key": name,
        "type": kind,
        "required": default == "required",
        "default": value,
        "explanation": meaning,
    });
    Entry { name, facts, meaning, json }
}

/// Returns a replica's metrics, and then a sequencer's.
pub(super) fn metrics() -> Vec<Entry> {
    let of_replica = rows(REPLICA_METRICS).map(|row| metric("replica", row));
    let of_sequencer = rows(SEQUENCER_METRICS).map(|row| metric("sequencer", row));
    of_replica.chain(of_sequencer).collect()
}

fn metric(process: &str, [name, kind, meaning]: [&'static str; 3]) -> Entry {
    let json = json!({ "metric": name, "type": kind, "process": process, "explanation": meaning });
    Entry { name, facts: format!("{kind} of a {process}"), meaning, json }
}

/// Returns all keys and metrics.
pub(super) fn all() -> Vec<Entry> {
    keys().into_iter().chain(metrics()).collect()
}

/// Returns the entries with this name, or a table with its keys. If there are none, it returns the
/// keys that have this name inside any table.
pub(super) fn named(name: &str) -> Vec<Entry> {
    let prefix = format!("{name}.");
    let suffix = format!(".{name}");
    let is_named = |entry: &Entry| entry.name == name || entry.name.starts_with(&prefix);
    let (found, others): (Vec<_>, Vec<_>) = all().into_iter().partition(is_named);
    if !found.is_empty() {
        return found;
    }
    others.into_iter().filter(|entry| entry.name.ends_with(&suffix)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(name: &str) -> Vec<&'static str> {
        named(name).iter().map(|entry| entry.name).collect()
    }

    #[test]
    fn every_line_of_the_tables_is_an_entry_with_a_meaning() {
        let tables = [KEYS, REPLICA_METRICS, SEQUENCER_METRICS];
        let lines: usize = tables.iter().map(|table| table.lines().count() - 1).sum();
        assert_eq!(all().len(), lines);
        for entry in all() {
            assert!(!entry.meaning.is_empty(), "{} has no meaning", entry.name);
            assert!(!entry.meaning.contains("]("), "a terminal shows no link: {}", entry.name);
        }
    }

    #[test]
    fn a_name_finds_a_key_a_whole_table_or_the_keys_of_several_tables() {
        assert_eq!(names("log.keep_days"), ["log.keep_days"]);
        assert_eq!(names("keep_days"), ["log.keep_days"]);
        assert_eq!(names("tls"), ["tls", "tls.certificate", "tls.key"]);
        assert_eq!(names("cacert"), ["groups.cacert", "outbox.cacert", "mail.cacert"]);
        assert!(names("days").is_empty());
    }
}
