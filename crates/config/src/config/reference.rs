//! Generates the table of keys that `quorate explain` prints, from the doc comments of the
//! configuration's structs. The table is committed, because a packaged crate cannot read the
//! sources of another.

use super::{InstanceTable, Limits, LogTable, OrderingTable, SnapshotsTable, Thresholds};
use std::fmt::Write as _;

/// One table of the configuration, with the source, name and defaults of its struct.
struct Section {
    source: &'static str,
    name: &'static str,
    /// What precedes the names of its keys, before a dot. It is empty at the top level.
    table: &'static str,
    defaults: toml::Table,
}

struct Field {
    name: String,
    /// The type as `explain` shows it, or `None` for a table.
    kind: Option<&'static str>,
    docs: String,
    optional: bool,
}

/// Returns one line for the file, for each table and for each key, with tabs between the cells.
fn reference() -> String {
    let mut text = "key\ttype\tdefault\tmeaning\n".to_owned();
    for section in sections() {
        let (docs, fields) = parse_struct(section.source, section.name);
        let (title, prefix) = match section.table {
            "" => ("quorate.toml\tfile".to_owned(), String::new()),
            table => (format!("{table}\ttable"), format!("{table}.")),
        };
        let _ = writeln!(text, "{title}\t\t{docs}");
        // Each table has its own section, so it needs no line as a field.
        for Field { name, kind, docs, optional } in fields {
            let Some(kind) = kind else { continue };
            let default = match section.defaults.get(&name) {
                Some(value) => value.to_string(),
                None if optional => "none".to_owned(),
                None => "required".to_owned(),
            };
            let _ = writeln!(text, "{prefix}{name}\t{kind}\t{default}\t{docs}");
        }
    }
    text
}

fn sections() -> Vec<Section> {
    const CONFIG: &str = include_str!("../config.rs");
    const INSTANCE: &str = include_str!("instance.rs");
    const LOG: &str = include_str!("log.rs");
    const OUTBOX: &str = include_str!("outbox.rs");
    const MEMBER: &str = include_str!("../member.rs");
    const LAYER2: &str = include_str!("layer2.rs");
    const THRESHOLDS: &str = include_str!("../../../rollup/src/thresholds.rs");
    const LIMITS: &str = include_str!("../../../gateway/src/limits.rs");
    let root = "engine = \"pbft\"\nservice = \"kv\"\ndevelopment = false\naliases = []\n\
                rules = 1\nbootstrap = false\nlayer2 = []\nsequencers = []\npublic_urls = []\n\
                cors_origins = []\nsynced = true\n\
                keys = \"keys\"\ndata = \"data\"\n";
    let mut limits = Limits::default();
    super::set_default_body_limits(&mut limits, false, |_| false);
    let none = toml::Table::new;
    let section = |source, name, table, defaults| Section { source, name, table, defaults };
    vec![
        section(CONFIG, "ConfigFile", "", toml::from_str(root).unwrap()),
        section(CONFIG, "ListenTable", "listen", none()),
        section(CONFIG, "TlsTable", "tls", none()),
        section(
            CONFIG,
            "OrderingTable",
            "ordering",
            toml::Table::try_from(OrderingTable::default()).unwrap(),
        ),
        section(
            CONFIG,
            "SnapshotsTable",
            "snapshots",
            toml::Table::try_from(SnapshotsTable::default()).unwrap(),
        ),
        section(LOG, "LogTable", "log", toml::Table::try_from(LogTable::default()).unwrap()),
        section(LIMITS, "Limits", "limits", toml::Table::try_from(limits).unwrap()),
        section(
            INSTANCE,
            "InstanceTable",
            "copy",
            toml::Table::try_from(InstanceTable::default()).unwrap(),
        ),
        section(
            THRESHOLDS,
            "Thresholds",
            "thresholds",
            toml::Table::try_from(Thresholds::default()).unwrap(),
        ),
        section(
            include_str!("groups.rs"),
            "GroupsTable",
            "groups",
            toml::from_str("offset = 0").unwrap(),
        ),
        section(OUTBOX, "OutboxTable", "outbox", none()),
        section(
            OUTBOX,
            "DestinationTable",
            "outbox.destinations.NAME",
            toml::from_str("proof = true").unwrap(),
        ),
        section(include_str!("mail.rs"), "MailTable", "mail", none()),
        section(MEMBER, "MemberFile", "members", none()),
        section(LAYER2, "SequencerTable", "layer2_sequencers", none()),
    ]
}

