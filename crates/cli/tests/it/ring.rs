//! The engine `ring`, its calculator and its figure.

use crate::{
    binary::User,
    groups::{outcome, request},
    layer2::clients::forward,
    running::{Dev, free_ports_for, gateway, pid, wait_for},
    situations::edit,
};
use rustix::process::{Signal, kill_process};
use serde_json::json;
use std::{fs, path::Path};

#[test]
fn without_the_ordering_group_clients_are_told_why_and_nothing_is_lost_or_doubled() {
    let (user, port) = (User::new(), free_ports_for(20).to_string());
    let arguments =
        ["--engine", "ring", "--groups", "2", "--dir", "c", "--no-restart", "--port", &port];
    let mut dev = Dev::start(&user, &arguments);
    let ready = dev.event("ready");
    let (url, order) = (gateway(&ready, 1), ready["ordering"][0].as_str().unwrap());
    let put = |path, key: &str| {
        let key = format!("{key:->32}");
        outcome(&forward(&url, &request("PUT", path, &[("idempotency-key", &key)])))
    };
    assert_eq!([put("/kv/a", "1"), put("/kv/b", "2")], ["201 -"; 2]);
    let rounds = &user.line(&format!("groups order --output json {url}")).exits(0).json()["rounds"];
    assert_eq!(rounds[0]["blocks"][0]["group"], "g1");
    let status = user.line(&format!("status {url}")).exits(0).stdout;
    assert!(status.contains("ordering group") && !status.contains("counter"), "{status}");
    user.line(&format!("audit --policy c/policy.txt {order}")).exits(0);

    let signal = |at: usize, signal| {
        kill_process(pid(ready["replicas"][at]["pid"].as_u64().unwrap()), signal).unwrap();
    };
    // The first leader of `g0`, and the primary of the ordering group.
    [0, 6].into_iter().for_each(|it| signal(it, Signal::KILL));
    wait_for("new leaders", || put("/kv/b", "3") == "204 -");
    signal(7, Signal::KILL);
    for path in ["/kv/B", "/kv/A"] {
        wait_for("a clear error", || put(path, path) == "503 order-down");
    }
    assert_eq!(put("/kv/b", "2"), "201 -", "an earlier answer needs no order");
    dev.stop();

    let dev = Dev::start(&user, &arguments);
    dev.event("ready");
    for path in ["/kv/B", "/kv/A"] {
        wait_for("the write to count as the first", || put(path, path) == "201 -");
    }
    assert_eq!(put("/kv/a", "4"), "204 -");
}

#[test]
fn organisations_derive_one_policy_that_fixes_the_window() {
    let (user, mut members) = (User::new(), Vec::new());
    for (at, group) in ["g", "g", "g", "order", "order", "order", "order"].iter().enumerate() {
        let host = format!("--host 127.0.0.1 --port 740{at}");
        user.line(&format!("member new --group {group} --name o{at}.example/r {host} --dir m{at}"))
            .exits(0);
        members.push(format!("--member m{at}/member.toml"));
    }
    let init = |at, engine, count| {
        user.line(&format!("init --dir m{at} --engine {engine} {}", members[..count].join(" ")))
    };
    for (engine, count) in [("ring", 3), ("ring", 6), ("pbft", 7)] {
        init(0, engine, count).fails(2, "config-groups");
    }
    let [first, last] = [0, 6].map(|at| {
        init(at, "ring", 7).exits(0);
        fs::read_to_string(user.path(&format!("m{at}/policy.txt"))).unwrap()
    });
    assert!(first == last && first.contains("# quorate-ring/1 g "));
    edit(Path::new(&user.path("m0/quorate.toml")), |it| it["ordering"]["window"] = 64.into());
    assert!(user.line("start --config m0/quorate.toml").stderr.contains("ordering.window at 32"));
}

#[test]
fn the_calculator_gives_sizes_and_refuses_impossible_numbers() {
    let user = User::new();
    let sizes = user.line("groups size --output json --nodes 1000 --faulty 250").exits(0).json();
    assert_eq!(
        json!(["ring", "pbft", "order"].map(|it| &sizes[it]["size"])),
        json!([85, 394, 382])
    );
    for options in
        ["11", "5", "1 --risk 0", "1 --risk -1", "1 --risk NaN", "1 --size 11", "1 --size 2"]
    {
        user.line(&format!("groups size --nodes 10 --faulty {options}")).fails(2, "groups-size");
    }
}

#[test]
fn the_papers_experiment_is_labelled_as_a_model() {
    let user = User::new();
    user.line("sim figure groups --out f").exits(0);
    let [csv, svg] =
        ["f/groups.csv", "f/groups.svg"].map(|it| fs::read_to_string(user.path(it)).unwrap());
    assert!(csv.contains("Bitcoin-NG,1000,45,80000") && csv.lines().count() == 51, "{csv}");
    assert!(svg.contains("A model") && svg.contains("ELASTICO"));
}
