//! `quorate curl` with correct and Byzantine gateways.

use crate::{
    binary::{User, example},
    cluster::{
        MockCluster, MockGateway, ProvenResponse, hello, plain_response, refusal, request_header,
    },
};
use quorate_types::Response;
use std::fs;

const NAME: &str = "dev.localhost";

fn write_policy(user: &User, cluster: &MockCluster) -> String {
    user.write("policy.txt", cluster.policy.text())
}

/// Replaces the duration in a verdict line with `_`.
fn without_duration(line: &str) -> String {
    let parts: Vec<&str> = line.trim_end().split(", ").collect();
    let [counts, entry, rest] = parts[..] else { panic!("{line}") };
    let (number, rest) = rest.split_once(" ms").unwrap();
    assert!(number.parse::<f64>().unwrap() > 0.0, "{line}");
    format!("{counts}, {entry}, _ ms{rest}")
}

#[test]
fn a_verified_response_prints_its_body_and_a_verdict() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::honest(cluster);
    let url = format!("{}/kv/greeting?x=%20", gateway.url);
    let run = user.run(&["curl", "--policy", &policy, &url]).exits(0);
    assert_eq!(run.stdout, "hello");
    assert_eq!(
        without_duration(&run.stderr),
        "verified: 3 of 4 replicas, entry 1, _ ms (development keys)"
    );
    let [request] = &gateway.requests()[..] else { panic!("one request") };
    assert_eq!((request.path.as_str(), request.query.as_str()), ("/kv/greeting", "?x=%20"));
    assert_eq!(request_header(request, "idempotency-key").unwrap().len(), 41);
}

#[test]
fn curl_generates_an_idempotency_key_unless_one_is_given() {
    let (user, cluster) = (User::new(), MockCluster::new(1, "shop.example"));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::honest(cluster);
    let curl = |more: &[&str]| {
        user.run(&[&["curl", "--policy", &policy, &gateway.url], more].concat()).exits(0)
    };
    assert!(curl(&[]).stderr.starts_with("verified: "));
    curl(&[]);
    curl(&["-H", "Idempotency-Key: \"0123456789012345678901\""]);
    let keys: Vec<_> = gateway
        .requests()
        .iter()
        .map(|request| request_header(request, "idempotency-key").unwrap().to_owned())
        .collect();
    assert_ne!(keys[0], keys[1]);
    assert_eq!(keys[2], "\"0123456789012345678901\"");
}

#[test]
fn the_method_headers_and_body_are_sent_as_given() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::honest(cluster);
    let file = user.write("data", "a\nb\n");
    let at_file = format!("@{file}");
    let curl = |more: &[&str], input: &[u8]| {
        let arguments = [&["curl", "--policy", &policy, &gateway.url], more].concat();
        user.run_with(&arguments, &[], input).exits(0)
    };
    curl(&["-X", "PUT", "-d", "hello", "-H", "X-One:  1 "], b"");
    curl(&["-d", &at_file, "-d", "c"], b"");
    curl(&["--data-binary", &at_file, "-H", "Content-Type: text/plain"], b"");
    curl(&["--data-binary", "@-"], b"piped\n");
    curl(&["--json", "{\"a\":1}", "-H", "Accept: a/b"], b"");
    curl(&["-I"], b"");
    let requests = gateway.requests();
    let bodies: Vec<_> = requests.iter().map(|r| String::from_utf8_lossy(&r.body)).collect();
    assert_eq!(bodies, ["hello", "ab&c", "a\nb\n", "piped\n", "{\"a\":1}", ""]);
    let methods: Vec<_> = requests.iter().map(|r| r.method.as_str()).collect();
    assert_eq!(methods, ["PUT", "POST", "POST", "POST", "POST", "HEAD"]);
    assert_eq!(request_header(&requests[0], "x-one"), Some("1"));
    let form = Some("application/x-www-form-urlencoded");
    assert_eq!(request_header(&requests[1], "content-type"), form);
    assert_eq!(request_header(&requests[2], "content-type"), Some("text/plain"));
    assert_eq!(request_header(&requests[4], "content-type"), Some("application/json"));
    assert_eq!(request_header(&requests[4], "accept"), Some("a/b"));
}

