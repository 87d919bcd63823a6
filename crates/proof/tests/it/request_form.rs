//! Tests the form that gateways and replicas require of a request.

use crate::sealed::{header, request};
use quorate_proof::{Coverage, check_request, split_target};
use quorate_types::{ClientSignature, PublicKey, Request, Signature};

fn outcome(change: impl FnOnce(&mut Request)) -> Result<(), (u16, &'static str)> {
    let mut request = request();
    change(&mut request);
    let coverage = Coverage { request: vec!["x-a".to_owned()], response: Vec::new() };
    check_request(&request, &coverage).map_err(|fault| (fault.status(), fault.code()))
}

#[test]
fn a_well_formed_request_is_accepted() {
    assert_eq!(outcome(|_| {}), Ok(()));
    assert_eq!(outcome(|r| r.fields.clear()), Ok(()));
    assert_eq!(outcome(|r| r.fields.push(header("x-a", ""))), Ok(()));
    assert_eq!(outcome(|r| r.path = "/".to_owned()), Ok(()));
    assert_eq!(outcome(|r| r.path = "/../%zz//\"<>".to_owned()), Ok(()));
    assert_eq!(outcome(|r| r.query = "?a=/?&b".to_owned()), Ok(()));
}

#[test]
fn a_method_is_a_token() {
    for method in ["", "GE T", "G\u{c9}T", "GET\n", "GET:", "(GET)"] {
        let found = outcome(|r| r.method = method.to_owned());
        assert_eq!(found, Err((400, "request-method")), "{method:?}");
    }
}

#[test]
fn a_path_and_a_query_are_raw_and_in_origin_form() {
    for path in ["", "a", "*", "http://a/", "/a b", "/a#b", "/a?b", "/\u{e9}", "/\n", "/\0"] {
        let found = outcome(|r| r.path = path.to_owned());
        assert_eq!(found, Err((400, "request-path")), "{path:?}");
    }
    for query in ["", "a", "?a b", "?#", "?\u{e9}", "?\r", "? "] {
        let found = outcome(|r| r.query = query.to_owned());
        assert_eq!(found, Err((400, "request-query")), "{query:?}");
    }
}

#[test]
fn a_target_splits_at_its_first_question_mark() {
    assert_eq!(split_target("/a"), Some(("/a", "?")));
    assert_eq!(split_target("/a?"), Some(("/a", "?")));
    assert_eq!(split_target("/a?b?c"), Some(("/a", "?b?c")));
    for invalid in ["", "?", "?a", "*", "http://a/b", "a:80", "/a#", "/a?#", "/a b", "/\u{e9}"] {
        assert_eq!(split_target(invalid), None, "{invalid:?}");
    }
}

#[test]
fn headers_must_be_covered_ordered_unique_and_trimmed() {
    let key = "\"8e03978e-40d5-43e8-bc93-6894a57f9324\"";
    for (fields, expected) in [
        (vec![header("host", "a")], "field-uncovered"),
        (vec![header("Accept", "a")], "field-uncovered"),
        (vec![header("content-digest", "a")], "field-uncovered"),
        (vec![header("quorate-covers", "a")], "field-uncovered"),
        (vec![header("accept", "a"), header("accept", "a")], "field-repeated"),
        (vec![header("accept", "a"), header("content-type", "a")], "field-repeated"),
        (vec![header("x-a", "a"), header("idempotency-key", key)], "field-repeated"),
        (vec![header("accept", " a")], "field-value"),
        (vec![header("accept", "a\t")], "field-value"),
        (vec![header("accept", "a\r\nb")], "field-value"),
        (vec![header("accept", "\u{e9}")], "field-value"),
        (vec![header("accept", "\u{7f}")], "field-value"),
    ] {
        let found = outcome(|r| r.fields = fields.clone());
        assert_eq!(found, Err((400, expected)), "{fields:?}");
    }
}

#[test]
fn a_key_is_a_quoted_string_of_at_most_255_bytes() {
    let check_key = |value: String| outcome(|r| r.fields = vec![header("idempotency-key", &value)]);
    assert_eq!(check_key(format!("\"{}\"", "k".repeat(253))), Ok(()));
    assert_eq!(check_key(format!("\"{}\"", "k".repeat(254))), Err((400, "key-too-long")));
    assert_eq!(check_key(format!("\"{}\"", "\\\"".repeat(11))), Ok(()));
    for invalid in [
        format!("{0} {0}", "k".repeat(20)),
        "\"".to_owned(),
        format!("\"{}\\\"", "k".repeat(30)),
        format!("\"{}\"k\"", "k".repeat(30)),
        format!("\"\\k{}\"", "k".repeat(30)),
        format!("\"{}\";a", "k".repeat(30)),
        format!("\"{}\t\"", "k".repeat(30)),
        String::new(),
    ] {
        assert_eq!(check_key(invalid.clone()), Err((400, "key-form")), "{invalid}");
    }
}

#[test]
fn a_key_without_quotes_is_the_same_key() {
    let with = |value: String| {
        let fields = vec![header("idempotency-key", &value)];
        Request { fields, ..request() }
    };
    let coverage = Coverage::default();
    let rules = quorate_proof::FieldRules { chain: Default::default(), coverage: &coverage };
    let bare = with("k".repeat(22));
    let quoted = with(format!("\"{}\"", "k".repeat(22)));
    assert_eq!(rules.check_request(&bare), Ok(()));
    assert_eq!(rules.whole_fingerprint(&bare), rules.whole_fingerprint(&quoted));
    let short = with("k".repeat(21));
    assert_eq!(rules.check_request(&short).unwrap_err().code(), "key-too-short");
    assert_eq!(rules.check_request_quoted(&quoted), Ok(()));
    for request in [bare, short] {
        assert_eq!(rules.check_request_quoted(&request).unwrap_err().code(), "key-form");
    }
}

#[test]
fn only_an_anonymous_key_needs_128_bits() {
    let short = header("idempotency-key", &format!("\"{}\"", "k".repeat(21)));
    let long = header("idempotency-key", &format!("\"{}\"", "k".repeat(22)));
    assert_eq!(outcome(|r| r.fields = vec![short.clone()]), Err((400, "key-too-short")));
    assert_eq!(outcome(|r| r.fields = vec![long]), Ok(()));
    let known = vec![header("authorization", "Bearer x"), short.clone()];
    assert_eq!(outcome(|r| r.fields = known), Ok(()));
    let signature = ClientSignature {
        key: PublicKey([1; 32]),
        params: String::new(),
        signature: Signature([0; 64]),
    };
    let signed = |r: &mut Request| {
        r.fields = vec![short];
        r.signature = Some(signature);
    };
    assert_eq!(outcome(signed), Ok(()));
}

#[test]
fn a_request_that_leaves_no_room_for_a_response_gets_414_or_431() {
    let long = "a".repeat(62_000);
    let target = outcome(|r| r.path = format!("/{long}"));
    assert_eq!(target, Err((414, "target-too-long")));
    let query = outcome(|r| r.query = format!("?{long}"));
    assert_eq!(query, Err((414, "target-too-long")));
    let fields = outcome(|r| r.fields = vec![header("cookie", &long)]);
    assert_eq!(fields, Err((431, "fields-too-long")));
    assert_eq!(outcome(|r| r.path = format!("/{}", "a".repeat(60_000))), Ok(()));
}
