//! Clusters of three replicas, each with a trusted counter.

use crate::{
    binary::User,
    running::{Dev, EVENT_TIMEOUT, free_ports, gateway, pid, wait_for},
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{
    os::unix::{fs::chown, net::UnixStream, process::CommandExt as _},
    path::Path,
    process::Command,
};

const VERIFIED: &str = "verified: 2 of 3 replicas with trusted counters, entry ";

fn kill(ready: &Value, i: usize) {
    let replica = pid(ready["replicas"][i]["pid"].as_u64().unwrap());
    kill_process(replica, Signal::KILL).unwrap();
}

#[track_caller]
fn put(user: &User, gateway: &str, key: &str) {
    let url = format!("{gateway}/kv/{key}");
    let run = user.run(&["curl", "-X", "PUT", "-d", key, &url]).exits(0);
    assert!(run.stderr.starts_with(VERIFIED), "{run:?}");
}

#[track_caller]
fn assert_stored(user: &User, gateway: &str, key: &str) {
    assert_eq!(user.run(&["curl", &format!("{gateway}/kv/{key}")]).exits(0).stdout, key);
}

fn status(user: &User, gateway: &str) -> Option<Value> {
    let run = user.run(&["--output", "json", "status", gateway]);
    (run.exit == 0).then(|| serde_json::from_str(&run.stdout).unwrap())
}

fn wait_until_ready(user: &User, ready: &Value) {
    for i in 0..3 {
        wait_for("a replica to be ready", || {
            status(user, &gateway(ready, i)).is_some_and(|status| status["ready"] == true)
        });
    }
}

#[test]
fn hybster_survives_a_killed_replica_an_equivocating_primary_and_a_full_restart() {
    survive_kills_and_equivocation("hybster", 0);
}

#[test]
fn destiny_survives_a_killed_replica_an_equivocating_primary_and_a_full_restart() {
    survive_kills_and_equivocation("destiny", 3);
}

fn survive_kills_and_equivocation(engine: &str, lanes: usize) {
    let user = User::new();
    let base = free_ports().to_string();
    let arguments = ["--dir", "cluster", "--engine", engine, "--replicas", "3", "--port", &base];
    let mut dev = Dev::start(&user, &arguments);
    let ready = dev.event("ready");
    put(&user, &gateway(&ready, 0), "first");
    let report = status(&user, &gateway(&ready, 1)).unwrap();
    assert_eq!((&report["engine"], &report["fault_model"]), (&engine.into(), &"hybrid".into()));
    assert_eq!(report["lanes"].as_array().map_or(0, Vec::len), lanes);
    assert!(report["origin"].as_str().unwrap().ends_with("/hybrid"));

    // The primary equivocates, but its counter certifies only one of the proposals.
    let operations = ready["operations"][1].as_str().unwrap();
    user.run(&["fault", "set", "--equivocate", "r0", "--url", operations]).exits(0);
    (0..4).for_each(|i| put(&user, &gateway(&ready, 1), &format!("key{i}")));
    user.run(&["fault", "clear", "r0", "--url", operations]).exits(0);

    // One replica is killed, then the other two at once. Their counters keep running.
    kill(&ready, 0);
    put(&user, &gateway(&ready, 1), "second");
    assert_eq!((&dev.event("died")["id"], &dev.event("restarted")["id"]), (&0.into(), &0.into()));
    wait_until_ready(&user, &ready);
    (1..3).for_each(|i| kill(&ready, i));
    (0..4).for_each(|_| drop(dev.events.recv_timeout(EVENT_TIMEOUT).unwrap()));
    wait_until_ready(&user, &ready);
    assert_stored(&user, &gateway(&ready, 2), "second");

    // A stopped cluster leaves no counter running. After a restart, it agrees on the new counters'
    // keys.
    assert_eq!(dev.stop(), Some(0));
    let folder = Path::new(ready["dir"].as_str().unwrap()).to_owned();
    let socket = |i| folder.join(format!("r{i}/data/counter.sock"));
    wait_for("the counters to end", || (0..3).all(|i| !socket(i).exists()));
    let mut dev = Dev::start(&user, &["--dir", "cluster"]);
    let ready = dev.event("ready");
    assert_stored(&user, &gateway(&ready, 0), "key3");
    put(&user, &gateway(&ready, 2), "third");
    let audited = user.run(&["audit", &gateway(&ready, 1)]).exits(0);
    assert!(audited.stdout.contains("by 2 of 3 replicas"), "{audited:?}");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn three_replicas_with_collectors_and_lanes_serve_proven_responses() {
    let user = User::new();
    let base = free_ports().to_string();
    let mut dev = Dev::start(&user, &["--engine", "destiny", "--port", &base]);
    let ready = dev.event("ready");
    (0..3).for_each(|i| put(&user, &gateway(&ready, i), &format!("k{i}")));
    (0..3).for_each(|i| assert_stored(&user, &gateway(&ready, 2 - i), &format!("k{i}")));

    let socket =
        UnixStream::connect(format!("{}/r0/data/counter.sock", ready["dir"].as_str().unwrap()));
    let uid = rustix::net::sockopt::socket_peercred(socket.unwrap()).unwrap().uid;
    let can_switch_user = Command::new("true").uid(61_000).gid(61_000).status().is_ok();
    assert_eq!(uid != rustix::process::geteuid(), can_switch_user, "the counter runs as {uid:?}");

    let url = format!("{}/kv/k0", gateway(&ready, 1));
    user.run(&["curl", "-H", "Prefer: proof=certificate", "--save", "x", &url]).exits(0);
    let policy = format!("{}/policy.txt", ready["dir"].as_str().unwrap());
    let saved = ["--request", "x/request.http", "--response", "x/response.http"];
    user.run(&[&["verify", "--policy", &policy], &saved[..]].concat()).exits(0);
    let response = std::fs::read_to_string(user.path("x/response.http")).unwrap();
    assert!(response.contains("proof=certificate"), "{response}");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn three_replicas_without_trusted_counters_are_refused() {
    let user = User::new();
    let refused = user.run(&["init", "--replicas", "3", "--dir", "cluster"]).exits(2);
    assert!(refused.stderr.contains("error[config-no-quorum]"), "{refused:?}");
    user.run(&["init", "--replicas", "3", "--dir", "cluster", "--engine", "hybster"]).exits(0);
}

#[test]
fn counters_with_identities_agree_and_a_wrong_identity_is_named() {
    let user = User::new();
    let base = free_ports().to_string();
    let mut dev = Dev::start(&user, &["--dir", "cluster", "--engine", "hybster", "--port", &base]);
    put(&user, &gateway(&dev.event("ready"), 0), "before");
    let socket = UnixStream::connect(user.path("cluster/r0/data/counter.sock")).unwrap();
    let uid = rustix::net::sockopt::socket_peercred(socket).unwrap().uid.as_raw();
    assert_eq!(dev.stop(), Some(0));

    // The counter's user must be able to read this directory.
    let home = tempfile::tempdir_in("/tmp").unwrap();
    let file = |i| format!("{}/{i}.key", home.path().display());
    chown(&home, Some(uid), None).unwrap();
    let identities = [0, 1, 2].map(|i| {
        let created = user.run(&["--output", "json", "keygen", "--counter", &file(i)]).exits(0);
        chown(file(i), Some(uid), None).unwrap();
        created.json()["public"].as_str().unwrap().to_owned()
    });
    let config = |i| format!("cluster/r{i}/quorate.toml");
    let originals = [0, 1, 2].map(|i| std::fs::read_to_string(user.path(&config(i))).unwrap());
    let configure = |i: usize, identity, all: &[String]| {
        let lines =
            format!("counter_identity = {:?}\ncounter_identities = {all:?}\n", file(identity));
        user.write(&config(i), lines + &originals[i])
    };
    for (identity, known, message) in
        [(0, 2, "each member"), (1, 3, "identities names"), (7, 3, "7.key")]
    {
        let run = user.run(&["start", "--config", &configure(0, identity, &identities[..known])]);
        assert!(run.exit != 0 && run.stderr.contains(message), "{run:?}");
    }

    (0..3).for_each(|i| drop(configure(i, i, &identities)));
    let mut dev = Dev::start(&user, &["--dir", "cluster"]);
    assert_stored(&user, &gateway(&dev.event("ready"), 2), "before");
    assert_eq!(dev.stop(), Some(0));
}
