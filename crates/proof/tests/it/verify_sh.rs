//! Tests that `docs/verify.sh`, which uses bash and openssl, agrees with the verifier.

use crate::{
    example::{POLICY, REQUEST, RESPONSE, judge},
    invalid_proofs::{SMALL_ORDER, key},
    sealed::{ORIGIN, Sealed, TIME_S, named_line},
    second_opinion::{TestRng, exchanges},
};
use quorate_proof::{KeyKind, VerifierKey, write_request, write_response};
use quorate_testing::skip;
use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
};

/// A temporary directory that is removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new() -> Self {
        static COUNT: AtomicUsize = AtomicUsize::new(0);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("quorate-verify-sh-{}-{number}", std::process::id());
        let path = std::env::temp_dir().join(name);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Whether bash 5 and openssl 3 are installed. Every CI image has them.
fn is_runnable() -> bool {
    let is_installed = Command::new("bash")
        .args(["-c", "[[ ${BASH_VERSINFO[0]} -ge 5 && $(openssl version) == OpenSSL\\ 3* ]]"])
        .status()
        .is_ok_and(|status| status.success());
    let required = std::env::var("QUORATE_SECOND_OPINIONS").is_ok_and(|how| how == "required");
    assert!(is_installed || !required, "bash 5 and openssl 3 are required but not installed");
    if !is_installed {
        skip("no bash 5 with openssl 3");
    }
    is_installed
}

/// Runs the script. Returns its output, or its exit code and error message.
fn run(policy: &[u8], request: &[u8], response: &[u8]) -> Result<String, (Option<i32>, String)> {
    let dir = TempDir::new();
    let path_of = |name: &str| dir.0.join(name);
    std::fs::write(path_of("policy.txt"), policy).unwrap();
    std::fs::write(path_of("request.http"), request).unwrap();
    std::fs::write(path_of("response.http"), response).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/verify.sh");
    let output =
        Command::new("bash").arg(script).arg(&dir.0).arg(path_of("policy.txt")).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).trim_end().to_owned();
    if output.status.success() {
        Ok(text(output.stdout))
    } else {
        Err((output.status.code(), text(output.stderr)))
    }
}

/// Returns the line that the script should print, or `None` if verification should fail.
fn expected(policy: &[u8], request: &[u8], response: &[u8]) -> Option<String> {
    let verdict = judge(policy, request, response).ok()?;
    let fresh = if verdict.fresh { "" } else { ", not fresh" };
    let keys = if verdict.development { " (development keys)" } else { "" };
    Some(format!(
        "verified{fresh}: {} of {} replicas, entry {}{keys}",
        verdict.signers, verdict.replicas, verdict.facts.index
    ))
}

/// Asserts that the script and the verifier agree. Returns whether the exchange verified.
fn assert_agreement(policy: &[u8], request: &[u8], response: &[u8]) -> bool {
    let ours = expected(policy, request, response);
    match run(policy, request, response) {
        Ok(line) => assert_eq!(Some(line), ours),
        Err((code, reason)) => {
            assert_eq!(code, Some(3), "{reason}");
            assert!(reason.contains("not verified: "), "{reason}");
            assert_eq!(ours, None, "{reason}");
            return false;
        }
    }
    true
}

fn assert_agreement_on(sealed: &Sealed) -> bool {
    let request = write_request(&sealed.sent, "127.0.0.1");
    let response = write_response(&sealed.received, &sealed.sent.method);
    assert_agreement(sealed.policy.as_bytes(), &request, &response)
}

#[test]
fn the_script_has_at_most_100_lines() {
    let script = include_str!("../../../../docs/verify.sh");
    assert!(script.lines().count() <= 100);
}

#[test]
fn the_worked_example_and_richer_exchanges_pass_the_script() {
    if is_runnable() {
        assert_eq!(
            run(POLICY.as_bytes(), REQUEST, RESPONSE).as_deref(),
            Ok("verified: 3 of 4 replicas, entry 5")
        );
        for [policy, request, response] in exchanges() {
            assert!(assert_agreement(&policy, &request, &response));
        }
    }
}

