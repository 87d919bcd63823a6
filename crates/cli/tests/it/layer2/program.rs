//! `quorate dev --layer2 --run`: an unchanged program behind both layers.

use super::{
    faults::{pids, wait_for_free_ports},
    free_ports, sequencer,
};
use crate::{
    binary::{Run, User},
    programs::{SHOP, run_line},
    running::{Dev, gateway, pid, wait_for},
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

/// Sends a `POST` to the sequencers, and waits for the quorum.
fn post(user: &User, ready: &Value, path: &str) -> Run {
    let (url, other) = (format!("{}/{path}", sequencer(ready, 0)), sequencer(ready, 1));
    user.run(&[
        "curl",
        "--max-time",
        "100",
        "--wait",
        "final",
        "-X",
        "POST",
        "--also",
        &other,
        &url,
    ])
}

#[test]
#[ignore = "long"]
fn the_quorum_executes_batches_with_a_program_that_crashes_differs_and_is_killed_long() {
    let (user, port, line) = (User::new(), free_ports().to_string(), run_line());
    std::fs::create_dir(user.path("shop")).unwrap();
    user.write("shop/shop.py", SHOP);
    let arguments = ["--layer2", "--dir", "c", "--port", &port, "--run", &line, "--files", "shop"];
    let dev = Dev::start(&user, &[&arguments[..], &[&crate::programs::real_pids()]].concat());
    let ready = dev.event("ready");
    let run = post(&user, &ready, "order/tea").exits(0);
    assert!(run.stderr.starts_with("verified: ") && run.stdout == "tea", "{run:?}");
    post(&user, &ready, "crash").fails(1, "copies-silent");
    post(&user, &ready, "read/pid").fails(1, "copies-disagree");

    let url = format!("{}/order/milk", gateway(&ready, 1));
    let queued = user.run(&["curl", "-X", "POST", &url]).exits(0).json();
    let response = format!("{}{}", gateway(&ready, 2), queued["answer"].as_str().unwrap());
    wait_for("the forced request's response", || {
        user.run(&["curl", &response]).stdout == "tea,milk"
    });

    for victim in [pids(&ready, "replicas"), pids(&ready, "sequencers")].concat() {
        kill_process(pid(victim), Signal::KILL).unwrap();
    }
    drop(dev);
    let port: u16 = port.parse().unwrap();
    wait_for_free_ports((0..3).flat_map(|step| (0..6).map(move |i| port + 100 * step + i)));
    let mut dev = Dev::start(&user, &arguments);
    let mut events =
        std::iter::from_fn(|| dev.events.recv_timeout(crate::running::EVENT_TIMEOUT).ok());
    let ready = events.find(|it| it["event"] == "ready").unwrap();
    assert_eq!(post(&user, &ready, "order/rum").exits(0).stdout, "tea,milk,rum");
    let audit = ["audit", "--config", "c/r0/quorate.toml", &gateway(&ready, 0)];
    assert!(user.run(&audit).exits(0).stdout.contains("; re-executed by "));
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn instances_that_a_sequencer_cannot_restart_are_refused() {
    let user = User::new();
    let run = user.run(&["dev", "--layer2", "--service", "http://127.0.0.1:900{i}"]).exits(2);
    assert!(run.stderr.contains("--run"), "{run:?}");
}
