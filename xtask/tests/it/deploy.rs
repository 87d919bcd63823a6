//! Checks that the deployment examples are well formed, and match what `quorate init` creates.
//!
//! These tests need only the files. `.ci/run --stage deploy` also runs the validators of systemd,
//! Docker and Prometheus, if they are installed.

use crate::tree::read;
use serde_json::{Map, Value};
use std::collections::BTreeSet;

const UNITS: [&str; 4] = [
    "quorate.service",
    "quorate-counter.service",
    "quorate-backup.service",
    "quorate-backup.timer",
];

/// Returns the section, key and value of each setting in a systemd unit.
fn parse_unit(text: &str) -> Result<Vec<(String, String, String)>, String> {
    let mut section = String::new();
    let mut lines = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line = line.trim_end();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            section = name.to_owned();
            continue;
        }
        let invalid = || format!("line {}: {line}", index + 1);
        let (key, value) = line.split_once('=').ok_or_else(invalid)?;
        if section.is_empty() || !key.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Err(invalid());
        }
        lines.push((section.clone(), key.to_owned(), value.to_owned()));
    }
    Ok(lines)
}

#[test]
fn the_systemd_units_are_well_formed_and_run_existing_commands() {
    for name in UNITS {
        let lines = parse_unit(&read(&format!("examples/deploy/systemd/{name}"))).unwrap();
        let sections: BTreeSet<&str> = lines.iter().map(|(section, ..)| &section[..]).collect();
        let expected: &[&str] = match name {
            "quorate.service" | "quorate-counter.service" => &["Install", "Service", "Unit"],
            "quorate-backup.service" => &["Service", "Unit"],
            _ => &["Install", "Timer", "Unit"],
        };
        assert_eq!(sections.into_iter().collect::<Vec<_>>(), expected, "{name}");
        for (_, key, value) in lines.iter().filter(|(_, key, _)| key == "ExecStart") {
            assert!(value.contains("/usr/local/bin/quorate "), "{name}: {key}={value}");
            let command = match name {
                "quorate.service" => " start --config ",
                "quorate-counter.service" => " counter --socket ",
                _ => " snapshot --config ",
            };
            assert!(value.contains(command), "{name}: {value}");
        }
    }
    assert!(parse_unit("Key=before any section").is_err());
    assert!(parse_unit("[Service]\nno line of a unit").is_err());
}

/// Returns the words in all values of `key` in a unit.
fn words(name: &str, key: &str) -> Vec<String> {
    let lines = parse_unit(&read(&format!("examples/deploy/systemd/{name}"))).unwrap();
    let values = lines.iter().filter(|line| line.1 == key);
    values.flat_map(|line| line.2.split(' ').map(str::to_owned)).collect()
}

#[test]
fn the_replica_unit_allows_what_a_program_and_its_sandbox_need() {
    let words = |key| words("quorate.service", key);
    let landlock = ["landlock_create_ruleset", "landlock_add_rule", "landlock_restrict_self"];
    for call in landlock.into_iter().chain(["seccomp", "@mount", "ptrace", "sethostname"]) {
        assert!(words("SystemCallFilter").iter().any(|word| word == call), "{call}");
    }
    assert_eq!(words("RestrictNamespaces"), ["user", "mnt", "ipc", "pid", "uts", "net"]);
    assert_eq!(words("SystemCallErrorNumber"), ["EPERM"]);
    assert!(words("MemoryDenyWriteExecute").is_empty(), "it breaks JIT compilers");
}

#[test]
fn the_counter_unit_has_its_own_user_and_does_not_stop_with_the_replica() {
    let counter = |key| words("quorate-counter.service", key);
    let (user, replica) = (counter("User").concat(), words("quorate.service", "User").concat());
    assert_ne!(user, replica);
    assert!(read("examples/deploy/systemd/quorate.sysusers.conf").contains(&format!("u {user} ")));
    let socket = format!("/run/{}/counter.sock", counter("RuntimeDirectory").concat());
    assert_eq!(counter("ExecStart")[2..], ["--socket", &socket, "--replica-user", &replica]);
    assert!(["PartOf", "BindsTo", "Requires"].into_iter().all(|key| counter(key).is_empty()));
}

