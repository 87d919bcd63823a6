//! Compares the guards of read routes, internal paths and tenants with how servers read a path.

use proptest::{collection::vec, prelude::*, sample::select, test_runner::RngSeed};
use quorate_gateway::may_reach_internal_path;
use quorate_proof::TenantRule;
use quorate_types::{Request, Salt};
use quorate_version::route::*;
use url::Url;

const SEPARATORS: &[&str] = &["/", "/", "/", "/", "/", "//", "\\", "/\\", "%2F", "%5c"];
const SEGMENTS: &[&str] = &[
    "reset", "%72eset", "shops", "shops", "orders", "tea", "x", "u@x", "x:1", "", ".", "..", "..",
    "%2e%2E", ".%2e",
];
const ENDINGS: &[&str] = &["", "", "", "", "", "", "", "", "", ";", ";a", "%3F", "%23"];

fn paths() -> impl Strategy<Value = String> {
    vec([SEGMENTS, ENDINGS, SEPARATORS].map(select), 1..6).prop_map(|parts| {
        let pieces = parts.as_flattened();
        format!("/{}", pieces[..pieces.len() - 1].concat())
    })
}

fn decode(path: &str) -> String {
    let escapes = [("%2F", "/"), ("%5c", "\\"), ("%72", "r"), ("%3F", "?"), ("%23", "#")];
    escapes.iter().fold(path.to_owned(), |path, (escape, text)| path.replace(escape, text))
}

fn without_parameters(path: &str) -> String {
    path.split('/').filter_map(|it| it.split(';').next()).collect::<Vec<_>>().join("/")
}

/// Returns what a URL parser makes of a path, as a reference and as the end of a URL. Servers may
/// decode it or remove its parameters first.
fn readings(path: &str) -> Vec<String> {
    let base = Url::parse("http://localhost").unwrap();
    let parse = |it: String| [base.join(&it), Url::parse(&format!("http://localhost{it}"))];
    let urls = [path.to_owned(), decode(path), without_parameters(path)].map(parse);
    urls.iter().flatten().flatten().map(|url| decode(url.path())).collect()
}

/// Returns the tenant under which a program's request is ordered, unless it is refused.
fn admitted_tenant(path: &str) -> Option<String> {
    let request = Request {
        method: "PUT".to_owned(),
        path: path.to_owned(),
        query: "?".to_owned(),
        fields: Vec::new(),
        body: "".into(),
        salt: Salt([0; 16]),
        signature: None,
    };
    let rule = TenantRule::parse("path:/shops/{tenant}", &["/*".to_owned()]).unwrap();
    String::from_utf8(rule.check(&request, true).ok()?).ok()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 5_000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_spelling_reaches_an_internal_path(path in paths()) {
        for internal in ["/reset", "/x/reset", "/"].map(str::to_owned) {
            if readings(&path).contains(&internal) {
                prop_assert!(may_reach_internal_path(&[internal], &path));
            }
        }
    }

    #[test]
    fn no_spelling_leaves_a_read_route(path in paths()) {
        let path = format!("/orders{path}");
        if is_read_path(&["/orders/*".to_owned()], &path) {
            prop_assert!(readings(&path).iter().all(|it| it.starts_with("/orders/")));
        }
    }

    #[test]
    fn no_spelling_names_another_tenant_than_the_routed_one(path in paths(), has_end: bool) {
        let path = if has_end { path + "/shops/coffee" } else { path };
        let Some(routed) = admitted_tenant(&path) else { return Ok(()) };
        for reading in readings(&path) {
            let rest = reading.strip_prefix("/shops/").unwrap_or_default();
            let tenant = rest.split(['/', '\\', ';']).next().unwrap();
            prop_assert!(tenant.is_empty() || tenant == routed, "{reading}");
        }
    }
}

#[test]
fn ordinary_paths_pass_all_guards() {
    for path in ["/shops/tea/reset", "/shops/tea/a%2Fb", "/shops/tea//a..b;v=1/.well-known"] {
        assert!(!may_reach_internal_path(&["/reset".to_owned()], path), "{path}");
        assert!(is_read_path(&["/shops/*".to_owned()], path), "{path}");
        assert_eq!(admitted_tenant(path).as_deref(), Some("tea"), "{path}");
    }
    assert_eq!(admitted_tenant("//static/logo.png").as_deref(), Some(""));
}
