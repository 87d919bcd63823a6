//! Rule `total-derivation`: any bytes on the base layer have a defined meaning.

use crate::base::TestBase;
use proptest::prelude::*;
use quorate_rollup::{layer::SkipReason, message::PREFIX};
use quorate_service::drive;

fn posts() -> impl Strategy<Value = Vec<(&'static str, Vec<u8>)>> {
    let path = prop::sample::select(vec!["batch", "step", "convict"]);
    prop::collection::vec((path, prop::collection::vec(any::<u8>(), 0..300)), 1..8)
}

/// Writes no regression file, because the failure message has the seed.
fn settings() -> ProptestConfig {
    ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() }
}

proptest! {
    #![proptest_config(settings())]

    #[test]
    fn any_bytes_on_the_base_layer_are_skipped_with_a_reason(posts in posts()) {
        let mut base = TestBase::new(false);
        for (path, body) in posts {
            let before = base.state.clone();
            let (answer, _) = base.post(0, path, &body);
            prop_assert!(answer.skipped.is_some());
            prop_assert_eq!(answer.layer.next, 0);
            prop_assert_eq!(base.state.len(), before.len().max(1));
        }
    }
}

#[test]
fn unknown_routes_and_empty_batches_get_an_answer() {
    let mut base = TestBase::new(false);
    for (method, path) in [("GET", "batch"), ("POST", "other"), ("PUT", "forced/1"), ("GET", "")] {
        let request = drive::request(method, &format!("{PREFIX}{path}"), "");
        assert_eq!(base.order(0, request).0.status, 404, "{method} {path}");
    }
    let (answer, _) = base.post(0, "batch", b"");
    assert_eq!(answer.skipped, Some(SkipReason::Malformed));
}
