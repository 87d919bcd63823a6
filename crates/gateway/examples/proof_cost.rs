//! Measures the median time to write, send and verify the proof of one response, in microseconds on
//! one core.
//!
//! ```text
//! cargo run --release -p quorate-gateway --example proof_cost -- POLICY request.http response.http
//! {"verify_us":..,"text_us":..,"answer_us":..,"bare_us":..,"path":17,"proof_bytes":1700}
//! ```
//!
//! The arguments are a policy and the files that `quorate curl --save` writes. The default is the
//! specification's worked example, whose log is small. `verify` is a client's whole check, and
//! `text` is the formatting of the proof. `answer` is the time in which the gateway builds a
//! response with the proof, and `bare` is that time without it.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use quorate_gateway::{GatewayConfig, TimedResponse, Timing, cost::BenchWriter};
use quorate_proof::{
    Policy, ReceivedResponse, SentRequest, Strict, TlogProof, parse_request, parse_response, verify,
};
use quorate_types::{Digest, EntryFacts, Epoch, Proven, Response, Salt, UnixMillis};
use std::{error::Error, fs, hint::black_box, time::Instant};

const ROUNDS: usize = 5_000;

/// The prefixes of the headers that the gateway adds, besides `quorate-`.
const GATEWAY_HEADERS: [&str; 6] =
    ["content-digest", "content-length", "date", "link", "server-timing", "access-control"];

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (policy, request, response) = match arguments.as_slice() {
        [policy, request, response] => {
            (fs::read_to_string(policy)?, fs::read(request)?, fs::read(response)?)
        }
        [] => (
            include_str!("../../proof/testdata/example/policy.txt").to_owned(),
            include_bytes!("../../proof/testdata/example/request.http").to_vec(),
            include_bytes!("../../proof/testdata/example/response.http").to_vec(),
        ),
        _ => return Err("usage: proof_cost [POLICY REQUEST RESPONSE]".into()),
    };
    let policy = Policy::parse(&policy)?;
    let request = parse_request(&request)?;
    let response = parse_response(&response, &request.method)?;
    let costs = Costs::measure(&policy, &request, &response)?;
    println!("{costs}");
    Ok(())
}

/// The measured times in microseconds, and the proof that they are for.
struct Costs {
    verify: f64,
    text: f64,
    answer: f64,
    bare: f64,
    proof: TlogProof,
}

impl Costs {
    fn measure(
        policy: &Policy,
        request: &SentRequest,
        response: &ReceivedResponse,
    ) -> Result<Self, Box<dyn Error>> {
        verify(policy, &Strict, request, response)?;
        let verify = median_us(|| (), |()| verify(policy, &Strict, request, response).is_ok());
        let proven = reconstruct_proven(response)?;
        let proof = TlogProof::parse(&proven.proof)?;
        if proof.text() != proven.proof {
            return Err("formatting the parsed proof changes its text".into());
        }
        let text = median_us(|| (), |()| proof.text().len() == proven.proof.len());
        let answers = BenchWriter::new(&GatewayConfig::new(&policy.origin().name));
        let method = request.method.as_str();
        let timing = Timing { order_us: 12_345, exec_us: 67, sign_us: 8_901 };
        let answer = median_us(
            || TimedResponse { proven: proven.clone(), timing },
            |submitted| answers.proven(submitted, method).is_ok(),
        );
        let bare = median_us(
            || proven.response.clone(),
            |answer| answers.without_proof(answer, method).is_ok(),
        );
        Ok(Self { verify: verify?, text: text?, answer: answer?, bare: bare?, proof })
    }
}

impl std::fmt::Display for Costs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { verify, text, answer, bare, proof } = self;
        write!(
            f,
            "{{\"verify_us\":{verify:.3},\"text_us\":{text:.3},\"answer_us\":{answer:.3},\
             \"bare_us\":{bare:.3},\"path\":{},\"proof_bytes\":{}}}",
            proof.path.len(),
            proof.text().len()
        )
    }
}

/// Returns the median time of `work`, which must return true. `prepare` is not timed.
fn median_us<T>(prepare: impl Fn() -> T, work: impl Fn(T) -> bool) -> Result<f64, String> {
    let mut times = Vec::with_capacity(ROUNDS);
    for _ in 0..ROUNDS {
        let input = prepare();
        let start = Instant::now();
        let succeeded = work(black_box(input));
        times.push(start.elapsed());
        if !black_box(succeeded) {
            return Err("the measured operation failed".to_owned());
        }
    }
    times.sort();
    Ok(times[ROUNDS / 2].as_secs_f64() * 1e6)
}

/// Reconstructs the value that the replica passed to its gateway for this response.
fn reconstruct_proven(response: &ReceivedResponse) -> Result<Proven, Box<dyn Error>> {
    let header = |name: &str| {
        let found = response.fields.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str())
    };
    let encoded = header("quorate-proof").ok_or("the response has no proof")?;
    let proof = String::from_utf8(BASE64.decode(encoded.trim_matches(':'))?)?;
    let index = TlogProof::parse(&proof)?.index;
    let is_from_gateway = |name: &str| {
        GATEWAY_HEADERS.iter().chain(&["quorate-"]).any(|prefix| name.starts_with(prefix))
    };
    let fields =
        response.fields.iter().map(|(name, value)| (name.to_ascii_lowercase(), value.clone()));
    Ok(Proven {
        response: Response {
            status: response.status,
            fields: fields.filter(|(name, _)| !is_from_gateway(name)).collect(),
            body: response.body.clone(),
        },
        // Except for the index, only the length of these values matters.
        facts: EntryFacts {
            index,
            epoch: Epoch(0),
            time: UnixMillis(1_763_658_123_456),
            state: Digest([7; 32]),
            salt: Salt([7; 16]),
        },
        proof,
    })
}
