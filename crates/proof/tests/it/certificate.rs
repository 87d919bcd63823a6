//! Tests proofs that have all cosignatures in one line.

use crate::example::{POLICY, PROOF};
use quorate_proof::{
    Policy, Strict, TlogProof, VerifyError, certificate::with_certificate, verify_checkpoint,
};

fn example() -> (Policy, TlogProof) {
    let policy = Policy::parse(POLICY).unwrap();
    let proof = TlogProof::parse(&with_certificate(&policy, PROOF).unwrap()).unwrap();
    (policy, proof)
}

#[test]
fn a_certificate_proves_what_its_cosignatures_do_in_fewer_bytes() {
    let (policy, short) = example();
    let verdict = |proof: &TlogProof| verify_checkpoint(&policy, &Strict, &proof.checkpoint);
    assert_eq!(verdict(&short).unwrap(), verdict(&TlogProof::parse(PROOF).unwrap()).unwrap());
    assert_eq!(short.checkpoint.signatures.len(), 2);
    assert!(short.text().len() < PROOF.len());
}

#[test]
fn a_certificate_with_any_byte_changed_or_missing_proves_nothing() {
    let (policy, proof) = example();
    for index in 0..proof.checkpoint.signatures[1].bytes.len() {
        let mut changed = proof.checkpoint.clone();
        let mut cut = proof.checkpoint.clone();
        changed.signatures[1].bytes[index] ^= 0b1001;
        cut.signatures[1].bytes.truncate(index);
        assert!(verify_checkpoint(&policy, &Strict, &changed).is_err(), "byte {index}");
        assert!(verify_checkpoint(&policy, &Strict, &cut).is_err(), "{index} bytes");
    }
}

#[test]
fn a_signer_in_both_a_certificate_and_its_own_line_counts_once() {
    let policy = example().0;
    let mut two = TlogProof::parse(PROOF).unwrap();
    two.checkpoint.signatures.pop();
    let short = TlogProof::parse(&with_certificate(&policy, &two.text()).unwrap()).unwrap();
    two.checkpoint.signatures.extend(short.checkpoint.signatures);
    let verdict = verify_checkpoint(&policy, &Strict, &two.checkpoint);
    assert_eq!(verdict, Err(VerifyError::Quorum { signers: 2, replicas: 4 }));
}
