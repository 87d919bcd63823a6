//! Layer 2 with real processes, including kills at critical moments.

pub(crate) mod clients;
mod deploy;
mod faults;
mod forced;
mod large;
mod lost_disk;
mod members;
mod mounts;
mod operations;
mod program;
mod released;

use crate::{
    binary::User,
    cluster::MockCluster,
    running::{Dev, free_ports, gateway, status_of, wait_for},
};

use quorate_crypto::{Role, SecretKey};
use quorate_proof::{
    Policy, Strict, parse_request, parse_response,
    receipt::{LayerMember, Seal, Word, layer_lines, outcome_of, verify_soft},
    write_response,
};
use quorate_rollup::message::Evidence;
use quorate_types::Digest;
use serde_json::Value;
use std::{fs, path::Path};

pub(crate) fn sequencer(ready: &Value, i: usize) -> String {
    ready["sequencers"][i]["gateway"].as_str().unwrap().to_owned()
}

/// Waits until a sequencer leads with a standby, and returns its number.
pub(crate) fn paired_leader(ready: &Value) -> usize {
    let leads = |i: &usize| {
        let status = status_of(&sequencer(ready, *i));
        status["role"] == "leading" && status["paired"] == true
    };
    let mut leader = None;
    wait_for("a pair", || {
        leader = (0..2).find(leads);
        leader.is_some()
    });
    leader.unwrap()
}

/// Sends a `PUT` to the sequencers, saves the exchange, and returns the receipt's id.
#[track_caller]
fn put(user: &User, ready: &Value, folder: &str) -> String {
    let (first, other) = (sequencer(ready, 0), sequencer(ready, 1));
    let url = format!("{first}/kv/{folder}");
    let arguments = ["curl", "--save", folder, "-X", "PUT", "-d", folder, "--also", &other, &url];
    let run = user.run(&arguments).exits(0);
    assert!(run.stderr.starts_with("soft: sequencer s"), "{run:?}");
    let (_, id) = run.stderr.split_once("receipt ").unwrap();
    id[..32].to_owned()
}

/// Fetches the final receipt of a saved exchange, and checks both offline.
#[track_caller]
fn settle(user: &User, ready: &Value, folder: &str, id: &str) {
    let from = format!("{},{}", sequencer(ready, 0), sequencer(ready, 1));
    wait_for("a final receipt", || {
        let run = user.run(&["receipt", "--from", &from, "--save", folder, id]);
        assert_ne!(run.exit, 3, "a promise was broken: {run:?}");
        run.stdout.starts_with("verified: ")
    });
    assert!(verify(user, ready, folder).starts_with("verified: "));
}

#[track_caller]
fn verify(user: &User, ready: &Value, folder: &str) -> String {
    let (request, response) = (format!("{folder}/request.http"), format!("{folder}/response.http"));
    let policy = ready["policy"].as_str().unwrap();
    let arguments = ["verify", "--policy", policy, "--request", &request, "--response", &response];
    user.run(&arguments).exits(0).stdout
}

#[test]
fn a_response_gets_a_soft_receipt_at_once_and_a_final_one_shortly_after() {
    let user = User::new();
    let mut dev = Dev::start(&user, &["--layer2", "--port", &free_ports().to_string()]);
    let ready = dev.event("ready");
    let id = put(&user, &ready, "a");
    assert!(verify(&user, &ready, "a").starts_with("soft: sequencer s"));
    settle(&user, &ready, "a", &id);
    let status = user.run(&["status", &sequencer(&ready, 0)]).exits(0).stdout;
    assert!(status.contains("\nrole: ") && status.contains("\nfinal height: "), "{status}");
    let url = format!("{}/kv/a", sequencer(&ready, 0));
    let run =
        user.run(&["curl", "--wait", "final", "--also", &sequencer(&ready, 1), &url]).exits(0);
    assert!(run.stderr.starts_with("verified: "), "{run:?}");
    assert_eq!(run.stdout, "a");

    let leader = sequencer(&ready, paired_leader(&ready));
    let bench = ["bench", "--target", &leader, "--rate", "10", "--warm-up", "0", "--duration", "1"];
    let run = user.run(&bench).fails(1, "bench-no-answers");
    assert!(run.stderr.contains("is a sequencer") && run.stderr.contains("--unproven"), "{run:?}");

    // A client that the sequencers ignore sends to any replica, and gets the path of its response.
    let url = format!("{}/kv/a", gateway(&ready, 2));
    let run = user.run(&["curl", &url]).exits(0);
    let queued: Value = serde_json::from_str(&run.stdout).unwrap();
    let response = format!("{}{}", gateway(&ready, 3), queued["answer"].as_str().unwrap());
    wait_for("the forced request's response", || {
        user.run(&["curl", &response]).exits(0).stdout == "a"
    });

    // The audit executes the log's batches again.
    let run = user.run(&["audit", &gateway(&ready, 0)]).exits(0);
    assert!(run.stdout.contains("; re-executed, "), "{run:?}");

    let run = user.run(&["receipt", "--from", &sequencer(&ready, 0), &"0".repeat(32)]).exits(1);
    assert!(run.stderr.contains("error[not-found]"), "{run:?}");
    convict_byzantine_sequencer(&user, &ready);
    assert_eq!(dev.stop(), Some(0));
}

