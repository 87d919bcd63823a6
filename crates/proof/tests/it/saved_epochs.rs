//! Saved exchanges under chains of policies. The Python and JavaScript clients check the same.

use quorate_proof::{PolicyTree, Strict, parse_request, parse_response, verify_saved};

fn check_cases(file: &str) {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/epochs");
    let read = |name: &str| std::fs::read_to_string(format!("{folder}/{name}")).unwrap();
    let cases: Vec<serde_json::Value> = serde_json::from_str(&read(file)).unwrap();
    assert!(cases.len() > 10);
    for case in cases {
        let text = |member: &str| case[member].as_str().unwrap();
        let tree = PolicyTree::parse(&read(text("chain")), &Strict).unwrap();
        let sent = parse_request(text("request").as_bytes()).unwrap();
        let received = parse_response(text("response").as_bytes(), &sent.method).unwrap();
        let result = verify_saved(&tree, &Strict, &sent, &received).map_err(|error| error.code());
        assert_eq!(result.as_ref().err().copied(), case["error"].as_str(), "{}", text("name"));
        if let Some(has_ended) = case["ended"].as_bool() {
            assert_eq!(result.unwrap().ended.is_some(), has_ended, "{}", text("name"));
        }
    }
}

#[test]
fn only_the_owner_at_its_heads_size_answers_for_a_tenant() {
    check_cases("split-exchanges.json");
}

#[test]
fn an_ended_epoch_proves_nothing_beyond_its_end() {
    check_cases("ended-exchanges.json");
}