#[test]
fn a_saved_exchange_verifies_offline() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::honest(cluster);
    user.run(&["curl", "--policy", &policy, "--save", "x", "-d", "tea", &gateway.url]).exits(0);
    let (request, response) = (user.path("x/request.http"), user.path("x/response.http"));
    let verify = ["verify", "--policy", &policy, "--request", &request, "--response", &response];
    let run = user.run(&verify).exits(0);
    assert_eq!(run.stdout, "verified: 3 of 4 replicas, entry 1 (development keys)\n");
    let text = fs::read_to_string(&response).unwrap();
    fs::write(&response, text.replace("hello", "jello")).unwrap();
    user.run(&verify).fails(3, "content-digest-wrong");
}

#[test]
fn a_linked_proof_is_fetched_and_saved() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let mut proof = String::new();
    let gateway = MockGateway::serving(cluster, move |cluster, request| {
        if request.path == "/.well-known/quorate/proof/1" {
            return plain_response(200, "", &proof);
        }
        let response = cluster.respond(request, hello());
        proof.clone_from(&response.proof);
        response.linked()
    });
    user.run(&["curl", "--policy", &policy, "--save", "x", &gateway.url]).exits(0);
    let saved = fs::read_to_string(user.path("x/response.http")).unwrap();
    assert!(saved.contains("quorate-proof: :"), "{saved}");
}

#[test]
fn a_link_to_a_missing_proof_is_not_verified() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::serving(cluster, |cluster, request| match request.path.as_str() {
        "/" => cluster.respond(request, hello()).linked(),
        _ => plain_response(404, "", ""),
    });
    let run = user.run(&["curl", "--policy", &policy, &gateway.url]);
    assert_eq!(run.fails(3, "proof-unavailable").stdout, "");
}

#[test]
fn a_replayed_response_is_not_accepted_as_new() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let mut first = None;
    let gateway = MockGateway::serving(cluster, move |cluster, request| {
        first.get_or_insert_with(|| cluster.respond(request, hello()).inline()).clone()
    });
    user.run(&["curl", "--policy", &policy, &gateway.url]).exits(0);
    let run = user.run(&["curl", "--policy", &policy, &gateway.url]).fails(3, "not-in-log");
    assert_eq!(run.stdout, "");
    assert!(run.stderr.contains("hint: "), "{run:?}");
}

#[test]
fn the_example_response_verifies_only_for_its_own_request() {
    let user = User::new();
    let response = fs::read(example("response.http")).unwrap();
    let gateway = MockGateway::start(move |_| response.clone());
    let url = format!("{}/orders", gateway.url);
    let policy = example("policy.txt");
    let body = "{\"item\":\"tea\",\"qty\":2}";
    let arguments =
        ["curl", "--policy", &policy, "-H", "Content-Type: application/json", "-d", body, &url];
    let with_key =
        [&arguments[..], &["-H", "Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\""]]
            .concat();
    let run = user.run(&with_key).exits(0);
    assert_eq!(run.stdout, "{\"order\":42,\"status\":\"accepted\"}\n");
    assert_eq!(without_duration(&run.stderr), "verified: 3 of 4 replicas, entry 5, _ ms");
    user.run(&arguments).fails(3, "not-in-log");
    user.run(&[&with_key[..], &["--max-age", "60"]].concat()).fails(3, "too-old");
}

#[test]
fn a_response_that_a_gateway_modified_is_never_shown() {
    type Corruption = fn(&mut ProvenResponse);
    let corruptions: [(&str, Corruption); 5] = [
        ("content-digest", |response| response.body = "jello".into()),
        ("status", |response| response.status = 404),
        ("added", |response| response.headers.push(("etag".into(), "\"1\"".into()))),
        ("signature", |response| response.proof = response.proof.replace("org2/r2", "org3/r3")),
        ("proof", |response| response.proof.clear()),
    ];
    for (what, corrupt) in corruptions {
        let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
        let policy = write_policy(&user, &cluster);
        let gateway = MockGateway::serving(cluster, move |cluster, request| {
            let mut response = cluster.respond(request, hello());
            corrupt(&mut response);
            response.inline()
        });
        let run = user.run(&["curl", "--policy", &policy, "-i", &gateway.url]).exits(3);
        assert_eq!(run.stdout, "", "{what}");
    }
}

