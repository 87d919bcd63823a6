//! `quorate snapshot` and `quorate restore`, with a running cluster.

use crate::{
    binary::{Run, User},
    running::{Dev, free_ports, gateway, pid, wait_for},
    spawned::Spawned,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{fs, path::Path, process::Command};

/// Starts a cluster that takes snapshots often, and writes a short history.
fn cluster_with_history(user: &User) -> (Dev, Value) {
    let base = free_ports().to_string();
    user.run(&["init", "--dir", "cluster", "--port", &base]).exits(0);
    for i in 0..4 {
        let path = user.path(&format!("cluster/r{i}/quorate.toml"));
        let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        let interval: toml::Table = "every_bytes = 65536".parse().unwrap();
        config.insert("snapshots".into(), interval.into());
        fs::write(&path, config.to_string()).unwrap();
    }
    let dev = Dev::start(user, &["--no-restart", "--dir", "cluster"]);
    let ready = dev.event("ready");
    user.run(&["keygen", "me.key"]).exits(0);
    let big = "x".repeat(20_000);
    for i in 0..12 {
        put(user, &ready, i % 4, &format!("big-{i}"), &big);
    }
    let url = format!("{}/kv/signed", gateway(&ready, 1));
    user.run(&["curl", "--sign", "me.key", "-X", "PUT", "-d", "mine", &url]).exits(0);
    // Wait until each replica has genesis, thirteen requests and a snapshot.
    for i in 0..4 {
        wait_for("the history and a snapshot", || {
            let status = status(user, &ready, i);
            let snapshots = user.path(&format!("cluster/r{i}/data/snapshots"));
            let mut files = fs::read_dir(snapshots).unwrap().map(|file| file.unwrap().file_name());
            let saved = files.any(|file| file.to_str().unwrap().starts_with("snapshot-"));
            saved && status["last_head"]["size"].as_u64() >= Some(14)
        });
    }
    (dev, ready)
}

/// Returns a replica's status, or null if it does not respond.
fn status(user: &User, ready: &Value, i: usize) -> Value {
    let run = user.run(&["status", "--output", "json", &gateway(ready, i)]);
    if run.exit == 0 { run.json() } else { Value::Null }
}

fn put(user: &User, ready: &Value, i: usize, key: &str, value: &str) {
    let url = format!("{}/kv/{key}", gateway(ready, i));
    user.run(&["curl", "-X", "PUT", "-d", value, &url]).exits(0);
}

fn snapshot(user: &User, replica: usize, backup: &str) -> Run {
    let config = format!("cluster/r{replica}/quorate.toml");
    user.run(&["snapshot", "--output", "json", "--config", &config, backup])
}

fn restore(user: &User, replica: usize, backup: &str) -> Run {
    let config = format!("cluster/r{replica}/quorate.toml");
    user.run(&["restore", "--output", "text", "--config", &config, backup])
}

/// Stops a replica of a cluster that runs with `--no-restart`.
pub(crate) fn stop_replica(dev: &Dev, ready: &Value, id: usize) {
    kill_process(pid(ready["replicas"][id]["pid"].as_u64().unwrap()), Signal::TERM).unwrap();
    assert_eq!(dev.event("died")["id"], id);
}

#[test]
fn a_replica_that_lost_its_data_is_restored_rejoins_and_serves() {
    let user = User::new();
    let (dev, ready) = cluster_with_history(&user);
    // The backup is taken while the replica runs.
    let report = snapshot(&user, 3, "backup").exits(0).json();
    let size = report["size"].as_u64().unwrap();
    assert!(size >= 14, "{report}");
    assert!(report["snapshot"].as_u64().is_some(), "{report}");
    assert_eq!((&report["replica"], &report["audited"]), (&3.into(), &true.into()));
    let folder: Vec<_> = fs::read_dir(user.path("backup")).unwrap().collect();
    assert_eq!(folder.len(), 4, "{folder:?}");
    let audit = ["audit", "--output", "json", "--policy", "cluster/policy.txt", "backup"];
    let audited = user.run(&audit).exits(0).json();
    assert_eq!((&audited["size"], &audited["re_executed"]), (&size.into(), &true.into()));
    snapshot(&user, 3, "backup").exits(2);

    restore(&user, 3, "backup").fails(2, "restore-exists");
    stop_replica(&dev, &ready, 3);
    let stopped = snapshot(&user, 3, "backup-stopped").exits(0).json();
    assert!(stopped["size"].as_u64().unwrap() >= size, "{stopped}");
    for i in 0..3 {
        put(&user, &ready, i, &format!("later-{i}"), "while r3 is away");
    }
    fs::remove_dir_all(user.path("cluster/r3/data")).unwrap();
    let output = restore(&user, 3, "backup").exits(0).stdout;
    assert!(output.starts_with(&format!("restored: {size} entries for r3")), "{output}");
    assert!(!Path::new(&user.path("cluster/r3/data/wal")).exists(), "votes were restored");
    restore(&user, 3, "backup").fails(2, "restore-exists");

    let _r3 = Spawned::replica(&user, 3);
    let log = || fs::read_to_string(user.path("r3.log")).unwrap();
    wait_for("r3 to rejoin", || status(&user, &ready, 3)["ready"] == true);
    let log = log();
    assert!(log.contains("disk-lost"), "it must know that its votes are gone: {log}");
    assert!(log.contains(&format!("size={size}")), "it must start where the backup ends: {log}");
    let url = format!("{}/kv/later-2", gateway(&ready, 3));
    let run = user.run(&["curl", &url]).exits(0);
    assert_eq!(run.stdout, "while r3 is away");
    put(&user, &ready, 3, "after", "served by r3");
    // The restored replica votes: with r2 stopped, a quorum needs it.
    stop_replica(&dev, &ready, 2);
    put(&user, &ready, 3, "after", "voted by r3");
    drop(dev);
}

#[test]
fn a_backup_restores_another_replica_unless_that_replica_is_running() {
    let user = User::new();
    let (dev, ready) = cluster_with_history(&user);
    snapshot(&user, 0, "backup").exits(0);
    let config = fs::read_to_string(user.path("cluster/r2/quorate.toml")).unwrap();
    let mut config: toml::Table = config.parse().unwrap();
    config.insert("data".into(), "elsewhere".into());
    let second_config = user.write("cluster/r2/beside.toml", config.to_string());
    user.run(&["restore", "--config", &second_config, "backup"]).fails(1, "key-in-use");
    assert!(!Path::new(&user.path("cluster/r2/elsewhere")).exists());
    stop_replica(&dev, &ready, 2);
    fs::remove_dir_all(user.path("cluster/r2/data")).unwrap();
    restore(&user, 2, "backup").exits(0);
    let _r2 = Spawned::replica(&user, 2);
    wait_for("r2 to rejoin", || status(&user, &ready, 2)["ready"] == true);
    put(&user, &ready, 2, "after", "served by r2");
}

#[test]
fn a_damaged_forged_or_foreign_backup_is_refused_and_leaves_no_data() {
    let user = User::new();
    let (mut dev, _) = cluster_with_history(&user);
    assert_eq!(dev.stop(), Some(0));
    snapshot(&user, 1, "backup").exits(0);
    fs::remove_dir_all(user.path("cluster/r1/data")).unwrap();
    let data = user.path("cluster/r1/data");
    let copy = |name: &str| {
        let (from, to) = (user.path("backup"), user.path(name));
        assert!(Command::new("cp").args(["-r", &from, &to]).status().unwrap().success());
    };

    copy("damaged");
    flip(&user.path("damaged/log/log-exchanges"));
    let run = restore(&user, 1, "damaged").fails(3, "backup-damaged");
    assert!(run.stderr.contains("log/log-exchanges"), "{run:?}");
    let audited = user.run(&["audit", "--policy", "cluster/policy.txt", "damaged"]);
    audited.fails(3, "backup-damaged");

    // An attacker who changes a file can change the manifest too, but not the certificates.
    for file in ["log/log-entries", "log/log-exchanges", "log/log-certificates"] {
        let name = format!("forged-{}", file.replace('/', "-"));
        copy(&name);
        flip(&user.path(&format!("{name}/{file}")));
        adjust_manifest(Path::new(&user.path(&name)), file);
        let run = restore(&user, 1, &name).exits(3);
        assert!(run.stderr.contains("error[") && !run.stderr.contains("backup-damaged"), "{run:?}");
    }

    let other = free_ports().to_string();
    user.run(&["init", "--dir", "other", "--port", &other]).exits(0);
    fs::remove_dir_all(user.path("other/r1/data")).unwrap();
    let run = user.run(&["restore", "--config", "other/r1/quorate.toml", "backup"]);
    run.fails(2, "backup-other-cluster");
    restore(&user, 1, "cluster").fails(2, "backup-format");
    restore(&user, 1, "nowhere").fails(2, "backup-format");
    assert!(!Path::new(&data).exists(), "a refused backup must leave no data");
}

#[test]
fn a_replica_without_a_certificate_cannot_be_backed_up() {
    let user = User::new();
    user.run(&["init", "--dir", "cluster", "--port", &free_ports().to_string()]).exits(0);
    let run = snapshot(&user, 0, "backup").exits(1);
    assert!(run.stderr.contains("file-missing") || run.stderr.contains("uncertified"), "{run:?}");
    let leftovers: Vec<_> = fs::read_dir(user.home.path())
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .filter(|name| name.contains("backup"))
        .collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

/// Flips a bit in the middle of a file.
fn flip(path: &str) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// Updates the manifest's hash of a changed file.
fn adjust_manifest(backup: &Path, file: &str) {
    let path = backup.join("manifest.json");
    let mut manifest: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    let hash = quorate_proof::sha256(&fs::read(backup.join(file)).unwrap()).to_string();
    let files = manifest["files"].as_array_mut().unwrap();
    let listed = files.iter_mut().find(|listed| listed["path"] == file).unwrap();
    listed["sha256"] = hash.into();
    fs::write(&path, manifest.to_string()).unwrap();
}
