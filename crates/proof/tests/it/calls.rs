//! Calls to other services. The clients in other languages check the same cases.

use proptest::{prelude::*, test_runner::RngSeed};
use quorate_proof::{
    Policy, SentRequest, Strict,
    call::{DestinationUrl, ProvenCall, outgoing_call},
    parse_request, verify_call,
};
use quorate_types::{Response, UnixMillis};
use serde_json::Value;
use std::sync::LazyLock;

static CASES: LazyLock<Value> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/calls/cases.json");
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
});

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn check(case: &Value, saved: &[u8]) -> Result<(ProvenCall, SentRequest), &'static str> {
    let policy = Policy::parse(text(&CASES["policies"][text(&case["policy"])])).unwrap();
    let to = text(&case["to"]).parse().unwrap();
    let now = UnixMillis(case["now"].as_u64().unwrap());
    let call = parse_request(saved).map_err(|it| it.code())?;
    let proven = verify_call(&policy, &Strict, &call, &to, now).map_err(|it| it.code())?;
    Ok((proven, SentRequest { fields: Vec::new(), ..call }))
}

#[test]
fn only_the_certified_call_verifies() {
    for case in CASES["calls"].as_array().filter(|it| it.len() > 10).unwrap() {
        let id = check(case, text(&case["call"]).as_bytes()).map(|it| it.0.name.id().to_owned());
        let expected = case["error"].as_str().map_or_else(|| Ok(text(&case["id"]).to_owned()), Err);
        assert_eq!(id, expected, "{}", case["name"]);
    }
}

#[test]
fn a_destination_has_one_spelling_and_nothing_but_a_host_and_a_path() {
    let parse = |text: &str| text.parse::<DestinationUrl>().map(|it| it.to_string());
    assert_eq!(parse("HTTPS://Bank.example:8/V1/").unwrap(), "https://bank.example:8/V1");
    for text in [
        "bank.example",
        "https://",
        "https://u@a",
        "https://a:x",
        "https://a/?b",
        "https://a/b/..",
        "https://a#b",
    ] {
        assert!(parse(text).is_err(), "{text}");
    }
}

#[test]
fn a_call_cannot_name_another_host_or_set_the_replicas_headers() {
    let to = "https://bank.example".parse().unwrap();
    let call = |line: &str| Response::new(200).with_field("call", line);
    assert!(outgoing_call(&to, &call("POST /a?b=/..").with_field("call-header-x-a", "b")).is_ok());
    for line in [
        "POST",
        "CONNECT /",
        "GET @a.example/",
        "GET //a.example",
        "GET http://a.example/",
        "GET /a b",
    ] {
        assert!(outgoing_call(&to, &call(line)).is_err(), "{line}");
    }
    for name in [
        "host",
        "x-forwarded-host",
        "x-original-url",
        "transfer-encoding",
        "call-proof",
        "idempotency-key",
    ] {
        assert!(
            outgoing_call(&to, &call("GET /").with_field(&format!("call-header-{name}"), "a"))
                .is_err(),
            "{name}"
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn a_changed_byte_never_proves_another_call(at: prop::sample::Index, byte in 32..127_u8) {
        let case = &CASES["calls"][0];
        let mut saved = text(&case["call"]).as_bytes().to_vec();
        let (right, call) = check(case, &saved).unwrap();
        *at.get_mut(&mut saved) = byte;
        if let Ok((proven, changed)) = check(case, &saved) {
            prop_assert_eq!((proven.name, proven.fields), (right.name, right.fields));
            prop_assert_eq!(changed, call);
        }
    }

    #[test]
    fn a_call_stays_under_its_destination(path in r"/?(/|a|\.\.|%2[eEf]|%5c|[.;@\\]){0,6}") {
        let fetched = Response::new(200).with_field("call", format!("GET {path}"));
        if let Ok(call) = outgoing_call(&"https://bank.example/v1".parse().unwrap(), &fetched) {
            let path = call.path.to_lowercase().replace("%2e", ".");
            let path = path.replace("%2f", "/").replace("%5c", "/") + "/";
            prop_assert!(path.starts_with("/v1/"));
            prop_assert!(!path.contains("/../") && !path.contains("/..;"));
        }
    }
}
