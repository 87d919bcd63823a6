//! `quorate dev --layer2`: real processes, killed where it hurts.

mod faults;
mod forced;
mod mounts;
mod program;

use crate::{
    binary::Person,
    cluster::Cluster,
    running::{Dev, SOON, gateway, wait_for},
};
use quorate_client::{Call, Url, plain};
use quorate_crypto::{Role, SecretKey};
use quorate_proof::{
    Policy, Strict, parse_request, parse_response,
    receipt::{LayerMember, Seal, Word, layer_lines, outcome_of, verify_soft},
    write_response,
};
use quorate_rollup::message::Evidence;
use quorate_types::Digest;
use serde_json::Value;
use std::{
    fs,
    net::TcpListener,
    path::Path,
    sync::atomic::{AtomicU16, Ordering},
};

/// The first port of four replicas and two sequencers that nobody uses.
fn free_ports() -> String {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let process = u16::try_from(std::process::id() % 4).unwrap();
    // Tests that run side by side look at different ones.
    let first = 31_000 + NEXT.fetch_add(1, Ordering::Relaxed) % 10 * 10;
    let is_free = |port| TcpListener::bind(("127.0.0.1", port)).is_ok();
    let bases = (process..process + 4).map(|block| first + block % 4 * 400);
    let mut free = bases.filter(|base| {
        (0..4).flat_map(|step| (0..6).map(move |i| base + 100 * step + i)).all(is_free)
    });
    free.next().unwrap().to_string()
}

fn sequencer(ready: &Value, i: usize) -> String {
    ready["sequencers"][i]["gateway"].as_str().unwrap().to_owned()
}

/// Waits until a member leads with a standby; tells which.
fn paired_leader(ready: &Value) -> usize {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let leads = |i: &usize| {
        let endpoint = Url::parse(&sequencer(ready, *i)).unwrap().endpoint;
        let page =
            runtime.block_on(plain(&endpoint, Call::get("/.well-known/quorate/status", "?"), SOON));
        let status = page.ok().and_then(|it| serde_json::from_slice::<Value>(&it.body).ok());
        status.is_some_and(|it| it["role"] == "leading" && it["paired"] == true)
    };
    let mut leader = None;
    wait_for("a pair", || {
        leader = (0..2).find(leads);
        leader.is_some()
    });
    leader.unwrap()
}

/// Sends a `PUT` to the sequencers, and saves the exchange.
#[track_caller]
fn put(person: &Person, ready: &Value, (first, other): (usize, usize), folder: &str) -> String {
    let (first, other) = (sequencer(ready, first), sequencer(ready, other));
    let url = format!("{first}/kv/{folder}");
    let told = ["curl", "--save", folder, "-X", "PUT", "-d", folder, "--also", &other, &url];
    let run = person.run(&told).exits(0);
    assert!(run.stderr.starts_with("soft: sequencer s"), "{run:?}");
    let (_, id) = run.stderr.split_once("receipt ").unwrap();
    id[..32].to_owned()
}

/// Fetches the final receipt of a saved exchange, and checks both offline.
#[track_caller]
fn settle(person: &Person, ready: &Value, folder: &str, id: &str) {
    let from = format!("{},{}", sequencer(ready, 0), sequencer(ready, 1));
    wait_for("a final receipt", || {
        let run = person.run(&["receipt", "--from", &from, "--save", folder, id]);
        assert_ne!(run.exit, 3, "a promise was broken: {run:?}");
        run.stdout.starts_with("verified: ")
    });
    assert!(verify(person, ready, folder).starts_with("verified: "));
}

#[track_caller]
fn verify(person: &Person, ready: &Value, folder: &str) -> String {
    let (request, response) = (format!("{folder}/request.http"), format!("{folder}/response.http"));
    let policy = ready["policy"].as_str().unwrap();
    let told = ["verify", "--policy", policy, "--request", &request, "--response", &response];
    person.run(&told).exits(0).stdout
}

#[test]
fn an_answer_is_soft_at_once_and_final_a_moment_later() {
    let person = Person::new();
    let mut dev = Dev::start(&person, &["--layer2", "--port", &free_ports()]);
    let ready = dev.event("ready");
    let id = put(&person, &ready, (0, 1), "a");
    assert!(verify(&person, &ready, "a").starts_with("soft: sequencer s"));
    settle(&person, &ready, "a", &id);
    let status = person.run(&["status", &sequencer(&ready, 0)]).exits(0).stdout;
    assert!(status.contains("\nrole: ") && status.contains("\nfinal height: "), "{status}");
    let url = format!("{}/kv/a", sequencer(&ready, 0));
    let run =
        person.run(&["curl", "--wait", "final", "--also", &sequencer(&ready, 1), &url]).exits(0);
    assert!(run.stderr.starts_with("verified: "), "{run:?}");
    assert_eq!(run.stdout, "a");

    let leader = sequencer(&ready, paired_leader(&ready));
    let bench = ["bench", "--target", &leader, "--rate", "10", "--warm-up", "0", "--duration", "1"];
    let run = person.run(&bench).fails(1, "bench-no-answers");
    assert!(run.stderr.contains("is a sequencer") && run.stderr.contains("--unproven"), "{run:?}");

    // Who is ignored asks any replica, and learns where its answer will be.
    let url = format!("{}/kv/a", gateway(&ready, 2));
    let run = person.run(&["curl", &url]).exits(0);
    let told: Value = serde_json::from_str(&run.stdout).unwrap();
    let answer = format!("{}{}", gateway(&ready, 3), told["answer"].as_str().unwrap());
    wait_for("the forced answer", || person.run(&["curl", &answer]).exits(0).stdout == "a");

    // The whole log follows from its batches, executed again.
    let run = person.run(&["audit", &gateway(&ready, 0)]).exits(0);
    assert!(!run.stdout.contains("not executed"), "{run:?}");

    let run = person.run(&["receipt", "--from", &sequencer(&ready, 0), &"0".repeat(32)]).exits(1);
    assert!(run.stderr.contains("error[not-found]"), "{run:?}");
    a_client_convicts_a_sequencer_that_lied(&person, &ready);
    assert_eq!(dev.stop(), Some(0));
}

