//! A sequencer whose disk fills up. This needs the right to mount: run `.ci/run --stage mounts`.

use super::{
    faults::{Load, pids},
    free_ports, paired_leader,
};
use crate::{
    binary::User,
    running::{Dev, pid, wait_for},
};
use rustix::process::{Signal, kill_process};
use std::{
    fs::{self, File},
    process::{Child, Command, Stdio},
};

/// Moves the data directory to a small, private file system.
const USE_SMALL_DISK: &str =
    "cp -a data first; mount -t tmpfs -o size=2M tmpfs data; cp -a first/. data";

/// Runs a shell command and then a sequencer, which exits when the test closes its standard input.
fn start_sequencer(user: &User, number: usize, setup: &str) -> Child {
    Command::new("unshare")
        .args(["--mount", "--propagation", "private", "sh", "-euc"])
        .arg(format!("{setup}; exec \"$0\" sequencer --with-parent --config sequencer.toml"))
        .arg(env!("CARGO_BIN_EXE_quorate"))
        .current_dir(user.path(&format!("c/s{number}")))
        .stdin(Stdio::piped())
        .stderr(File::create(user.path(&format!("s{number}.log"))).unwrap())
        .spawn()
        .unwrap()
}

#[test]
#[ignore = "needs mounts"]
fn a_sequencer_with_a_full_disk_exits_and_the_standby_keeps_its_promises() {
    let (user, port) = (User::new(), free_ports().to_string());
    let mut dev = Dev::start(&user, &["--layer2", "--no-restart", "--dir", "c", "--port", &port]);
    let (ready, load) = (dev.event("ready"), Load::new(&user));
    for process in pids(&ready, "sequencers").into_iter().rev() {
        kill_process(pid(process), Signal::KILL).unwrap();
        dev.event("died");
    }
    let (mut full, mut other) =
        (start_sequencer(&user, 0, USE_SMALL_DISK), start_sequencer(&user, 1, "true"));
    paired_leader(&ready);
    let body = "x".repeat(120_000);
    wait_for("a full disk", || {
        load.put(&ready, &body, "60");
        full.try_wait().unwrap().is_some()
    });
    assert_eq!(full.wait().unwrap().code(), Some(1));
    let log = fs::read_to_string(user.path("s0.log")).unwrap();
    assert!(log.contains("disk-full"), "{log}");
    assert!(load.put(&ready, "after", "60").is_some());
    load.check(&ready);
    other.wait().unwrap();
    assert_eq!(dev.stop(), Some(0));
}
