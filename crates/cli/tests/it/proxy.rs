//! `quorate proxy`, between clients that know nothing about proofs and gateways that may be
//! Byzantine.

use crate::{
    binary::{User, example},
    cluster::{MockCluster, MockGateway, hello, plain_response, refusal, request_header},
    running::{Dev, gateway, pid, wait_for},
};
use quorate_proof::{ReceivedResponse, delivery::SILENT_DETAIL, parse_response};
use quorate_types::Response;
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use std::{
    collections::BTreeSet,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::{Child, Command, Stdio},
    time::{Duration, Instant},
};

const NAME: &str = "dev.localhost";

/// A running proxy.
pub(crate) struct Proxy {
    child: Child,
    ready: Value,
    address: String,
}

impl Proxy {
    pub(crate) fn start(user: &User, arguments: &[&str]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .args(["--output", "json", "proxy", "--listen", "127.0.0.1:0"])
            .args(arguments)
            .current_dir(user.home.path())
            .env_clear()
            .env("HOME", user.home.path())
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        let ready: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(ready["event"], "ready");
        let address = ready["url"].as_str().unwrap().strip_prefix("http://").unwrap().to_owned();
        Self { child, ready, address }
    }

    /// Starts a proxy with the cluster's policy in front of these gateways.
    fn in_front_of(user: &User, cluster: &MockCluster, gateways: &[&str]) -> Self {
        let policy = user.write("policy.txt", cluster.policy.text());
        Self::start(user, &[&["--policy", &policy], gateways].concat())
    }

    pub(crate) fn request(&self, line: &str, headers: &str, body: &str) -> ReceivedResponse {
        let length = match body {
            "" => String::new(),
            body => format!("Content-Length: {}\r\n", body.len()),
        };
        let host = &self.address;
        self.send(line, &format!("{line} HTTP/1.1\r\nHost: {host}\r\n{headers}{length}\r\n{body}"))
    }

    pub(crate) fn get(&self, path: &str) -> ReceivedResponse {
        self.request(&format!("GET {path}"), "", "")
    }

    /// Sends bytes over a new connection, and reads the first response.
    fn send(&self, line: &str, request: &str) -> ReceivedResponse {
        let mut stream = TcpStream::connect(&self.address).unwrap();
        stream.write_all(request.as_bytes()).unwrap();
        read_response(&mut stream, line.split(' ').next().unwrap())
    }

    pub(crate) fn metrics(&self) -> String {
        let response = self.get("/.well-known/quorate/proxy/metrics");
        assert_eq!(response.status, 200);
        String::from_utf8(response.body.to_vec()).unwrap()
    }

    /// Stops the proxy with SIGTERM, and returns the exit code.
    fn stop(&mut self) -> Option<i32> {
        kill_process(pid(u64::from(self.child.id())), Signal::TERM).unwrap();
        self.child.wait().unwrap().code()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Reads one response.
pub(crate) fn read_response(stream: &mut TcpStream, method: &str) -> ReceivedResponse {
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let mut bytes = Vec::new();
    loop {
        if let Some(end) = bytes.windows(4).position(|four| four == b"\r\n\r\n") {
            let head = String::from_utf8_lossy(&bytes[..end]).to_ascii_lowercase();
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let has_no_body = method == "HEAD" || head.contains(" 204 ");
            let length: usize =
                if has_no_body { 0 } else { length.map_or(0, |length| length.parse().unwrap()) };
            if bytes.len() >= end + 4 + length {
                return parse_response(&bytes, method).unwrap();
            }
        }
        let mut buffer = [0; 4096];
        match stream.read(&mut buffer).unwrap() {
            0 => panic!("incomplete response: {}", String::from_utf8_lossy(&bytes)),
            read => bytes.extend_from_slice(&buffer[..read]),
        }
    }
}

pub(crate) fn header<'a>(response: &'a ReceivedResponse, name: &str) -> Option<&'a str> {
    let mut headers = response.fields.iter();
    headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.as_str())
}

#[track_caller]
pub(crate) fn assert_refused(response: &ReceivedResponse, status: u16, code: &str) {
    let problem: Value = serde_json::from_slice(&response.body).unwrap_or_default();
    assert_eq!((response.status, problem["code"].as_str()), (status, Some(code)), "{response:?}");
    assert_eq!(problem["proven"], false);
    assert_eq!(header(response, "quorate-index"), None);
}

