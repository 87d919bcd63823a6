//! Tests the saved read proofs, which the Python and JavaScript verifiers also use.

use quorate_proof::{
    Policy, Strict, parse_request, parse_response, read::READ_PROOF, verify, verify_read,
};
use std::{fs, path::Path};

#[test]
fn a_saved_read_verifies_only_unchanged_and_never_as_a_log_entry() {
    for (chain, kind) in
        ["", "hybrid", "sites"].into_iter().flat_map(|it| [(it, "after"), (it, "current")])
    {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/read").join(chain);
        let policy = Policy::parse(&fs::read_to_string(dir.join("policy.txt")).unwrap()).unwrap();
        let file = |name| fs::read(dir.join(kind).join(name)).unwrap();
        let request = parse_request(&file("request.http")).unwrap();
        let response = parse_response(&file("response.http"), &request.method).unwrap();
        let verdict = verify_read(&policy, &Strict, &request, &response).unwrap();
        assert_eq!(verdict.kind.is_current(), kind == "current");
        assert!(verify(&policy, &Strict, &request, &response).is_err());

        let proof = response.fields.iter().position(|it| it.0 == READ_PROOF).unwrap();
        for (at, old) in response.fields[proof].1.char_indices() {
            let mut changed = response.clone();
            changed.fields[proof].1.replace_range(at..=at, if old == 'A' { "Q" } else { "A" });
            assert!(
                verify_read(&policy, &Strict, &request, &changed).is_err(),
                "{chain} {kind} {at}"
            );
        }
    }
}
