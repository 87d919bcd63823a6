//! The test suite that every counter backend must pass. It is test code, so it may panic.

#![allow(clippy::panic, clippy::unwrap_used, reason = "test code reports failure by panicking")]

use super::{
    CertifyRequest, CounterBackend, CounterCertificate, CounterError, CounterOperation,
    CounterValue, statement,
};
use crate::batch::verify_single;
use quorate_types::{PublicKey, Slot, View};
use sha2::{Digest as _, Sha256};

fn value(view: u64, slot: u64) -> CounterValue {
    CounterValue { view: View(view), slot: Slot(slot) }
}

fn request(operation: CounterOperation, new: CounterValue, message: &[u8]) -> CertifyRequest {
    CertifyRequest { instance: 0, operation, new, message: message.to_vec() }
}

fn refused(result: Result<CounterCertificate, CounterError>) -> CounterValue {
    match result {
        Err(CounterError::Refused { at }) => at,
        other => panic!("the counter should have refused: {other:?}"),
    }
}

/// Runs the whole suite. Each call of `start` must start a new Ed25519 component for the chain.
///
/// # Panics
/// If a check fails.
pub fn run_suite(origin: &str, mut start: impl FnMut(&str) -> Box<dyn CounterBackend>) {
    let verifies = |key: &PublicKey, request: &CertifyRequest, certified: &CounterCertificate| {
        verify_single(key, &statement(origin, request, certified.old), &certified.signature)
    };
    certificates_match_their_requests(&mut *start(origin), verifies);
    no_two_messages_share_a_value(&mut *start(origin), verifies);
    reissues_certificates(&mut *start(origin));
    let [mut first, mut second] = [start(origin), start(origin)];
    assert_ne!(first.public_key(), second.public_key(), "each start generates a new key");
}

fn certificates_match_their_requests(
    counter: &mut dyn CounterBackend,
    verifies: impl Fn(&PublicKey, &CertifyRequest, &CounterCertificate) -> bool,
) {
    let key = counter.public_key().unwrap();
    let view_change = request(CounterOperation::Continuing, value(2, 0), b"left");
    let certified = counter.certify(&view_change).unwrap();
    assert!(certified.old == value(0, 0) && verifies(&key, &view_change, &certified));
    for slot in 1..=3 {
        let vote = request(CounterOperation::Share, value(2, slot), &slot.to_be_bytes());
        assert!(verifies(&key, &vote, &counter.certify(&vote).unwrap()));
    }
    assert_eq!(
        refused(counter.certify(&request(CounterOperation::Share, value(2, 5), b""))),
        value(2, 3)
    );
    assert_eq!(
        refused(counter.certify(&request(CounterOperation::Share, value(3, 1), b""))),
        value(2, 3)
    );
    let jump = request(CounterOperation::Continuing, value(2, 9), b"alone");
    let certified = counter.certify(&jump).unwrap();
    assert!(certified.old == value(2, 3) && verifies(&key, &jump, &certified));
    let view_change = request(CounterOperation::Continuing, value(4, 0), b"left");
    let certified = counter.certify(&view_change).unwrap();
    assert_eq!(certified.old, value(2, 9), "the certificate reveals the previous value");
    assert!(!verifies(&key, &view_change, &CounterCertificate { old: value(2, 0), ..certified }));
    // The highest slot of a view comes before the first slot of the next view.
    let far = request(CounterOperation::Continuing, value(4, u64::MAX), b"");
    counter.certify(&far).unwrap();
    assert_eq!(
        refused(counter.certify(&request(CounterOperation::Share, value(4, 0), b""))).slot.0,
        u64::MAX
    );
    counter.certify(&request(CounterOperation::Continuing, value(5, 0), b"")).unwrap();
    let other =
        CertifyRequest { instance: 1, ..request(CounterOperation::Share, value(0, 1), b"") };
    assert!(verifies(&key, &other, &counter.certify(&other).unwrap()), "one counter per instance");
}

/// Tries the attack on a published design that signs the XOR of the value and a hash from the
/// caller. There, two messages share a signature if their hashes differ by the XOR of their values.
fn no_two_messages_share_a_value(
    counter: &mut dyn CounterBackend,
    verifies: impl Fn(&PublicKey, &CertifyRequest, &CounterCertificate) -> bool,
) {
    let key = counter.public_key().unwrap();
    let mut first: [u8; 32] = Sha256::digest(b"pay alice").into();
    let one = request(CounterOperation::Share, value(0, 1), &first);
    let certified = counter.certify(&one).unwrap();
    first[31] ^= 1 ^ 2;
    let two = request(CounterOperation::Share, value(0, 2), &first);
    assert!(verifies(&key, &one, &certified) && !verifies(&key, &two, &certified));
    let next = counter.certify(&two).unwrap();
    assert!(!verifies(&key, &one, &next), "one signature is valid for two messages");
    let longer = request(CounterOperation::Share, value(0, 1), &[&one.message[..], &[0]].concat());
    assert!(!verifies(&key, &longer, &certified));
    assert_eq!(refused(counter.certify(&longer)), value(0, 2));
}

/// Checks that a repeated request gets the same certificate, and that another message for the same
/// value gets none.
///
/// # Panics
/// If a check fails.
pub fn reissues_certificates(counter: &mut dyn CounterBackend) {
    let votes: Vec<_> = (1..=9u64)
        .map(|it| request(CounterOperation::Share, value(0, it), &it.to_be_bytes()))
        .collect();
    let first: Vec<_> = votes.iter().map(|vote| counter.certify(vote).unwrap()).collect();
    let view_change = request(CounterOperation::Continuing, value(1, 0), b"left");
    let certified = counter.certify(&view_change).unwrap();
    let again: Vec<_> = votes.iter().map(|vote| counter.certify(vote).unwrap()).collect();
    assert_eq!((first, counter.certify(&view_change)), (again, Ok(certified)));
    let other = request(CounterOperation::Share, value(0, 4), b"another");
    assert_eq!(refused(counter.certify(&other)), value(1, 0));
}
