//! Every one-byte change of a saved exchange.
//!
//! A change either makes the verdict fail, or stands in a byte that no signature covers and that
//! changes nothing: which bytes these are, and what they may become, is said here exactly, and a
//! change that survives without being listed fails the test, as does a listed one that does not.

use crate::example::{POLICY, REQUEST, RESPONSE, judge, judge_by};
use quorate_proof::{Policy, Verdict};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Change {
    Set(u8),
    Delete,
    Double,
}

fn changed(file: &[u8], index: usize, change: Change) -> Vec<u8> {
    let mut file = file.to_vec();
    match change {
        Change::Set(byte) => file[index] = byte,
        Change::Delete => {
            file.remove(index);
        }
        Change::Double => file.insert(index, file[index]),
    }
    file
}

/// Where a byte stands in a message, as far as it matters to what it may become.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ByteRole {
    /// Bound by a hash, a signature or the form of the file.
    Bound,
    /// A field's name that is looked for: letters may change case.
    Name,
    /// The name of a field that nobody looks for: any token.
    FreeName { first: bool, length: usize },
    /// The colon after such a name.
    FreeColon,
    /// The colon of a field that must stand, but whose value does not matter.
    HostColon,
    /// The blank between colon and value.
    Blank,
    /// A value that nobody looks at, or the reason phrase.
    FreeValue,
    /// The blank before the reason phrase.
    ReasonBlank,
}

/// Fields that the verifier ignores: the exchange does not cover them, and no rule asks for them.
const FREE: [&str; 3] = ["User-Agent", "Link", "Server-Timing"];

fn roles(file: &[u8]) -> Vec<ByteRole> {
    let mut roles = vec![ByteRole::Bound; file.len()];
    let end = file.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
    let mut index = 0;
    for (number, line) in file[..end].split(|&byte| byte == b'\n').enumerate() {
        let line = std::str::from_utf8(line).unwrap().trim_end_matches('\r');
        let line_roles = &mut roles[index..index + line.len()];
        index += line.len() + 2;
        if number == 0 {
            if let Some(reason) = line.strip_prefix("HTTP/1.1 201 ") {
                let start = line.len() - reason.len();
                line_roles[start..].fill(ByteRole::FreeValue);
                line_roles[start - 1] = ByteRole::ReasonBlank;
            }
            continue;
        }
        let colon = line.find(": ").unwrap();
        let name = &line[..colon];
        line_roles[..colon].fill(ByteRole::Name);
        line_roles[colon + 1] = ByteRole::Blank;
        if name == "Host" {
            line_roles[colon] = ByteRole::HostColon;
            line_roles[colon + 1..].fill(ByteRole::FreeValue);
        }
        if FREE.contains(&name) {
            line_roles[..colon].fill(ByteRole::FreeName { first: false, length: colon });
            line_roles[0] = ByteRole::FreeName { first: true, length: colon };
            line_roles[colon] = ByteRole::FreeColon;
            line_roles[colon + 1..].fill(ByteRole::FreeValue);
        }
    }
    roles
}

fn is_token(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte)
}

fn is_value(byte: u8) -> bool {
    byte == b'\t' || (b' '..=b'~').contains(&byte) || byte >= 0x80
}

/// Whether a change leaves the verdict as it was, by the place in which it stands.
fn survives(role: ByteRole, before: u8, change: Change) -> bool {
    match (role, change) {
        (ByteRole::Bound, _) => false,
        (ByteRole::Name, Change::Set(byte)) => byte.eq_ignore_ascii_case(&before),
        (ByteRole::Name, _) => false,
        // A colon inside a name makes the rest of it part of the value.
        (ByteRole::FreeName { first, .. }, Change::Set(byte)) => {
            is_token(byte) || (byte == b':' && !first)
        }
        (ByteRole::FreeName { length, .. }, Change::Delete) => length > 1,
        (ByteRole::FreeName { .. }, Change::Double) => true,
        (ByteRole::FreeColon | ByteRole::HostColon, change) => change == Change::Double,
        (ByteRole::Blank, Change::Set(byte)) => byte == b'\t',
        (ByteRole::Blank, Change::Delete | Change::Double) => true,
        (ByteRole::FreeValue, Change::Set(byte)) => is_value(byte),
        (ByteRole::FreeValue, Change::Delete | Change::Double) => true,
        (ByteRole::ReasonBlank, change) => change == Change::Double,
    }
}