#[test]
fn an_unchanged_client_gets_the_verified_response_and_no_uncovered_header() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let injecting = MockGateway::serving(cluster, |cluster, request| {
        let mut answer = cluster.respond(request, hello().with_field("etag", "\"17\""));
        for (name, value) in [
            ("X-Injected", "1"),
            ("Server-Timing", "order;dur=1"),
            ("Refresh", "0; url=http://evil.example/"),
            ("Access-Control-Allow-Origin", "*"),
            ("Link", "</x>; rel=preload"),
            ("Content-Security-Policy", "none"),
        ] {
            answer.headers.push((name.to_owned(), value.to_owned()));
        }
        answer.inline()
    });
    let proxy = Proxy::start(&user, &["--policy", &policy, &injecting.url]);
    let headers = "User-Agent: any\r\nX-Extra: kept\r\nX-Hop: gone\r\nConnection: X-Hop\r\n\
                  Quorate-Index: 9\r\nPrefer: return=minimal\r\n";
    let response = proxy.request("GET /kv/a?x=%20&y", headers, "");
    assert_eq!((response.status, &response.body[..]), (200, &b"hello"[..]));
    assert_eq!(header(&response, "etag"), Some("\"17\""));
    assert_eq!(header(&response, "content-type"), Some("text/plain"));
    let known = [
        "cache-control",
        "content-digest",
        "content-length",
        "content-type",
        "date",
        "etag",
        "quorate-epoch",
        "quorate-index",
        "quorate-proof",
        "quorate-salt",
        "quorate-state",
        "quorate-time",
        "vary",
    ];
    for (name, _) in &response.fields {
        assert!(known.contains(&name.to_ascii_lowercase().as_str()), "{name} was forwarded");
    }
    let [request] = &injecting.requests()[..] else { panic!("one request") };
    assert_eq!((request.path.as_str(), request.query.as_str()), ("/kv/a", "?x=%20&y"));
    assert_eq!(request_header(request, "host"), Some(NAME));
    assert_eq!(request_header(request, "idempotency-key").unwrap().len(), 41);
    assert_eq!(request_header(request, "prefer"), Some("proof=inline, return=minimal"));
    assert_eq!(request_header(request, "x-extra"), Some("kept"));
    assert_eq!(request_header(request, "x-hop"), None);
    assert_eq!(request_header(request, "quorate-index"), None);
}

#[test]
fn the_proxy_adds_an_idempotency_key_unless_the_request_has_one() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let honest = MockGateway::honest(cluster);
    let proxy = Proxy::start(&user, &["--policy", &policy, &honest.url]);
    let own = "Idempotency-Key: \"0123456789012345678901\"\r\n";
    for headers in ["", "", own] {
        assert_eq!(proxy.request("GET /", headers, "").status, 200);
    }
    let requests = honest.requests();
    let keys: Vec<_> = requests
        .iter()
        .map(|request| request_header(request, "idempotency-key").unwrap())
        .collect();
    assert_ne!(keys[0], keys[1]);
    assert_eq!(keys[2], "\"0123456789012345678901\"");
    assert_refused(
        &proxy.request("GET /", "Idempotency-Key: \"short\"\r\n", ""),
        400,
        "key-too-short",
    );
}

#[test]
fn a_key_that_a_gateway_used_for_another_request_is_replaced() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let mut spent = true;
    let gateway = MockGateway::serving(cluster, move |cluster, request| {
        let own = request_header(request, "idempotency-key").unwrap().starts_with("\"own");
        if own || std::mem::take(&mut spent) {
            let reused =
                Response::problem(422, "idempotency-key-reused", "used for another request");
            return cluster.respond(request, reused).inline();
        }
        cluster.respond(request, hello()).inline()
    });
    let proxy = Proxy::start(&user, &["--policy", &policy, &gateway.url]);
    assert_eq!(proxy.get("/").status, 200);
    let requests = gateway.requests();
    let key = |i: usize| request_header(&requests[i], "idempotency-key").unwrap();
    assert_eq!(requests.len(), 2);
    assert_ne!(key(0), key(1));
    let own = "Idempotency-Key: \"own-0123456789012345678901\"\r\n";
    assert_eq!(
        proxy.request("GET /", own, "").status,
        422,
        "a client's own key must not be replaced"
    );
    assert_eq!(gateway.requests().len(), 3);
}

