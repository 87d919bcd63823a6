//! Runs the fuzzing oracles on the worked example with a few bytes changed.

use crate::{
    example::{ENTRY, POLICY, PROOF, REQUEST, RESPONSE},
    oracles::{
        checkpoint, client_signature, entry, one_text, policy, saved_request, saved_response,
        signature_parameters, tlog_proof, verified_response,
    },
    sealed::public,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use ed25519_dalek::SigningKey;
use proptest::prelude::*;
use quorate_proof::{created_s, parse_signature, signature_params};

fn signature_lines() -> String {
    let params = signature_params(1_763_658_123, &public(&SigningKey::from_bytes(&[5; 32])));
    format!("sig1={params}\nsig1=:{}:", STANDARD.encode([7; 64]))
}

/// Generates copies with a few bytes set, deleted, inserted or flipped, or with a range repeated.
fn mutated(bytes: &[u8]) -> impl Strategy<Value = Vec<u8>> + use<> {
    let bytes = bytes.to_vec();
    let edit = (any::<prop::sample::Index>(), any::<prop::sample::Index>(), any::<u8>(), 0..5_u8);
    prop::collection::vec(edit, 0..4).prop_map(move |edits| {
        let mut bytes = bytes.clone();
        for (index, other, value, edit) in edits {
            if bytes.is_empty() {
                break;
            }
            let index = index.index(bytes.len());
            let other = other.index(bytes.len());
            match edit {
                0 => bytes[index] = value,
                1 => drop(bytes.remove(index)),
                2 => bytes.insert(index, value),
                3 => bytes[index] ^= 1 << (value % 8),
                _ => {
                    let part = bytes[index.min(other)..index.max(other)].to_vec();
                    bytes.splice(other..other, part);
                }
            }
        }
        bytes
    })
}

#[test]
fn the_oracles_accept_the_worked_example() {
    assert!(verified_response(RESPONSE));
    assert!(policy(POLICY.as_bytes()));
    assert!(tlog_proof(PROOF.as_bytes()));
    assert!(checkpoint(PROOF.split_once("\n\n").unwrap().1.as_bytes()));
    assert!(entry(ENTRY.as_bytes()));
    let lines = signature_lines();
    let (input, value) = lines.split_once('\n').unwrap();
    assert!(created_s(&parse_signature(input, value).unwrap()).is_some());
    for bytes in [REQUEST, RESPONSE, POLICY.as_bytes(), PROOF.as_bytes(), ENTRY.as_bytes()] {
        one_text(bytes);
        saved_request(bytes);
        saved_response(bytes);
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1000,
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn a_saved_request_round_trips(bytes in mutated(REQUEST)) {
        saved_request(&bytes);
    }

    #[test]
    fn a_saved_response_round_trips(bytes in mutated(RESPONSE)) {
        saved_response(&bytes);
    }

    #[test]
    fn a_verified_response_says_what_the_quorum_signed(bytes in mutated(RESPONSE)) {
        verified_response(&bytes);
    }

    #[test]
    fn an_accepted_client_signature_is_canonical(bytes in mutated(signature_lines().as_bytes())) {
        client_signature(&bytes);
    }

    #[test]
    fn accepted_signature_parameters_appear_in_the_base(
        bytes in mutated(signature_lines()[5..].split_once('\n').unwrap().0.as_bytes())
    ) {
        signature_parameters(&bytes);
    }

    #[test]
    fn an_accepted_policy_has_a_satisfiable_quorum(bytes in mutated(POLICY.as_bytes())) {
        policy(&bytes);
        one_text(&bytes);
    }

    #[test]
    fn an_accepted_proof_or_checkpoint_is_canonical(
        proof in mutated(PROOF.as_bytes()),
        note in mutated(PROOF.split_once("\n\n").unwrap().1.as_bytes()),
    ) {
        tlog_proof(&proof);
        checkpoint(&note);
    }

    #[test]
    fn an_accepted_entry_is_canonical(bytes in mutated(ENTRY.as_bytes())) {
        entry(&bytes);
    }
}
