//! Proofs, archives and backups of a cluster that prunes its exchanges early. [`crate::situations`]
//! tests how its replicas recover.

use crate::{
    binary::User,
    running::{Dev, free_ports, gateway, wait_for},
    situations::write_policy,
};
use serde_json::Value;
use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    os::unix::fs::MetadataExt as _,
};

const POLICY: &str = "cluster/policy.txt";

/// Starts a cluster in which each replica keeps about 200 KB of exchanges.
fn pruning_cluster(user: &User) -> (Dev, Value) {
    user.run(&["init", "--dir", "cluster", "--port", &free_ports().to_string()]).exits(0);
    let settings = "[snapshots]\nevery_bytes = 65536\ninstall_lag = 100\n\
                  [log]\nkeep_bytes = 200000\nkeep_entries = 100\narchive = \"archive\"\n\
                  [ordering]\nkey_window = 400\n";
    for i in 0..4 {
        let path = user.path(&format!("cluster/r{i}/quorate.toml"));
        let mut config: toml::Table = fs::read_to_string(&path).unwrap().parse().unwrap();
        config.extend(settings.parse::<toml::Table>().unwrap());
        fs::write(&path, config.to_string()).unwrap();
    }
    write_policy(&user.home.path().join("cluster"), 4);
    let dev = Dev::start(user, &["--no-restart", "--dir", "cluster"]);
    let ready = dev.event("ready");
    (dev, ready)
}

fn status(user: &User, ready: &Value, i: usize) -> Value {
    let run = user.run(&["status", "--output", "json", &gateway(ready, i)]);
    if run.exit == 0 { run.json() } else { Value::Null }
}

/// Returns the first entry whose exchange a replica keeps.
fn kept_from(user: &User, ready: &Value, i: usize) -> u64 {
    status(user, ready, i)["log"]["kept_from"].as_u64().unwrap_or(0)
}

/// Generates load until a replica has pruned the exchanges before `entry`.
fn load(user: &User, ready: &Value, i: usize, entry: u64) {
    let target = gateway(ready, i);
    wait_for("exchanges to be pruned", || {
        let options = ["--connections", "32", "--duration", "1s", "--warm-up", "0s"];
        user.run(&[&["bench", "--target", &target], &options[..]].concat()).exits(0);
        kept_from(user, ready, i) >= entry
    });
}

fn get(url: &str, path: &str) -> String {
    let authority = url.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(authority).unwrap();
    let head = format!("GET {path} HTTP/1.1\r\nhost: {authority}\r\nconnection: close\r\n\r\n");
    stream.write_all(head.as_bytes()).unwrap();
    let mut response = Vec::new();
    stream.read_to_end(&mut response).unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[test]
fn a_cluster_that_prunes_still_proves_and_can_be_audited() {
    let user = User::new();
    let (_dev, ready) = pruning_cluster(&user);
    load(&user, &ready, 0, 800);

    // Pruning frees disk space, and a pruned exchange has its own error code.
    wait_for("disk space to be freed", || {
        let file = fs::metadata(user.path("cluster/r0/data/log/log-exchanges")).unwrap();
        file.blocks() * 512 < file.len() * 3 / 4
    });
    let pruned = get(&gateway(&ready, 0), "/.well-known/quorate/exchange/7");
    assert!(pruned.starts_with("HTTP/1.1 410 ") && pruned.contains("exchange-pruned"), "{pruned}");
    let proof = get(&gateway(&ready, 0), "/.well-known/quorate/proof/7");
    assert!(proof.starts_with("HTTP/1.1 200 "), "{proof}");

    // Proofs still verify, and the archive has the pruned exchanges. It is longer than the key
    // window, which the audit reads from the policy.
    let audit = ["audit", "--output", "json", "--policy", POLICY];
    for source in [&gateway(&ready, 1), "cluster/r2/data"] {
        let audited = user.run(&[&audit[..], &[source]].concat()).exits(0).json();
        assert_eq!(audited["re_executed"], false, "{audited}");
        assert!(audited["exchanges_checked"].as_u64() > Some(50), "{audited}");
    }
    let audited = user.run(&[&audit[..], &["cluster/r0/archive"]].concat()).exits(0).json();
    assert_eq!((&audited["from"], &audited["re_executed"]), (&0.into(), &true.into()));
    assert!(audited["size"].as_u64() >= Some(kept_from(&user, &ready, 0)), "{audited}");

    // A backup contains the remaining exchanges, and passes an audit.
    let snapshot = ["snapshot", "--config", "cluster/r3/quorate.toml", "backup"];
    user.run(&snapshot).exits(0);
    user.run(&[&audit[..], &["backup"]].concat()).exits(0);
}
