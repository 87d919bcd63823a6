//! Agreed time and randomness. The modules that provide them to programs have unit tests in their
//! own languages. These tests run those, and run the test programs on a cluster. A test is skipped,
//! with a message, if its interpreter is missing.

use crate::{
    binary::User,
    running::{Dev, free_ports, gateway, wait_for},
};
use quorate_testing::skip;
use std::{collections::BTreeSet, fs, path::Path, process::Command};

const TESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../host/agreed/tests");

/// Runs a command in the modules' test directory, and asserts that it succeeds.
fn assert_succeeds(command: &[&str]) {
    let mut process = Command::new(command[0]);
    let process = process.args(&command[1..]).current_dir(Path::new(TESTS));
    let output = process.env("PYTHONDONTWRITEBYTECODE", "1").output().unwrap();
    let (out, err) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{command:?}\n{out}{err}");
}

/// Returns the interpreter path that a command prints, or `None` if the command fails.
fn interpreter_path(command: &[&str]) -> Option<String> {
    let output = Command::new(command[0]).args(&command[1..]).output();
    let path = output.ok().filter(|output| output.status.success());
    if path.is_none() {
        skip(format!("`{}` fails on this machine", command.join(" ")));
    }
    path.map(|output| String::from_utf8(output.stdout).unwrap().trim().to_owned())
}

pub(crate) fn python() -> Option<String> {
    let code = "import sys; assert sys.version_info >= (3, 8); print(sys.executable)";
    interpreter_path(&["python3", "-c", code])
}

fn node() -> Option<String> {
    let code = "if (parseInt(process.versions.node) < 20) process.exit(1); \
                console.log(process.execPath)";
    interpreter_path(&["node", "-e", code])
}

/// Checks that four instances agree on responses that contain the time and many random values.
#[track_caller]
fn assert_instances_agree(run: &str, paths: &[&str]) {
    let user = User::new();
    let base = free_ports().to_string();
    let arguments = ["--dir", "cluster", "--port", &base, "--run", run, "--files", TESTS];
    // A busy machine must not put `copy-slow` into the logs.
    let dev = Dev::start(&user, &[&arguments[..], &["--call-timeout=60000"]].concat());
    let ready = dev.event("ready");
    let mut responses = BTreeSet::new();
    for (i, path) in (0..4).flat_map(|i| paths.iter().map(move |path| (i, path))) {
        let url = format!("{}{path}", gateway(&ready, i));
        responses.insert(user.run(&["curl", &url]).exits(0).stdout);
    }
    assert_eq!(responses.len(), 4 * paths.len(), "two requests got the same values: {responses:?}");
    for i in 0..4 {
        let log = fs::read_to_string(user.path(&format!("cluster/r{i}/replica.log"))).unwrap();
        assert!(!log.contains("copy-"), "an instance responded differently: {log}");
    }
    let requests =
        paths.iter().map(|path| format!("{{\"method\": \"GET\", \"path\": \"{path}\"}}\n"));
    fs::write(user.path("requests.jsonl"), requests.collect::<String>().repeat(2)).unwrap();
    let doctor = ["doctor", "determinism", "--pause=0", "--run", run, "--files", TESTS];
    user.run(&[&doctor[..], &["--replay", "requests.jsonl"]].concat()).exits(0);
    // An audit executes all requests again.
    let audit = ["audit", "--policy", "cluster/policy.txt", "--config", "cluster/r1/quorate.toml"];
    user.run(&[&audit[..], &["cluster/r0/data"]].concat()).exits(0);
}

#[test]
#[ignore = "long"]
fn python_programs_get_the_same_time_and_randomness_in_all_instances_long() {
    if let Some(python) = python() {
        assert_succeeds(&[&python, "-m", "unittest", "test_python"]);
        assert_instances_agree(
            &format!("{python} program.py {{port}}"),
            &["/values", "/threads", "/written"],
        );
    }
}

#[test]
#[ignore = "long"]
fn node_programs_get_the_same_time_and_randomness_in_all_instances_long() {
    if let Some(node) = node() {
        assert_succeeds(&[&node, "--test", "node.test.mjs"]);
        assert_instances_agree(&format!("{node} program.mjs {{port}}"), &["/values", "/promises"]);
    }
}

#[test]
fn replicas_rebuild_a_missing_common_secret_from_their_shares() {
    let user = User::new();
    let base = free_ports().to_string();
    let mut arguments = vec!["--dir", "cluster", "--port", &base];
    // A program waits until the secret exists.
    let run = python().map(|python| format!("{python} program.py {{port}}"));
    if let Some(run) = &run {
        arguments.extend(["--run", run, "--files", TESTS]);
    }
    let secrets = || -> Vec<_> {
        let path = |i| user.home.path().join(format!("cluster/r{i}/keys/common.key"));
        (0..4).filter_map(|i| fs::read_to_string(path(i)).ok()).collect()
    };
    let mut dev = Dev::start(&user, &arguments);
    dev.event("ready");
    let first = secrets();
    assert!(first.len() == 4 && first.iter().all(|secret| *secret == first[0]));
    assert_eq!(dev.stop(), Some(0));
    // This is the state after a joint setup, in which no organisation knows the others' shares.
    for i in 0..4 {
        fs::remove_file(user.home.path().join(format!("cluster/r{i}/keys/common.key"))).unwrap();
    }
    let dev = Dev::start(&user, &arguments);
    dev.event("ready");
    wait_for("the secret", || secrets() == first);
}