/// What may become of the policy without touching the verdict: blanks, which separate whatever
/// their number; log lines of replicas whose log did not sign, which may become comments; and the
/// threshold, which may become smaller. All of these are the verifier's own file.
fn policy_survives(index: usize, change: Change) -> bool {
    let text = POLICY.as_bytes();
    let starts_line = index == 0 || text[index - 1] == b'\n';
    let threshold = POLICY.find("replicas 3").unwrap() + "replicas ".len();
    match (text[index], change) {
        (b' ', Change::Set(byte)) => byte == b'\t',
        (b' ' | b'\n', Change::Double) => true,
        (b'l', Change::Set(b'#')) => starts_line && index != 0,
        (b'3', Change::Set(b'1' | b'2')) => index == threshold,
        _ => false,
    }
}

/// All bytes, or those that are likely to be mistaken for what stands there.
fn bytes(before: u8, all: bool) -> Vec<u8> {
    if all {
        return (0..=255).filter(|&byte| byte != before).collect();
    }
    let mut bytes: Vec<u8> = (0..8).map(|bit| before ^ (1 << bit)).collect();
    bytes.extend(b"\0\t\n\r #:=0129Aa+/\x7f\x80\xff");
    bytes.sort_unstable();
    bytes.dedup();
    bytes.retain(|&byte| byte != before);
    bytes
}

fn sweep(file: &[u8], all: bool, listed: impl Fn(usize, Change) -> bool, verifier: impl Judge) {
    let original = judge(POLICY.as_bytes(), REQUEST, RESPONSE).unwrap();
    let mut survivors = 0;
    for index in 0..file.len() {
        let set = bytes(file[index], all).into_iter().map(Change::Set);
        for change in set.chain([Change::Delete, Change::Double]) {
            let verdict = verifier.judge(&changed(file, index, change));
            let expected = listed(index, change);
            survivors += usize::from(expected);
            match verdict {
                Ok(verdict) => {
                    assert!(expected, "byte {index} survives {change:?}");
                    assert_eq!(verdict, original, "byte {index}, {change:?}");
                }
                Err(code) => assert!(!expected, "byte {index} does not survive {change:?}: {code}"),
            }
        }
    }
    assert!(survivors > 0);
}

trait Judge {
    fn judge(&self, file: &[u8]) -> Result<Verdict, String>;
}

impl<F: Fn(&[u8]) -> Result<Verdict, String>> Judge for F {
    fn judge(&self, file: &[u8]) -> Result<Verdict, String> {
        self(file)
    }
}

fn sweep_request(all: bool) {
    let policy = Policy::parse(POLICY).unwrap();
    let roles = roles(REQUEST);
    sweep(
        REQUEST,
        all,
        |index, change| survives(roles[index], REQUEST[index], change),
        |file: &[u8]| judge_by(&policy, file, RESPONSE),
    );
}

fn sweep_response(all: bool) {
    let policy = Policy::parse(POLICY).unwrap();
    let roles = roles(RESPONSE);
    sweep(
        RESPONSE,
        all,
        |index, change| survives(roles[index], RESPONSE[index], change),
        |file: &[u8]| judge_by(&policy, REQUEST, file),
    );
}

fn sweep_policy(all: bool) {
    sweep(POLICY.as_bytes(), all, policy_survives, |file: &[u8]| judge(file, REQUEST, RESPONSE));
}

#[test]
fn a_byte_of_the_request_is_bound_or_listed() {
    sweep_request(false);
}

#[test]
fn a_byte_of_the_response_is_bound_or_listed() {
    sweep_response(false);
}

#[test]
fn a_byte_of_the_policy_is_bound_or_listed() {
    sweep_policy(false);
}

#[test]
#[ignore = "slow"]
fn every_byte_of_all_three_files_set_to_every_value_slow() {
    std::thread::scope(|scope| {
        scope.spawn(|| sweep_request(true));
        scope.spawn(|| sweep_response(true));
        sweep_policy(true);
    });
}

#[test]
fn every_byte_of_a_proof_that_holds_a_smallest_quorum_is_bound() {
    let mut sealed = crate::sealed::Sealed::default();
    let proof = sealed.proof().into_bytes();
    for index in 0..proof.len() {
        let set = bytes(proof[index], false).into_iter().map(Change::Set);
        for change in set.chain([Change::Delete, Change::Double]) {
            let Ok(text) = String::from_utf8(changed(&proof, index, change)) else { continue };
            assert!(sealed.outcome_of(&text).is_err(), "byte {index} survives {change:?}");
        }
    }
}
