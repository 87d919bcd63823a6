//! A sequencer that loses its disk after the replicas have pruned their logs.

use super::members::{Members, REPLICAS, count};
use crate::{
    binary::User,
    running::wait_for,
    situations::{get, header, put},
};
use quorate_client::Call;
use std::fs;

/// Settings with which the replicas prune after a few requests.
const PRUNING: &str = "snapshots = { every_bytes = 65536, install_lag = 16 }\n\
                       log = { keep_bytes = 65536, keep_entries = 16 }\n\
                       ordering.window = 8";

/// The size of the load's bodies, which bring the replicas' next snapshot closer.
const BODY_BYTES: usize = 8 << 10;

/// Replaces the leader's disk under load. Afterwards that sequencer is the only one that runs.
fn lose_disk(members: &mut Members, load: Call) {
    let (leader, standby) = members.pair();
    members.under_load(&Call { body: vec![b'.'; BODY_BYTES].into(), ..load }, |members| {
        let kept_from = |replica| members.status(replica)["log"]["kept_from"].as_u64();
        wait_for("pruned logs", || REPLICAS.into_iter().all(|it| kept_from(it) > Some(16)));
        members.kill(leader);
        fs::remove_dir_all(members.data(leader)).unwrap();
        members.start_one(leader);
        members.pair();
        let status = members.status(leader);
        assert!(status["installs"].as_u64() > Some(0), "{status}");
        let restored = status["soft"].as_u64().unwrap();
        members.wait_for_response("that both sequencers signed", |response| {
            let receipt = header(&response.headers, "quorate-soft").unwrap();
            response.index > restored && receipt.contains(", with=")
        });
    });
    members.kill(standby);
}

#[test]
#[ignore = "long"]
fn a_sequencer_that_lost_its_disk_pairs_again_and_has_the_pruned_values_long() {
    let mut members = Members::start(User::new(), &[], PRUNING);
    members.send(put("first", b"tea".to_vec()));
    lose_disk(&mut members, put("load", Vec::new()));
    assert_eq!(members.send(get("first")).body, "tea");
}

#[test]
#[ignore = "long"]
fn a_sequencer_that_lost_its_disk_restores_its_program_from_the_replicas_checkpoint_long() {
    let Some((mut members, _)) = Members::with_counter("30", PRUNING) else { return };
    lose_disk(&mut members, count());
    let counted = members.check_counts().len();
    assert_eq!(members.send(count()).body, (counted + 1).to_string());
}