#[test]
fn a_response_from_a_plain_server_or_another_cluster_is_not_verified() {
    let user = User::new();
    let policy = write_policy(&user, &MockCluster::new(1, NAME));
    let plain_server = MockGateway::start(|_| plain_response(200, "", "hello"));
    user.run(&["curl", "--policy", &policy, &plain_server.url]).exits(3);
    let other = MockGateway::honest(MockCluster::new(2, NAME));
    user.run(&["curl", "--policy", &policy, &other.url]).fails(3, "policy-changed");
}

#[test]
fn an_error_from_the_service_is_a_verified_response() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::serving(cluster, |cluster, request| {
        cluster.respond(request, Response::problem(404, "not-found", "no such key")).inline()
    });
    let run = user.run(&["curl", "--policy", &policy, "-i", &gateway.url]).exits(0);
    assert!(run.stdout.starts_with("HTTP/1.1 404\n"), "{run:?}");
    assert!(run.stdout.contains("\nquorate-index: 1\n"), "{run:?}");
}

#[test]
fn a_refusal_exits_with_1_and_prints_no_body() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::start(|_| refusal(413, "body-too-large", ""));
    let run = user.run(&["curl", "--policy", &policy, "-d", "x", &gateway.url]);
    let run = run.fails(1, "body-too-large");
    assert_eq!(run.stdout, "");
    assert!(run.stderr.contains("hint: `quorate explain body-too-large`"), "{run:?}");
    assert_eq!(gateway.requests().len(), 1);
    let json = ["curl", "--policy", &policy, "--output", "json", &gateway.url];
    assert_eq!(user.run(&json).exits(1).json()["refused"], true);
}

#[test]
fn a_busy_gateway_is_retried_with_the_same_key() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let mut refusals = vec![
        refusal(409, "request-running", ""),
        refusal(503, "overloaded", "Retry-After: 1\r\n"),
        refusal(504, "certify-timeout", ""),
    ];
    let gateway = MockGateway::serving(cluster, move |cluster, request| match refusals.pop() {
        Some(refusal) => refusal,
        None => cluster.respond(request, hello()).inline(),
    });
    let before = std::time::Instant::now();
    let run = user.run(&["curl", "--policy", &policy, &gateway.url]).exits(0);
    assert!(before.elapsed() >= std::time::Duration::from_secs(1));
    assert_eq!(run.stdout, "hello");
    let keys: std::collections::BTreeSet<_> = gateway
        .requests()
        .iter()
        .map(|request| request_header(request, "idempotency-key").unwrap().to_owned())
        .collect();
    assert_eq!((gateway.requests().len(), keys.len()), (4, 1));
}

#[test]
fn a_busy_gateway_is_not_awaited_beyond_the_timeout() {
    let user = User::new();
    let policy = write_policy(&user, &MockCluster::new(1, NAME));
    let gateway = MockGateway::start(|_| refusal(503, "overloaded", "Retry-After: 3600\r\n"));
    let run = user.run(&["curl", "--policy", &policy, "--max-time", "1", &gateway.url]);
    run.fails(1, "overloaded");
}

#[test]
fn curl_falls_back_past_a_byzantine_and_an_unreachable_gateway() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let byzantine = MockGateway::start(|_| plain_response(200, "", "unproven"));
    let honest = MockGateway::honest(cluster);
    let run = user
        .run(&[
            "curl",
            "--policy",
            &policy,
            "--also",
            "http://127.0.0.1:1",
            "--also",
            &honest.url,
            &byzantine.url,
        ])
        .exits(0);
    assert_eq!(run.stdout, "hello");
    assert!(run.stderr.contains("note: http://127.0.0.1:1: connect: "), "{run:?}");
}

