//! `quorate verify`, on the example exchange that an independent implementation wrote.

use crate::{
    binary::{Run, User, example},
    cluster::{MockCluster, hello},
};
use std::fs;

fn verify(user: &User, policy: &str, request: &str, response: &str) -> Run {
    user.run(&["verify", "--policy", policy, "--request", request, "--response", response])
}

fn changed(user: &User, name: &str, from: &str, to: &str) -> String {
    let text = fs::read_to_string(example(name)).unwrap();
    assert!(text.contains(from), "{name} has no {from}");
    user.write(name, text.replacen(from, to, 1))
}

#[test]
fn the_worked_example_is_verified() {
    let user = User::new();
    let (policy, request, response) =
        (example("policy.txt"), example("request.http"), example("response.http"));
    let run = verify(&user, &policy, &request, &response).exits(0);
    assert_eq!(run.stdout, "verified: 3 of 4 replicas, entry 5\n");
    assert_eq!(run.stderr, "");
}

#[test]
fn the_policy_may_come_from_the_environment_and_the_verdict_as_json() {
    let user = User::new();
    let run = user.run_with(
        &[
            "verify",
            "--output",
            "json",
            "--request",
            &example("request.http"),
            "--response",
            &example("response.http"),
        ],
        &[("QUORATE_POLICY", &example("policy.txt"))],
        b"",
    );
    let json = run.exits(0).json();
    assert_eq!(json["verified"], true);
    assert_eq!(json["fresh"], true);
    assert_eq!(json["development"], false);
    assert_eq!((&json["signers"], &json["replicas"]), (&3.into(), &4.into()));
    assert_eq!(json["index"], 5);
    assert_eq!(json["names"][2], "org-c.example/r2");
    assert_eq!(json["origin"], "shop.example/quorate/5f2c9a17d0e84b63/bft");
}

#[test]
fn a_modified_exchange_is_not_verified() {
    let user = User::new();
    let (policy, request, response) =
        (example("policy.txt"), example("request.http"), example("response.http"));
    let body = changed(&user, "response.http", "\"order\":42", "\"order\":43");
    verify(&user, &policy, &request, &body).fails(3, "content-digest-wrong");
    let status = changed(&user, "response.http", "201 Created", "200 Created");
    verify(&user, &policy, &request, &status).fails(3, "not-in-log");
    let path = changed(&user, "request.http", "POST /orders", "POST /Orders");
    verify(&user, &policy, &path, &response).fails(3, "not-in-log");
    let quorum = changed(&user, "policy.txt", "replicas 3 r0", "replicas 4 r0");
    verify(&user, &quorum, &request, &response).fails(3, "quorum-missing");
    let covered = changed(&user, "response.http", "Location: ", "ETag: \"1\"\r\nLocation: ");
    verify(&user, &policy, &request, &covered).fails(3, "not-in-log");
}

#[test]
fn an_uncovered_header_changes_nothing() {
    let user = User::new();
    let added = changed(&user, "response.http", "Location: ", "X-Added: 1\r\nLocation: ");
    verify(&user, &example("policy.txt"), &example("request.http"), &added).exits(0);
}

#[test]
fn a_malformed_file_is_not_verified_and_is_named() {
    let user = User::new();
    let (policy, request, response) =
        (example("policy.txt"), example("request.http"), example("response.http"));
    let cut = changed(&user, "request.http", "\r\n\r\n", "\r\n");
    let run = verify(&user, &policy, &cut, &response).fails(3, "file-truncated");
    assert!(run.stderr.contains("request.http: "), "{run:?}");
    let empty = user.write("empty", "");
    verify(&user, &empty, &request, &response).fails(3, "policy-malformed");
    let missing = user.path("nowhere");
    verify(&user, &policy, &missing, &response).fails(1, "file");
}

#[test]
fn the_idempotency_key_cannot_be_removed_in_transit() {
    // The key is covered, so removing it from the request breaks the proof.
    let user = User::new();
    let key = "Idempotency-Key: \"8e03978e-40d5-43e8-bc93-6894a57f9324\"\r\n";
    let keyless = changed(&user, "request.http", key, "");
    verify(&user, &example("policy.txt"), &keyless, &example("response.http"))
        .fails(3, "not-in-log");
}

#[test]
fn a_response_to_a_request_without_a_key_is_verified_but_not_fresh() {
    let (user, mut cluster) = (User::new(), MockCluster::new(1, "shop.example"));
    let text = "GET / HTTP/1.1\r\nHost: shop.example\r\n\r\n";
    let sent = quorate_proof::parse_request(text.as_bytes()).unwrap();
    let policy = user.write("policy.txt", cluster.policy.text());
    let request = user.write("request.http", text);
    let response = user.write("response.http", cluster.respond(&sent, hello()).inline());
    let run = verify(&user, &policy, &request, &response).exits(0);
    assert_eq!(run.stdout, "verified, not fresh: 3 of 4 replicas, entry 1\n");
    let json = user
        .run(&[
            "verify",
            "--output",
            "json",
            "--policy",
            &policy,
            "--request",
            &request,
            "--response",
            &response,
        ])
        .exits(0)
        .json();
    assert_eq!((&json["verified"], &json["fresh"]), (&true.into(), &false.into()));
}

#[test]
fn an_old_response_is_refused_with_max_age() {
    let user = User::new();
    let (policy, request, response) =
        (example("policy.txt"), example("request.http"), example("response.http"));
    let run = user.run(&[
        "verify",
        "--policy",
        &policy,
        "--request",
        &request,
        "--response",
        &response,
        "--max-age",
        "60",
        "--output",
        "json",
    ]);
    assert_eq!(run.json()["verified"], false);
    assert_eq!(run.json()["code"], "too-old");
    assert_eq!(run.exit, 3);
}

#[test]
fn an_invalid_command_line_exits_with_2() {
    let user = User::new();
    user.run(&["verify"]).exits(2);
    user.run(&["verify", "--nonsense"]).exits(2);
    user.run(&["verify", "--request", &example("request.http"), "--response", "x"])
        .fails(2, "policy-needed");
}
