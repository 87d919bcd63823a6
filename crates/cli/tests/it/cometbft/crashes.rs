//! CometBFT restarts after it or its replica is killed at any point, and is replaced if it hangs.

use super::{
    processes,
    replicas::{ALL, Replicas},
};
use rustix::process::{Signal, kill_process};
use std::{
    fs::{self, File},
    net::TcpListener,
};

/// The ABCI calls at every start and in every block. `InitChain` comes only before the first block.
const STEPS: [&str; 7] =
    ["FinalizeBlock", "Info", "CheckTx", "PrepareProposal", "Query", "ProcessProposal", "Commit"];

/// Returns a crash point for each step and victim, before the request and after the response.
fn points(steps: &[&str]) -> Vec<String> {
    let cases = ["before", "after"].into_iter().flat_map(|moment| {
        ["cometbft", "replica", "both"].map(|victim| format!("{moment} {victim}"))
    });
    cases.flat_map(|case| steps.iter().map(move |step| format!("{step} {case}\n"))).collect()
}

/// Writes until each replica has passed its crash points.
fn run_plans(all: &mut Replicas, plan: impl Fn(usize) -> String) {
    ALL.into_iter().for_each(|i| fs::write(all.path(i, "plan"), plan(i)).unwrap());
    all.start(&ALL);
    let mut turn = 0;
    all.wait_for("all crash points", |all| {
        turn += 1;
        all.write(turn % 4);
        ALL.iter().all(|i| all.read(*i, "plan").is_empty())
    });
}

/// Checks that all four replicas run from their own stores, and that no write is lost.
fn check_recovered(all: &mut Replicas) {
    all.wait_until_ready(&ALL);
    for i in ALL {
        all.wait_for("a write", |all| all.write(i));
        let last = all.heights(i).0;
        all.wait_for("all to commit", |all| ALL.iter().all(|i| all.heights(*i).0 >= last));
        assert!(!all.read(i, "log").contains("cometbft-damaged"), "{}", all.read(i, "log"));
    }
    all.check_writes(0);
}

#[test]
fn cometbft_and_its_replica_restart_after_a_kill_at_every_abci_step() {
    let Some(mut all) = Replicas::new(4).and_then(Replicas::with_relay) else { return };
    let points = [points(&["InitChain"]), points(&STEPS)].concat();
    run_plans(&mut all, |i| points.iter().skip(i).step_by(4).cloned().collect());
    check_recovered(&mut all);
}

#[test]
fn the_chain_continues_after_every_cometbft_is_killed_in_two_consecutive_blocks() {
    let Some(mut all) = Replicas::new(4).and_then(Replicas::with_relay) else { return };
    // Crash first between storing a block and marking its end, then after voting for the next one.
    run_plans(&mut all, |_| "1 inside cometbft\n4 inside cometbft\n".to_owned());
    check_recovered(&mut all);
}

#[test]
#[ignore = "slow"]
fn every_cometbft_restarts_after_simultaneous_kills_at_each_step_and_write_slow() {
    let inside = (0..9).map(|index| format!("{index} inside cometbft\n")).collect();
    for plan in points(&STEPS).chunks(7).map(<[_]>::concat).chain([inside]) {
        let Some(mut all) = Replicas::new(4).and_then(Replicas::with_relay) else { return };
        run_plans(&mut all, |_| plan.clone());
        check_recovered(&mut all);
    }
}

#[test]
fn data_that_an_earlier_release_left_between_finalize_and_commit_can_be_started() {
    let Some(mut all) = Replicas::new(10_000).and_then(Replicas::with_relay) else { return };
    all.start(&ALL);
    all.wait_for("a write", |all| all.write(0));
    fs::write(all.path(1, "plan"), "FinalizeBlock after both\n").unwrap();
    all.stays_dead = Some(1);
    all.wait_for("the crash", |all| all.write(0) && all.read(1, "plan").is_empty());
    all.stop(&[1]);
    let finalized = all.heights(1).0 + 1;
    fs::write(all.path(1, "data/cometbft/data/quorate-height"), format!("{finalized:020}\n"))
        .unwrap();
    // The replica gets past that block first, so that the file alone limits the height in `Info`.
    let lock = File::create(all.path(1, "data/cometbft/running.lock")).unwrap();
    lock.lock().unwrap();
    let (address, mut taken) = (("127.0.0.1", all.cometbft_port(1)), None);
    all.wait_for("its port", |_| {
        taken = TcpListener::bind(address).ok();
        taken.is_some()
    });
    all.start(&[1]);
    all.wait_for("a write", |all| all.write(0));
    all.wait_for("a write without its CometBFT", |all| all.write(1));
    drop(lock);
    all.wait_for("its error in status", |all| all.status(1).contains("address already in use"));
    drop(taken);
    check_recovered(&mut all);
}

#[test]
fn a_frozen_cometbft_shows_in_the_metric_and_is_replaced_but_one_without_a_quorum_is_not() {
    let Some(mut all) = Replicas::new(10_000) else { return };
    all.start(&[0, 1, 2]);
    all.wait_until_ready(&[0, 1, 2]);
    all.wait_for("a write", |all| all.write(0));
    let [waiting, frozen] = [0, 1].map(|i| processes(&all.path(i, "")));
    kill_process(frozen[0], Signal::STOP).unwrap();
    let shows = |all: &Replicas, line| all.operations(1, "/metrics").lines().any(|it| it == line);
    all.wait_for("the metric", |all| shows(all, "quorate_cometbft_down 1"));
    all.wait_for("a write that needs its vote", |all| all.write(0));
    all.wait_until_ready(&[1]);
    assert!(shows(&all, "quorate_cometbft_down 0") && shows(&all, "quorate_cometbft_ends_total 1"));
    assert_ne!(processes(&all.path(1, "")), frozen);
    assert_eq!(processes(&all.path(0, "")), waiting);
    all.check_writes(1);
}
