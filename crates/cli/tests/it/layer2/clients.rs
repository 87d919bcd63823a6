//! `quorate curl`, `quorate receipt` and `quorate proxy` in front of real and Byzantine sequencers.

use super::{faults::pids, free_ports, paired_leader, sequencer};
use crate::{
    binary::User,
    cluster::{MockGateway, plain_response, refusal, request_header},
    proxy::{Proxy, assert_refused, header},
    running::{Dev, EVENT_TIMEOUT, gateway, pid, wait_for},
};
use quorate_client::{Call, Url, plain};
use quorate_proof::{
    ReceivedResponse, SentRequest, content_digest, parse_response,
    receipt::{FinalReceipt, final_receipt},
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{fs, path::Path};

const RECEIPT: &str = "/.well-known/quorate/receipt";

/// Sends a request to a real gateway or sequencer.
pub(crate) fn forward(url: &str, request: &SentRequest) -> ReceivedResponse {
    let SentRequest { method, path, query, mut fields, body } = request.clone();
    let own = ["host", "content-length"];
    fields.retain(|(name, _)| !own.iter().any(|it| name.eq_ignore_ascii_case(it)));
    let (endpoint, call) =
        (Url::parse(url).unwrap().endpoint, Call { method, path, query, fields, body });
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(plain(&endpoint, call, EVENT_TIMEOUT)).unwrap()
}

pub(crate) fn on_the_wire(response: &ReceivedResponse) -> Vec<u8> {
    let headers = response.fields.iter().filter(|(name, _)| name != "content-length");
    let headers: Vec<_> = headers.map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    plain_response(response.status, &headers.concat(), &response.body)
}

/// Starts a mock that forwards each request to a sequencer, and changes the response.
fn altering(
    url: &str,
    mut change: impl FnMut(&SentRequest, &mut ReceivedResponse) + Send + 'static,
) -> MockGateway {
    let url = url.to_owned();
    MockGateway::start(move |request| {
        let mut response = ReceivedResponse::default();
        wait_for("a response to alter", || {
            response = forward(&url, request);
            response.status != 503
        });
        change(request, &mut response);
        on_the_wire(&response)
    })
}

fn remove_header(response: &mut ReceivedResponse, name: &str) {
    response.fields.retain(|(other, _)| other != name);
}

fn start_proxy(user: &User, ready: &Value, arguments: &[&str]) -> Proxy {
    let options = ["--policy", ready["policy"].as_str().unwrap(), "--max-time", "100"];
    Proxy::start(user, &[&options[..], arguments].concat())
}

/// Asserts that a response is marked as a promise, and returns its receipt's id.
#[track_caller]
fn promised(response: &ReceivedResponse) -> String {
    assert_eq!(header(response, "quorate-verdict"), Some("soft"), "{response:?}");
    for name in ["quorate-final", "quorate-proof", "quorate-index"] {
        assert_eq!(header(response, name), None);
    }
    header(response, "quorate-soft").unwrap().split('"').nth(1).unwrap().to_owned()
}

/// Asks a proxy for a final receipt until it is no longer pending.
fn settled(proxy: &Proxy, id: &str) -> ReceivedResponse {
    let mut response = ReceivedResponse::default();
    wait_for("a final receipt", || {
        response = proxy.get(&format!("{RECEIPT}/{id}"));
        response.status != 202
    });
    response
}

#[test]
fn the_proxy_marks_promises_fetches_their_proofs_and_follows_a_failover() {
    let user = User::new();
    let dev = Dev::start(&user, &["--layer2", "--no-restart", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let leading = paired_leader(&ready);
    let (leader, standby) = (sequencer(&ready, leading), sequencer(&ready, 1 - leading));
    let proxy = start_proxy(&user, &ready, &[&standby, &leader]);
    let receipt = settled(&proxy, &promised(&proxy.request("PUT /kv/a", "", "tea")));
    assert!(receipt.body.starts_with(b"quorate-final/1\n"), "{receipt:?}");
    assert_refused(&proxy.get(&format!("{RECEIPT}/{}", "0".repeat(32))), 404, "not-found");
    assert_eq!(promised(&proxy.get("/kv/none")).len(), 32, "an error of the service is relayed");
    let metrics = proxy.metrics();
    assert!(metrics.contains(&format!("{{gateway=\"{leader}\",outcome=\"verified\"}} 0\n")));

    let waiting = start_proxy(&user, &ready, &["--wait", "final", &standby, &leader]);
    for response in
        [waiting.get("/kv/a"), proxy.request("GET /kv/a", "Prefer: proof=final\r\n", "")]
    {
        assert_eq!(header(&response, "quorate-verdict"), Some("verified"), "{response:?}");
        assert!(header(&response, "quorate-final").is_some());
        assert_eq!(&response.body[..], b"tea");
    }

    let forcing = start_proxy(&user, &ready, &[&gateway(&ready, 0)]);
    let queued = forcing.get("/kv/a");
    assert_eq!((queued.status, header(&queued, "quorate-verdict")), (202, None));
    let location = header(&queued, "location").unwrap();
    wait_for("the forced request's response", || &forcing.get(location).body[..] == b"tea");

    kill_process(pid(pids(&ready, "sequencers")[leading]), Signal::KILL).unwrap();
    let response = proxy.get("/kv/a");
    assert_eq!(&response.body[..], b"tea", "{response:?}");
    assert_eq!(settled(&proxy, &promised(&response)).status, 200);
}

#[test]
fn forged_swapped_and_withheld_receipts_are_rejected() {
    let user = User::new();
    let dev = Dev::start(&user, &["--layer2", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let (leader, policy) = (sequencer(&ready, paired_leader(&ready)), &ready["policy"]);
    let policy = policy.as_str().unwrap();
    let curl = |url: &str, arguments: &[&str]| {
        let url = format!("{url}/kv/a");
        user.run(&[&["curl", "--policy", policy, "--max-time", "100", &url], arguments].concat())
    };
    curl(&leader, &["-X", "PUT", "-d", "tea", "--wait", "final"]).exits(0);
    let standby = MockGateway::start(|_| refusal(503, "layer2-not-leading", "Retry-After: 1\r\n"));

    let forging = altering(&leader, |request, response| {
        if request.path == "/kv/a" {
            response.body = "rum".into();
            remove_header(response, "content-digest");
            response.fields.push(("content-digest".to_owned(), content_digest(b"rum")));
        }
    });
    let run = curl(&forging.url, &["--also", &standby.url]).fails(3, "receipt-signature");
    assert_eq!(run.stdout, "");
    let (forged, asked) = (forging.requests(), standby.requests());
    assert_eq!((forged.len(), asked.len()), (1, 1), "no failover is awaited");
    let key = |request| request_header(request, "idempotency-key").unwrap();
    assert_eq!(key(&forged[0]), key(&asked[0]));
    curl(&forging.url, &["--wait", "final"]).fails(3, "receipt-other");
    assert_eq!(curl(&forging.url, &["--also", &leader]).exits(0).stdout, "tea");
    let proxy = start_proxy(&user, &ready, &[&forging.url, &standby.url]);
    assert_refused(&proxy.get("/kv/a"), 502, "answer-unverified");

    let guessing = altering(&leader, |_, response| {
        response.fields.push(("content-type".to_owned(), "text/plain".to_owned()));
    });
    let url = format!("{}/kv/b", guessing.url);
    let run = user.run(&["curl", "--policy", policy, "-X", "PUT", &url]).fails(3, "not-in-log");
    assert!(run.stderr.contains("without its Content-Type"), "{run:?}");

    let withholding = altering(&leader, |_, response| {
        remove_header(response, "quorate-final");
        response.fields.push(("quorate-verdict".to_owned(), "verified".to_owned()));
    });
    curl(&withholding.url, &["--wait", "final"]).fails(3, "layer2-not-final");
    let proxy = start_proxy(&user, &ready, &[&withholding.url]);
    let other = promised(&proxy.get("/kv/a"));
    let response = proxy.request("GET /kv/a", "Prefer: proof=final\r\n", "");
    assert_refused(&response, 504, "layer2-not-final");

    let other = settled(&proxy, &other);
    let swapping = altering(&leader, move |request, response| {
        if request.path.starts_with(RECEIPT) {
            *response = other.clone();
        }
    });
    let proxy = start_proxy(&user, &ready, &[&swapping.url]);
    for headers in ["", "User-Agent: shop\r\n"] {
        let id = promised(&proxy.request("GET /kv/a", headers, ""));
        assert_refused(&settled(&proxy, &id), 502, "receipt-other");
    }
    let id = curl(&leader, &["--save", "x", "--output", "json"]).exits(0).json()["id"].clone();
    let receipt = |from: &str| {
        let id = id.as_str().unwrap();
        user.run(&["receipt", "--policy", policy, "--save", "x", "--from", from, id])
    };
    // Release 0.2.0 has this code, because the other receipt's salt makes a bound header differ.
    let run = receipt(&swapping.url).fails(3, "field-unbound");
    assert!(run.stderr.contains("the receipt is for a different request"), "{run:?}");
    let run = receipt(&format!("{},{leader}", swapping.url)).exits(0);
    assert!(run.stdout.starts_with("verified: "), "{run:?}");
}

#[test]
fn a_receipt_for_a_position_outside_its_batch_is_rejected_without_a_saved_exchange() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../proof/testdata/layer2");
    let response = parse_response(&fs::read(dir.join("response.http")).unwrap(), "PUT").unwrap();
    let (valid, policy) = (final_receipt(&response).unwrap().unwrap(), dir.join("policy.txt"));
    let fetch = |place| {
        let text = FinalReceipt { place, ..valid.clone() }.text();
        let mock = MockGateway::start(move |_| plain_response(200, "", text.as_bytes()));
        let (policy, id) = (policy.to_str().unwrap(), "0".repeat(32));
        User::new().run(&["receipt", "--policy", policy, "--from", &mock.url, &id])
    };
    fetch(valid.place).exits(0);
    // The batch holds the positions from 3 to 8.
    for place in [2, 9] {
        fetch(place).fails(3, "receipt-not-executed");
    }
}

#[test]
fn a_sequencers_response_is_rejected_if_it_is_too_old() {
    let user = User::new();
    let dev = Dev::start(&user, &["--layer2", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let leader = sequencer(&ready, paired_leader(&ready));
    let (url, key) = (format!("{leader}/kv/a"), format!("Idempotency-Key: \"{:x<32}\"", "a"));
    let proxy = start_proxy(&user, &ready, &["--max-age", "0", &leader]);
    for wait in ["soft", "final"] {
        let curl = |age| user.run(&["curl", "-H", &key, "--wait", wait, "--max-age", age, &url]);
        // Every retry gets the first response, which is soon a second old.
        wait_for("an old response", || curl("0").stderr.contains("error[too-old]"));
        curl("9999999999").exits(0);
    }
    let key = format!("Idempotency-Key: \"{:x<32}\"\r\n", "b");
    wait_for("an old response", || proxy.request("GET /kv/a", &key, "").status == 502);
    assert_refused(&proxy.request("GET /kv/a", &key, ""), 502, "answer-too-old");
}
