//! Two groups of `kv`. The first owns the key `b`, and the second the key `a`.

use crate::{
    binary::User,
    cluster::MockGateway,
    layer2::clients::{forward, on_the_wire},
    running::{Dev, free_ports, gateway, pid, wait_for},
    situations::{edit, header},
};
use quorate_client::read_policy;
use quorate_proof::{ReceivedResponse, SentRequest, Strict, verify};
use rustix::process::{Signal, kill_process};
use serde_json::{Value, json};
use std::{fs, path::Path, sync::Mutex};

/// `x`, compressed.
const GZIP: &[u8] = b"\x1f\x8b\x08\0\0\0\0\0\0\x03\xab\0\0\x83\x16\xdc\x8c\x01\0\0\0";

pub(crate) fn request(method: &str, path: &str, headers: &[(&str, &str)]) -> SentRequest {
    let fields = headers.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
    SentRequest {
        method: method.into(),
        path: path.into(),
        query: "?".into(),
        fields,
        body: "".into(),
    }
}

pub(crate) fn outcome(response: &ReceivedResponse) -> String {
    let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    format!("{} {}", response.status, problem["code"].as_str().unwrap_or("-"))
}

fn check_any_gateway_answers(user: &User, ready: &Value) {
    let (first, policy) =
        (gateway(ready, 0), read_policy(Path::new(&user.path("c/policy.txt"))).unwrap());
    user.line("keygen me.key").exits(0);
    for (at, key, group) in [(0, "a", "g1"), (1, "b", "g0"), (6, "%41", "g1"), (7, "00b", "g0")] {
        let url = format!("{}/kv/{key}", gateway(ready, at));
        let line = format!("curl --output json --sign me.key -H x-a:1 -X PUT -d 1 --save s {url}");
        assert!(user.line(&line).exits(0).json()["origin"].as_str().unwrap().ends_with(group));
        user.line(
            "verify --policy c/policy.txt --request s/request.http --response s/response.http",
        )
        .exits(0);
    }
    let compressed = request("PUT", "/kv/a", &[("content-encoding", "gzip")]);
    assert_eq!(forward(&first, &SentRequest { body: GZIP.into(), ..compressed }).status, 204);
    for (method, prefer) in [("GET", "proof=link"), ("HEAD", "x"), ("GET", "proof=certificate")] {
        let sent = request(method, "/kv/a", &[("prefer", prefer)]);
        let response = forward(&first, &sent);
        verify(&policy, &Strict, &sent, &response).unwrap();
        assert_eq!(header(&response.fields, "quorate-group"), Some("g1"));
        assert_eq!(response.body, if method == "GET" { "x" } else { "" });
    }
    // What a router adds does not count against the owner's limits.
    let names: Vec<_> = (0..98).map(|it| format!("x-{it}")).collect();
    let (many, long): (Vec<_>, _) =
        (names.iter().map(|it| (&**it, "1")).collect(), "a".repeat(16_310));
    for headers in [&many[..], &[("x-a", &long)]] {
        for path in ["/kv/b", "/kv/a"] {
            let response = forward(&first, &request("GET", path, headers));
            assert_eq!(response.status, 200, "{path}: {:?}", response.body);
        }
    }
    for (path, hops, expected) in [
        ("/kv/", "0", "400 tenant-missing"),
        ("/kv/a", "x", "400 forwarded-malformed"),
        ("/kv/a", "3", "503 group-down"),
    ] {
        assert_eq!(
            outcome(&forward(&first, &request("PUT", path, &[("quorate-forwarded", hops)]))),
            expected
        );
    }
}

