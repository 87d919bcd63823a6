//! Agreed time and randomness. The modules that give them to programs have tests in their own
//! languages, which need no cluster; their programs are run by replicas here, too. What is not
//! installed is left out, and said.

use crate::{
    binary::Person,
    running::{Dev, free_ports, gateway, wait_for},
};
use std::{collections::BTreeSet, fs, path::Path, process::Command};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../host/agreed/tests");

/// Runs a command in the folder of the tests, which must succeed.
fn passes(command: &[&str]) {
    let mut process = Command::new(command[0]);
    let process = process.args(&command[1..]).current_dir(Path::new(TESTS));
    let done = process.env("PYTHONDONTWRITEBYTECODE", "1").output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "{command:?}\n{out}{err}");
}

/// Where an interpreter is, if it is there and new enough: a command prints that.
fn path_of(command: &[&str]) -> Option<String> {
    let done = Command::new(command[0]).args(&command[1..]).output();
    let path = done.ok().filter(|done| done.status.success());
    if path.is_none() {
        println!("left out: `{}` fails here", command.join(" "));
    }
    path.map(|done| String::from_utf8(done.stdout).unwrap().trim().to_owned())
}

fn python() -> Option<String> {
    let code = "import sys; assert sys.version_info >= (3, 8); print(sys.executable)";
    path_of(&["python3", "-c", code])
}

fn node() -> Option<String> {
    let code = "if (parseInt(process.versions.node) < 20) process.exit(1); \
                console.log(process.execPath)";
    path_of(&["node", "-e", code])
}

/// Has four replicas run a program whose answers show the clock and much randomness.
#[track_caller]
fn instances_agree(run: &str, paths: &[&str]) {
    let person = Person::new();
    let base = free_ports().to_string();
    let arguments = ["--dir", "cluster", "--port", &base, "--run", run, "--files", TESTS];
    let dev = Dev::start(&person, &arguments);
    let ready = dev.event("ready");
    let mut answers = BTreeSet::new();
    for (i, path) in (0..4).flat_map(|i| paths.iter().map(move |path| (i, path))) {
        let url = format!("{}{path}", gateway(&ready, i));
        answers.insert(person.run(&["curl", &url]).exits(0).stdout);
    }
    assert_eq!(answers.len(), 4 * paths.len(), "two requests drew the same: {answers:?}");
    for i in 0..4 {
        let log = fs::read_to_string(person.path(&format!("cluster/r{i}/replica.log"))).unwrap();
        assert!(!log.contains("copy-"), "an instance answered otherwise: {log}");
    }
    let asked = paths.iter().map(|path| format!("{{\"method\": \"GET\", \"path\": \"{path}\"}}\n"));
    fs::write(person.path("requests.jsonl"), asked.collect::<String>().repeat(2)).unwrap();
    let doctor = ["doctor", "determinism", "--run", run, "--files", TESTS];
    person.run(&[&doctor[..], &["--replay", "requests.jsonl"]].concat()).exits(0);
    // An operator has everything executed once more.
    let audit = ["audit", "--policy", "cluster/policy.txt", "--config", "cluster/r1/quorate.toml"];
    person.run(&[&audit[..], &["cluster/r0/data"]].concat()).exits(0);
}

#[test]
fn python_programs_draw_the_same_in_all_instances() {
    if let Some(python) = python() {
        passes(&[&python, "-m", "unittest", "test_python"]);
        instances_agree(
            &format!("{python} program.py {{port}}"),
            &["/values", "/threads", "/written"],
        );
    }
}

#[test]
fn node_programs_draw_the_same_in_all_instances() {
    if let Some(node) = node() {
        passes(&[&node, "--test", "node.test.mjs"]);
        instances_agree(&format!("{node} program.mjs {{port}}"), &["/values", "/promises"]);
    }
}

#[test]
fn replicas_without_their_common_secret_make_it_of_their_shares() {
    let person = Person::new();
    let base = free_ports().to_string();
    let mut arguments = vec!["--dir", "cluster", "--port", &base];
    // A program waits until the secret is there.
    let run = python().map(|python| format!("{python} program.py {{port}}"));
    if let Some(run) = &run {
        arguments.extend(["--run", run, "--files", TESTS]);
    }
    let secrets = || -> Vec<_> {
        let path = |i| person.home.path().join(format!("cluster/r{i}/keys/common.key"));
        (0..4).filter_map(|i| fs::read_to_string(path(i)).ok()).collect()
    };
    let mut dev = Dev::start(&person, &arguments);
    dev.event("ready");
    let first = secrets();
    assert!(first.len() == 4 && first.iter().all(|secret| *secret == first[0]));
    assert_eq!(dev.stop(), Some(0));
    // As after a setup by organisations that do not know each other's shares.
    for i in 0..4 {
        fs::remove_file(person.home.path().join(format!("cluster/r{i}/keys/common.key"))).unwrap();
    }
    let dev = Dev::start(&person, &arguments);
    dev.event("ready");
    wait_for("the secret", || secrets() == first);
}
