//! When nothing can be ordered, or a replica is not ready, clients and operators quickly see the
//! real reason.

use crate::{
    binary::User,
    cluster::{MockCluster, MockGateway, hello, plain_response},
    running::{Dev, free_ports, gateway, pid, wait_for},
};
use quorate_types::Response;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::time::{Duration, Instant};

fn status(user: &User, url: &str) -> Value {
    user.run(&["--output", "json", "status", url]).exits(0).json()
}

#[test]
fn without_a_quorum_clients_learn_at_once_which_replicas_are_missing_and_nothing_is_lost() {
    let user = User::new();
    let dev = Dev::start(&user, &["--no-restart", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let url = format!("{}/kv/greeting", gateway(&ready, 0));
    let key = "Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\"";
    let put = ["curl", "-H", key, "-X", "PUT", "-d", "hello", &url];
    let first = user.run(&put).exits(0);
    for id in [2, 3] {
        let process = pid(ready["replicas"][id]["pid"].as_u64().unwrap());
        kill_process(process, Signal::KILL).unwrap();
    }
    // The first write is already waiting when the quorum is lost. The second arrives later.
    for (write, message) in [("one", "may still take effect"), ("two", "was not taken")] {
        let run = user.run(&["curl", "-X", "PUT", "-d", write, &url]).fails(1, "no-quorum");
        assert!(run.stderr.contains("r0 does not reach r2 and r3"), "{run:?}");
        assert!(run.stderr.contains(message), "{run:?}");
    }
    let again = user.run(&put).exits(0);
    let entry = |stderr: &str| stderr.split(", ").nth(1).map(str::to_owned);
    assert_eq!(entry(&again.stderr), entry(&first.stderr), "the first answer needs no quorum");

    let report = status(&user, &gateway(&ready, 0));
    assert_eq!((&report["ready"], &report["reason_code"]), (&false.into(), &"no-quorum".into()));
    let shown = user.run(&["top", "--count", "1", &gateway(&ready, 1)]).exits(0);
    assert!(shown.stdout.contains("r1 does not reach r2 and r3"), "{shown:?}");
}

#[test]
fn an_error_from_a_front_end_is_not_treated_as_a_forgery() {
    let user = User::new();
    let cluster = MockCluster::new(1, "dev.localhost");
    let policy = user.write("policy.txt", cluster.policy.text());
    let front = MockGateway::start(|_| plain_response(502, "Server: nginx\r\n", "Bad Gateway"));
    let run = user.run(&["curl", "--policy", &policy, &front.url]).fails(1, "front-end");
    assert!(run.stderr.contains("status 502") && run.stderr.contains("nginx"), "{run:?}");
    assert!(front.requests().len() < 5, "a front end must not be retried for long");
    let honest = MockGateway::serving(cluster, |cluster, request| {
        cluster.respond(request, hello()).inline()
    });
    let both = ["curl", "--policy", &policy, "--also", &honest.url, &front.url];
    assert_eq!(user.run(&both).exits(0).stdout, "hello");
}

#[test]
fn acknowledged_evidence_stays_on_record_and_is_no_longer_new() {
    let user = User::new();
    let dev = Dev::start(&user, &["--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let operations = ready["operations"][0].as_str().unwrap();
    let url = format!("{}/kv/a", gateway(&ready, 0));
    user.run(&["fault", "set", "r2", "--corrupt-responses", "--url", operations]).exits(0);
    user.run(&["curl", "-X", "PUT", "-d", "x", &url]).exits(0);
    let is_listed_in = |list: &str| {
        let status = status(&user, operations);
        status[list].as_array().is_some_and(|list| list.iter().any(|entry| entry["id"] == 2))
    };
    wait_for("evidence against r2", || is_listed_in("divergent"));
    user.run(&["fault", "clear", "r2", "--url", operations]).exits(0);

    let config = format!("{}/quorate.toml", ready["replicas"][0]["dir"].as_str().unwrap());
    let list = || user.run(&["evidence", "list", "--config", &config]).exits(0).stdout;
    assert!(list().contains("wrong-result     NEW"), "{}", list());
    let ack = |replica: &str| user.run(&["evidence", "ack", "--config", &config, replica]);
    ack("r1").fails(1, "evidence-none");
    ack("r2").exits(0);
    assert!(!is_listed_in("divergent") && is_listed_in("acknowledged"));
    assert!(list().contains("wrong-result     acknowledged"), "{}", list());
}

#[test]
fn a_request_is_signed_again_with_the_quorums_time() {
    let user = User::new();
    let cluster = MockCluster::new(1, "dev.localhost");
    let policy = user.write("policy.txt", cluster.policy.text());
    let mut count = 0;
    let gateway = MockGateway::serving(cluster, move |cluster, request| {
        count += 1;
        let late = Response::problem(401, "signature-outside-window", "too far from agreed time");
        cluster.respond(request, if count == 1 { late } else { hello() }).inline()
    });
    user.run(&["keygen", "me.key"]).exits(0);
    let signed = ["curl", "--policy", &policy, "--sign", "me.key", &gateway.url];
    assert_eq!(user.run(&signed).exits(0).stdout, "hello");
    assert_eq!(gateway.requests().len(), 2);
}

#[test]
fn a_restarted_replica_becomes_ready_only_after_catching_up_and_stays_ready() {
    let user = User::new();
    let dev = Dev::start(&user, &["--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let operations = ready["operations"][3].as_str().unwrap().to_owned();
    let process = pid(ready["replicas"][3]["pid"].as_u64().unwrap());
    kill_process(process, Signal::KILL).unwrap();
    let target = gateway(&ready, 0);
    user.run(&["bench", "--target", &target, "-c", "16", "-d", "3s"]).exits(0);
    let is_ready = || {
        let run = user.run(&["--output", "json", "status", &operations]);
        run.exit == 0 && run.json()["ready"] == true
    };
    wait_for("r3 to be ready", is_ready);
    let height = |url: &str| status(&user, url)["height"].as_u64().unwrap();
    let behind = height(&target).saturating_sub(height(&operations));
    assert!(behind <= 20, "ready while {behind} slots behind");
    let after = Instant::now();
    while after.elapsed() < Duration::from_secs(2) {
        assert!(is_ready(), "it was ready, and then became unready");
    }
}
