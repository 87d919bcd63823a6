//! `quorate archive`, and how `audit` and `verify` read its files.

use crate::{
    binary::{Run, User},
    running::{Dev, free_ports, gateway},
};
use serde_json::Value;
use std::fs;

const POLICY: &str = "cluster/policy.txt";

fn put(user: &User, ready: &Value, range: std::ops::Range<usize>) {
    for i in range {
        // The replica that responds has a certificate for the response, so r1 can archive it.
        let url = format!("{}/kv/key-{i}", gateway(ready, 1));
        user.run(&["curl", "-X", "PUT", "-d", &format!("value {i}"), &url]).exits(0);
    }
}

fn archive(user: &User) -> Value {
    let config = "cluster/r1/quorate.toml";
    let arguments = ["archive", "--output", "json", "--config", config, "--out", "archive"];
    user.run(&arguments).exits(0).json()
}

fn audit(user: &User) -> Run {
    user.run(&["audit", "--output", "json", "--policy", POLICY, "archive"])
}

fn verify(user: &User, more: &[&str]) -> Run {
    let arguments = ["verify", "--policy", POLICY, "--archive", "archive"];
    user.run(&[&arguments[..], more].concat())
}

#[test]
fn an_archive_is_written_incrementally_and_verifies_offline() {
    let user = User::new();
    let dev = Dev::start(&user, &["--dir", "cluster", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let mut files: Vec<String> = Vec::new();
    for step in 0..3 {
        put(&user, &ready, 3 * step..3 * step + 3);
        let report = archive(&user);
        assert_eq!(report["files"].as_array().unwrap().len(), 1, "{report}");
        files.push(report["files"][0].as_str().unwrap().to_owned());
    }
    assert_eq!(archive(&user)["files"], Value::Array(Vec::new()), "nothing is left to archive");

    let audited = audit(&user).exits(0).json();
    assert_eq!((&audited["size"], &audited["re_executed"]), (&10.into(), &true.into()));
    let verified = verify(&user, &["--output", "json"]).exits(0).json();
    assert_eq!((&verified["end"], &verified["exchanges"]), (&10.into(), &9.into()));
    let output = verify(&user, &["--entry", "2", "--output", "text"]).exits(0).stdout;
    assert!(output.contains("entry 2: PUT /kv/key-1: 201"), "{output}");
    verify(&user, &["--entry", "10"]).fails(2, "archive-incomplete");

    let path = |i: usize| user.path(&format!("archive/{}", files[i]));
    let second = fs::read(path(1)).unwrap();
    fs::remove_file(path(1)).unwrap();
    let run = audit(&user).exits(3);
    assert_eq!(run.json()["code"], "archive-incomplete", "{run:?}");
    assert!(run.stderr.contains("the entries from 4 to 6"), "{run:?}");
    let mut damaged = second.clone();
    damaged[second.len() / 2] ^= 1;
    fs::write(path(1), damaged).unwrap();
    let run = verify(&user, &[]).fails(3, "archive-damaged");
    assert!(run.stderr.contains(&files[1]), "{run:?}");
    fs::write(path(1), second).unwrap();

    // The later files can be verified without the earlier ones, but not executed again.
    fs::remove_file(path(0)).unwrap();
    let audited = audit(&user).exits(0).json();
    assert_eq!((&audited["from"], &audited["re_executed"]), (&4.into(), &false.into()));

    let other = free_ports().to_string();
    user.run(&["init", "--dir", "other", "--port", &other]).exits(0);
    let foreign = ["verify", "--policy", "other/policy.txt", "--archive", "archive"];
    user.run(&foreign).fails(3, "archive-foreign");
    drop(dev);
}