#[test]
fn a_gateway_gets_a_new_key_only_by_proving_that_the_write_was_not_executed() {
    let own = "Idempotency-Key: \"own-0123456789012345678901\"\r\n";
    for (detail, retry, headers, keys) in [
        (SILENT_DETAIL, "new-key", "", 4),
        (SILENT_DETAIL, "", "", 1),
        (SILENT_DETAIL, "new-key", own, 1),
        ("the service's own error", "new-key", "", 1),
    ] {
        let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
        let policy = user.write("policy.txt", cluster.policy.text());
        let gateway = MockGateway::serving(cluster, move |cluster, request| {
            let silent = Response::problem(502, "copies-silent", detail);
            let mut answer = cluster.respond(request, silent);
            answer.headers.push(("Quorate-Retry".to_owned(), retry.to_owned()));
            answer.inline()
        });
        let proxy = Proxy::start(&user, &["--policy", &policy, &gateway.url]);
        let response = proxy.request("POST /", headers, "tea");
        assert!(response.status == 502 && header(&response, "quorate-index").is_some());
        let requests = gateway.requests();
        let sent = requests.iter().map(|request| request_header(request, "idempotency-key"));
        assert_eq!(BTreeSet::from_iter(sent).len(), keys, "{detail} {retry} {headers}");
    }
}

#[test]
fn byzantine_refusing_and_unreachable_gateways_are_skipped() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let byzantine = MockGateway::start(|_| plain_response(200, "", "unproven"));
    let refusing = MockGateway::start(|_| refusal(404, "not-found", ""));
    let busy = MockGateway::start(|_| refusal(503, "overloaded", "Retry-After: 9\r\n"));
    let honest = MockGateway::honest(cluster);
    let unreachable = "http://127.0.0.1:1";
    let gateways = [&byzantine.url[..], &refusing.url, &busy.url, unreachable, &honest.url];
    let proxy = Proxy::start(&user, &[&["--policy", &policy], &gateways[..]].concat());
    for _ in 0..3 {
        let response = proxy.request("POST /x", "", "tea");
        assert_eq!((response.status, &response.body[..]), (200, &b"hello"[..]));
    }
    assert_eq!(honest.requests().len(), 3);
    let first_request = &byzantine.requests()[0];
    assert_eq!(
        request_header(first_request, "idempotency-key"),
        request_header(&honest.requests()[0], "idempotency-key")
    );
    let metrics = proxy.metrics();
    for (gateway, outcome) in [
        (&byzantine.url[..], "unverified"),
        (&refusing.url[..], "refused"),
        (&busy.url[..], "refused"),
        (unreachable, "unreachable"),
        (&honest.url[..], "verified"),
    ] {
        let line =
            format!("quorate_proxy_tries_total{{gateway=\"{gateway}\",outcome=\"{outcome}\"}} ");
        let count = metrics.lines().find_map(|metric| metric.strip_prefix(&line)).unwrap();
        assert_ne!(count, "0", "{metrics}");
    }
    assert!(metrics.contains("quorate_proxy_proven_total 3\n"), "{metrics}");
}

#[test]
fn a_single_byzantine_gateway_causes_a_502_and_its_response_is_never_forwarded() {
    let user = User::new();
    let cluster = MockCluster::new(1, NAME);
    let mut first = None;
    let replaying = MockGateway::serving(MockCluster::new(1, NAME), move |cluster, request| {
        first.get_or_insert_with(|| cluster.respond(request, hello()).inline()).clone()
    });
    let modifying = MockGateway::serving(MockCluster::new(1, NAME), |cluster, request| {
        let mut response = cluster.respond(request, hello());
        response.body = "jello".into();
        response.inline()
    });
    let other = MockGateway::honest(MockCluster::new(2, NAME));
    let forging = MockGateway::start(|_| plain_response(200, "", "unproven"));
    for byzantine in [&modifying, &other, &forging] {
        let proxy = Proxy::in_front_of(&user, &cluster, &[&byzantine.url]);
        assert_refused(&proxy.get("/kv/a"), 502, "answer-unverified");
    }
    let proxy = Proxy::in_front_of(&user, &cluster, &[&replaying.url]);
    assert_eq!(proxy.get("/kv/a").status, 200);
    assert_refused(&proxy.get("/kv/a"), 502, "answer-unverified");
}

