//! Aggregate proofs.

use crate::sealed::{Sealed, TIME_S};
use blst::min_sig::{AggregatePublicKey, PublicKey, Signature};
use proptest::{prelude::*, test_runner::RngSeed};
use quorate_proof::{
    Policy, TlogProof,
    aggregate::{AggregateKey, AggregateSigner, Sum},
    cosignature_message,
};
use quorate_types::ReplicaId;

const WRONG: Result<usize, &str> = Err("signature-wrong");

fn signer(replica: u8) -> AggregateSigner {
    AggregateSigner::derive(&[replica + 1; 32])
}

fn keys() -> [AggregateKey; 4] {
    [0, 1, 2, 3].map(|it| signer(it).public())
}

fn message() -> Vec<u8> {
    cosignature_message(&Sealed::default().head_text(), TIME_S)
}

fn sum(signers: &[u8]) -> Sum {
    let shares = signers.iter().map(|&it| (ReplicaId(it.into()), signer(it).sign(&message())));
    Sum::of(&Vec::from_iter(shares)).unwrap()
}

fn as_three(signature: [u8; 48]) -> Sum {
    Sum { signers: (0..3).map(ReplicaId).collect(), signature }
}

fn outcome_after(
    keys: &[AggregateKey],
    sum: &Sum,
    change: impl FnOnce(&mut Vec<u8>),
) -> Result<usize, &'static str> {
    let mut sealed = Sealed::default();
    for (key, (name, ..)) in keys.iter().zip(sealed.quorum.members()) {
        sealed.policy += &key.policy_line(&name);
    }
    let mut proof = TlogProof::parse(&sealed.proof()).unwrap();
    proof.checkpoint = sum
        .replace_cosignatures(&Policy::parse(&sealed.policy).unwrap(), proof.checkpoint)
        .unwrap();
    let [_, line] = &mut proof.checkpoint.signatures[..] else { panic!("a cosignature is left") };
    change(&mut line.bytes);
    sealed.outcome_of(&proof.text())
}

fn outcome(keys: &[AggregateKey], sum: &Sum) -> Result<usize, &'static str> {
    outcome_after(keys, sum, |_| ())
}

#[test]
fn an_aggregate_needs_a_quorum_whose_keys_the_policy_has() {
    assert_eq!(outcome(&keys(), &sum(&[0, 1, 3])), Ok(3));
    assert_eq!(outcome(&keys(), &sum(&[0, 1])), Err("quorum-missing"));
    assert_eq!(outcome(&[], &sum(&[0, 1, 3])), Err("quorum-missing"));
    assert_eq!(outcome(&keys(), &as_three(sum(&[0, 1]).signature)), WRONG);
    assert_eq!(outcome(&keys()[..3], &sum(&[0, 1, 3])), WRONG);
    assert_eq!(outcome(&keys(), &sum(&[0, 1, 2, 4])), WRONG);
    assert_eq!(outcome(&keys(), &Sum { signers: [].into(), ..sum(&[0]) }), WRONG);
}

#[test]
fn a_rogue_key_and_a_repeated_key_are_refused() {
    let [first, second, own, _] = keys();
    let point = |it: &AggregateKey| PublicKey::uncompress(&it.key).unwrap();
    let negated = |mut it: AggregateKey| {
        it.key[0] ^= 0x20;
        point(&it)
    };
    let rogue =
        AggregatePublicKey::aggregate(&[&point(&own), &negated(first), &negated(second)], true)
            .unwrap();
    let keys = [first, second, AggregateKey { key: rogue.to_public_key().compress(), ..own }];
    let forged = as_three(sum(&[2]).signature);
    let suite = b"BLS_SIG_BLS12381G1_XMD:SHA-256_SSWU_RO_POP_";
    let unguarded = Signature::uncompress(&forged.signature).unwrap().fast_aggregate_verify(
        true,
        &message(),
        suite,
        &keys.each_ref().map(point).each_ref(),
    );
    assert_eq!(unguarded, blst::BLST_ERROR::BLST_SUCCESS, "only the proof of possession stops it");
    assert_eq!(outcome(&keys, &forged), WRONG);
    assert_eq!(outcome(&[own; 3], &as_three(sum(&[2; 3]).signature)), WRONG);
}

#[test]
fn infinity_and_points_outside_the_subgroup_are_refused() {
    fn point<const N: usize>(flags: u8, x: u8) -> [u8; N] {
        let mut bytes = [0; N];
        bytes[0] = flags;
        bytes[N - 1] = x;
        bytes
    }
    let outside =
        (1..).map(|x| point(0x80, x)).find(|it| Signature::uncompress(it).is_ok()).unwrap();
    for signature in [point(0xc0, 0), outside, [0xff; 48]] {
        assert_eq!(outcome(&keys(), &as_three(signature)), WRONG);
    }
    let nobody = AggregateKey { key: point(0xc0, 0), possession: point(0xc0, 0) };
    assert_eq!(outcome(&[keys()[0], keys()[1], nobody], &as_three(sum(&[0, 1]).signature)), WRONG);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48, rng_seed: RngSeed::Fixed(1), ..Default::default()
    })]

    #[test]
    fn a_changed_line_is_refused(at in 0..58_usize, flipped in 1..=255_u8, kind in 0..3) {
        let change = |bytes: &mut Vec<u8>| match kind {
            0 => bytes[at] ^= flipped,
            1 => bytes.insert(at + 1, flipped),
            _ => bytes.truncate(at.max(1)),
        };
        prop_assert_eq!(outcome_after(&keys(), &sum(&[0, 1, 2]), change), WRONG);
    }
}
