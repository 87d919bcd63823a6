use super::*;
use crate::Coverage;
use proptest::prelude::*;

fn pair(name: &str, value: &str) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

fn request(method: &str, fields: Vec<(String, String)>) -> Request {
    Request {
        method: method.to_owned(),
        path: "/a".to_owned(),
        query: "?".to_owned(),
        fields,
        body: Vec::new().into(),
        salt: Salt([5; 16]),
        signature: None,
    }
}

fn rules_v2(coverage: &Coverage) -> FieldRules<'_> {
    FieldRules { chain: ChainRules::V2, coverage }
}

#[test]
fn version_1_passes_only_covered_headers() {
    let coverage = Coverage::parse("x-api-key;req, x-total").unwrap();
    let rules = FieldRules { chain: ChainRules::V1, coverage: &coverage };
    let response = Response::new(200).with_field("x-total", "1").with_field("vary", "a");
    let sent = request("GET", vec![pair("accept", "a"), pair("x-api-key", "b")]);
    assert_eq!(rules.response(&sent, response.clone()), with_defaults(response, &coverage));
    assert_eq!(rules.check_request(&sent), Ok(()));
    assert_eq!(rules.fingerprint(&sent), crate::fingerprint(&sent));
    let extra = request("GET", vec![pair("origin", "a")]);
    assert_eq!(rules.check_request(&extra), Err(RequestFault::Uncovered("origin".to_owned())));
}

#[test]
fn extra_request_headers_follow_the_covered_ones_sorted_by_name() {
    let coverage = Coverage::parse("x-api-key;req").unwrap();
    let check = |names: &[&str]| {
        let fields = names.iter().map(|name| pair(name, "1")).collect();
        rules_v2(&coverage).check_request(&request("GET", fields)).map_err(|fault| fault.code())
    };
    assert_eq!(check(&["accept", "x-api-key", "depth", "origin", "x-a"]), Ok(()));
    assert_eq!(check(&["origin", "depth"]), Err("field-repeated"));
    assert_eq!(check(&["origin", "origin"]), Err("field-repeated"));
    assert_eq!(check(&["origin", "accept"]), Err("field-repeated"));
    for stripped in
        ["host", "x-forwarded-host", "x_a", "quorate-time", "te", "date", "1a", "X-A", ""]
    {
        assert_eq!(check(&[stripped]), Err("field-uncovered"), "{stripped}");
    }
}

#[test]
fn a_retry_may_have_different_extra_headers() {
    let coverage = Coverage::default();
    let fingerprint = |fields| rules_v2(&coverage).fingerprint(&request("GET", fields));
    let first = fingerprint(vec![pair("accept", "a"), pair("referer", "b")]);
    assert_eq!(first, fingerprint(vec![pair("accept", "a"), pair("x-try", "2")]));
    assert_ne!(first, fingerprint(vec![pair("accept", "b"), pair("referer", "b")]));
}

#[test]
fn a_head_response_has_the_content_length_of_a_get() {
    let coverage = Coverage::default();
    let answer = |status: u16| {
        let response = Response { status, ..Response::new(200).with_body("text/plain", "hello") };
        rules_v2(&coverage).response(&request("HEAD", Vec::new()), response)
    };
    assert_eq!(answer(200).field("content-length"), Some("5"));
    assert_eq!(answer(200).field("quorate-covers"), Some("content-length"));
    assert_eq!((answer(200).body.len(), answer(304).field("content-length")), (0, None));
}

fn fields() -> impl Strategy<Value = Vec<(String, String)>> {
    let names = prop_oneof![
        Just("vary".to_owned()),
        Just("Set-Cookie".to_owned()),
        Just("cache-control".to_owned()),
        Just("content-length".to_owned()),
        Just("quorate-covers".to_owned()),
        Just(BOUND.to_owned()),
        "[a-cX-Z_-]{1,4}",
    ];
    prop::collection::vec((names, "[ a-c,\u{e9}\t]{0,4}"), 0..8)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn normalizing_a_response_is_idempotent_and_covers_all_its_headers(
        returned in fields(),
        sent in fields(),
        head in any::<bool>(),
        status in prop::sample::select(vec![200_u16, 204, 206, 304, 500]),
    ) {
        let coverage = Coverage::parse("x-api-key;req, x-total").unwrap();
        let rules = rules_v2(&coverage);
        let extra = joined_fields(sent.iter().map(|(n, v)| (n.as_str(), v.as_str())));
        let extra = extra.into_iter().filter(|(name, value)| {
            rules.is_further(name) && is_covered_value(value)
        });
        let request = request(if head { "HEAD" } else { "GET" }, extra.collect());
        prop_assert_eq!(rules.check_request(&request), Ok(()));
        let response = Response { status, fields: returned, body: Vec::from("body").into() };
        let passed = rules.response(&request, response);
        prop_assert_eq!(&rules.response(&request, passed.clone()), &passed);
        let base = rules.base("shop.example", &request, &passed);
        if let Ok(base) = base {
            for (name, value) in &passed.fields {
                let line = format!("\n\"{name}\": {value}\n");
                prop_assert!(name == "set-cookie" || base.contains(&line), "{} in {}", line, base);
            }
            let bound = passed.field(BOUND);
            let unbound = find_unbound_header(rules, &request.fields, &request.salt, bound);
            prop_assert_eq!(unbound, None);
        }
    }
}
