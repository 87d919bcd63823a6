//! Runs one hot stage in isolation. `cargo xtask instructions` runs each stage under valgrind, once
//! and several times, and takes the difference of the instruction counts.
//!
//! ```text
//! cargo run --release -p quorate-sim --example stages -- verify 3
//! verify 3
//! ```

use quorate_proof::{Policy, Strict, parse_request, parse_response, verify};
use quorate_service::State;
use quorate_sim::{Signatures, faults::scenario::Scenario, run};
use quorate_types::{Asked, Batch, Index, Item, Request, Salt, UnixMillis, Wire};
use std::{error::Error, hint::black_box, sync::Arc};

/// The number of requests in a batch under load.
const REQUESTS: u64 = 50;

/// The number of keys in the service's state.
const KEYS: u64 = 10_000;

type Stage = fn(u32) -> Result<(), Box<dyn Error>>;

/// Each stage takes the number of repetitions.
const STAGES: [(&str, Stage); 5] = [
    ("codec", codec),
    ("root", root),
    ("verify", verify_response),
    ("pipeline", |times| pipeline(times, Signatures::Macs)),
    ("pipeline-signed", |times| pipeline(times, Signatures::Real)),
];

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, times] = arguments.as_slice() else {
        for (name, _) in STAGES {
            println!("{name}");
        }
        return Ok(());
    };
    let found = STAGES.iter().find(|(stage, _)| stage == name);
    let (_, stage) = found.ok_or_else(|| format!("unknown stage `{name}`"))?;
    stage(times.parse()?)?;
    println!("{name} {times}");
    Ok(())
}

/// Encodes and decodes a batch.
fn codec(times: u32) -> Result<(), Box<dyn Error>> {
    let batch = batch();
    for _ in 0..times {
        let bytes = black_box(&batch).to_wire();
        black_box(Batch::from_wire(&bytes, bytes.len())?);
    }
    Ok(())
}

/// Applies the writes of a batch to a service's state, and computes the new root.
fn root(times: u32) -> Result<(), Box<dyn Error>> {
    let mut state = State::new();
    for key in 0..KEYS {
        state.put(format!("/kv/{key}"), vec![0x51; 512]);
    }
    state.root();
    for round in 0..u64::from(times) {
        for number in 0..REQUESTS {
            let key = (round * REQUESTS + number) * 7919 % KEYS;
            state.put(format!("/kv/{key}"), vec![0x52; 512]);
        }
        black_box(state.root());
    }
    Ok(())
}

/// Verifies the worked example's response against its policy, as a client does.
fn verify_response(times: u32) -> Result<(), Box<dyn Error>> {
    let policy = Policy::parse(include_str!("../../proof/testdata/example/policy.txt"))?;
    let request = parse_request(include_bytes!("../../proof/testdata/example/request.http"))?;
    let response = include_bytes!("../../proof/testdata/example/response.http");
    let response = parse_response(response, &request.method)?;
    for _ in 0..times {
        black_box(verify(&policy, &Strict, black_box(&request), black_box(&response))?);
    }
    Ok(())
}

/// Takes 100 requests through four replicas, from admission to the certificate. Both logs are in
/// memory, and the simulator's checks run too.
fn pipeline(times: u32, signatures: Signatures) -> Result<(), Box<dyn Error>> {
    let calm = Scenario::named("calm").ok_or("the scenario `calm` does not exist")?;
    for seed in 0..u64::from(times) {
        let mut plan = calm.plan(seed, Some(4));
        plan.signatures = signatures;
        (plan.clients, plan.requests) = (10, 10);
        let outcome = run(plan);
        if !outcome.failures.is_empty() {
            return Err(format!("{:?}", outcome.failures).into());
        }
    }
    Ok(())
}

fn batch() -> Batch {
    let item = |number: u64| {
        let request = Request {
            method: "PUT".to_owned(),
            path: format!("/kv/{number}"),
            query: "?".to_owned(),
            fields: vec![("content-type".to_owned(), "application/octet-stream".to_owned())],
            body: vec![0x51; 512].into(),
            salt: Salt([7; 16]),
            signature: None,
        };
        Item::Request(Asked { request: Arc::new(request), since: Index(number) })
    };
    Batch { time: UnixMillis(1), items: (0..REQUESTS).map(item).collect() }
}