/// Compares both on random one-byte changes of the exchanges. Returns how many still verify.
fn sample(seed: u64, count: usize) -> usize {
    let originals = exchanges();
    let mut rng = TestRng(seed);
    let mut passes = 0;
    for _attempt in 0..count {
        let mut files = originals[rng.below(originals.len())].clone();
        // Each seed changes only one of the three files.
        rng.mutate(&mut files[usize::try_from(seed % 3).unwrap_or(0)]);
        let [policy, request, response] = files;
        passes += usize::from(assert_agreement(&policy, &request, &response));
    }
    passes
}

#[test]
fn the_script_agrees_on_one_byte_changes() {
    if is_runnable() {
        let passes = std::thread::scope(|scope| {
            let samples = [(3, 20), (4, 20), (5, 40)];
            let threads = samples.map(|(seed, count)| scope.spawn(move || sample(seed, count)));
            threads.map(|thread| thread.join().unwrap())
        });
        println!("still verified: {passes:?} of 20 policies, 20 requests, 40 responses");
    }
}

#[test]
#[ignore = "slow"]
fn the_script_agrees_on_many_one_byte_changes_slow() {
    if is_runnable() {
        std::thread::scope(|scope| {
            for seed in 3..12 {
                scope.spawn(move || sample(seed, 150));
            }
        });
    }
}

#[test]
fn the_script_recognizes_a_refusal() {
    if is_runnable() {
        let problem = r#"{"status":400,"code":"key-form","detail":"no","proven":false}"#;
        let length = problem.len();
        let refusal =
            format!("HTTP/1.1 400 Bad Request\r\nContent-Length: {length}\r\n\r\n{problem}");
        let (code, reason) = run(POLICY.as_bytes(), REQUEST, refusal.as_bytes()).unwrap_err();
        assert_eq!(code, Some(3));
        assert!(reason.contains("a refusal") && reason.contains("key-form"), "{reason}");
    }
}

#[test]
fn a_file_that_is_missing_or_a_folder_is_refused_by_the_script() {
    if is_runnable() {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/verify.sh");
        let dir = TempDir::new();
        for policy in [dir.0.join("none"), dir.0.clone()] {
            let status = Command::new("bash").arg(&script).args([&dir.0, &policy]).output();
            assert_eq!(status.unwrap().status.code(), Some(3));
        }
        let usage = Command::new("bash").arg(&script).output().unwrap();
        assert_eq!(usage.status.code(), Some(2));
    }
}

#[test]
fn the_script_avoids_the_pitfalls_of_bash_and_openssl() {
    if !is_runnable() {
        return;
    }
    let replaced = |file: &[u8], from: &str, to: &str| {
        let text = String::from_utf8(file.to_vec()).unwrap();
        assert!(text.contains(from), "{from}");
        text.replacen(from, to, 1).into_bytes()
    };
    let policy = POLICY.as_bytes();
    // `$( )` and `read` drop NUL bytes.
    for (from, to) in [
        ("Location", "Loca\0tion"),
        ("/orders", "/\0orders"),
        ("Created", "Created\0"),
        ("\r\n\r\n", "\r\n\0\r\n"),
        ("\r\n\r\n", "\r\n\r\0\n"),
    ] {
        assert!(!assert_agreement(policy, REQUEST, &replaced(RESPONSE, from, to)), "{to:?}");
    }
    assert!(!assert_agreement(policy, &[REQUEST, b"\0"].concat(), RESPONSE));
    assert!(!assert_agreement(&replaced(policy, "quorum", "quo\0rum"), REQUEST, RESPONSE));
    // Shell integers wrap at 2^63 and 2^64.
    for index in ["18446744073709551621", "9223372036854775813", "0x5", "05", "5#5", "a[0]"] {
        let response = replaced(RESPONSE, "Quorate-Index: 5", &format!("Quorate-Index: {index}"));
        assert!(!assert_agreement(policy, REQUEST, &response), "{index}");
    }
    // A shell could run or expand these names.
    for line in ["`exit`: a\r\n", "$HOME: $(exit)\r\n", "*: *\r\n", "a'b: \\\r\n"] {
        assert!(assert_agreement(
            policy,
            &replaced(REQUEST, "User-", &format!("{line}User-")),
            RESPONSE
        ));
    }
    // openssl accepts these keys, although anyone can forge their signatures.
    for weak in [SMALL_ORDER[0], SMALL_ORDER[4], SMALL_ORDER[10]] {
        let weak = VerifierKey::new("weak.example", KeyKind::Cosigner, key(weak));
        let policy = format!("{POLICY}witness weak {weak}\n");
        assert!(!assert_agreement(policy.as_bytes(), REQUEST, RESPONSE));
    }
}