#[test]
fn a_refusal_is_never_forwarded_as_the_services_response() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    for (status, code) in [(404, "not-found"), (401, "login"), (410, "gone"), (413, "x")] {
        let byzantine = MockGateway::start(move |_| refusal(status, code, ""));
        let proxy = Proxy::in_front_of(&user, &cluster, &[&byzantine.url]);
        assert_refused(&proxy.get("/kv/a"), 502, "gateways-refused");
    }
    let running = MockGateway::start(|_| refusal(409, "request-running", "Retry-After: 1\r\n"));
    let proxy = Proxy::in_front_of(&user, &cluster, &["--max-time", "1", &running.url]);
    assert_refused(&proxy.get("/kv/a"), 503, "gateways-busy");
    let proxy = Proxy::in_front_of(&user, &cluster, &["http://127.0.0.1:1"]);
    let response = proxy.get("/kv/a");
    assert_refused(&response, 503, "gateways-unreachable");
    assert_eq!(header(&response, "retry-after"), Some("1"));
    assert_refused(&proxy.get("/.well-known/quorate/readyz"), 503, "not-ready");
}

#[test]
fn a_gateway_that_never_answers_costs_one_try() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let honest = MockGateway::honest(cluster);
    let mute = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mute_url = format!("http://{}", mute.local_addr().unwrap());
    let arguments = ["--policy", &policy, "--attempt-time", "1", &mute_url, &honest.url];
    let proxy = Proxy::start(&user, &arguments);
    let before = Instant::now();
    assert_eq!(proxy.get("/").status, 200);
    assert!(before.elapsed() >= Duration::from_secs(1), "the first gateway must be tried first");
    let alone = Proxy::start(&user, &["--policy", &policy, "--max-time", "1", &mute_url]);
    assert_refused(&alone.get("/"), 504, "gateways-silent");
}

#[test]
fn a_body_is_read_completely_up_to_its_limit() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let honest = MockGateway::honest(cluster);
    let proxy = Proxy::start(&user, &["--policy", &policy, "--body-max", "100", &honest.url]);
    let long = "a".repeat(101);
    assert_refused(&proxy.request("PUT /kv/a", "", &long), 413, "body-too-large");
    let chunked = |body: &str| {
        let host = &proxy.address;
        let request = format!(
            "PUT /kv/a HTTP/1.1\r\nHost: {host}\r\nTransfer-Encoding: chunked\r\n\
             Trailer: X-T\r\n\r\n{:x}\r\n{body}\r\n1\r\nz\r\n0\r\nX-T: dropped\r\n\r\n",
            body.len()
        );
        proxy.send("PUT", &request)
    };
    assert_refused(&chunked(&long), 413, "body-too-large");
    assert_eq!(honest.requests().len(), 0);
    assert_eq!(chunked("tea").status, 200);
    let [request] = &honest.requests()[..] else { panic!("one request") };
    assert_eq!(&request.body[..], b"teaz");
    assert_eq!(request_header(request, "content-length"), Some("4"));
    assert_eq!(request_header(request, "x-t").or(request_header(request, "trailer")), None);
}

#[test]
fn head_and_options_are_ordered_and_connections_are_kept() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let honest = MockGateway::honest(cluster);
    let proxy = Proxy::start(&user, &["--policy", &policy, &honest.url]);
    let mut stream = TcpStream::connect(&proxy.address).unwrap();
    for method in ["HEAD", "GET", "OPTIONS"] {
        let request = format!("{method} /kv/a HTTP/1.1\r\nHost: {}\r\n\r\n", proxy.address);
        stream.write_all(request.as_bytes()).unwrap();
        let response = read_response(&mut stream, method);
        let expected: &[u8] = if method == "HEAD" { b"" } else { b"hello" };
        assert_eq!((response.status, &response.body[..]), (200, expected), "{method}");
    }
    let requests = honest.requests();
    let methods: Vec<_> = requests.iter().map(|request| request.method.as_str()).collect();
    assert_eq!(methods, ["HEAD", "GET", "OPTIONS"]);
    assert_refused(&proxy.request("TRACE /", "", ""), 501, "method-unsupported");
    let upgrade = "Connection: Upgrade\r\nUpgrade: websocket\r\n";
    assert_refused(&proxy.request("GET /", upgrade, ""), 501, "upgrade-unsupported");
}