#[test]
fn groups_serve_through_any_gateway_and_keep_their_logs_apart() {
    let (user, port) = (User::new(), free_ports().to_string());
    let arguments = ["--groups", "2", "--dir", "c", "--no-restart", "--port", &port];
    let mut dev = Dev::start(&user, &arguments);
    let ready = dev.event("ready");
    let (first, other) = (gateway(&ready, 0), gateway(&ready, 5));
    check_any_gateway_answers(&user, &ready);

    let top = user.line(&format!("top --count 1 {other}")).exits(0).json();
    assert_eq!(json!([top["groups"][0]["name"], top["groups"][1]["name"]]), json!(["g0", "g1"]));
    user.line("snapshot --config c/g1-r1/quorate.toml backup").exits(0);
    for source in [&*other, "c/g0-r2/data", "backup"] {
        user.line(&format!("audit --policy c/policy.txt {source}")).exits(0);
    }
    user.line("audit --policy c/policy.txt --group g0 backup").fails(3, "origin-differs");
    user.line("policy show --policy c/policy.txt --group g11").fails(2, "group-needed");

    for replica in 4..8 {
        kill_process(pid(ready["replicas"][replica]["pid"].as_u64().unwrap()), Signal::KILL)
            .unwrap();
        assert_eq!(dev.event("died")["group"], "g1");
    }
    let get = |key| outcome(&forward(&first, &request("GET", key, &[])));
    wait_for("the group to be down", || get("/kv/a") == "503 group-down");
    assert_eq!(get("/kv/b"), "200 -");
    let status = user.line(&format!("status {first}")).exits(0).stdout;
    assert!(status.contains("g0, half of the") && status.contains("g1 UNREACHABLE"), "{status}");
    assert_eq!(dev.stop(), Some(0));

    let rename = |from, to| fs::rename(user.path(from), user.path(to)).unwrap();
    rename("c/g0-r1/data", "own");
    assert_ne!(user.line("restore --config c/g0-r1/quorate.toml backup").exit, 0);
    rename("c/g1-r1/data", "c/g0-r1/data");
    let refused = user.line("start --config c/g0-r1/quorate.toml");
    assert!(refused.exit != 0 && refused.stderr.contains("belongs to the group g1"), "{refused:?}");
    rename("c/g0-r1/data", "foreign");
    rename("own", "c/g0-r1/data");
    user.line("restore --config c/g1-r1/quorate.toml backup").exits(0);
    user.line("dev --dir c --groups 4").fails(2, "dev-other-settings");
    let dev = Dev::start(&user, &arguments);
    dev.event("ready");
    assert_eq!(user.line(&format!("curl {first}/kv/a")).exits(0).stdout, "x");
}

/// Starts a gateway that does what a request's query says.
fn byzantine_gateway(real: String) -> MockGateway {
    let earlier = Mutex::new(None);
    MockGateway::start(move |sent| match sent.query.as_str() {
        "?drop" => {
            forward(&real, sent);
            Vec::new()
        }
        "?repeat" => {
            on_the_wire(earlier.lock().unwrap().get_or_insert_with(|| forward(&real, sent)))
        }
        _ => {
            let fields = [&sent.fields[..], &[("range".into(), "bytes=0-0".into())]].concat();
            on_the_wire(&forward(&real, &SentRequest { fields, ..sent.clone() }))
        }
    })
}

#[test]
fn a_router_repeats_no_write_and_relays_no_old_or_altered_answer() {
    let (user, port) = (User::new(), free_ports());
    user.line(&format!("init --groups 2 --dir c --port {port}")).exits(0);
    let byzantine = byzantine_gateway(format!("http://127.0.0.1:{}", port + 4));
    for replica in 0..4 {
        edit(Path::new(&user.path(&format!("c/g0-r{replica}/quorate.toml"))), |config| {
            config["groups"]["gateways"]["g1"][0] = byzantine.url.clone().into();
        });
    }
    let dev = Dev::start(&user, &["--dir", "c"]);
    let ready = dev.event("ready");
    let send = |at, query: &str, sent| {
        outcome(&forward(&gateway(&ready, at), &SentRequest { query: query.into(), ..sent }))
    };

    // A second execution would get 204, or 404.
    let key = [("idempotency-key", "\"0123456789abcdefghijklmn\"")];
    assert_eq!(send(0, "?drop", request("PUT", "/kv/a", &key)), "201 -");
    assert_eq!(send(1, "?drop", request("DELETE", "/kv/a", &[])), "504 group-silent");
    assert_eq!(send(2, "?repeat", request("PUT", "/kv/a", &[])), "201 -");
    assert_eq!(send(2, "?repeat", request("PUT", "/kv/a", &[])), "502 group-failed");
    assert_eq!(send(3, "?range", request("GET", "/kv/a", &[])), "502 group-failed");
    wait_for("another gateway to be asked", || {
        send(3, "?range", request("GET", "/kv/a", &[])) == "200 -"
    });
}

#[test]
fn wrong_groups_are_refused_and_leave_nothing_behind() {
    let user = User::new();
    for options in [
        "--groups 3",
        "--by path:/kv/{tenant}",
        "--groups 2 --by path:/shops/{tenant}",
        "--groups 2 --engine hybster",
        "--groups 2 --service cart --by path:/cart/{tenant}",
        "--groups 2 --shared static",
        "--groups 2 --run x",
        "--groups 2 --run x --by path:/shops/{tenant}/items",
        "--groups 2 --run x --by header:cookie",
        "--groups 2 --run x --by header:x-request-id",
    ] {
        user.line(&format!("init --dir out {options}")).fails(2, "config-groups");
        assert!(!Path::new(&user.path("out")).exists(), "{options}");
    }
    user.line("dev --groups 2 --layer2").fails(2, "config-groups");
}
