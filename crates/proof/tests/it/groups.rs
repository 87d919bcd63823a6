//! Tenants and bundles. The Python and JavaScript verifiers have the same cases.

use crate::properties::mutated;
use proptest::{prelude::*, test_runner::RngSeed};
use quorate_proof::{
    ChainRules, GroupId, Policy, Strict, TenantRule, parse_request, parse_response, verify,
};
use quorate_types::{Request, Salt};
use serde_json::{Value, from_value};
use std::sync::LazyLock;

static CASES: LazyLock<Value> = LazyLock::new(|| {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/groups/cases.json");
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
});

fn cases(kind: &str) -> &'static [Value] {
    CASES[kind].as_array().filter(|it| it.len() > 5).unwrap()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn policy_of(case: &Value) -> &'static str {
    text(&CASES["policies"][text(&case["policy"])])
}

fn a_bundle() -> &'static str {
    cases("exchanges").iter().map(policy_of).find(|it| it.contains("\npolicy g1")).unwrap()
}

fn admitted(by: &str, shared: &[&str], path: &str) -> Result<String, &'static str> {
    let rule =
        TenantRule::parse(by, &shared.iter().map(|it| it.to_string()).collect::<Vec<_>>()).unwrap();
    let method = "GET".into();
    let path = path.into();
    let query = "?".into();
    let request = Request {
        method,
        path,
        query,
        fields: Vec::new(),
        body: "".into(),
        salt: Salt([0; 16]),
        signature: None,
    };
    rule.check(&request, true).map(|it| String::from_utf8(it).unwrap()).map_err(|it| it.code)
}

#[test]
fn each_request_has_its_owner() {
    let groups = GroupId::equal_shares(256).unwrap();
    for case in cases("tenants") {
        let shared: Vec<String> = from_value(case["shared"].clone()).unwrap();
        let headers: Vec<_> = from_value(case["headers"].clone()).unwrap();
        let tenant = TenantRule::parse(text(&case["by"]), &shared)
            .unwrap()
            .tenant(text(&case["path"]), &headers);
        let owner = tenant.and_then(|it| groups.iter().find(|group| group.owns(&it)));
        assert_eq!(owner.map(ToString::to_string).as_deref(), case["group"].as_str(), "{case}");
    }
}

#[test]
fn only_a_complete_and_consistent_bundle_is_a_policy() {
    for case in cases("parsing") {
        let error = Policy::parse(policy_of(case)).err().map(|it| it.code());
        assert_eq!(error, case["error"].as_str(), "{case}");
    }
    assert_eq!(ChainRules::of_policy(a_bundle()), Ok(ChainRules::V2));
    assert!(!Policy::parse(a_bundle()).unwrap().is_satisfied(&[]));
}

#[test]
fn only_the_owner_answers_for_a_tenant() {
    for case in cases("exchanges") {
        let sent = parse_request(text(&case["request"]).as_bytes()).unwrap();
        let received = parse_response(text(&case["response"]).as_bytes(), &sent.method).unwrap();
        let verdict = verify(&Policy::parse(policy_of(case)).unwrap(), &Strict, &sent, &received);
        assert_eq!(verdict.err().map(|it| it.code()), case["error"].as_str(), "{}", case["name"]);
    }
}

#[test]
fn a_path_that_a_program_might_read_otherwise_is_refused() {
    let shops = |path| admitted("path:/shops/{tenant}", &["/*"], path);
    for path in [
        "/shops/b/../a",
        "/static/..;/shops/a",
        "/Shops/a",
        "/shops/a.json",
        "//shops/a",
        "/shops//a",
        "/shops/a;b",
        "/shops%2fa",
        "/shops/b/%2e%2E/a",
        "/shops/a%5cb",
        "/shops/%2561",
        "/shops/a%20",
        "/./shops/a",
        "/shops;v=1/a",
    ] {
        assert_eq!(shops(path), Err("tenant-ambiguous"), "{path}");
    }
    for (path, tenant) in
        [("/shops/%61/a.json", "a"), ("/shops/A_1", "A_1"), ("/shops/", ""), ("/login", "")]
    {
        assert_eq!(shops(path).as_deref(), Ok(tenant), "{path}");
    }
    assert_eq!(admitted("header:x-shop", &["/static/*"], "/static/../a"), Err("tenant-ambiguous"));
    assert_eq!(admitted("path:/shops/{tenant}", &["/"], "/shops"), Err("tenant-missing"));
}

#[test]
fn a_shared_route_can_spell_out_a_name_that_no_tenant_may_have() {
    let users = |path| admitted("path:/{tenant}", &["/*", "/.web/*", "/a.ico"], path).is_ok();
    assert_eq!(
        ["/.web/a.css", "/a.ico", "/b.ico", "/.web/../b", "/*"].map(users),
        [true, true, false, false, false]
    );
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn an_accepted_bundle_is_its_parts_and_has_one_owner_for_any_tenant(
        text in mutated(a_bundle()),
        tenant: Vec<u8>,
    ) {
        for bundle in [&text, a_bundle()].into_iter().flat_map(Policy::parse) {
            let groups = bundle.parts().iter().filter_map(Policy::group);
            prop_assert_eq!(groups.filter(|it| it.owns(&tenant)).count(), 1);
            prop_assert_eq!(Policy::bundle(bundle.parts()), Ok(bundle));
        }
    }

    #[test]
    fn the_names_of_groups_read_back_and_sort_as_text(a in "g[01]{0,34}", b in "g[01]{0,4}|order") {
        let one = GroupId::parse(&a);
let other = GroupId::parse(&b);
        prop_assert_eq!(one.map(|it| it.to_string()), (a.len() <= 33).then(|| a.clone()));
        prop_assert!(one.is_none() || one.cmp(&other) == a.cmp(&b));
    }

    #[test]
    fn an_admitted_path_names_its_tenant_plainly(path in "(/|/s|/S|/s/|a|%61|%2[eEf]|[.;%]){1,8}") {
        if let Ok(tenant) = admitted("path:/s/{tenant}", &["/*"], &path) {
            let plain = path.replace("%61", "a") + "/";
            let prefix = format!("/s/{tenant}/");
            prop_assert!(tenant.is_empty() || plain.starts_with(&prefix));
            prop_assert!(!tenant.is_empty() || !plain.to_lowercase().starts_with("/s/a"));
        }
    }
}