#[test]
fn foreign_hosts_and_pages_of_other_origins_are_refused() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let honest = MockGateway::honest(cluster);
    let allowed = "http://app.example";
    let arguments = ["--policy", &policy, "--origin", allowed, "--alias", "p.example", &honest.url];
    let proxy = Proxy::start(&user, &arguments);
    let host = |host: &str| proxy.send("GET", &format!("GET / HTTP/1.1\r\nHost: {host}\r\n\r\n"));
    assert_refused(&host("evil.example"), 421, "host-foreign");
    let port = proxy.address.rsplit(':').next().unwrap();
    for known in ["p.example", NAME, &format!("localhost:{port}")] {
        assert_eq!(host(known).status, 200, "{known}");
    }
    let origin = |origin: &str| proxy.request("POST /", &format!("Origin: {origin}\r\n"), "x");
    let before = honest.requests().len();
    assert_refused(&origin("http://evil.example"), 403, "origin-refused");
    assert_refused(&origin("null"), 403, "origin-refused");
    assert_eq!(honest.requests().len(), before);
    let own = origin(&format!("http://{}", proxy.address));
    assert_eq!((own.status, header(&own, "access-control-allow-origin")), (200, None));
    let app = origin(allowed);
    assert_eq!(header(&app, "access-control-allow-origin"), Some(allowed));
    let preflight = |origin: &str| {
        let headers = format!("Origin: {origin}\r\nAccess-Control-Request-Method: PUT\r\n");
        proxy.request("OPTIONS /", &headers, "")
    };
    assert!(header(&preflight(allowed), "access-control-allow-methods").unwrap().contains("PUT"));
    assert_eq!(header(&preflight("http://evil.example"), "access-control-allow-methods"), None);
}

#[test]
fn a_client_that_verifies_and_signs_can_do_so_through_a_proxy() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let honest = MockGateway::honest(cluster);
    let proxy = Proxy::start(&user, &["--policy", &policy, &honest.url]);
    user.run(&["keygen", "me.key"]).exits(0);
    let url = format!("http://{}/kv/a", proxy.address);
    let run =
        user.run(&["curl", "--policy", &policy, "--sign", "me.key", "-d", "x", &url]).exits(0);
    assert!(run.stderr.starts_with("verified: 3 of 4 replicas"), "{run:?}");
    let request = honest.requests().remove(0);
    let params = request_header(&request, "signature-input").unwrap();
    assert!(params.starts_with("quorate=(\"@method\""), "{params}");
    assert!(request_header(&request, "signature").is_some());
}

#[test]
fn an_old_response_is_not_forwarded_with_max_age() {
    let user = User::new();
    let response = std::fs::read(example("response.http")).unwrap();
    let gateway = MockGateway::start(move |_| response.clone());
    let policy = example("policy.txt");
    let order = |more: &[&str]| {
        let proxy =
            Proxy::start(&user, &[&["--policy", &policy], more, &[&gateway.url[..]]].concat());
        let key = "Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\"\r\n";
        let headers = format!("Content-Type: application/json\r\n{key}");
        proxy.request("POST /orders", &headers, "{\"item\":\"tea\",\"qty\":2}")
    };
    let response = order(&[]);
    assert_eq!((response.status, header(&response, "location")), (201, Some("/orders/42")));
    assert_refused(&order(&["--max-age", "60"]), 502, "answer-too-old");
}

#[test]
fn a_proxy_publishes_its_own_policy_and_exits_cleanly() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let text = cluster.policy.text().to_owned();
    let mut proxy = Proxy::in_front_of(&user, &cluster, &["http://127.0.0.1:1"]);
    assert_eq!(proxy.ready["gateways"][0], "http://127.0.0.1:1");
    assert_eq!(proxy.ready["development"], true);
    assert_eq!(proxy.get("/.well-known/quorate/policy").body, text.into_bytes());
    assert_refused(&proxy.get("/.well-known/quorate/status"), 404, "not-found");
    let metrics = "/.well-known/quorate/proxy/metrics";
    assert_refused(&proxy.request(&format!("POST {metrics}"), "", "x"), 405, "method-not-allowed");
    assert_eq!(proxy.stop(), Some(0));
}