/// Copies the exchange `b` to `forged`, with a different status that its sequencer's key signs.
/// Returns the sequencer's name.
fn forge_response(user: &User, ready: &Value) -> String {
    let policy = fs::read_to_string(ready["policy"].as_str().unwrap()).unwrap();
    let policy = Policy::parse(&policy).unwrap();
    let read = |name| fs::read(user.path(name)).unwrap();
    let sent = parse_request(&read("b/request.http")).unwrap();
    let mut received = parse_response(&read("b/response.http"), &sent.method).unwrap();
    let mut receipt = verify_soft(&policy, &Strict, &sent, &received).unwrap().receipt;
    received.status = 403;
    let at = (receipt.place, receipt.time, receipt.salt);
    receipt.seal.outcomes = outcome_of(&policy, (&sent, &received), at).unwrap().0.leaf();
    let key = Path::new(ready["dir"].as_str().unwrap()).join(&receipt.promise.0).join("client.key");
    let text = receipt.seal.text(Word::Promise, policy.origin_text());
    receipt.promise.1 = SecretKey::read(&key, Role::Client).unwrap().sign(text.as_bytes());
    receipt.second = None;
    received.fields.iter_mut().find(|(name, _)| name == "quorate-soft").unwrap().1 =
        receipt.value();
    fs::create_dir(user.path("forged")).unwrap();
    fs::write(user.path("forged/request.http"), read("b/request.http")).unwrap();
    fs::write(user.path("forged/response.http"), write_response(&received, &sent.method)).unwrap();
    receipt.promise.0
}

fn convict_byzantine_sequencer(user: &User, ready: &Value) {
    put(user, ready, "b");
    let (name, policy) = (forge_response(user, ready), ready["policy"].as_str().unwrap());
    let (from, gateway) =
        (format!("{},{}", sequencer(ready, 0), sequencer(ready, 1)), gateway(ready, 0));
    let accuse =
        ["evidence", "accuse", "--policy", policy, "--from", &from, "--gateways", &gateway];
    user.run(&[&accuse[..], &["b"]].concat()).fails(1, "evidence-none");
    let data = format!("--data={}/r0/data", ready["dir"].as_str().unwrap());
    let ways = [("b", "two-answers"), (&data, "false-answer"), ("--submit", "false-answer")];
    for (more, charge) in ways {
        user.run(&[&accuse[..], &["forged", more]].concat()).exits(0);
        let file = format!("forged/evidence-{name}.json");
        let output = user.run(&["verify", "--policy", policy, "--evidence", &file]).exits(0).stdout;
        assert!(
            output.starts_with(&format!("convicted: sequencer {name} of {charge}: ")),
            "{output}"
        );
    }
}

#[test]
fn layer_2_settles_on_cometbft() {
    let Some(program) = crate::cometbft::program() else { return };
    let (user, port) = (User::new(), free_ports().to_string());
    let mut dev = Dev::start(
        &user,
        &["--layer2", "--engine", "cometbft", "--cometbft", &program, "--port", &port],
    );
    let ready = dev.event("ready");
    let id = put(&user, &ready, "a");
    settle(&user, &ready, "a", &id);
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn a_sequencer_that_signed_two_orders_is_convicted_offline() {
    let (user, cluster) = (User::new(), MockCluster::new(3, "dev.localhost"));
    let keys: Vec<_> =
        (0..2).map(|i| SecretKey::from_seed(Role::Client, &[b's' + i; 32])).collect();
    let sequencer =
        |(i, key): (usize, &SecretKey)| LayerMember { name: format!("s{i}"), key: key.public() };
    let sequencers: Vec<_> = keys.iter().enumerate().map(sequencer).collect();
    let policy = user.write("policy.txt", layer_lines(&sequencers) + cluster.policy.text());
    let signed = |chain: u8| {
        let (chain, outcomes) = (Digest([chain; 32]), Digest::ZERO);
        let (epoch, first, next, synced) = (4, 17, 18, true);
        let (clock, end, hold) = (1, 2, 2);
        let seal = Seal { epoch, first, next, chain, outcomes, clock, end, hold, synced };
        let text = seal.text(Word::Seal, cluster.policy.origin_text());
        (seal, Word::Seal, keys[1].sign(text.as_bytes()))
    };
    let check = |sequencer, seals| {
        let evidence = user.write("evidence.json", Evidence { sequencer, seals }.to_json());
        user.run(&["verify", "--policy", &policy, "--evidence", &evidence])
    };
    let output = check(1, [signed(1), signed(2)]).exits(0).stdout;
    assert!(output.starts_with("convicted: sequencer s1 of two-orders: "), "{output}");
    check(0, [signed(1), signed(2)]).fails(3, "evidence-wrong");
    check(1, [signed(1), signed(1)]).fails(3, "evidence-wrong");
    let mut forged = signed(2);
    forged.0.chain = Digest([3; 32]);
    check(1, [signed(1), forged]).fails(3, "evidence-wrong");
}