/// Extracts a struct's doc comment and fields from its source.
fn parse_struct(source: &str, name: &str) -> (String, Vec<Field>) {
    let head = format!("pub struct {name} {{");
    let start = source.find(&head).unwrap_or_else(|| panic!("{name} is not in its source file"));
    let before: Vec<_> = source[..start].lines().rev().collect();
    let is_header = |line: &&str| line.starts_with("///") || line.starts_with("#[");
    let header: Vec<_> = before.into_iter().take_while(is_header).collect();
    let has_defaults = header.iter().any(|line| line.ends_with(", default)]"));
    let mut docs: Vec<_> = header.iter().filter_map(|line| line.strip_prefix("///")).collect();
    docs.reverse();
    let body = &source[start + head.len()..];
    let body = &body[..body.find("\n}").unwrap()];
    let (mut fields, mut field_docs, mut optional) = (Vec::new(), Vec::new(), false);
    let mut renamed = None;
    for line in body.lines().map(str::trim) {
        if let Some(doc) = line.strip_prefix("///") {
            field_docs.push(doc.trim());
        } else if line.starts_with("#[") {
            // A field with a serde default may be omitted.
            optional |= line.contains("default");
            let name = line.split_once("rename = \"").and_then(|(_, rest)| rest.split_once('"'));
            renamed = name.map(|(name, _)| name).or(renamed);
        } else if let Some(field) = line.strip_prefix("pub ") {
            let (name, kind) = field.trim_end_matches(',').split_once(": ").unwrap();
            let docs = field_docs.join(" ");
            let name = renamed.take().unwrap_or(name).to_owned();
            optional |= has_defaults || kind.starts_with("Option<");
            fields.push(Field { name, kind: type_label(kind), docs, optional });
            field_docs.clear();
            optional = false;
        }
    }
    (docs.iter().map(|doc| doc.trim()).collect::<Vec<_>>().join(" "), fields)
}

/// Returns the name that `explain` gives a Rust type, or `None` for a table.
fn type_label(kind: &str) -> Option<&'static str> {
    let optional = kind.strip_prefix("Option<").and_then(|kind| kind.strip_suffix('>'));
    Some(match optional.unwrap_or(kind) {
        "u8" | "u16" | "u32" | "u64" | "usize" => "integer",
        "String" | "RestoreMode" | "ShareVersions" | "DestinationKind" => "string",
        "bool" => "boolean",
        "PathBuf" => "path",
        "SocketAddr" => "IP:PORT",
        "Vec<String>" | "Vec<Allowance>" => "strings",
        "Vec<quorate_version::BodyRule>" => "tables",
        "Vec<PathBuf>" => "paths",
        "Vec<u16>" => "integers",
        "BTreeMap<String, PathBuf>" => "table of paths",
        "BTreeMap<String, String>" => "table of strings",
        "BTreeMap<String, Vec<String>>" => "table",
        "Limits" | "Thresholds" | "Vec<MemberFile>" => return None,
        table if table.contains("Table") => return None,
        other => panic!("add a label for the type {other}"),
    })
}

#[test]
fn a_key_is_called_shared_only_if_the_links_compare_it() {
    let (_, fields) = parse_struct(include_str!("../config.rs"), "ConfigFile");
    let compared = include_str!("../settings.rs");
    for Field { name, .. } in fields.iter().filter(|field| field.docs.contains("Shared")) {
        assert!(compared.contains(&format!("add(\"{name}\"")), "the links do not compare {name}");
    }
}

#[test]
fn the_configuration_reference_matches_the_code() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../cli/src/command/explain/keys.tsv");
    let text = reference();
    if std::env::var_os("QUORATE_UPDATE").is_some() {
        std::fs::write(path, &text).unwrap();
    }
    let written = std::fs::read_to_string(path).unwrap_or_default();
    assert!(written == text, "{path} is out of date; run this test with QUORATE_UPDATE=1");
}
