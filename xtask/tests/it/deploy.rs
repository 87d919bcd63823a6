//! Checks that the deployment examples are well formed, and match what `quorate init` creates.
//!
//! These tests need only the files. `.ci/run --stage deploy` also runs the validators of systemd,
//! Docker and Prometheus, if they are installed.

use crate::tree::read;
use std::collections::BTreeSet;
use yaml_rust2::{Yaml, YamlLoader};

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

#[test]
fn the_compose_file_runs_four_organisations_on_the_ports_of_init() {
    let documents = YamlLoader::load_from_str(&read("examples/deploy/compose.yaml")).unwrap();
    let compose = &documents[0];
    let text = |value: &Yaml| value.as_str().unwrap().to_owned();
    let names: BTreeSet<_> = compose["services"].as_hash().unwrap().keys().map(text).collect();
    assert_eq!(Vec::from_iter(names), ["client", "r0", "r1", "r2", "r3"]);
    let mut networks = BTreeSet::new();
    for i in 0..4 {
        let service = &compose["services"][format!("r{i}").as_str()];
        assert_eq!(text(&service["volumes"][0]), format!("./cluster/r{i}:/replica"));
        assert_eq!(text(&service["command"][2]), "/replica/quorate.toml");
        let port = 7400 + i;
        assert_eq!(text(&service["ports"][0]), format!("127.0.0.1:{port}:{port}"));
        let probed = text(&service["healthcheck"]["test"][4]);
        assert_eq!(probed, format!("http://127.0.0.1:{}", port + 100));
        assert_eq!(text(&service["networks"][1]), "between");
        let network = service["networks"][0].as_str().unwrap();
        assert!(networks.insert(network), "{network} belongs to two organisations");
        assert!(!compose["networks"][network].is_badvalue(), "{network} is not declared");
    }
    assert_eq!(compose["networks"]["between"]["internal"].as_bool(), Some(true));
}