/// Saves the answer `b` once more as `lie`, with another status, as its sequencer would sign that.
/// Tells who that is.
fn falsify(person: &Person, ready: &Value) -> String {
    let policy = fs::read_to_string(ready["policy"].as_str().unwrap()).unwrap();
    let policy = Policy::parse(&policy).unwrap();
    let read = |name| fs::read(person.path(name)).unwrap();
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
    fs::create_dir(person.path("lie")).unwrap();
    fs::write(person.path("lie/request.http"), read("b/request.http")).unwrap();
    fs::write(person.path("lie/response.http"), write_response(&received, &sent.method)).unwrap();
    receipt.promise.0
}

fn a_client_convicts_a_sequencer_that_lied(person: &Person, ready: &Value) {
    put(person, ready, (0, 1), "b");
    let (name, policy) = (falsify(person, ready), ready["policy"].as_str().unwrap());
    let (from, gateway) =
        (format!("{},{}", sequencer(ready, 0), sequencer(ready, 1)), gateway(ready, 0));
    let accuse =
        ["evidence", "accuse", "--policy", policy, "--from", &from, "--gateways", &gateway];
    person.run(&[&accuse[..], &["b"]].concat()).fails(1, "evidence-none");
    for (more, charge) in [("b", "two-answers"), ("--submit", "false-answer")] {
        person.run(&[&accuse[..], &["lie", more]].concat()).exits(0);
        let file = format!("lie/evidence-{name}.json");
        let said = person.run(&["verify", "--policy", policy, "--evidence", &file]).exits(0).stdout;
        assert!(said.starts_with(&format!("convicted: sequencer {name} of {charge}: ")), "{said}");
    }
}

#[test]
fn layer_2_settles_on_cometbft() {
    let Some(program) = crate::cometbft::program() else { return };
    let (person, port) = (Person::new(), free_ports());
    let mut dev = Dev::start(
        &person,
        &["--layer2", "--engine", "cometbft", "--cometbft", &program, "--port", &port],
    );
    let ready = dev.event("ready");
    let id = put(&person, &ready, (0, 1), "a");
    settle(&person, &ready, "a", &id);
    assert_eq!(dev.stop(), Some(0));
}

#[test]
fn a_sequencer_that_signed_two_orders_is_convicted_offline() {
    let (person, cluster) = (Person::new(), Cluster::new(3, "dev.localhost"));
    let keys: Vec<_> =
        (0..2).map(|i| SecretKey::from_seed(Role::Client, &[b's' + i; 32])).collect();
    let member =
        |(i, key): (usize, &SecretKey)| LayerMember { name: format!("s{i}"), key: key.public() };
    let members: Vec<_> = keys.iter().enumerate().map(member).collect();
    let policy = person.write("policy.txt", layer_lines(&members) + cluster.policy.text());
    let signed = |chain: u8| {
        let (chain, outcomes) = (Digest([chain; 32]), Digest::ZERO);
        let (epoch, first, next, synced) = (4, 17, 18, true);
        let (clock, end, hold) = (1, 2, 2);
        let seal = Seal { epoch, first, next, chain, outcomes, clock, end, hold, synced };
        let text = seal.text(Word::Seal, cluster.policy.origin_text());
        (seal, Word::Seal, keys[1].sign(text.as_bytes()))
    };
    let check = |member, seals| {
        let evidence =
            person.write("evidence.json", Evidence { sequencer: member, seals }.to_json());
        person.run(&["verify", "--policy", &policy, "--evidence", &evidence])
    };
    let said = check(1, [signed(1), signed(2)]).exits(0).stdout;
    assert!(said.starts_with("convicted: sequencer s1 of two-orders: "), "{said}");
    check(0, [signed(1), signed(2)]).fails(3, "evidence-wrong");
    check(1, [signed(1), signed(1)]).fails(3, "evidence-wrong");
    let mut forged = signed(2);
    forged.0.chain = Digest([3; 32]);
    check(1, [signed(1), forged]).fails(3, "evidence-wrong");
}
