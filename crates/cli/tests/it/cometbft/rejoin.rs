//! CometBFT prunes blocks, and a replica that lacks pruned blocks rejoins by itself.

use super::replicas::{ALL, Replicas};
use serde_json::Value;
use std::{
    fs,
    io::{Read as _, Write as _},
    os::unix::net::UnixStream,
};

/// Sends an RPC request to a replica's CometBFT.
fn rpc(all: &Replicas, replica: usize, path: &str) -> Value {
    let mut stream = UnixStream::connect(all.path(replica, "data/cometbft/rpc.sock")).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    serde_json::from_str::<Value>(text.split_once("\r\n\r\n").unwrap().1).unwrap()["result"].take()
}

fn first_block(all: &Replicas, replica: usize) -> u64 {
    let status = rpc(all, replica, "/status");
    status["sync_info"]["earliest_block_height"].as_str().unwrap().parse().unwrap()
}

/// Writes until these replicas have pruned this block.
fn prune_past(all: &mut Replicas, replicas: &[usize], block: u64) {
    all.wait_until_ready(replicas);
    all.wait_for("pruning", |all| {
        all.write(replicas[0]);
        replicas.iter().all(|i| first_block(all, *i) > block)
    });
}

#[test]
fn a_replica_that_missed_pruned_blocks_rejoins_although_it_is_killed_meanwhile() {
    let Some(mut all) = Replicas::new(4).and_then(Replicas::with_relay) else { return };
    all.start(&ALL);
    all.wait_for("a write", |all| all.write(3));
    all.stop(&[3]);
    let next = all.heights(3).0 + 2;
    prune_past(&mut all, &[0, 1, 2], next);
    fs::write(all.path(3, "plan"), "ApplySnapshotChunk after both\nCommit after both\n").unwrap();
    all.start(&[3]);
    // The chain continues, and prunes much faster than CometBFT starts.
    all.wait_for("the crash points", |all| all.write(0) && all.read(3, "plan").is_empty());
    all.wait_until_ready(&[3]);
    all.check_votes(3, 0);
    all.check_writes(3);
}

#[test]
fn replicas_that_lost_their_disk_their_log_or_their_blocks_rejoin_an_idle_chain() {
    let Some(mut all) = Replicas::new(4) else { return };
    all.start(&ALL);
    prune_past(&mut all, &ALL, 3);
    // An empty batch without a member's signature.
    let unsigned = format!("/broadcast_tx_sync?tx=0x01{}", "00".repeat(12));
    all.wait_for("a refusal", |all| rpc(all, 0, &unsigned)["log"] == "not signed by a member");

    all.stop(&[3]);
    fs::remove_dir_all(all.path(3, "data")).unwrap();
    all.start(&[3]);
    all.wait_until_ready(&[3]);
    assert!(all.read(3, "log").contains("cometbft-behind"));
    for i in [0, 1, 2] {
        let parameters = rpc(&all, i, "/consensus_params");
        assert_eq!(parameters["consensus_params"]["evidence"]["max_bytes"], "0", "r{i}");
    }

    // Only r1, and r3 with the anchor that it has just used, can help r2.
    all.stop(&[0, 2]);
    fs::remove_dir_all(all.path(2, "data/cometbft/data/state.db")).unwrap();
    all.start(&[2]);
    all.wait_for("a write that needs both", |all| all.write(2));
    assert!(all.read(2, "log").contains("cometbft-damaged"));

    fs::remove_dir_all(all.path(0, "data/log")).unwrap();
    all.start(&[0]);
    all.wait_until_ready(&[0]);
    all.check_votes(0, 1);
    all.check_writes(0);
}