#[test]
fn the_script_counts_and_rejects_signatures_as_the_verifier_does() {
    if !is_runnable() {
        return;
    }
    let mut sealed = Sealed::default();
    let head = sealed.head_text();
    let unknown = named_line("unknown.example", [1; 4], &[7; 72]);
    let invalid = sealed.quorum.cosigner_line(3, "another\n", TIME_S);
    let late = sealed.quorum.cosigner_line(3, &head, 1 << 63);
    let twice = sealed.quorum.checkpoint(&head, &[0, 1, 1]);
    let bare = format!("{head}\n{}", sealed.quorum.cosigner_line(0, &head, TIME_S));
    for (proof, passes) in [
        (sealed.proof() + &unknown, true),
        (sealed.proof() + &sealed.quorum.cosigner_line(3, &head, TIME_S), true),
        (sealed.proof() + &sealed.quorum.cosigner_line(0, &head, TIME_S), true),
        (sealed.proof() + &invalid, false),
        (sealed.proof() + &late, false),
        (sealed.proof() + "\n", false),
        (sealed.proof().replacen("@v1\n", "@v1\nextra AAAA\n", 1), false),
        (sealed.proof_with(&twice), false),
        (sealed.proof_with(&bare), false),
    ] {
        sealed.prove(&proof);
        assert_eq!(assert_agreement_on(&sealed), passes, "{proof}");
    }
}

#[test]
fn the_script_reads_policies_as_the_verifier_does() {
    if !is_runnable() {
        return;
    }
    let valid = Sealed::default().policy;
    for (from, to, passes) in [
        ("quorum replicas", "quorum r1", true),
        ("quorum replicas", "quorum r3", false),
        ("replicas 3 ", "replicas any ", true),
        ("replicas 3 ", "replicas all ", false),
        ("replicas 3 ", "replicas 0 ", false),
        ("replicas 3 ", "replicas 5 ", false),
        ("quorum replicas", "# note\n\n\t quorum\treplicas", true),
        ("quorum replicas", "quorum none", false),
        ("quorum replicas", "quorum replicas\nquorum replicas", false),
        (" r2 r3", " r2 r2", false),
        ("witness r1", "witness r0", false),
        (ORIGIN, "shop.example/quorate/5f2c9a17d0e84b63/hybrid", false),
    ] {
        let sealed = Sealed { policy: valid.replacen(from, to, 1), ..Sealed::default() };
        assert_ne!(sealed.policy, valid);
        assert_eq!(assert_agreement_on(&sealed), passes, "{to}");
    }
    // The script does not support nested groups, and reports that.
    let nested = valid.replace("quorum replicas", "group all 1 replicas\nquorum all");
    let sealed = Sealed { policy: nested, ..Sealed::default() };
    assert_eq!(sealed.outcome(), Ok(3));
    let request = write_request(&sealed.sent, "127.0.0.1");
    let response = write_response(&sealed.received, &sealed.sent.method);
    let (code, reason) = run(sealed.policy.as_bytes(), &request, &response).unwrap_err();
    assert_eq!(code, Some(3));
    assert!(reason.contains("nest"), "{reason}");
}
