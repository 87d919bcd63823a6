//! The commands for replicas in sites.

use crate::{
    binary::User,
    running::{Dev, free_ports_for, gateway, wait_for},
};
use quorate_client::{Call, Url, plain};
use serde_json::{Value, json};
use std::{fs, path::Path, time::Duration};

/// Returns the bytes that all replicas have sent to other sites.
fn wan_bytes(ready: &Value) -> u64 {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let sent = |url: &Value| {
        let endpoint = Url::parse(url.as_str().unwrap()).unwrap().endpoint;
        let page = plain(&endpoint, Call::get("/metrics", "?"), Duration::from_secs(60));
        let text = String::from_utf8(runtime.block_on(page).unwrap().body.to_vec()).unwrap();
        let value = text.lines().find_map(|it| it.strip_prefix("quorate_wan_sent_bytes_total "));
        value.unwrap().parse::<u64>().unwrap()
    };
    ready["operations"].as_array().unwrap().iter().map(sent).sum()
}

#[test]
fn sites_prove_their_answers_and_replace_a_faulty_representative() {
    let (user, port) = (User::new(), free_ports_for(20).to_string());
    let mut dev = Dev::start(&user, &["--engine", "steward", "--wan-delay", "50", "--port", &port]);
    let ready = dev.event("ready");
    let [a, b, c] = [1, 5, 9].map(|replica| gateway(&ready, replica));
    let ok = |line: String| user.line(&line).exits(0);
    let put =
        |at: &str, options: &str| ok(format!("curl --max-time 120 -X PUT {options} {at}/kv/k"));
    let status = |at: &str| ok(format!("status --output json {at}")).json();

    // The linked proof is stored one hop after the answer.
    put(&a, "-d 1 -H Prefer:proof=link");
    user.write("b.txt", ok(format!("policy show --site b --raw {b}")).stdout);
    wait_for("site b to prove an answer", || {
        user.line(&format!("curl --policy b.txt {b}/kv/k")).stdout == "1"
    });
    assert_ne!(user.line(&format!("curl --policy b.txt {c}/kv/k")).exit, 0);
    user.line(&format!("policy show --site d {b}")).fails(2, "site-unknown");
    let text = ok(format!("status {b}")).stdout;
    assert!(text.contains("3 sites of 4; this is b") && text.contains("a through r"), "{text}");

    // A busy machine may repeat a transfer, but the body does not cross for each replica.
    let (before, size) = (wan_bytes(&ready), 2 << 20);
    user.write("large", vec![b'.'; size]);
    put(&b, "--data-binary @large");
    put(&c, "-d 2");
    let copies = (wan_bytes(&ready) - before) / size as u64;
    assert!((2..8).contains(&copies), "{copies}");

    ok(format!("fault set --site c --cut --url {a}"));
    wait_for("site c to refuse", || status(&c)["reason_code"] == "no-quorum");
    let pair = status(&a)["sites"][1]["representatives"].take();
    ok(format!("fault set r{} --drop-wan --url {a}", pair[1]));
    put(&a, "-d 3");
    let sites = status(&a)["sites"].take();
    assert!(sites[1]["representatives"] != pair && sites[2]["silent_ms"].is_u64(), "{sites}");
    ok(format!("fault clear --site c --url {a}"));
    wait_for("site c to catch up", || user.line(&format!("curl {c}/kv/k")).stdout == "3");
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn wrong_sites_are_refused_and_leave_nothing_behind() {
    let user = User::new();
    for (line, code) in [
        ("init --dir out --engine steward --sites 2", "config-sites"),
        ("init --dir out --engine steward --replicas 14", "config-sites"),
        ("init --dir out --wan-rtt 100", "config-sites"),
        ("dev --engine steward --layer2", "config-sites"),
        ("member new --dir out --name a/r0 --host a.example --site r1", "member-file"),
        ("sim swarm --sites 3", "config-sites"),
        ("sim swarm --engine steward --replicas 7", "config-sites"),
        ("sim run calm --engine steward", "scenario-unknown"),
        ("sim crash-points --engine steward", "scenario-unknown"),
        ("sim figure replicas --out out --engine steward", "sim-figure"),
        ("sim figure sites-cairn --out out --replicas 7", "sim-figure"),
    ] {
        user.line(line).fails(2, code);
        assert!(!Path::new(&user.path("out")).exists(), "{line}");
    }
}

#[test]
fn a_figure_of_sites_compares_steward_with_pbft() {
    let user = User::new();
    let output = user.line("sim figure sites-planetlab --out out --clients 1 --output json");
    let rows: Vec<Value> =
        output.exits(0).stdout.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    assert_eq!(json!([rows[0]["engine"], rows[1]["engine"]]), json!(["pbft", "steward"]));
    assert!(rows[1]["p50_ms"].as_f64().unwrap() < rows[0]["p50_ms"].as_f64().unwrap() / 2.0);
    assert!(fs::read_to_string(user.path("out/sites-planetlab.svg")).unwrap().contains("assumed"));
}