#[test]
fn a_proxy_starts_only_with_safe_settings_and_a_policy() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let given = ["proxy", "--policy", &policy];
    let run = |more: &[&str]| user.run(&[&given[..], more].concat());
    run(&["--listen", "0.0.0.0:0", "http://h"]).fails(2, "insecure-http");
    run(&["http://h/kv"]).fails(2, "proxy-url");
    run(&["ftp://h"]).fails(2, "url-scheme");
    run(&["--alias", "http://a/", "--listen", "127.0.0.1:0", "http://h"]).fails(2, "proxy-setting");
    run(&[]).exits(2);
    user.run(&["proxy", "http://127.0.0.1:1"]).fails(2, "policy-needed");
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = taken.local_addr().unwrap().to_string();
    run(&["--listen", &address, "http://h"]).fails(1, "port-in-use");
}

#[test]
fn a_proxy_masks_a_byzantine_and_then_a_dead_replica() {
    let user = User::new();
    let port = crate::running::free_ports().to_string();
    let dev = Dev::start(&user, &["--dir", "c", "--port", &port, "--no-restart"]);
    let ready = dev.event("ready");
    let urls: Vec<_> = (0..4).map(|i| gateway(&ready, i)).collect();
    let policy = ready["policy"].as_str().unwrap();
    let arguments = [&["--policy", policy][..], &urls.iter().map(|u| &u[..]).collect::<Vec<_>>()];
    let proxy = Proxy::start(&user, &arguments.concat());
    let put = |path: &str, body: &str| proxy.request(&format!("PUT /kv/{path}"), "", body).status;
    assert_eq!(put("a", "one"), 201);
    let operations = ready["operations"][1].as_str().unwrap();
    user.run(&["fault", "set", "r0", "--corrupt-responses", "--url", operations]).exits(0);
    assert_eq!(put("a", "two"), 204);
    assert_eq!(&proxy.get("/kv/a").body[..], b"two");
    assert_eq!(proxy.get("/kv/none").status, 404);
    let never_unverified =
        format!("quorate_proxy_tries_total{{gateway=\"{}\",outcome=\"unverified\"}} 0", urls[0]);
    assert!(!proxy.metrics().contains(&never_unverified), "the Byzantine replica was never asked");
    user.run(&["fault", "clear", "r0", "--url", operations]).exits(0);
    wait_for("r0 to be right again", || {
        user.run(&["curl", "--policy", policy, &format!("{}/kv/a", urls[0])]).exit == 0
    });
    kill_process(pid(ready["replicas"][0]["pid"].as_u64().unwrap()), Signal::KILL).unwrap();
    dev.event("died");
    for i in 0..4 {
        assert_eq!(put(&format!("b{i}"), "x"), 201);
    }
    assert_eq!(&proxy.get("/kv/a").body[..], b"two");
}

#[test]
fn the_proxy_translates_between_its_url_and_the_services_but_not_foreign_urls() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = user.write("policy.txt", cluster.policy.text());
    let gateway = MockGateway::serving(cluster, |cluster, request| {
        let seen = |name| request_header(request, name).unwrap_or_default().to_owned();
        let response = Response::new(303)
            .with_field("location", format!("http://{NAME}/done?a"))
            .with_body("text/plain", format!("{} {}", seen("origin"), seen("referer")));
        cluster.respond(request, response).inline()
    });
    let foreign = "https://app.example";
    let proxy = Proxy::start(&user, &["--policy", &policy, "--origin", foreign, &gateway.url]);
    let from = |page: &str, more: &str| {
        proxy.request(
            "POST /form",
            &format!("Origin: {page}\r\nReferer: {page}/a\r\n{more}"),
            "a=1",
        )
    };
    let own = format!("http://{}", proxy.address);
    let answer = from(&own, "");
    assert_eq!(answer.body, format!("http://{NAME} http://{NAME}/a"));
    assert_eq!(header(&answer, "location"), Some(format!("{own}/done?a").as_str()));
    assert_eq!(from(foreign, "").body, format!("{foreign} {foreign}/a"));
    assert_refused(&from(&format!("{own}0"), ""), 403, "origin-refused");
    // This client can verify the response, so it gets the response unchanged.
    let keyed = from(&own, "Idempotency-Key: 8e03978e-40d5-43e8-bc93-6894a57f9324\r\n");
    assert_eq!(header(&keyed, "location"), Some(format!("http://{NAME}/done?a").as_str()));
}
