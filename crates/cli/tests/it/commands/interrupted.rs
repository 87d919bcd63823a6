//! A command that fails half-way leaves nothing that blocks its next run.

use crate::{
    binary::{User, example},
    running::{Dev, free_ports},
};
use std::{fs, net::TcpListener, process::Command};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs a command with a file size limit of `blocks` times 512 bytes: once so that the write fails,
/// as on a full disk, and once so that it is killed at that write. Then runs it without the limit,
/// and asserts that it succeeds.
#[track_caller]
pub(super) fn assert_survives_interruption(user: &User, blocks: u32, line: &str) {
    for (trap, is_killed) in [("trap '' XFSZ;", false), ("", true)] {
        let script = format!("{trap} ulimit -c 0; ulimit -f {blocks}; exec \"$0\" \"$@\"");
        let output = Command::new("sh")
            .args(["-c", &script, env!("CARGO_BIN_EXE_quorate")])
            .args(words(line))
            .current_dir(user.home.path())
            .env("HOME", user.home.path())
            .output()
            .unwrap();
        assert!(!output.status.success(), "{line}: {output:?}");
        assert_eq!(output.status.code().is_none(), is_killed, "{line}: {output:?}");
    }
    user.run(&words(line)).exits(0);
}

#[test]
fn a_command_can_be_repeated_after_a_full_disk_or_a_kill() {
    let user = User::new();
    fs::create_dir(user.path("shop")).unwrap();
    user.write("shop/app", [b'a'; 100_000]);
    for (blocks, line) in [
        (0, "keygen me.key"),
        (0, "keygen --replica keys"),
        (0, "session --make-keys tier"),
        (0, "member new --name a/r0 --host a.example --dir a"),
        (0, "init --dir c"),
        (1, "init --dir d"),
        (100, "init --dir e --run app --files shop"),
        (0, "man --dir man"),
        (0, &format!("policy pin {} http://127.0.0.1:1", example("policy.txt"))),
    ] {
        assert_survives_interruption(&user, blocks, line);
    }
    assert_eq!(fs::read_dir(user.path("e")).unwrap().count(), 5, "four replicas and a policy");
}

#[test]
fn a_member_can_join_again_after_copying_its_program_failed() {
    let user = User::new();
    let mut join = "init --dir m0".to_owned();
    for i in 0..4 {
        let line = format!("member new --name o{i}/r --host o{i}.example --dir m{i}");
        user.run(&words(&line)).exits(0);
        join += &format!(" --member m{i}/member.toml");
    }
    // This directory contains the member's own keys, so it is refused.
    user.run(&words(&format!("{join} --run wrong --files ."))).fails(1, "program-files");
    fs::create_dir(user.path("shop")).unwrap();
    user.write("shop/app", [b'a'; 100_000]);
    assert_survives_interruption(&user, 100, &format!("{join} --run app --files shop"));
    assert_eq!(fs::read(user.path("m0/program/app")).unwrap().len(), 100_000);
}

#[test]
fn a_dev_cluster_that_never_started_accepts_different_options() {
    let (user, port) = (User::new(), free_ports());
    let dev = |more: &str| user.run(&words(&format!("dev --dir c --port {port} {more}")));
    dev("--layer2 --engine none").fails(2, "config-unknown-engine");
    let taken = TcpListener::bind(("127.0.0.1", port)).unwrap();
    dev("--layer2").fails(1, "port-in-use");
    drop(taken);
    assert_eq!(fs::read_dir(user.path("c")).unwrap().count(), 1, "only the lock");
    dev("--engine cometbft --cometbft missing").exits(1);
    let arguments = ["--dir", "c", "--engine", "pbft", "--port", &port.to_string()];
    let mut running = Dev::start(&user, &arguments);
    running.event("ready");
    assert_eq!(running.stop(), Some(0));
    dev("--service cart").fails(2, "dev-other-settings");
}

#[test]
fn no_request_is_sent_if_its_response_cannot_be_saved() {
    let user = User::new();
    let gateway = TcpListener::bind("127.0.0.1:0").unwrap();
    gateway.set_nonblocking(true).unwrap();
    user.write("file", "");
    let url = format!("http://{}/kv/a", gateway.local_addr().unwrap());
    user.run(&["curl", "--save", "file/x", "-X", "PUT", &url]).fails(1, "file");
    assert!(gateway.accept().is_err());
}
