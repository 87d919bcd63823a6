//! What a pass covers, and which later calls are new.

use super::{
    cases::{IN_FILE, IN_MEMORY, ORDERS, fault, pass},
    exchange,
    locks::{ATTEMPTS, LOCKS_IN_FILE},
    program::{Fake, Version},
};
use crate::rehearsal::{
    kinds::Covered, probes::ENTRIES_MAX, routes::DiscardedRoutes, script::Change, survey::Survey,
};
use quorate_types::Exchange;

async fn covered_by(shop: Version, lines: &[&str]) -> Covered {
    let mut covered = Covered::default();
    let kinds = pass(Fake::after(shop, lines).checkpoint().await).kinds;
    kinds.iter().for_each(|kind| covered.insert(kind));
    covered
}

fn survey(log: &Vec<Exchange>, covered: &Covered) -> Survey {
    let discarded = DiscardedRoutes::among(&["/recent".to_owned()]);
    Survey::read(log, 0..log.len() as u64, &discarded, covered)
}

fn new_kind(log: &Vec<Exchange>, covered: &Covered) -> String {
    survey(log, covered).first_new_kind().map(ToString::to_string).unwrap_or_default()
}

#[tokio::test]
async fn a_route_a_method_or_a_field_is_new_but_another_value_is_not() {
    let covered = covered_by(IN_FILE, &ORDERS).await;
    for (lines, expected) in [
        (&["POST /orders assam", "GET /orders"][..], ""),
        (&["POST /recent tea", "POST /logout", "GET /.well-known/quorate/readyz"], ""),
        (&["GET /cart"], "GET /cart"),
        (&["PUT /orders assam"], "PUT /orders"),
        (&[r#"POST /orders {"note":"fragile"}"#], "a field of /orders"),
        (&[r#"POST /orders {"count":2}"#], "a field of /orders"),
    ] {
        assert_eq!(new_kind(&Fake::after(IN_FILE, lines).log, &covered), expected);
    }
}

#[tokio::test]
async fn a_field_that_nothing_showed_is_new_once_a_response_shows_it() {
    let hiding: Version = |shop, line, body| (IN_FILE(shop, line, body).0, String::new());
    let covered = covered_by(hiding, &ORDERS).await;
    assert_eq!(new_kind(&Fake::after(hiding, &ORDERS).log, &covered), "");
    let new = new_kind(&Fake::after(IN_FILE, &ORDERS).log, &covered);
    assert_eq!(new, "a response with a field of /orders");
}

#[tokio::test]
async fn a_refusal_is_new_until_a_restarted_instance_repeats_it_and_scanners_add_none() {
    let locked = Fake::after(LOCKS_IN_FILE, &ATTEMPTS).log;
    let covered = covered_by(LOCKS_IN_FILE, &ATTEMPTS[..2]).await;
    assert_eq!(new_kind(&locked, &covered), "the status 429 for POST any route");
    let mut throttled = exchange("POST /enter", "", 429, "");
    throttled.response = throttled.response.with_field("retry-after", "60");
    let others =
        vec![throttled, exchange("POST /cgi", "", 401, ""), exchange("GET /x", "", 404, "")];
    assert_eq!(new_kind(&others, &covered), "");

    let covered = covered_by(LOCKS_IN_FILE, &ATTEMPTS).await;
    assert_eq!(new_kind(&locked, &covered), "the status 401 for POST any route");
    assert_eq!(new_kind(&vec![locked[4].clone()], &covered), "");
}

#[tokio::test]
async fn more_attempts_at_one_account_are_new_although_their_status_is_not() {
    let refusing: Version = |_shop, _line, _body| (401, String::new());
    let [ada, bob] = [r#"POST /login {"user":"ada"}"#, r#"POST /login {"user":"bob"}"#];
    let covered = covered_by(refusing, &[ada, ada]).await;
    let new = |lines: &[&str]| new_kind(&Fake::after(refusing, lines).log, &covered);
    assert_eq!(new(&[ada, bob, bob]), "");
    assert_eq!(new(&[ada, bob, bob, bob]), "3 refused attempts at /login");
}

#[tokio::test]
async fn a_covered_checkpoint_needs_no_control() {
    let covered = covered_by(IN_FILE, &ORDERS).await.into();
    let mut fake = Fake::after(IN_FILE, &ORDERS);
    pass(fake.rehearse(&Change { covered, ..Change::default() }).await);
    assert_eq!(fake.starts, 3);
}

#[tokio::test]
async fn a_new_kind_is_sampled_however_old_it_is() {
    let shop: Version = |shop, line, body| match line {
        "GET /" | "GET /visits" => (200, String::new()),
        "POST /visits" => IN_FILE(shop, line, body),
        _ => IN_MEMORY(shop, line, body),
    };
    let mut lines = [&ORDERS[..], &["POST /visits 1"]].concat();
    lines.extend(["GET /"].repeat(ENTRIES_MAX as usize));
    assert_eq!(fault(Fake::after(shop, &lines).checkpoint().await).routes, ["/orders"]);
}

#[test]
fn only_a_write_that_began_after_a_rehearsal_asks_for_another() {
    let log = Fake::after(IN_FILE, &[&ORDERS[..], &["POST /cart 1", "GET /new"]].concat()).log;
    let survey = survey(&log, &Covered::default());
    let new = [1, 5].map(|entry| survey.new_kind_from(entry).map(ToString::to_string));
    assert_eq!(new, [Some("POST /cart".to_owned()), None]);
}