#[test]
fn an_unreachable_gateway_exits_with_1_immediately() {
    let user = User::new();
    let policy = write_policy(&user, &MockCluster::new(1, NAME));
    user.run(&["curl", "--policy", &policy, "http://127.0.0.1:1/"]).fails(1, "connect");
}

#[test]
fn without_a_policy_nothing_is_sent_or_pinned() {
    let user = User::new();
    let gateway = MockGateway::honest(MockCluster::new(1, NAME));
    let refused = user.run(&["curl", "-d", "tea", &gateway.url]).fails(2, "policy-needed");
    assert!(refused.stderr.contains("quorate policy pin") && gateway.requests().is_empty());
    let shown = user.run(&["policy", "show", &gateway.url]).exits(0);
    assert!(shown.stdout.contains("not confirmed"), "{shown:?}");
    assert!(!user.home.path().join(".config").exists());
}

#[test]
fn a_changed_policy_exits_with_3_until_the_new_one_is_pinned() {
    let user = User::new();
    let gateway = MockGateway::honest(MockCluster::new(2, NAME));
    let pin = |cluster| {
        let policy = write_policy(&user, &MockCluster::new(cluster, NAME));
        user.run(&["policy", "pin", &policy, &gateway.url]).exits(0)
    };
    pin(1);
    let run = user.run(&["curl", &gateway.url]).fails(3, "policy-changed");
    assert!(run.stderr.contains("quorate policy pin"), "{run:?}");
    pin(2);
    assert!(user.run(&["curl", &gateway.url]).exits(0).stderr.starts_with("verified: "));
}

#[test]
fn a_json_verdict_includes_the_response() {
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::honest(cluster);
    let run = user.run(&["curl", "--output", "json", "--policy", &policy, &gateway.url]).exits(0);
    let json = run.json();
    assert_eq!((&json["verified"], &json["verdict"]), (&true.into(), &"verified".into()));
    assert_eq!((&json["status"], &json["body"]), (&200.into(), &"hello".into()));
    assert_eq!((&json["development"], &json["fresh"]), (&true.into(), &true.into()));
    assert!(json["elapsed_ms"].as_f64().unwrap() > 0.0);
    assert_eq!(run.stderr, "");
}

#[test]
fn a_signed_request_names_the_service_and_verifies_as_replicas_check_it() {
    use quorate_proof::{client_signature, client_signature::parse_signature, signature_base};
    let (user, cluster) = (User::new(), MockCluster::new(1, NAME));
    let policy = write_policy(&user, &cluster);
    let gateway = MockGateway::honest(cluster);
    user.run(&["keygen", "me.key"]).exits(0);
    user.run(&["curl", "--policy", &policy, "--sign", "me.key", "-d", "x", &gateway.url]).exits(0);
    let request = gateway.requests().remove(0);
    let value = |name| request_header(&request, name).unwrap();
    assert_eq!(value("content-digest"), quorate_proof::content_digest(b"x"));
    let signature = parse_signature(value("signature-input"), value("signature")).unwrap();
    let mut ordered = quorate_types::Request {
        method: request.method.clone(),
        path: request.path.clone(),
        query: request.query.clone(),
        fields: ["content-type", "idempotency-key"].map(|it| (it.into(), value(it).into())).into(),
        body: request.body.clone(),
        salt: quorate_types::Salt([0; 16]),
        signature: Some(signature.clone()),
    };
    assert!(client_signature::created_s(&signature).is_some());
    let is_valid = |request: &quorate_types::Request| {
        use quorate_proof::SignatureCheck as _;
        let base = signature_base(request, NAME, &signature).unwrap();
        quorate_proof::Strict.check(&signature.key, base.as_bytes(), &signature.signature)
    };
    assert!(is_valid(&ordered));
    ordered.body = "y".into();
    assert!(!is_valid(&ordered));
    user.run(&["curl", "--policy", &policy, "--sign", "no.key", &gateway.url])
        .fails(2, "key-missing");
}
