//! Tests that the JavaScript and Python verifiers give the same verdicts and codes as the Rust one,
//! for valid and corrupted exchanges.
//!
//! A test is skipped, and says so, if Node or Python with `cryptography` is missing. With
//! `QUORATE_SECOND_OPINIONS=required`, a missing Python is a failure.

use crate::{
    example::{POLICY, REQUEST, RESPONSE, judge},
    sealed::{Draft, Files, files, header},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_proof::Coverage;
use quorate_testing::skip;
use serde_json::{Value, json};
use std::{
    io::Write as _,
    process::{Command, Stdio},
};

/// Returns the worked example, and exchanges that use most features.
fn exchanges() -> Vec<Files> {
    let rich = |method: &str, status| {
        let coverage = Coverage {
            request: vec!["x-api-key".to_owned()],
            response: vec!["x-total".to_owned(), "content-range".to_owned()],
        };
        let mut draft = Draft { coverage, index: 617, size: 1000, ..Draft::default() };
        draft.request.method = method.to_owned();
        draft.request.query = "?q=%3F&r".to_owned();
        draft.request.fields.insert(1, header("cookie", "a=1; b=2"));
        draft.request.fields.push(header("x-api-key", ""));
        draft.response.status = status;
        for (name, value) in [("set-cookie", "a=1"), ("set-cookie", "b=2, c"), ("x-total", "1")] {
            draft.response = draft.response.with_field(name, value);
        }
        files(draft)
    };
    let mut unkeyed = Draft { index: 0, size: 1, ..Draft::default() };
    unkeyed.request.fields.retain(|(name, _)| name != "idempotency-key");
    vec![
        [POLICY.as_bytes().to_vec(), REQUEST.to_vec(), RESPONSE.to_vec()],
        rich("POST", 200),
        rich("HEAD", 200),
        rich("DELETE", 204),
        files(unkeyed),
    ]
}

/// A deterministic pseudo-random generator, which saves a dependency.
struct Lcg(u64);

impl Lcg {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963);
        usize::try_from(self.0 >> 33).unwrap() % end
    }

    /// Changes, removes or duplicates one byte of a file.
    fn mutate(&mut self, file: &mut Vec<u8>) {
        let at = self.below(file.len());
        match self.below(5) {
            0 => drop(file.remove(at)),
            1 => file.insert(at, file[at]),
            2 => file[at] = b"\0\t\n\r #:=0129Aa+/\x7f\x80\xff"[self.below(19)],
            _ => file[at] ^= 1 << self.below(8),
        }
    }
}

fn cases() -> Vec<Files> {
    let originals = exchanges();
    let mut random = Lcg(20_263);
    let mutant = |_| {
        let mut files = originals[random.below(originals.len())].clone();
        let which = random.below(3);
        random.mutate(&mut files[which]);
        files
    };
    let mutants: Vec<Files> = (0..1000).map(mutant).collect();
    [originals, mutants].concat()
}

/// Returns the verifier's verdicts, in order.
fn run_verifier(command: &mut Command, cases: &[Files]) -> Vec<Value> {
    let input_line = |files: &Files| {
        let [policy, request, response] = files.each_ref().map(|file| STANDARD.encode(file));
        format!("{}\n", json!({"policy": policy, "request": request, "response": response}))
    };
    let lines: String = cases.iter().map(input_line).collect();
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let writer = std::thread::spawn(move || stdin.write_all(lines.as_bytes()));
    let output = child.wait_with_output().unwrap();
    writer.join().unwrap().unwrap();
    assert!(output.status.success());
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn assert_same_verdicts(command: &mut Command) {
    let cases = cases();
    let verdicts = run_verifier(command, &cases);
    assert_eq!(verdicts.len(), cases.len());
    let mut verified = 0;
    for ([policy, request, response], verdict) in cases.iter().zip(verdicts) {
        let ours = match judge(policy, request, response) {
            Ok(v) => json!({
                "signers": v.signers, "replicas": v.replicas, "index": v.facts.index.0,
                "fresh": v.fresh,
            }),
            Err(code) => json!({"refused": code}),
        };
        verified += usize::from(ours.get("refused").is_none());
        let shown =
            || [policy, request, response].map(|file| String::from_utf8_lossy(file).into_owned());
        assert_eq!(verdict, ours, "{:#?}", shown());
    }
    assert!(verified > exchanges().len(), "only {verified} of {} verified", cases.len());
}

fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

fn script_path(name: &str) -> String {
    format!("{}/tests/verifiers/{name}", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn the_javascript_module_agrees_on_every_verdict_and_code() {
    let has_ed25519 = "crypto.subtle.generateKey('Ed25519', true, ['sign']).then(() => 0)";
    if !succeeds(Command::new("node").args(["-e", has_ed25519])) {
        skip("there is no Node with Ed25519 in WebCrypto");
        return;
    }
    assert_same_verdicts(Command::new("node").arg(script_path("run.mjs")));
}

#[test]
fn the_python_module_agrees_on_every_verdict_and_code() {
    if !succeeds(Command::new("python3").args(["-c", "import cryptography"])) {
        let required = std::env::var("QUORATE_SECOND_OPINIONS").is_ok_and(|how| how == "required");
        assert!(!required, "python3 with cryptography is required and absent");
        skip("python3 has no cryptography");
        return;
    }
    assert_same_verdicts(Command::new("python3").arg(script_path("run.py")));
}
