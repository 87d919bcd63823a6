//! Tests every one-byte change of a saved exchange.
//!
//! A change must fail verification, unless the byte is unsigned and has no effect on the verdict.
//! This file lists exactly which bytes may change, and how. The test fails if an unlisted change
//! still verifies, or if a listed change does not.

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

/// The role of a byte in a message, which determines how it may change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum ByteRole {
    /// A byte that a hash, a signature or the file format fixes.
    Bound,
    /// The name of a header that the verifier reads. Only the case of its letters may change.
    Name,
    /// The name of an ignored header. It may become any token.
    FreeName { first: bool, length: usize },
    /// The colon after such a name.
    FreeColon,
    /// The colon of a required header whose value is ignored.
    HostColon,
    /// The space between the colon and the value.
    Blank,
    /// An ignored value, or the reason phrase.
    FreeValue,
    /// The space before the reason phrase.
    ReasonBlank,
}

/// The headers that the verifier ignores, because they are neither covered nor required.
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

/// Whether this change to a byte with this role leaves the verdict unchanged.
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

/// Whether a change to the policy leaves the verdict unchanged. Whitespace may be repeated, the
/// line of a log key that did not sign may become a comment, and the threshold may decrease. That
/// is safe, because the policy is the verifier's own file.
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

/// Returns the replacements for a byte: all other values, or only those likely to be confused with
/// it.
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