/// The indentation and the text of a line of YAML.
type Line<'a> = (usize, &'a str);

/// Parses the subset of YAML that the compose file uses: indented mappings and lists, plain and
/// quoted scalars, one-line lists, and `{}`. Anything else is an error.
fn parse_yaml(text: &str) -> Result<Value, String> {
    let kept = text.lines().filter(|line| {
        let line = line.trim_start();
        !line.is_empty() && !line.starts_with('#')
    });
    let lines: Vec<Line<'_>> =
        kept.map(|line| (line.len() - line.trim_start().len(), line.trim())).collect();
    let mut rest = &lines[..];
    let value = parse_block(&mut rest, 0)?;
    match rest.first() {
        None => Ok(value),
        Some((_, line)) => Err(format!("unexpected indentation: {line}")),
    }
}

fn parse_block(rest: &mut &[Line<'_>], depth: usize) -> Result<Value, String> {
    let is_list = rest.first().is_some_and(|(_, line)| line.starts_with("- "));
    let (mut list, mut map) = (Vec::new(), Map::new());
    while let Some((_, line)) = rest.first().filter(|(indent, _)| *indent == depth) {
        *rest = &rest[1..];
        match line.strip_prefix("- ") {
            Some(item) if is_list => list.push(parse_scalar(item)?),
            None if !is_list => {
                let (key, value) = line.split_once(':').ok_or(format!("no key: {line}"))?;
                let value = match (value.trim(), rest.first()) {
                    ("", Some((deeper, _))) if *deeper > depth => parse_block(rest, *deeper)?,
                    (value, _) => parse_scalar(value)?,
                };
                if map.insert(key.to_owned(), value).is_some() {
                    return Err(format!("duplicate key: {key}"));
                }
            }
            _ => return Err(format!("a block mixes list items and keys: {line}")),
        }
    }
    Ok(if is_list { list.into() } else { map.into() })
}

/// Parses a plain or quoted scalar, `{}`, or a list of quoted scalars.
fn parse_scalar(text: &str) -> Result<Value, String> {
    match text.bytes().next() {
        Some(b'"' | b'[' | b'{') => serde_json::from_str(text).map_err(|e| format!("{text}: {e}")),
        None => Err("a key without a value".to_owned()),
        Some(_) if text.contains(": ") || text.contains(['\t', '&', '*', '|', '>', '\'']) => {
            Err(format!("not a plain scalar: {text}"))
        }
        Some(_) => Ok(text.into()),
    }
}

#[test]
fn the_compose_file_runs_four_organisations_on_the_ports_of_init() {
    let compose = parse_yaml(&read("examples/deploy/compose.yaml")).unwrap();
    let services = compose["services"].as_object().unwrap();
    let names: Vec<&str> = services.keys().map(String::as_str).collect();
    assert_eq!(names, ["client", "r0", "r1", "r2", "r3"]);
    let mut networks = BTreeSet::new();
    for i in 0..4 {
        let service = &services[&format!("r{i}")];
        assert_eq!(service["volumes"][0], format!("./cluster/r{i}:/replica"));
        assert_eq!(service["command"][2], "/replica/quorate.toml");
        let port = 7400 + i;
        assert_eq!(service["ports"][0], format!("127.0.0.1:{port}:{port}"));
        assert_eq!(service["healthcheck"]["test"][4], format!("http://127.0.0.1:{}", port + 100));
        assert_eq!(service["networks"][1], "between");
        let network = service["networks"][0].as_str().unwrap();
        assert!(networks.insert(network), "{network} belongs to two organisations");
        assert!(compose["networks"].get(network).is_some(), "{network} is not declared");
    }
    assert_eq!(compose["networks"]["between"]["internal"], "true");
}

#[test]
fn unsupported_yaml_is_refused() {
    assert_eq!(
        parse_yaml("a:\n  - b\n  - \"c\"\n").unwrap(),
        serde_json::json!({ "a": ["b", "c"] })
    );
    for invalid in
        ["a", "a:\n", "a: b\n   c: d\n", "a: b\na: c\n", "a:\n  - b\n  c: d\n", "a: &b c\n"]
    {
        assert!(parse_yaml(invalid).is_err(), "{invalid}");
    }
}
