//! Clusters with the CometBFT engine.
//!
//! These tests need the CometBFT program. Without it they are skipped, unless
//! `QUORATE_COMETBFT_TESTS` is `required`.

mod crashes;
mod rejoin;
mod replicas;

use crate::{
    binary::User,
    running::{Dev, free_ports, gateway, pid, wait_for},
};
use rustix::process::{Pid, Signal, kill_process};
use std::{fs, path::Path};

/// Returns the path of CometBFT, if it is installed.
pub(crate) fn program() -> Option<String> {
    match quorate_node::cometbft::find(None) {
        Ok(path) => Some(path.to_str().unwrap().to_owned()),
        Err(error) => {
            quorate_testing::skip_unless_required("QUORATE_COMETBFT_TESTS", error);
            None
        }
    }
}

/// Returns the CometBFT processes of the replica in this directory, without their guard.
pub(crate) fn processes(replica: &Path) -> Vec<Pid> {
    let home = replica.join("data/cometbft");
    let all = fs::read_dir("/proc").unwrap().flatten();
    let numbers = all.filter_map(|it| it.file_name().to_str()?.parse::<u64>().ok());
    let is_cometbft = |number: &u64| {
        let folder = fs::read_link(format!("/proc/{number}/cwd"));
        let name = fs::read_to_string(format!("/proc/{number}/comm")).unwrap_or_default();
        folder.is_ok_and(|folder| folder == home) && name.trim() == "cometbft"
    };
    numbers.filter(is_cometbft).map(pid).collect()
}

#[test]
fn a_missing_cometbft_is_an_error_that_explains_how_to_install_it() {
    let user = User::new();
    let port = free_ports().to_string();
    let run = user.run(&["dev", "--engine", "cometbft", "--port", &port]);
    let run = run.fails(1, "cometbft-missing");
    assert!(run.stderr.contains("go install github.com/cometbft"), "{}", run.stderr);
    let named = ["dev", "--engine", "cometbft", "--cometbft", "/bin/true", "--port", &port];
    user.run(&named).fails(1, "cometbft-version");
}

#[test]
fn responses_are_proven_and_no_process_outlives_a_killed_cluster() {
    let Some(program) = program() else { return };
    let user = User::new();
    let port = free_ports().to_string();
    let options = ["--engine", "cometbft", "--cometbft", &program, "--port", &port, "--dir", "c"];
    let dev = Dev::start(&user, &options);
    let ready = dev.event("ready");
    for i in 0..4 {
        let url = format!("{}/kv/greeting{i}", gateway(&ready, i));
        // `curl` verifies the proof.
        user.run(&["curl", "-X", "PUT", "-d", "hello", &url]).exits(0);
    }
    let folders: Vec<_> = (0..4)
        .map(|i| Path::new(&user.path("c")).canonicalize().unwrap().join(format!("r{i}")))
        .collect();
    let running = || folders.iter().map(|folder| processes(folder).len()).sum::<usize>();
    assert_eq!(running(), 4);
    kill_process(pid(u64::from(dev.child.id())), Signal::KILL).unwrap();
    wait_for("all CometBFT processes to exit", || running() == 0);
}
